package peering

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// State describes the stream from a peer.
type State string

// The states.
const (
	Connecting   State = "connecting" // no update has ever arrived
	Connected    State = "connected"
	Disconnected State = "disconnected"
	Rejected     State = "rejected" // the peer has removed this region
)

// Status describes a peer. Its UpdatedAt includes heartbeats.
type Status struct {
	federation.Peer
	Region    string
	State     State
	LastError string
	downSince time.Time
	age       *durationpb.Duration // since the last update; nil if there has been none
}

func (l *link) status() Status {
	l.mu.Lock()
	r := l.current
	s := Status{Peer: r.Peer, Region: l.region, State: Disconnected, LastError: l.lastError, downSince: l.downSince}
	l.mu.Unlock()
	switch {
	case r.Connected:
		s.State = Connected
	case r.rejected:
		s.State = Rejected
	case r.UpdatedAt.IsZero():
		s.State = Connecting
	}
	if !r.UpdatedAt.IsZero() {
		s.age = durationpb.New(max(time.Since(r.UpdatedAt), 0))
	}
	return s
}

// ListPeers returns all peers, sorted by region.
func (m *Manager) ListPeers(context.Context, *pb.ListPeersRequest) (*pb.ListPeersResponse, error) {
	out := &pb.ListPeersResponse{}
	if m.cfg.Region == "" {
		return out, nil
	}
	t, err := m.leading()
	if err != nil {
		return nil, err
	}
	c := t.config.Load()
	for _, p := range c.sortedPeers() {
		s := p.status()
		out.Peers = append(out.Peers, &pb.PeerInfo{
			Name: s.Region, TrustDomain: s.TrustDomain, State: string(s.State), Age: s.age, LastError: s.LastError,
			Addresses: p.addresses(), Gateways: s.Gateways, AdmitPercent: wire.ClampInt32(s.AdmitPercent),
			ImportedServices: slices.Sorted(maps.Keys(s.Services)), ExportedServices: c.exportedTo(p.region),
		})
	}
	return out, nil
}

// ResolvePeerService returns the view of a service that a peer exports to this region.
func (m *Manager) ResolvePeerService(_ context.Context, req *pb.ResolvePeerServiceRequest) (*pb.ResolvePeerServiceResponse, error) {
	region, service := req.GetRegion(), req.GetService()
	t, err := m.leading()
	if err != nil {
		return nil, err
	}
	p := t.config.Load().peers[region]
	if p == nil {
		return nil, errNoPeer(region)
	}
	s := p.status()
	if imported, ok := s.Services[service]; ok {
		v := wire.ResolvedProto(imported.View)
		v.Source, v.Connected, v.Age = "peer", s.Connected, s.age
		return &pb.ResolvePeerServiceResponse{View: v}, nil
	}
	if s.State != Connected {
		return nil, errcode.New(errcode.NotFound, "for the cause, run: fairlead get peers",
			"no view of %q from region %s, whose state is %s", service, region, s.State)
	}
	return nil, errcode.New(errcode.NotFound, "in region "+region+", run: fairlead set export/"+service+" to+="+m.cfg.Region,
		"region %s does not export %q to this region", region, service)
}

// currentPeers returns nothing unless this replica leads.
func (m *Manager) currentPeers() []*peer {
	if t := m.term.Load(); t != nil {
		return t.config.Load().sortedPeers()
	}
	return nil
}

// alertAfter keeps a reconnection or a change of leader from raising an alert.
const alertAfter = 15 * time.Second

// Alerts returns an alert for each peer whose updates do not arrive, and for each export that gateways
// do not serve.
func (m *Manager) Alerts() (out condition.Alerts) {
	t := m.term.Load()
	if t == nil {
		return nil
	}
	for e := range table.All(t.leader.Snapshot(), KindExport, "") {
		if shareable(m.views.get(e.Name)) && t.exposure.IsHidden(e.Name) {
			out.Raise(condition.ExportNotExposed, "Service {service} is exported to {regions}, but gateways do not serve it, so no traffic fails over to it. "+
				"Run `fairlead expose {service} --visibility cluster-local`.", e.Name, e.Value.Spec.GetTo())
		}
	}
	for _, p := range m.currentPeers() {
		var a condition.Alert
		switch s := p.status(); {
		case s.State == Rejected:
			a = condition.PeerRejected.Raise("Region {peer} has removed this region as a peer, so no traffic fails over to it. "+
				"Run `fairlead region peer remove {peer}`, and peer again if that was a mistake.", s.Region)
		case s.State != Connected && time.Since(s.downSince) >= alertAfter:
			a = condition.PeerDisconnected.Raise("Updates from region {peer} are not arriving: {error}.", s.Region, s.LastError).
				AppendIf(s.State == Disconnected, " Failover uses its state from {age} ago.", max(time.Since(s.UpdatedAt), 0)).
				Append(" Run `fairlead get peers`.")
			a.Since = s.downSince
		default:
			continue
		}
		out = append(out, a)
	}
	return out
}

// Collector returns the metrics of the peers. Only the leader has any.
func (m *Manager) Collector() prometheus.Collector {
	c := &telemetry.Collector{Prefix: "fairlead_peer_"}
	connected := c.Desc("connected", "Whether updates from the peer region are arriving.", "peer")
	age := c.Desc("age_seconds", "Time since the last update or heartbeat from the peer region.", "peer")
	services := c.Desc("imported_services", "Services that the peer region exports to this one.", "peer")
	connects := c.Desc("connections_total", "Streams from the peer region that were established.", "peer")
	bytes := c.Desc("replication_bytes_total", "Size of the messages exchanged with the peer region, by direction: sent or received.", "peer", "direction")
	c.Scrape = func(out telemetry.Samples) {
		for _, p := range m.currentPeers() {
			r := p.status()
			out.Gauge(connected, map[bool]float64{true: 1}[r.Connected], p.region)
			if r.age != nil {
				out.Gauge(age, r.age.AsDuration().Seconds(), p.region)
			}
			out.Gauge(services, float64(len(r.Services)), p.region)
			out.Counter(connects, p.connects.Load(), p.region)
			out.Counter(bytes, p.sentBytes.Load(), p.region, "sent")
			out.Counter(bytes, p.receivedBytes.Load(), p.region, "received")
		}
	}
	return c
}
