package peering

import (
	"maps"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/federation"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/telemetry"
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
	Addresses []string
	// Imported and Exported list the services from and to the peer, sorted.
	Imported, Exported []string
	downSince          time.Time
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
	return s
}

// Peers returns all peers, sorted by region.
func (m *Manager) Peers() (out []Status, _ error) {
	if m.cfg.Region == "" {
		return nil, nil
	}
	t, err := m.leading()
	if err != nil {
		return nil, err
	}
	c := t.config.Load()
	for _, p := range c.sortedPeers() {
		s := p.status()
		s.Addresses, s.Imported, s.Exported = p.addresses(), slices.Sorted(maps.Keys(s.Services)), c.exportedTo(p.region)
		out = append(out, s)
	}
	return out, nil
}

// Resolve returns the status of a peer that exports the service to this region.
func (m *Manager) Resolve(region, service string) (Status, error) {
	t, err := m.leading()
	if err != nil {
		return Status{}, err
	}
	p := t.config.Load().peers[region]
	if p == nil {
		return Status{}, errNoPeer(region)
	}
	s := p.status()
	if _, ok := s.Services[service]; ok {
		return s, nil
	}
	if s.State != Connected {
		return s, errcode.New(errcode.NotFound, "for the cause, run: fairlead peer list", "no view of %q from region %s, whose state is %s", service, region, s.State)
	}
	return s, errcode.New(errcode.NotFound, "in region "+region+", run: fairlead export "+service+" --to "+m.cfg.Region,
		"region %s does not export %q to this region", region, service)
}

// currentPeers returns nothing unless this replica leads. m may be nil.
func (m *Manager) currentPeers() []*peer {
	if m != nil {
		if t := m.term.Load(); t != nil {
			return t.config.Load().sortedPeers()
		}
	}
	return nil
}

// alertAfter keeps a reconnection or a change of leader from raising an alert.
const alertAfter = 15 * time.Second

// Alerts returns an alert for each peer whose updates do not arrive, and for each export that gateways
// do not serve. m may be nil.
func (m *Manager) Alerts() (out alert.List) {
	if m == nil {
		return nil
	}
	exports, _ := m.Exports() // none on a standby
	for _, e := range exports {
		if shareable(m.views.get(e.Service)) && m.cfg.Hidden(e.Service) {
			out.Add("ExportNotExposed", "Service {service} is exported to {regions}, but gateways do not serve it, so no traffic fails over to it. "+
				"Run `fairlead expose {service} --visibility cluster-local`.", e.Service, e.To)
		}
	}
	for _, p := range m.currentPeers() {
		var a alert.Alert
		switch s := p.status(); {
		case s.State == Rejected:
			a = alert.New("PeerRejected", "Region {peer} has removed this region as a peer, so no traffic fails over to it. "+
				"Run `fairlead peer remove {peer}`, and peer again if that was a mistake.", s.Region)
		case s.State != Connected && time.Since(s.downSince) >= alertAfter:
			a = alert.New("PeerDisconnected", "Updates from region {peer} are not arriving: {error}.", s.Region, s.LastError).
				AppendIf(s.State == Disconnected, " Failover uses its state from {age} ago.", max(time.Since(s.UpdatedAt), 0)).
				Append(" Run `fairlead peer list`.")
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
			r := p.snapshot()
			out.Gauge(connected, map[bool]float64{true: 1}[r.Connected], p.region)
			if !r.UpdatedAt.IsZero() {
				out.Gauge(age, max(time.Since(r.UpdatedAt), 0).Seconds(), p.region)
			}
			out.Gauge(services, float64(len(r.Services)), p.region)
			out.Counter(connects, p.connects.Load(), p.region)
			out.Counter(bytes, p.sentBytes.Load(), p.region, "sent")
			out.Counter(bytes, p.receivedBytes.Load(), p.region, "received")
		}
	}
	return c
}
