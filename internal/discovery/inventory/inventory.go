// Package inventory keeps the registry of instances in line with what the sources (hosts, leases and
// static endpoints) report. It implements source.Sink, and tells sources apart only by Traits.
package inventory

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

const (
	// LingerTicks is how many seconds an instance stays visible after it is gone.
	LingerTicks = 2
	// WithdrawTicks is how many seconds an instance that is due to stop counts as terminating without
	// confirmation by its source. An unacknowledged stop command may be executed late.
	WithdrawTicks = 90
)

// Deployments is the controller state needed to track the instances that Fairlead deploys.
type Deployments interface {
	HasService(service string) bool
	StoppingSlots(service string) (slots []string)
	Excluded(scope string) bool // whether the host is revoked or retired
}

// Config connects an Inventory to the rest of discovery. All fields are required.
type Config struct {
	// Lock guards the Inventory, Registry and Eval. It is held for all callbacks except Persist and Wake.
	Lock        sync.Locker
	Sources     []source.Source
	Registry    *registry.Registry
	Eval        *evaluate.Evaluator
	Ingest      *evidence.Ingest
	Deployments Deployments
	Log         *slog.Logger

	Route     func(service string) routetable.Route
	Contract  func(service string) eligibility.Contract
	Persist   func(context.Context, registry.Instance) error
	Wake      func() // requests publication before the next tick
	OnChange  func(registry.Instance)
	OnRemove  func(registry.Instance)
	OnUnready func(handle uint32, at time.Time) // a once-ready instance is unready or draining
}

// Inventory keeps the leader's registry in line with the instances that hosts and other sources
// report. Callers must hold Config.Lock, except for Start and Refresh.
type Inventory struct {
	cfg                 Config
	reg                 *registry.Registry
	sinks               []*sink
	instances           map[string]*instanceState // by ID
	withdrawn           map[string]int64          // tick of each planned stop in effect, by instance ID
	withPendingRemovals map[string]bool           // services that may have unconfirmed removals
	unconfirmedTotal    uint64
}

// instanceState is what the inventory knows about an instance beyond its registry entry.
type instanceState struct {
	handle      uint32 // numeric ID assigned by an earlier leader, or zero
	unconfirmed bool   // loaded from the store and not yet reported to this leader
	renewedAt   int64  // tick of the last Create or Report
	goneAt      int64  // tick since which it is gone and unlisted, or zero
	readiness   source.Readiness
}

// New returns an Inventory. handles maps instance IDs to the numeric IDs that earlier leaders
// assigned, which the instances keep.
func New(cfg Config, handles map[string]uint32) *Inventory {
	in := &Inventory{
		cfg: cfg, reg: cfg.Registry, instances: map[string]*instanceState{},
		withdrawn: map[string]int64{}, withPendingRemovals: map[string]bool{},
	}
	for id, handle := range handles {
		in.state(id).handle = handle
	}
	for _, s := range cfg.Sources {
		in.sinks = append(in.sinks, &sink{
			in: in, name: s.Name(), traits: s.Traits(),
			scopes: map[string]*scope{}, started: make(chan struct{}),
		})
	}
	return in
}

func (in *Inventory) state(id string) *instanceState {
	if in.instances[id] == nil {
		in.instances[id] = &instanceState{}
	}
	return in.instances[id]
}

// sinkOf returns the report receiver for x's source, or an empty one if the source was removed.
func (in *Inventory) sinkOf(x registry.Instance) *sink {
	for _, s := range in.sinks {
		if s.name == x.Source {
			return s
		}
	}
	return &sink{}
}

// Restore registers an instance loaded from the store, without calling OnChange. tick is the current
// second.
func (in *Inventory) Restore(x registry.Instance, tick int64) registry.Instance {
	state, deployed := in.state(x.ID), in.sinkOf(x).traits.Deployed
	state.renewedAt, state.unconfirmed = tick+1, deployed
	if deployed && slices.Contains(in.cfg.Deployments.StoppingSlots(x.Service), x.Slot) {
		x.Terminating, in.withdrawn[x.ID] = true, tick
	}
	in.reg.Put(x)
	return x
}

// Start runs each source in a goroutine of group until ctx ends, and returns when all have started.
func (in *Inventory) Start(ctx context.Context, group *sync.WaitGroup) {
	for i, s := range in.sinks {
		group.Go(func() { in.cfg.Sources[i].Run(ctx, s) })
		<-s.started
	}
	in.Refresh(false)
	in.cfg.Lock.Lock()
	defer in.cfg.Lock.Unlock()
	for _, sc := range in.changedScopes() {
		for _, i := range sc.instances() {
			if x, _ := in.reg.Get(i.ID); sc.owns(x) {
				in.state(i.ID).unconfirmed = false
			}
		}
	}
}

// Refresh asks the sources to update their listings. tick is true for the once-per-second call.
func (in *Inventory) Refresh(tick bool) {
	for _, s := range in.sinks {
		if s.refresh != nil {
			s.refresh(tick)
		}
	}
}

// Tick updates the registry from the sources' instance lists that have changed. For unchanged lists,
// it resubmits the instances' readiness so that it does not become stale.
func (in *Inventory) Tick() {
	now := in.cfg.Eval.Now() + 1
	for _, s := range in.sinks {
		in.markExcludedGone(s)
		for _, sc := range s.scopes {
			if sc.synced != nil {
				in.cfg.Ingest.AddSelfReports(sc.synced.ready)
				in.reportAll(sc, sc.synced.unready)
			}
		}
	}
	for _, sc := range in.changedScopes() {
		if !sc.listing.Partial {
			in.apply(sc, now)
		}
	}
	for id, since := range in.withdrawn {
		if x, known := in.reg.Get(id); !known || now-since > WithdrawTicks {
			in.Invalidate(x)
			delete(in.withdrawn, id)
		}
	}
	in.removeGone(now)
}

// markExcludedGone marks all instances on revoked or retired hosts as gone.
func (in *Inventory) markExcludedGone(s *sink) {
	for name := range in.reg.Scopes(s.name) {
		if !s.excluded(name) {
			continue
		}
		delete(s.scopes, name)
		for _, x := range in.reg.InScope(s.name, name) {
			if !x.Gone {
				x.Gone = true
				in.put(x)
			}
		}
	}
}

// removeGone deletes instances that are gone and no longer listed.
func (in *Inventory) removeGone(now int64) {
	for _, x := range in.reg.Gone() {
		state, sc := in.state(x.ID), in.sinkOf(x).scopes[x.Scope]
		same := func(i source.Instance) bool { return i.ID == x.ID }
		switch {
		case sc != nil && slices.ContainsFunc(sc.instances(), same):
			state.goneAt = 0
		case state.goneAt == 0:
			state.goneAt = now
		case now-state.goneAt >= LingerTicks:
			in.reg.Remove(x.ID)
			delete(in.instances, x.ID)
			in.cfg.OnRemove(x)
		}
	}
}

// put adds or updates an instance in the registry and calls OnChange.
func (in *Inventory) put(x registry.Instance) {
	x, _ = in.reg.Put(x)
	if !x.Gone {
		in.state(x.ID).goneAt = 0
	}
	in.Invalidate(x)
	in.cfg.OnChange(x)
}

// Invalidate makes the next tick reprocess the source's instance list that contains x. It must be
// called after any change in how that list is interpreted, such as a new health contract.
func (in *Inventory) Invalidate(x registry.Instance) {
	if sc := in.sinkOf(x).scopes[x.Scope]; sc != nil {
		sc.synced = nil
	}
}

// Exited returns the instances that a source reports as exited but the registry still has running.
func (in *Inventory) Exited() (out []registry.Instance) {
	for _, sc := range in.changedScopes() {
		for _, i := range sc.instances() {
			if x, _ := in.reg.Get(i.ID); i.Gone && !x.Gone && sc.owns(x) {
				x.Gone, x.Listening = true, false
				out = append(out, x)
			}
		}
	}
	return out
}

// Withdraw marks an instance as terminating for WithdrawTicks seconds, ahead of a planned stop. It
// returns false if the instance is unknown, gone or already terminating.
func (in *Inventory) Withdraw(service, id string) bool {
	x, known := in.reg.Get(id)
	if !known || x.Service != service {
		return false
	}
	in.withdrawn[id] = in.cfg.Eval.Now()
	in.Invalidate(x)
	return in.terminate(x)
}

// ApplyRoute marks the instances that a new route bars from traffic as terminating, even if their
// host is unreachable.
func (in *Inventory) ApplyRoute(route routetable.Route) {
	for _, x := range in.reg.ByService(route.Service) {
		in.Invalidate(x)
		if route.Revokes(x.Slot) {
			in.terminate(x)
		}
	}
}

// terminate marks a running instance as terminating, and reports whether that is a change.
func (in *Inventory) terminate(x registry.Instance) bool {
	if x.Gone || x.Terminating {
		return false
	}
	x.Terminating = true
	in.put(x)
	return true
}

// Unconfirmed reports whether a service has stored instances not yet reported to this leader.
func (in *Inventory) Unconfirmed(service string) bool {
	return slices.ContainsFunc(in.reg.ByService(service), func(x registry.Instance) bool {
		return !x.Gone && in.state(x.ID).unconfirmed
	})
}

// OutcomesOnly reports whether request results are a service's only possible health signal, because
// the source of its instances supports neither probes nor self-reports.
func (in *Inventory) OutcomesOnly(service string) bool {
	return slices.ContainsFunc(in.sinks, func(s *sink) bool {
		return s.traits.OutcomesOnly && in.reg.AllFromSource(service, s.name)
	})
}

// Undeployed returns the sorted revisions of each registered service that Fairlead does not deploy.
func (in *Inventory) Undeployed() map[string][]string {
	out := map[string][]string{}
	for _, s := range in.sinks {
		if s.traits.Deployed {
			continue
		}
		for _, name := range slices.DeleteFunc(in.reg.ServicesFrom(s.name), in.cfg.Deployments.HasService) {
			for _, x := range in.reg.ByService(name) {
				if i, found := slices.BinarySearch(out[name], x.Revision); !found && x.Source == s.name {
					out[name] = slices.Insert(out[name], i, x.Revision)
				}
			}
		}
	}
	return out
}
