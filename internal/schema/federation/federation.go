// Package federation holds what one region knows about its peers, exports and evacuations, and decides
// which regions serve a service's requests.
package federation

import (
	"cmp"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/view"
)

// State is a region's multi-region configuration and status. It is immutable, including its maps and
// slices. The leader has all of it, and gateways have the part that they need to proxy requests.
type State struct {
	Peers   map[string]Peer   // by region name
	Exports map[string]Export // by service name
	// Evacuations lists the zones and regions that receive less than their usual traffic.
	Evacuations []Evacuation
	// SignalSequence identifies the latest region signal that Evacuations takes into account.
	SignalSequence uint64
	SignalSources  SignalSources
	Signal         Signal // the latest that this process has verified
	// LeaderSignal is, in a gateway, the leader's Signal as last delivered. Package regionsignal decides
	// whether it replaces Signal, and is the only writer of that field.
	LeaderSignal Signal
}

// Peer is another region. Its fields keep their last values while it is unreachable.
type Peer struct {
	TrustDomain string
	Bundle      []byte   // the peer's CA certificates, as PEM
	Gateways    []string // the listeners of the peer's gateways for other regions, as sorted host:port
	Revoked     []string // the peer's revoked gateway and control identities, as sorted ROLE/NAME
	// Connected is set while the peer's updates arrive. It must not affect routing.
	Connected bool
	// UpdatedAt is the time of the last update from the peer, or zero. Heartbeats do not change the State,
	// so use [Peer.Age].
	UpdatedAt time.Time
	// Declarations is the configuration that the peer shares for comparison. It is nil if none was received.
	Declarations map[string]string
	// AdmitPercent and SignalSequence are as the peer reports them for itself; see [view.RegionStatus].
	AdmitPercent   int
	SignalSequence uint64
	// Services holds the services that the peer exports to this region, by name.
	Services map[string]PeerService
}

// Age returns for how long the peer's state may have been out of date. It is meaningless if UpdatedAt is zero.
func (p Peer) Age(now time.Time) time.Duration {
	if p.Connected {
		return 0
	}
	return max(now.Sub(p.UpdatedAt), 0)
}

// PeerService is a service that a peer exports.
type PeerService struct {
	View           *view.Service
	HealthyPercent int // see [view.RegionStatus]
}

// Export allows other regions to resolve and call a service.
type Export struct {
	To []string // region names, sorted
	// MaxRequests limits the concurrent requests from other regions at each gateway.
	MaxRequests int
}

// Evacuation limits the traffic that this region sends to a zone or a region. Exactly one of Zone and
// Region is set.
type Evacuation struct {
	Zone, Region string
	AdmitPercent int // of the usual traffic, from 0 to 99
}

// AdmitPercent returns the percentage of its usual traffic that this region's own evacuations let a
// region receive.
func (s *State) AdmitPercent(region string) int {
	for _, e := range s.Evacuations {
		if e.Region != "" && e.Region == region {
			return e.AdmitPercent
		}
	}
	return 100
}

// Holder shares a State between the components of one process. The zero value holds an empty State. It
// is safe for concurrent use.
type Holder struct {
	mu      sync.Mutex
	state   *State
	changed notify.Broadcast
}

// Get returns the current state, and a channel that is closed when it next changes.
func (h *Holder) Get() (*State, <-chan struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.state == nil {
		h.state = &State{}
	}
	return h.state, h.changed.Wait()
}

// Update calls change with a shallow copy of the state, and publishes the result. change must replace
// maps and slices rather than modify them, and must not call h.
func (h *Holder) Update(change func(*State)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	next := *cmp.Or(h.state, &State{})
	change(&next)
	h.state = &next
	h.changed.Notify()
}

// GatewayState is the part of a State that the leader sends to gateways, and that they keep on disk.
type GatewayState struct {
	Peers         map[string]GatewayPeer `json:"peers,omitempty"`
	Exports       map[string]Export      `json:"exports,omitempty"`
	SignalSources SignalSources          `json:"signalSources,omitzero"`
	Signal        Signal                 `json:"signal,omitzero"`
}

// GatewayPeer is what a gateway needs in order to exchange requests with a [Peer].
type GatewayPeer struct {
	TrustDomain string   `json:"trustDomain"`
	Bundle      []byte   `json:"bundle"`
	Gateways    []string `json:"gateways,omitempty"`
	Revoked     []string `json:"revoked,omitempty"`
}

// ForGateways returns the part of the leader's state that gateways need.
func (s *State) ForGateways() GatewayState {
	g := GatewayState{Peers: map[string]GatewayPeer{}, Exports: s.Exports, SignalSources: s.SignalSources, Signal: s.Signal}
	for name, p := range s.Peers {
		g.Peers[name] = GatewayPeer{TrustDomain: p.TrustDomain, Bundle: p.Bundle, Gateways: p.Gateways, Revoked: p.Revoked}
	}
	return g
}

// ApplyTo copies g into a gateway's state. Pass it to [Holder.Update].
func (g GatewayState) ApplyTo(s *State) {
	s.Peers, s.Exports, s.SignalSources, s.LeaderSignal = map[string]Peer{}, g.Exports, g.SignalSources, g.Signal
	for name, p := range g.Peers {
		s.Peers[name] = Peer{TrustDomain: p.TrustDomain, Bundle: p.Bundle, Gateways: p.Gateways, Revoked: p.Revoked}
	}
}

// ZoneLimits returns the admitted percentage of each zone that is evacuated or in a shift-back.
func (s *State) ZoneLimits() map[string]int {
	limits := map[string]int{}
	for _, e := range s.Evacuations {
		if e.Zone != "" {
			limits[e.Zone] = e.AdmitPercent
		}
	}
	return limits
}
