package gatewaytest

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// Sim is a set of simulated gateways shared by any number of controllers. Every running gateway
// connects to every attached controller, so tests can check that it rejects the route tables of a
// former leader.
type Sim struct {
	mu          sync.Mutex
	gateways    []*Gateway // ordered by name
	publishers  []*SimPublisher
	wake        notify.Broadcast
	ctx         context.Context
	cancel      context.CancelFunc
	connections sync.WaitGroup
	caller      *Caller // may be nil
}

// NewSim returns a Sim running gateways with the given names. The caller must close it.
func NewSim(names ...string) *Sim {
	s := &Sim{}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	for _, name := range names {
		s.Add(name)
	}
	return s
}

// Close closes all connections and waits for their goroutines to exit.
func (s *Sim) Close() {
	s.cancel()
	s.connections.Wait()
}

// Add starts one more gateway, with an empty disk.
func (s *Sim) Add(name string) *Gateway { return s.AddLagging(name, 0) }

// AddLagging starts one more gateway, which waits for lag before it applies each route table.
func (s *Sim) AddLagging(name string, lag time.Duration) *Gateway {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := &Gateway{sim: s, name: name, rejections: map[string]string{}, starts: 1, lag: lag}
	s.gateways = append(s.gateways, g)
	slices.SortFunc(s.gateways, func(a, b *Gateway) int { return strings.Compare(a.name, b.name) })
	for _, p := range s.publishers {
		s.connectLocked(g, p)
	}
	s.wake.Notify()
	return g
}

// Gateway returns the named gateway, or nil.
func (s *Sim) Gateway(name string) *Gateway {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, g := range s.gateways {
		if g.name == name {
			return g
		}
	}
	return nil
}

// PossibleTables returns every route table that a gateway uses now or would use after a restart.
func (s *Sim) PossibleTables() []*routing.Table {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []*routing.Table
	for _, g := range s.gateways {
		for _, h := range []*routing.TableCache{g.cache, g.persisted} {
			if t := h.Serving(); t != nil && !slices.Contains(out, t) {
				out = append(out, t)
			}
		}
	}
	return out
}

// Attach connects all gateways to a new controller, and returns that controller's publisher.
func (s *Sim) Attach(cfg PublisherConfig) *SimPublisher {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := &SimPublisher{sim: s, cfg: cfg, offered: map[view.Version]string{}}
	p.ctx, p.cancel = context.WithCancel(s.ctx)
	s.publishers = append(s.publishers, p)
	for _, g := range s.gateways {
		s.connectLocked(g, p)
	}
	return p
}

func (s *Sim) connectLocked(g *Gateway, p *SimPublisher) {
	l := &connection{gateway: g, publisher: p}
	s.connections.Go(l.run)
}

// updateAndWake calls f with the lock held, then wakes every gateway connection to act on the new state.
func (s *Sim) updateAndWake(f func(now time.Time)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f(time.Now())
	s.wake.Notify()
}
