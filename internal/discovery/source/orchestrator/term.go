package orchestrator

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
)

// term runs the providers during one leadership term, and passes their instances to discovery.
type term struct {
	ctx     context.Context
	cfg     Config
	leader  Leader
	sink    source.Sink
	wake    chan struct{} // signals a service name that may need a claim
	running sync.WaitGroup

	storeMu  sync.Mutex      // held while reading or writing claims; guards the next two fields
	snapshot *table.Snapshot // that was last applied
	throttle logthrottle.Throttle

	mu       sync.Mutex // acquired before the sink's lock
	loaded   bool
	watchers map[string]*watcher                    // by source name
	claims   map[string]table.Row[claim]            // by service
	owners   map[string]table.Row[ownership.Record] // by service
}

func newTerm(ctx context.Context, cfg Config, l Leader, sink source.Sink) *term {
	t := &term{ctx: ctx, cfg: cfg, leader: l, sink: sink, wake: make(chan struct{}, 1), watchers: map[string]*watcher{}}
	for _, x := range sink.Instances() {
		t.watcher(SourceOf(x)).scope(x.Service).restored++
	}
	return t
}

func (t *term) watcher(name string) *watcher {
	if t.watchers[name] == nil {
		t.watchers[name] = &watcher{name: name, scopes: map[string]*scope{}, relist: make(chan struct{}, 1)}
	}
	return t.watchers[name]
}

// run follows the stored sources and claims service names, until the term ends.
func (t *term) run() {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for t.ctx.Err() == nil {
		t.reload(t.ctx, false)
		if t.updateClaims() {
			t.reload(t.ctx, true)
			continue
		}
		select {
		case <-t.ctx.Done():
		case <-tick.C:
		case <-t.wake:
		}
	}
	t.mu.Lock() // wait for a reload that may be starting a provider
	t.loaded = false
	t.mu.Unlock()
	t.running.Wait()
}

// reload applies the stored sources and claims, if they have changed. With ownWrites, it first waits
// briefly for the tables to show this replica's writes.
func (t *term) reload(ctx context.Context, ownWrites bool) {
	if ownWrites {
		_, _ = t.leader.Sync(ctx) // if the tables lag, a later call applies the writes
	}
	t.storeMu.Lock()
	defer t.storeMu.Unlock()
	s := t.leader.Snapshot()
	changed := s.ChangedSince(t.snapshot, Kind, kindClaim, ownership.Kind)
	if t.snapshot = s; !changed {
		return
	}
	sources := table.Map(s, Kind) // a corrupt record does not count as deleted
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx.Err() != nil {
		return
	}
	t.loaded, t.claims, t.owners = true, table.Map(s, kindClaim), table.Map(s, ownership.Kind)
	for name := range sources {
		t.watcher(name)
	}
	for name, w := range t.watchers {
		w.configure(t, sources[name])
		for _, sc := range w.scopes {
			t.publish(w, sc)
		}
	}
}

// logFailure reports whether err is not nil. The caller must hold storeMu.
func (t *term) logFailure(message string, err error) bool {
	if err != nil && t.ctx.Err() == nil && t.throttle.RecordFailure(time.Now()) {
		t.cfg.Log.Warn(message, "error", err)
	}
	return err != nil
}

// publish passes one source's instances of a service to discovery. The caller must hold mu.
func (t *term) publish(w *watcher, sc *scope) {
	allowed := !w.deleted && t.allows(w.name, sc.service)
	sc.bind(t.claims[sc.service].Value.Namespaces[w.name])
	if t.needsClaim(w.name, sc) {
		notify.Signal(t.wake)
	}
	switch {
	case !t.loaded, allowed && !w.synced: // keep what earlier leaders registered
		return
	case !allowed && !sc.listed && sc.restored == 0:
		return
	}
	urgent := sc.update(allowed)
	sc.listing.Serial, sc.listing.ReadinessCurrent = w.serial, w.isCurrent()
	sc.listing.Age, sc.listing.MaxLag = w.lag(), w.maxLag
	sc.listing.Confirm = w.requestRelist
	t.sink.SetListings(sc.listing)
	if urgent {
		t.sink.PublishExitsNow()
	}
}

// refresh updates the age of all listings, expires self-reports and drops unused state.
func (t *term) refresh(isTick bool) {
	if !isTick {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	for name, w := range t.watchers {
		for service, sc := range w.scopes {
			sc.expire(now)
			t.publish(w, sc)
			// Stop listing a service once its last instance is deregistered.
			if sc.listed && !(sc.declared && sc.allowed) && t.sink.Registered(sc.listing.Scope) == 0 {
				sc.listed = false
				t.sink.Forget(sc.listing.Scope)
			}
			if !sc.listed && !sc.declared && sc.restored == 0 {
				delete(w.scopes, service)
			}
		}
		if w.deleted && len(w.scopes) == 0 {
			delete(t.watchers, name)
		}
	}
}

// providers returns, by service, the sorted origins that provide instances.
func (t *term) providers() map[string][]string {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := map[string][]string{}
	for name, w := range t.watchers {
		for service, sc := range w.scopes {
			if sc.count() == 0 {
				continue
			}
			namespaces := slices.DeleteFunc(slices.Clone(sc.namespaces), func(namespace string) bool {
				return sc.restored == 0 && !slices.ContainsFunc(sc.instances, func(i Instance) bool { return i.Namespace == namespace })
			})
			out[service] = sortedSet(append(out[service], originsOf(name, namespaces)...))
		}
	}
	return out
}

// editWorkload calls edit for each of a workload's instances, and returns their IDs.
func (t *term) editWorkload(workload Workload, edit func(*scope, Instance)) (ids []string, _ error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	synced := t.loaded
	for name, w := range t.watchers {
		if name != workload.Source && (workload.Source != "" || w.typ == "kubernetes") {
			continue
		}
		synced = synced && (w.synced || !t.allows(name, workload.Service))
		sc := w.scopes[workload.Service]
		if sc == nil || !sc.allowed {
			continue
		}
		for _, i := range sc.instancesOf(workload.ID) {
			edit(sc, i)
			ids = append(ids, sc.id(i))
		}
		t.publish(w, sc)
	}
	switch {
	case len(ids) > 0:
		return ids, nil
	case !synced:
		return nil, errcode.New(errcode.Unavailable, "retry in a few seconds", "the sources of %s have not been listed yet", workload.Service)
	}
	return nil, errcode.New(errcode.NotFound, "to list the instances, run: fairlead instances "+workload.Service,
		"workload %s is not an instance of %s", workload.ID, workload.Service)
}
