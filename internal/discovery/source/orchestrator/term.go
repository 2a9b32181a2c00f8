package orchestrator

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

// term runs the providers during one leadership term, and passes their instances to discovery.
type term struct {
	ctx     context.Context
	cfg     Config
	leader  Leader
	sink    source.Sink
	wake    chan struct{} // signals a service name that may need a claim
	running sync.WaitGroup

	rolloutChanged chan struct{} // see [Manager.RolloutChanged]

	storeMu  sync.Mutex // held while writing claims; guards throttle
	throttle logthrottle.Throttle
	selectMu sync.Mutex // orders the calls to Selector.Select; acquired before mu

	mu       sync.Mutex // acquired before the sink's lock
	loaded   bool
	snapshot *table.Snapshot                        // that was last applied
	position table.Position                         // of snapshot
	declared *source.Declarations                   // changed only by adopt
	watchers map[string]*watcher                    // by source name
	claims   map[string]table.Row[claim]            // by service
	owners   map[string]table.Row[ownership.Record] // by service
}

func newTerm(ctx context.Context, cfg Config, l Leader, sink source.Sink) *term {
	t := &term{ctx: ctx, cfg: cfg, leader: l, sink: sink, wake: make(chan struct{}, 1), watchers: map[string]*watcher{}}
	t.declared = sink.Declarations()
	for _, x := range sink.Instances() {
		t.watcher(SourceOf(x)).scope(x.Service).restored++
	}
	return t
}

func (t *term) watcher(name string) *watcher {
	if t.watchers[name] == nil {
		t.watchers[name] = &watcher{
			name: name, scopes: map[string]*scope{}, relist: make(chan struct{}, 1), selections: selectionsOf(t.declared, name),
		}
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
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.leader.Snapshot()
	changed := s.ChangedSince(t.position, Kind, kindClaim, ownership.Kind)
	t.snapshot, t.position = s, s.Position()
	if !changed || t.ctx.Err() != nil {
		return
	}
	sources := table.Map(s, Kind) // a corrupt record does not count as deleted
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
	b := sc.binding
	if b.selection = w.selections.Of(sc.service); t.isAdopted(sc.service) {
		b.known, b.permitted, b.namespaces = true, t.allows(w, sc.service), t.claims[sc.service].Value.Namespaces[w.name]
	}
	sc.bind(b)
	allowed := !w.deleted && b.permitted
	if t.needsClaim(w, sc) {
		notify.Signal(t.wake)
	}
	switch {
	case !t.loaded, !b.known, allowed && !w.synced: // keep what earlier leaders registered
		return
	case !allowed && !sc.listed && sc.restored == 0:
		return
	}
	sc.update(allowed)
	sc.listing.Serial, sc.listing.ReadinessCurrent = w.serial, w.isCurrent()
	sc.listing.Age, sc.listing.MaxLag = w.lag(), w.maxLag
	sc.listing.Confirm = w.requestRelist
	t.sink.SetListings(sc.listing)
}

// refresh adopts the services' declarations, updates the age of all listings, expires self-reports and drops unused state.
func (t *term) refresh() {
	if declared := t.sink.Declarations(); declared != t.declared {
		t.adopt(declared)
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

// provided is what one origin gives one of a service's sources.
type provided struct{ origin, group string }

// providers returns, by service, where its instances come from. Those that an earlier leader registered
// count for every origin that could have them.
func (t *term) providers() map[string][]provided {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := map[string][]provided{}
	add := func(service string, p provided) {
		if !slices.Contains(out[service], p) {
			out[service] = append(out[service], p)
		}
	}
	for name, w := range t.watchers {
		for service, sc := range w.scopes {
			switch {
			case sc.restored > 0:
				for _, x := range w.selections.Of(service).Sources {
					x.Orchestrator = name
					for _, origin := range t.claims[service].Value.origins(policy.Sources{List: []policy.Source{x}}) {
						add(service, provided{origin, x.Name})
					}
				}
			case sc.count() > 0:
				for _, i := range sc.instances {
					add(service, provided{strings.TrimSuffix(name+"/"+i.Namespace, "/"), i.Group})
				}
			}
		}
	}
	return out
}

// isAnnotated reports whether any orchestrator declares a service.
func (t *term) isAnnotated(service string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, w := range t.watchers {
		if sc := w.scopes[service]; sc != nil && sc.isAnnotated() {
			return true
		}
	}
	return false
}

// editWorkload calls edit for each of a workload's instances in its service, or in all services, and
// returns their IDs by service.
func (t *term) editWorkload(workload Workload, allServices bool, edit func(*scope, Instance)) (map[string][]string, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	ids, synced := map[string][]string{}, t.loaded
	for name, w := range t.watchers {
		if name != workload.Source && (workload.Source != "" || w.typ == "kubernetes") {
			continue
		}
		synced = synced && (w.synced || !t.allows(w, workload.Service))
		scopes := []*scope{w.scopes[workload.Service]}
		if allServices {
			scopes = slices.Collect(maps.Values(w.scopes))
		}
		for _, sc := range scopes {
			if sc == nil || !sc.allowed {
				continue
			}
			for _, i := range sc.instancesOf(workload.ID) {
				edit(sc, i)
				ids[sc.service] = append(ids[sc.service], sc.id(i))
				t.publish(w, sc)
			}
		}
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
