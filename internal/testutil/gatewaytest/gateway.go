package gatewaytest

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// Gateway is a simulated gateway with methods for injecting faults.
type Gateway struct {
	sim  *Sim
	name string

	// Guarded by the Sim's lock.
	cache       *routing.TableCache // in memory
	persisted   *routing.TableCache // on the simulated disk
	starts      int                 // number of times started
	down        bool
	partitioned bool
	partitions  int           // healed partitions; each forces a reconnect
	lag         time.Duration // delay before each route table is applied
	persistErr  error
	rejections  map[string]string // rejection reason by service
	hosts       []string          // connected hosts
}

// Name returns the gateway's name.
func (g *Gateway) Name() string { return g.name }

// Table returns the route table in use, or nil if the gateway is stopped or has none.
func (g *Gateway) Table() *routing.Table {
	g.sim.mu.Lock()
	defer g.sim.mu.Unlock()
	if g.down {
		return nil
	}
	return g.cache.Serving()
}

// Persisted returns the route table on the gateway's disk, which it would use after a restart.
func (g *Gateway) Persisted() *routing.Table {
	g.sim.mu.Lock()
	defer g.sim.mu.Unlock()
	return g.persisted.Serving()
}

// SetLag makes the gateway wait for d before it applies a route table. If more tables are published
// in the meantime, it applies only the newest.
func (g *Gateway) SetLag(d time.Duration) {
	g.sim.updateAndWake(func(time.Time) { g.lag = d })
}

// Partition drops all traffic between the gateway and controllers, without closing the connections.
func (g *Gateway) Partition() {
	g.sim.updateAndWake(func(now time.Time) {
		g.sim.markUnreachableLocked(g, now)
		g.partitioned = true
	})
}

// Heal ends a simulated network partition, and makes the gateway reconnect to the controllers.
func (g *Gateway) Heal() {
	g.sim.updateAndWake(func(time.Time) {
		if g.partitioned {
			g.partitioned = false
			g.partitions++
		}
	})
}

// HealWithoutReconnect ends a simulated network partition and keeps the existing connections.
func (g *Gateway) HealWithoutReconnect() {
	g.sim.updateAndWake(func(time.Time) {
		g.partitioned = false
		for _, p := range g.sim.publishers {
			if st := p.gatewayStateLocked(g.name); st != nil {
				st.unreachable = false
			}
		}
	})
}

// Stop kills the gateway, closing its connections and preserving its disk.
func (g *Gateway) Stop() {
	g.sim.updateAndWake(func(now time.Time) {
		g.sim.markUnreachableLocked(g, now)
		g.down, g.cache = true, nil
		g.dropRequestsLocked()
		for _, p := range g.sim.publishers {
			p.disconnectLocked(g.name, now)
		}
	})
}

// Start starts a stopped gateway with a new session and its persisted table.
func (g *Gateway) Start() {
	g.sim.updateAndWake(func(time.Time) {
		if g.down {
			g.down = false
			g.starts++
			g.cache = routing.RestoreTable(g.persisted.Snapshot(), g.validateLocked)
			g.syncRouterLocked()
		}
	})
}

// Restart calls Stop and Start.
func (g *Gateway) Restart() {
	g.Stop()
	g.Start()
}

// CorruptRoute simulates corruption: it edits a route on disk and in memory, but keeps checksums valid.
func (g *Gateway) CorruptRoute(service string, edit func(routing.Route) routing.Route) {
	g.sim.updateAndWake(func(time.Time) {
		g.persisted = g.tamperedCopyLocked(g.persisted, service, edit)
		if !g.down {
			g.cache = g.tamperedCopyLocked(g.cache, service, edit)
		}
	})
}

// tamperedCopyLocked returns a copy of cache with edit applied to the service's route.
func (g *Gateway) tamperedCopyLocked(cache *routing.TableCache, service string, edit func(routing.Route) routing.Route) *routing.TableCache {
	s := cache.Snapshot()
	for i, r := range s.Routes {
		if r.Service == service {
			s.Routes[i] = edit(r)
		}
	}
	return routing.RestoreTable(s, g.validateLocked)
}

// LoseDisk erases the gateway's saved route table. It keeps serving the one in memory.
func (g *Gateway) LoseDisk() {
	g.sim.updateAndWake(func(time.Time) { g.persisted = nil })
}

// FailPersist makes the gateway's disk writes fail with err. A nil err lets them succeed again, and
// the gateway then saves its current route table.
func (g *Gateway) FailPersist(err error) {
	g.sim.updateAndWake(func(time.Time) { g.persistErr = err })
}

// RejectRoutes makes the gateway reject the service's routes. An empty reason undoes this.
func (g *Gateway) RejectRoutes(service, reason string) {
	g.sim.updateAndWake(func(time.Time) {
		if reason == "" {
			delete(g.rejections, service)
			return
		}
		g.rejections[service] = reason
	})
}

// SetConnectedHosts sets the hosts that the gateway reports as connected.
func (g *Gateway) SetConnectedHosts(hosts ...string) {
	g.sim.updateAndWake(func(time.Time) {
		g.hosts = hosts
		if g.partitioned || g.down {
			return
		}
		for _, p := range g.sim.publishers {
			if s := p.gatewayStateLocked(g.name); s != nil && s.Connected {
				s.ConnectedHosts = hosts
				p.changed.Notify()
			}
		}
	})
}

// Deregister simulates a graceful shutdown: the gateway deregisters from every controller and stops.
func (g *Gateway) Deregister(ctx context.Context) error {
	g.sim.mu.Lock()
	var publishers []*SimPublisher
	for _, p := range g.sim.publishers {
		if p.gatewayStateLocked(g.name) != nil {
			publishers = append(publishers, p)
		}
	}
	g.sim.mu.Unlock()
	var failed error
	for _, p := range publishers {
		if p.cfg.OnDeregister != nil {
			if err := p.cfg.OnDeregister(ctx, g.name); err != nil {
				failed = errors.Join(failed, fmt.Errorf("cannot deregister gateway: %w", err))
				continue
			}
		}
		g.sim.updateAndWake(func(time.Time) { p.removeGatewayLocked(g.name) })
	}
	if failed != nil {
		return failed
	}
	g.Stop()
	return nil
}

// hasLeaderLocked reports whether a running controller is connected to the gateway.
func (g *Gateway) hasLeaderLocked() bool {
	return !g.partitioned && slices.ContainsFunc(g.sim.publishers, func(p *SimPublisher) bool {
		s := p.gatewayStateLocked(g.name)
		return s != nil && s.Connected
	})
}

func (g *Gateway) validateLocked(r routing.Route) error {
	if reason, ok := g.rejections[r.Service]; ok {
		return errors.New(reason)
	}
	return r.Validate()
}

// reportedStateLocked returns the status that the gateway would now send to a controller.
func (g *Gateway) reportedStateLocked() routing.GatewayState {
	s := routing.GatewayState{
		Name: g.name, Session: fmt.Sprintf("%s-%d", g.name, g.starts),
		HostAddress: g.name + ":7000", PublicAddress: fmt.Sprintf("127.0.0.1:%d", 8000+crc32.ChecksumIEEE([]byte(g.name))%1000),
		Connected: true, Epoch: g.cache.Epoch(), Rejected: g.cache.NackReasons(), ConnectedHosts: g.hosts,
		Orphaned: g.cache.Orphaned(),
	}
	if t := g.cache.Received(); t != nil {
		s.Serving, s.ServingDigest = t.Version, t.Digest.String()
	}
	if t := g.persisted.Received(); t != nil {
		s.Persisted = t.Version
	}
	if g.persistErr != nil && g.persisted != g.cache {
		s.PersistError = g.persistErr.Error()
	}
	return s
}
