package crashpoints

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

// The faults that apply to store writes, store reads, host commands and route table publications.
var (
	writeFaults   = []Fault{CrashBefore, CrashAfter, ErrorBefore, ErrorAfter, Unknown, Twice, Late}
	readFaults    = []Fault{CrashBefore, CrashAfter, ErrorBefore}
	commandFaults = []Fault{CrashBefore, CrashAfter, ErrorBefore, ErrorAfter, Twice, Late, Reordered}
	publishFaults = []Fault{CrashBefore, CrashAfter, Twice, Late}
)

// callWithFault runs fn with the fault planned for callName, if any. A fault may make fn run twice,
// or after its caller has timed out.
func (p *Process) callWithFault(callName string, supportedFaults []Fault, fn func() error) error {
	return p.commandWithFault(callName, supportedFaults, fn, func() {})
}

// commandWithFault runs fn with the fault planned for callName, if any. For a Reordered fault it
// first calls unblockNext, which lets later commands overtake this one.
func (p *Process) commandWithFault(callName string, supportedFaults []Fault, fn func() error, unblockNext func()) error {
	if p.Crashed() {
		return ErrCrashed
	}
	switch f, delay := p.injector.faultForCall(p.number, callName, supportedFaults); f {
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
		return fn()
	case Twice:
		if err := fn(); err != nil {
			return err
		}
		return fn()
	case CrashAfter, ErrorAfter, Unknown:
		if err := fn(); err != nil {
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
		return fn()
	}
}

// Store returns s with fault injection added. Closing the result leaves s open.
func (p *Process) Store(s store.Store) store.Store { return &faultInjectingStore{s, p} }

type faultInjectingStore struct {
	store.Store
	process *Process
}

// Apply commits a transaction with any planned fault. Host, gateway and leader records are exempt.
func (s *faultInjectingStore) Apply(ctx context.Context, a store.Transaction) (res store.Result, err error) {
	name := s.process.injector.transactionName(a)
	fn := func() error {
		if s.process.Crashed() {
			return ErrCrashed
		}
		res, err = s.Store.Apply(ctx, a)
		return err
	}
	if name == "" {
		err = fn()
		return res, err
	}
	err = s.process.callWithFault(name, writeFaults, fn)
	return res, err
}

// stableTransactionName names a transaction after the records that it writes, identically in every
// run. It returns "" if the transaction is exempt from faults.
func stableTransactionName(tx store.Transaction) string {
	var names []string
	for _, w := range tx.Writes {
		switch w.Kind {
		case service.KindGateway.Name, service.KindHost.Name, leader.Kind.Name:
			continue
		case alert.KindEvent.Name:
			if !w.Delete {
				continue
			}
		}
		name := w.Kind + " " + stripULIDs(w.Name)
		if w.Kind == history.KindTransition.Name { // the rest of the name varies between runs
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

func (s *faultInjectingStore) Get(ctx context.Context, k store.Key) (d store.Document, err error) {
	fn := func() error {
		d, err = s.Store.Get(ctx, k)
		return err
	}
	if k.Kind == leader.Kind.Name {
		err = fn()
		return d, err
	}
	err = s.process.callWithFault("get "+k.Kind+" "+stripULIDs(k.Name), readFaults, fn)
	return d, err
}

func (s *faultInjectingStore) List(ctx context.Context, q store.Query) (list []store.Document, sequence uint64, err error) {
	err = s.process.callWithFault("list "+q.Kind, readFaults, func() error {
		list, sequence, err = s.Store.List(ctx, q)
		return err
	})
	return list, sequence, err
}

func (s *faultInjectingStore) Watch(ctx context.Context, from uint64) (out store.Watcher, err error) {
	err = s.process.callWithFault("watch", readFaults, func() error {
		out, err = s.Store.Watch(ctx, from)
		return err
	})
	if err == nil && s.process.faultsInReports {
		out = &faultInjectingWatcher{Watcher: out, process: s.process}
	}
	return out, err
}

func (s *faultInjectingStore) Close() error { return nil }

// Hosts returns h with faults injected into its commands and reports.
func (p *Process) Hosts(h controller.Hosts) controller.Hosts {
	return &faultInjectingHosts{h, p, newHostReportFilter(p)}
}

type faultInjectingHosts struct {
	controller.Hosts
	process *Process
	reports *reportFilter[fleet.HostState]
}

func (h *faultInjectingHosts) ChangesSince(version uint64) fleet.HostChanges {
	if !h.process.faultsInReports {
		return h.Hosts.ChangesSince(version)
	}
	all := h.Hosts.ChangesSince(0) // a report that was held back is no longer a change
	all.Hosts = h.reports.filter(all.Hosts)
	return all
}

// runInSlotOrder waits for earlier commands to the same slots, as a host does, and then runs fn with any fault
// planned for callName. A delayed command takes effect even after ctx is done.
func (h *faultInjectingHosts) runInSlotOrder(ctx context.Context, callName, slot string, fn func(context.Context) error, replaced ...workload.Stop) error {
	errc, slots := make(chan error, 1), []string{slot}
	for _, stop := range replaced {
		slots = append(slots, stop.Slot)
	}
	earlier, done := h.process.enqueueCommand(slots)
	go func() {
		defer done()
		for _, previous := range earlier {
			<-previous
		}
		errc <- h.process.commandWithFault(callName, commandFaults, func() error { return fn(context.WithoutCancel(ctx)) }, done)
	}()
	select {
	case err := <-errc:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (h *faultInjectingHosts) Prepare(ctx context.Context, e view.Epoch, host, revision string, t workload.Template) error {
	return h.runInSlotOrder(ctx, "prepare "+revision+" on "+host, revision+" on "+host, func(ctx context.Context) error {
		return h.Hosts.Prepare(ctx, e, host, revision, t)
	})
}

func (h *faultInjectingHosts) Assign(ctx context.Context, e view.Epoch, host string, a workload.Assignment) error {
	assign := func(ctx context.Context) error { return h.Hosts.Assign(ctx, e, host, a) }
	return h.runInSlotOrder(ctx, "assign "+stripULIDs(a.Slot), a.Slot, assign, a.Replaces...)
}

func (h *faultInjectingHosts) Stop(ctx context.Context, e view.Epoch, host string, s workload.Stop) error {
	return h.runInSlotOrder(ctx, "stop "+stripULIDs(s.Slot), s.Slot, func(ctx context.Context) error { return h.Hosts.Stop(ctx, e, host, s) })
}

// PermitExit permits a host that is shutting down to exit, subject to injected faults.
func (h *faultInjectingHosts) PermitExit(ctx context.Context, e view.Epoch, host string, r workload.ExitPermission) error {
	return h.runInSlotOrder(ctx, "release "+host, host, func(ctx context.Context) error { return h.Hosts.PermitExit(ctx, e, host, r) })
}

// Gateways returns g with faults injected into route publication and gateway reports.
func (p *Process) Gateways(g controller.Gateways) controller.Gateways {
	return &faultInjectingGateways{g, p, newGatewayReportFilter(p)}
}

type faultInjectingGateways struct {
	controller.Gateways
	process *Process
	reports *reportFilter[routing.GatewayState]
}

func (g *faultInjectingGateways) States() []routing.GatewayState {
	if !g.process.faultsInReports {
		return g.Gateways.States()
	}
	return g.reports.filter(g.Gateways.States())
}

// Offer sends t to the gateways, subject to injected faults. It does not block, even for a delay.
func (g *faultInjectingGateways) Offer(t *routing.Table) {
	if g.process.Crashed() {
		return
	}
	f, delay := g.process.injector.faultForCall(g.process.number, "offer", publishFaults)
	switch f {
	case CrashBefore:
		g.process.Crash()
	case CrashAfter:
		g.Gateways.Offer(t)
		g.process.Crash()
	case Twice:
		g.Gateways.Offer(t)
		g.Gateways.Offer(t)
	case Late:
		time.AfterFunc(delay, func() {
			if !g.process.Crashed() {
				g.Gateways.Offer(t)
			}
		})
	default:
		g.Gateways.Offer(t)
	}
}
