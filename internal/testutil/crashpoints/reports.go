package crashpoints

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// The faults that can be injected into what the controller receives: each commit from a store watch,
// and each changed report from a host or gateway.
var (
	watchFaults  = []Fault{ErrorBefore, Twice, Late}   // the watch fails, repeats the commit or delays it
	reportFaults = []Fault{ErrorBefore, Swapped, Late} // the report is lost, out of order or delayed
)

// resendDelay is the simulated time until a host or gateway repeats a report that was lost.
const resendDelay = 4 * time.Second

// faultInjectingWatcher is a store watcher that may delay a commit, repeat it, or fail.
type faultInjectingWatcher struct {
	store.Watcher
	process   *Process
	duplicate *store.Commit // returned by the next call to Next
}

func (w *faultInjectingWatcher) Next(ctx context.Context) (store.Commit, error) {
	if w.duplicate != nil {
		c := *w.duplicate
		w.duplicate = nil
		return c, nil
	}
	c, err := w.Watcher.Next(ctx)
	if err != nil {
		return c, err
	}
	var a store.Transaction
	for _, change := range c.Changes {
		a.Writes = append(a.Writes, store.Write{Key: change.Key, Delete: change.Deleted})
	}
	name := stableTransactionName(a)
	if name == "" {
		return c, nil
	}
	switch f, delay := w.process.injector.faultForCall(w.process.number, "next"+strings.TrimPrefix(name, "apply"), watchFaults); f {
	case ErrorBefore:
		return store.Commit{}, ErrInjected
	case Twice:
		w.duplicate = &c
	case Late:
		if !w.process.injector.sleep(delay) {
			return store.Commit{}, ErrCrashed
		}
	}
	return c, ctx.Err()
}

// visibleReport is the host or gateway state shown to the controller, which a fault may keep stale.
type visibleReport[T any] struct {
	state      T
	staleSince time.Time // when a fault started hiding newer reports
	staleUntil time.Time // when newer reports become visible again
}

// reportFilter drops, delays or reorders the host or gateway states that a controller reads.
type reportFilter[T any] struct {
	process *Process
	kind    string // "host" or "gateway"
	name    func(T) string
	same    func(a, b T) bool        // compares the parts of two reports that make one a new report
	age     func(T, time.Duration) T // advances a report's time since last seen

	mu      sync.Mutex
	visible map[string]*visibleReport[T] // by host or gateway name
}

// filter returns the states that the controller should see. To simulate a lost, late or reordered
// report, it temporarily replaces a changed state with the previous one, in place.
func (r *reportFilter[T]) filter(states []T) []T {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	for i, s := range states {
		name := r.name(s)
		t := r.visible[name]
		switch {
		case t == nil:
			r.visible[name] = &visibleReport[T]{state: s}
			continue
		case now.Before(t.staleUntil):
			states[i] = r.age(t.state, now.Sub(t.staleSince))
			continue
		case r.same(t.state, s):
			t.state = s
			continue
		}
		previous := *t
		t.state = s
		f, delay := r.process.injector.faultForCall(r.process.number, "report of "+r.kind+" "+name, reportFaults)
		switch f {
		case ErrorBefore:
			*t = visibleReport[T]{state: previous.state, staleSince: now, staleUntil: now.Add(resendDelay)}
		case Late:
			*t = visibleReport[T]{state: previous.state, staleSince: now, staleUntil: now.Add(delay)}
		case Swapped: // show the new state now, and then the previous one
			*t = visibleReport[T]{state: previous.state, staleSince: now, staleUntil: now.Add(time.Second)}
			continue
		default:
			continue
		}
		states[i] = r.age(previous.state, 0)
	}
	return states
}

// newHostReportFilter returns a filter that simulates lost, late and reordered host reports.
func newHostReportFilter(p *Process) *reportFilter[fleet.HostState] {
	return &reportFilter[fleet.HostState]{
		process: p, visible: map[string]*visibleReport[fleet.HostState]{},
		kind: "host", name: func(h fleet.HostState) string { return h.Name },
		same: func(a, b fleet.HostState) bool {
			return slices.EqualFunc(a.Instances, b.Instances, func(x, y *fleet.Instance) bool {
				return x.Slot == y.Slot && x.State == y.State && x.RestartGeneration == y.RestartGeneration && x.Restarts == y.Restarts
			})
		},
		age: func(h fleet.HostState, d time.Duration) fleet.HostState {
			h.SinceLastSeen = max(h.SinceLastSeen, d)
			return h
		},
	}
}

// newGatewayReportFilter returns a filter that simulates lost, late and reordered gateway reports.
func newGatewayReportFilter(p *Process) *reportFilter[routing.GatewayState] {
	return &reportFilter[routing.GatewayState]{
		process: p, visible: map[string]*visibleReport[routing.GatewayState]{},
		kind: "gateway", name: func(g routing.GatewayState) string { return g.Name },
		same: func(a, b routing.GatewayState) bool {
			return a.Serving == b.Serving && a.Persisted == b.Persisted && maps.Equal(a.Rejected, b.Rejected)
		},
		age: func(g routing.GatewayState, d time.Duration) routing.GatewayState {
			g.SinceLastSeen = max(g.SinceLastSeen, d)
			return g
		},
	}
}
