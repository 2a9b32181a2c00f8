// Package crossregion lets a gateway exchange requests with the gateways of peer regions. It chooses
// the region and gateway for each request, checks that those gateways are reachable, and authenticates
// and limits the requests that they send. Package gateway does the proxying.
package crossregion

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/view"
)

// Config configures [Regions].
type Config struct {
	// State supplies the peers, exports and signal. If it is nil, there are none.
	State *federation.Holder
	// Credential is the gateway's identity. It is required if there are peers.
	Credential credential.Source
	// Log may be nil.
	Log *slog.Logger
}

// Regions is one gateway's link to all other regions. It is safe for concurrent use.
type Regions struct {
	cfg      Config
	metrics  *metrics
	draining context.Context // canceled by Drain
	drain    context.CancelFunc
	ctx      context.Context
	cancel   context.CancelFunc
	checkers sync.WaitGroup

	instanceUpdates *rate.Limiter

	// Requests read these without a lock. They are replaced under mu.
	state    atomic.Pointer[snapshot]
	policies atomic.Pointer[map[string]*Policy] // by service

	mu    sync.Mutex
	peers map[string]*peer // the regions that any policy lists, by name
}

// snapshot is a federation.State prepared for requests. It is immutable.
type snapshot struct {
	*federation.State
	trust    trust
	inFlight map[string]*atomic.Int64 // requests from peers, by exported service
}

// New returns Regions that have no peers until Start is called.
func New(cfg Config) *Regions {
	cfg.State = cmp.Or(cfg.State, &federation.Holder{})
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	r := &Regions{cfg: cfg, metrics: newMetrics(), peers: map[string]*peer{}}
	r.instanceUpdates = rate.NewLimiter(instanceUpdatesPerSecond, instanceUpdatesPerSecond)
	r.draining, r.drain = context.WithCancel(context.Background())
	r.ctx, r.cancel = context.WithCancel(context.Background())
	r.state.Store(&snapshot{State: &federation.State{}})
	r.policies.Store(&map[string]*Policy{})
	return r
}

// Start applies the current state, and then each change until Close is called.
func (r *Regions) Start() {
	changed := r.refresh()
	r.checkers.Go(func() {
		for {
			select {
			case <-changed:
				changed = r.refresh()
			case <-r.ctx.Done():
				return
			}
		}
	})
}

// Drain refuses further requests from peers, and ends the waits at the signal endpoint.
func (r *Regions) Drain() { r.drain() }

// Close closes all connections to peers.
func (r *Regions) Close() {
	r.mu.Lock()
	r.cancel()
	r.mu.Unlock()
	r.checkers.Wait()
}

func (r *Regions) refresh() (changed <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	state, changed := r.cfg.State.Get()
	old, next := r.state.Load(), &snapshot{State: state, inFlight: map[string]*atomic.Int64{}}
	var err error
	if next.trust, err = parseTrust(state.Peers); err != nil {
		r.cfg.Log.Warn("cannot exchange requests with some peers", "error", err)
	}
	for service := range state.Exports {
		next.inFlight[service] = cmp.Or(old.inFlight[service], new(atomic.Int64))
	}
	for service := range old.Exports {
		if next.inFlight[service] == nil {
			r.metrics.guests.DeletePartialMatch(prometheus.Labels{"service": service})
		}
	}
	r.state.Store(next)
	policies := map[string]*Policy{}
	for service, p := range *r.policies.Load() {
		policies[service] = r.newPolicyLocked(service, p.failover, p.traffic)
	}
	r.publishLocked(policies)
	return changed
}

// Policy returns the service's current policy, or nil if the service does not fail over.
func (r *Regions) Policy(service string) *Policy { return (*r.policies.Load())[service] }

// SetFailover updates a service's policy from its view. The zero value removes the policy.
func (r *Regions) SetFailover(service string, f view.Failover) {
	old := r.Policy(service) // calls for one service are not concurrent
	if old == nil && !f.Enabled() || old != nil && reflect.DeepEqual(old.failover, f) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	policies := maps.Clone(*r.policies.Load())
	switch {
	case !f.Enabled():
		delete(policies, service)
		r.metrics.requests.DeletePartialMatch(prometheus.Labels{"service": service})
		r.metrics.failedAttempts.DeletePartialMatch(prometheus.Labels{"service": service})
	case old == nil:
		policies[service] = r.newPolicyLocked(service, f, &traffic{})
	default:
		policies[service] = r.newPolicyLocked(service, f, old.traffic)
	}
	r.publishLocked(policies)
}

// publishLocked installs policies, and connects to the gateways of exactly those peers that they list.
func (r *Regions) publishLocked(policies map[string]*Policy) {
	state, listed := r.state.Load(), map[string]bool{}
	for _, p := range policies {
		for _, region := range p.failover.Regions[1:] {
			listed[region.Name] = true
		}
	}
	for region, p := range r.peers {
		var addresses []string
		if _, trusted := state.trust[region]; trusted && listed[region] && r.ctx.Err() == nil {
			addresses = state.Peers[region].Gateways
		}
		p.setGateways(addresses, string(state.Peers[region].Bundle)+strings.Join(state.Peers[region].Revoked, " "))
		if !listed[region] {
			delete(r.peers, region)
		}
	}
	r.policies.Store(&policies)
}

func (r *Regions) peerLocked(region string) *peer {
	if r.peers[region] == nil {
		r.peers[region] = &peer{regions: r, name: region}
	}
	return r.peers[region]
}
