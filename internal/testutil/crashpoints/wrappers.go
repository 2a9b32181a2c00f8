package crashpoints

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/model/event"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/view"
)

// The faults that apply to store writes, store reads, host commands and route table publications.
var (
	writeFaults   = []Fault{CrashBefore, CrashAfter, ErrorBefore, ErrorAfter, Unknown, Twice, Late}
	readFaults    = []Fault{CrashBefore, CrashAfter, ErrorBefore}
	commandFaults = []Fault{CrashBefore, CrashAfter, ErrorBefore, ErrorAfter, Twice, Late, Reordered}
	offerFaults   = []Fault{CrashBefore, CrashAfter, Twice, Late}
)

// call runs do, injecting the fault planned for the named call, if any. faults lists those that the
// call supports. A fault may make do run twice, or after its caller has timed out.
func (p *Process) call(name string, faults []Fault, do func() error) error {
	return p.command(name, faults, do, func() {})
}

// command runs do, injecting whichever of faults is planned for the named call, if any. For a
// Reordered fault it first calls unblockNext, which lets later commands overtake this one.
func (p *Process) command(name string, faults []Fault, do func() error, unblockNext func()) error {
	if p.Crashed() {
		return ErrCrashed
	}
	switch f, delay := p.injector.reach(p.number, name, faults); f {
	case CrashBefore:
		p.Crash()
		return ErrCrashed
	case ErrorBefore:
		return ErrInjected
	case Late, Reordered:
		if f == Reordered {
			unblockNext()
		}
		if !p.injector.sleep(delay) {
			return ErrCrashed
		}
		return do()
	case Twice:
		if err := do(); err != nil {
			return err
		}
		return do()
	case CrashAfter, ErrorAfter, Unknown:
		if err := do(); err != nil {
			return err
		}
		if f == CrashAfter {
			p.Crash()
			return ErrCrashed
		}
		if f == Unknown {
			return store.ErrUnknown
		}
		return ErrInjected
	default:
		return do()
	}
}

// Store returns s with fault injection added. Closing the result leaves s open.
func (p *Process) Store(s store.Store) store.Store { return &faultInjectingStore{s, p} }

type faultInjectingStore struct {
	store.Store
	process *Process
}

// Apply injects faults into writes for services, but not into membership or leadership writes.
func (w *faultInjectingStore) Apply(ctx context.Context, a store.Apply) (res store.Result, err error) {
	name := w.process.injector.callName(a)
	do := func() error {
		if w.process.Crashed() {
			return ErrCrashed
		}
		res, err = w.Store.Apply(ctx, a)
		return err
	}
	if name == "" {
		err = do()
		return res, err
	}
	err = w.process.call(name, writeFaults, do)
	return res, err
}

// applyName names a store transaction after the records that it writes. It returns "" if they are all
// membership or leadership records or added events, which are exempt from faults.
func applyName(a store.Apply) string {
	var names []string
	for _, w := range a.Writes {
		switch w.Kind {
		case service.KindGateway, service.KindHost, leader.Kind:
			continue
		case event.KindEvent:
			if !w.Delete {
				continue
			}
		}
		name := w.Kind + " " + stripULIDs(w.Name)
		if w.Kind == history.KindTransition { // named by tick and handle
			name, _, _ = strings.Cut(name, ".")
		}
		if w.Delete {
			name = "-" + name
		}
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return ""
	}
	slices.Sort(names)
	return "apply " + strings.Join(names[:min(len(names), 4)], "+")
}

func (w *faultInjectingStore) Get(ctx context.Context, k store.Key) (d store.Document, err error) {
	do := func() error {
		d, err = w.Store.Get(ctx, k)
		return err
	}
	if k.Kind == leader.Kind {
		err = do()
		return d, err
	}
	err = w.process.call("get "+k.Kind+" "+stripULIDs(k.Name), readFaults, do)
	return d, err
}

func (w *faultInjectingStore) List(ctx context.Context, q store.Query) (list []store.Document, sequence uint64, err error) {
	err = w.process.call("list "+q.Kind, readFaults, func() error {
		list, sequence, err = w.Store.List(ctx, q)
		return err
	})
	return list, sequence, err
}

func (w *faultInjectingStore) Watch(ctx context.Context, from uint64) (out store.Watcher, err error) {
	err = w.process.call("watch", readFaults, func() error {
		out, err = w.Store.Watch(ctx, from)
		return err
	})
	if err == nil && w.process.faultReports {
		out = &wrappedWatcher{Watcher: out, process: w.process}
	}
	return out, err
}

func (w *faultInjectingStore) Close() error { return nil }

// Hosts returns h with faults injected into its commands and reports.
func (p *Process) Hosts(h controller.Hosts) controller.Hosts {
	return &faultInjectingHosts{h, p, newHostReports(p)}
}

type faultInjectingHosts struct {
	controller.Hosts
	process *Process
	reports *reports[fleet.HostState]
}

func (w *faultInjectingHosts) States() []fleet.HostState {
	if !w.process.faultReports {
		return w.Hosts.States()
	}
	return w.reports.filter(w.Hosts.States())
}

// command waits for earlier commands to the same slot (replica), and then runs do with any fault
// planned for the named call. A delayed command takes effect even after ctx is done.
func (w *faultInjectingHosts) command(ctx context.Context, name, slot string, do func(context.Context) error) error {
	errc := make(chan error, 1)
	previous, done := w.process.enqueue(slot)
	go func() {
		defer done()
		if previous != nil {
			<-previous
		}
		errc <- w.process.command(name, commandFaults, func() error { return do(context.WithoutCancel(ctx)) }, done)
	}()
	select {
	case err := <-errc:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (w *faultInjectingHosts) Prepare(ctx context.Context, e view.Epoch, host, revision string, t service.Template) error {
	return w.command(ctx, "prepare "+revision+" on "+host, revision+" on "+host, func(ctx context.Context) error {
		return w.Hosts.Prepare(ctx, e, host, revision, t)
	})
}

func (w *faultInjectingHosts) Assign(ctx context.Context, e view.Epoch, host string, a service.Assignment) error {
	return w.command(ctx, "assign "+a.Slot, a.Slot, func(ctx context.Context) error { return w.Hosts.Assign(ctx, e, host, a) })
}

func (w *faultInjectingHosts) Stop(ctx context.Context, e view.Epoch, host string, s service.Stop) error {
	return w.command(ctx, "stop "+s.Slot, s.Slot, func(ctx context.Context) error { return w.Hosts.Stop(ctx, e, host, s) })
}

func (w *faultInjectingHosts) Release(ctx context.Context, e view.Epoch, host string, r service.Release) error {
	return w.command(ctx, "release "+host, host, func(ctx context.Context) error { return w.Hosts.Release(ctx, e, host, r) })
}

// Gateways returns g with faults injected into route publication and gateway reports.
func (p *Process) Gateways(g controller.Gateways) controller.Gateways {
	return &faultInjectingGateways{g, p, newGatewayReports(p)}
}

type faultInjectingGateways struct {
	controller.Gateways
	process *Process
	reports *reports[routing.GatewayState]
}

func (w *faultInjectingGateways) States() []routing.GatewayState {
	if !w.process.faultReports {
		return w.Gateways.States()
	}
	return w.reports.filter(w.Gateways.States())
}

// Offer sends t to the gateways, subject to injected faults. It does not block, even for a delay.
func (w *faultInjectingGateways) Offer(t *routetable.Table) {
	if w.process.Crashed() {
		return
	}
	f, delay := w.process.injector.reach(w.process.number, "offer", offerFaults)
	switch f {
	case CrashBefore:
		w.process.Crash()
	case CrashAfter:
		w.Gateways.Offer(t)
		w.process.Crash()
	case Twice:
		w.Gateways.Offer(t)
		w.Gateways.Offer(t)
	case Late:
		time.AfterFunc(delay, func() {
			if !w.process.Crashed() {
				w.Gateways.Offer(t)
			}
		})
	default:
		w.Gateways.Offer(t)
	}
}
