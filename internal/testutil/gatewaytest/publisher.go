package gatewaytest

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// PublisherConfig holds the callbacks that tell a controller when gateways connect and leave. They
// are called from the Sim's goroutines.
type PublisherConfig struct {
	// Admit is called when a gateway connects, before any table is sent. On error the gateway retries
	// within a second. If nil, all gateways are admitted.
	Admit func(ctx context.Context, g routing.GatewayState) (view.Epoch, error)
	// OnDeregister, if set, is called when a gateway deregisters.
	OnDeregister func(ctx context.Context, name string) error
}

// SimPublisher sends one controller's route tables to a [Sim]'s gateways and tracks their state.
type SimPublisher struct {
	sim    *Sim
	cfg    PublisherConfig
	ctx    context.Context
	cancel context.CancelFunc

	// Guarded by the Sim's lock.
	newest  *routing.Table
	offered map[view.Version]string // digest of each route table passed to Offer
	states  []*gatewayRecord        // ordered by name
	changed notify.Broadcast
}

// gatewayRecord is what a publisher knows about one simulated gateway.
type gatewayRecord struct {
	routing.GatewayState
	unreachable bool
	lastSeen    time.Time // valid only while unreachable
}

// Offer sends route table t to every gateway, unless a newer one from the same store was sent.
func (p *SimPublisher) Offer(t *routing.Table) {
	p.sim.updateAndWake(func(time.Time) {
		if p.newest != nil && t.Version.Compare(p.newest.Version) == view.Older {
			return
		}
		p.newest = t
		p.offered[t.Version] = t.Digest.String()
		for _, s := range p.states {
			if s.Connected {
				s.Sent = t.Version
			}
		}
	})
}

// States returns the state of every known gateway, sorted by name.
func (p *SimPublisher) States() []routing.GatewayState {
	p.sim.mu.Lock()
	defer p.sim.mu.Unlock()
	out := make([]routing.GatewayState, 0, len(p.states))
	for _, s := range p.states {
		g := s.GatewayState
		g.Rejected = maps.Clone(g.Rejected)
		if s.unreachable {
			g.SinceLastSeen = time.Since(s.lastSeen)
		}
		out = append(out, g)
	}
	return out
}

// Changed returns a channel that is closed at the next change of States.
func (p *SimPublisher) Changed() <-chan struct{} {
	p.sim.mu.Lock()
	defer p.sim.mu.Unlock()
	return p.changed.Wait()
}

// Close simulates the controller's exit.
func (p *SimPublisher) Close() {
	p.cancel()
	p.sim.updateAndWake(func(time.Time) {
		p.sim.publishers = slices.DeleteFunc(p.sim.publishers, func(q *SimPublisher) bool { return q == p })
	})
}

func (p *SimPublisher) gatewayStateLocked(name string) *gatewayRecord {
	for _, s := range p.states {
		if s.Name == name {
			return s
		}
	}
	return nil
}

// updateStateLocked records a gateway's reported state.
func (p *SimPublisher) updateStateLocked(g routing.GatewayState) {
	s := p.gatewayStateLocked(g.Name)
	if s == nil {
		s = &gatewayRecord{}
		p.states = append(p.states, s)
	}
	g.Sent, g.Drifts = s.Sent, s.Drifts
	digest, known := p.offered[g.Serving]
	if g.Drifted = known && digest != g.ServingDigest; g.Drifted && !s.Drifted {
		g.Drifts++
	}
	s.GatewayState, s.unreachable = g, false
	slices.SortFunc(p.states, func(a, b *gatewayRecord) int { return strings.Compare(a.Name, b.Name) })
	p.changed.Notify()
}

func (p *SimPublisher) disconnectLocked(gateway string, now time.Time) {
	s := p.gatewayStateLocked(gateway)
	if s == nil || !s.Connected {
		return
	}
	s.Connected = false
	if !s.unreachable {
		s.unreachable, s.lastSeen = true, now
	}
	p.changed.Notify()
}

func (p *SimPublisher) removeGatewayLocked(name string) {
	p.states = slices.DeleteFunc(p.states, func(s *gatewayRecord) bool { return s.Name == name })
	p.changed.Notify()
}

// markUnreachableLocked marks gateway g as unreachable in every controller's records.
func (s *Sim) markUnreachableLocked(g *Gateway, now time.Time) {
	for _, p := range s.publishers {
		if st := p.gatewayStateLocked(g.name); st != nil && !st.unreachable {
			st.unreachable, st.lastSeen = true, now
		}
	}
}
