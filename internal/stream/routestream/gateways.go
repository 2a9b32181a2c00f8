package routestream

import (
	"slices"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/view"
)

// replaceStream makes gs the gateway's only stream, aborting any earlier one.
func (s *Server) replaceStream(gs *gatewayStream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if old := s.streams[gs.name]; old != nil {
		s.cfg.Log.Info("gateway reconnected; closing its previous connection", "gateway", gs.name)
		old.abort(&pb.StreamRejection{Reason: "replaced by a newer stream from the same gateway"})
	}
	s.streams[gs.name] = gs
}

// addGateway records the state of a newly admitted gateway. It returns false if the gateway's stream
// has meanwhile been replaced or aborted. The epoch is only logged.
func (s *Server) addGateway(gs *gatewayStream, g routing.GatewayState, epoch view.Epoch) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.streams[gs.name] != gs || gs.ctx.Err() != nil {
		return false
	}
	if old := s.gateways[gs.name]; old != nil {
		g.Sent, g.Drifts = old.state.Sent, old.state.Drifts
	}
	s.checkDriftLocked(&g, false)
	s.gateways[gs.name] = &gatewayRecord{state: g, stream: gs, lastSeen: s.cfg.Clock()}
	s.cfg.Log.Info("gateway connected", "gateway", g.Name, "session", g.Session, "serving", g.Serving, "persisted", g.Persisted, "epoch", epoch)
	s.changed.Notify()
	return true
}

func (s *Server) markDisconnected(gs *gatewayStream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.streams[gs.name] == gs {
		delete(s.streams, gs.name)
	}
	if m := s.gateways[gs.name]; m != nil && m.stream == gs && m.state.Connected {
		m.state.Connected = false
		s.cfg.Log.Info("gateway disconnected", "gateway", gs.name)
		s.changed.Notify()
	}
}

// removeGateway removes a gateway that has deregistered.
func (s *Server) removeGateway(gs *gatewayStream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if m := s.gateways[gs.name]; m != nil && m.stream == gs {
		delete(s.gateways, gs.name)
		s.changed.Notify()
	}
}

// markSeen updates the gateway's last-seen time, unless gs has been replaced.
func (s *Server) markSeen(gs *gatewayStream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if m := s.gateways[gs.name]; m != nil && m.stream == gs {
		m.lastSeen = s.cfg.Clock()
	}
}

func (s *Server) recordAck(gs *gatewayStream, a *pb.RouteAck, e view.Epoch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := s.gateways[gs.name]
	if m == nil || m.stream != gs {
		return
	}
	g := &m.state
	wasDrifted := g.Drifted
	g.Serving, g.ServingDigest = wire.Version(a.GetServing().GetVersion()), a.GetServing().GetDigest()
	s.checkDriftLocked(g, wasDrifted)
	g.Persisted = wire.Version(a.GetPersisted().GetVersion())
	g.PersistError, g.DiskFull = a.GetPersistError(), a.GetDiskFull()
	g.Rejected, g.Orphaned = nil, nil
	for _, r := range a.GetRejected() {
		if g.Rejected == nil {
			g.Rejected = map[string]string{}
		}
		g.Rejected[r.GetService()] = r.GetReason()
		if r.GetOrphaned() {
			g.Orphaned = append(g.Orphaned, r.GetService())
		}
	}
	if g.Persisted.Incarnation == e.Incarnation && g.Persisted.Epoch == e.Number {
		g.Epoch = e
	}
	s.changed.Notify()
}

// handleHeartbeat records the gateway's connected hosts and queue lengths. Queue lengths change
// constantly, so they do not trigger Changed.
func (s *Server) handleHeartbeat(gs *gatewayStream, b *pb.Heartbeat) {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := s.gateways[gs.name]
	if m == nil || m.stream != gs {
		return
	}
	if report := b.GetHttps(); report != nil {
		m.state.HTTPS = wire.HTTPSReport(report)
	}
	m.state.Waiting, m.state.Saturated, m.state.HandshakeFailures = nil, nil, nil
	m.state.RegionTraffic = nil
	for _, x := range b.GetRegionTraffic() {
		m.state.RegionTraffic = append(m.state.RegionTraffic, routing.RegionTraffic{
			Service: x.GetService(), Region: x.GetRegion(), Requests: x.GetRequests(), Failures: x.GetFailures(),
		})
	}
	for _, x := range b.GetHandshakeFailures() {
		if m.state.HandshakeFailures == nil {
			m.state.HandshakeFailures = map[string]routing.HandshakeFailure{}
		}
		m.state.HandshakeFailures[x.GetService()] = routing.HandshakeFailure{Instance: x.GetInstance(), Reason: x.GetReason(), Error: x.GetError()}
	}
	for _, x := range b.GetSaturated() {
		if m.state.Saturated == nil {
			m.state.Saturated = map[string]routing.Saturation{}
		}
		m.state.Saturated[x.GetService()] = routing.Saturation{Requests: x.GetRequests(), Upgrades: x.GetUpgrades()}
	}
	for _, w := range b.GetWaiting() {
		if m.state.Waiting == nil {
			m.state.Waiting = map[string]int{}
		}
		m.state.Waiting[w.GetService()] += int(w.GetRequests())
	}
	if hosts := b.GetHosts(); !slices.Equal(m.state.ConnectedHosts, hosts) {
		m.state.ConnectedHosts = slices.Clone(hosts)
		s.changed.Notify()
	}
}

// checkDriftLocked sets g.Drifted if the routes that the gateway serves differ from those published
// under the same version. New drift is counted and logged.
func (s *Server) checkDriftLocked(g *routing.GatewayState, wasDrifted bool) {
	g.Drifted = false
	if s.newest == nil || g.Serving.IsZero() || g.Serving.Incarnation != s.newest.Version.Incarnation {
		return
	}
	g.Drifted = g.ServingDigest == "" // the gateway found a mismatch itself
	for _, t := range s.recent {
		if t.Version == g.Serving {
			g.Drifted = t.Digest.String() != g.ServingDigest
		}
	}
	if g.Drifted && !wasDrifted {
		g.Drifts++
		s.cfg.Log.Warn("gateway's routes differ from the published table of the same version", "gateway", g.Name, "table", g.Serving)
	}
}

// hasDrifted reports whether the gateway's copy of a route table differs from the published one.
func (s *Server) hasDrifted(gs *gatewayStream) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := s.gateways[gs.name]
	return m != nil && m.stream == gs && m.state.Drifted
}
