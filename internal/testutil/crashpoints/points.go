// Package crashpoints injects crashes, errors and delays into a controller's calls to the store,
// hosts and gateways. Each call is a [Point] with a deterministic name, so a failing case can be
// rerun. Only tests and daemons built with the crashpoints tag (see [RuleInjector]) import this package.
package crashpoints

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/store"
)

// Fault is a kind of injected failure.
type Fault string

const (
	// CrashBefore kills the controller before the call.
	CrashBefore Fault = "crash before"
	// CrashAfter kills the controller after the call takes effect but before it returns.
	CrashAfter Fault = "crash after"
	// ErrorBefore returns an error without making the call.
	ErrorBefore Fault = "error before"
	// ErrorAfter makes the call and then returns an error.
	ErrorAfter Fault = "error after"
	// Unknown makes the call and then returns store.ErrUnknown.
	Unknown Fault = "unknown outcome"
	// Twice makes the call twice.
	Twice Fault = "duplicated"
	// Late delays the call by [InjectedDelay]. A store call blocks that long, while a host command times
	// out. Commands for the same slot stay in order.
	Late Fault = "late"
	// Reordered delays a host command and lets later commands for the same slot overtake it.
	Reordered Fault = "late and out of order"
	// Swapped delivers a host's or gateway's new report, and then its previous one.
	Swapped Fault = "out of order"
)

// InjectedDelay is how long a delay fault postpones a call or report. It exceeds the garbage
// collection grace period, the route publication timeout and a host's lease.
const InjectedDelay = 65 * time.Second

// Errors that a controller's store, host and gateway calls return when a fault is injected.
var (
	ErrCrashed  = errors.New("the controller has crashed")
	ErrInjected = errors.New("injected failure")
)

// Point is a place where a fault can be injected: one occurrence of a call by a controller process.
type Point struct {
	// Process is 0 for the controller's first run, and increases with each restart.
	Process    int
	Call       string // name of the store, host or gateway call
	Occurrence int    // 1 the first time that the process makes this call, and so on
	// Faults lists the faults that apply to this call.
	Faults []Fault
}

// Name returns an identifier that is stable across runs.
func (p Point) Name() string { return fmt.Sprintf("%d:%s#%d", p.Process, p.Call, p.Occurrence) }

// Plan says which fault to inject at which call, keyed by [Point.Name]. Each is injected once.
type Plan map[string]Fault

// PlanInjector injects the faults in a Plan into a controller's calls, and records every call across
// restarts of the controller. It is safe for concurrent use.
type PlanInjector struct {
	mu       sync.Mutex
	active   bool
	plan     Plan
	process  int            // number of the current controller process
	count    map[string]int // occurrences of each call in the current process
	calls    []Point
	injected []string      // point name and fault of each injection
	closed   chan struct{} // closed by Close
}

// New returns an injector for the faults in plan. It is inactive until Start.
func New(plan Plan) *PlanInjector {
	return &PlanInjector{plan: plan, count: map[string]int{}, closed: make(chan struct{})}
}

// Start enables recording and fault injection.
func (p *PlanInjector) Start() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.active = true
}

// Stop disables recording and fault injection.
func (p *PlanInjector) Stop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.active = false
}

// Close cancels the calls that are still waiting out an injected delay.
func (p *PlanInjector) Close() { close(p.closed) }

// sleep waits for d. It returns false if Close is called first.
func (p *PlanInjector) sleep(d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-p.closed:
		return false
	}
}

// RecordedCalls returns the calls recorded so far, in order. Each is a place where a fault can be injected.
func (p *PlanInjector) RecordedCalls() []Point {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.calls[:len(p.calls):len(p.calls)]
}

// InjectedFaults lists the faults injected so far, each with the name of the call that it affected.
func (p *PlanInjector) InjectedFaults() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.injected[:len(p.injected):len(p.injected)]
}

// transactionName returns the name of a store transaction in a [Plan], or "" if it is exempt from faults.
func (p *PlanInjector) transactionName(tx store.Transaction) string { return stableTransactionName(tx) }

// faultForCall records a call that is about to be made, and returns the fault planned for it, or "".
// The duration is the length of the delay, for faults that delay the call.
func (p *PlanInjector) faultForCall(process int, callName string, supportedFaults []Fault) (Fault, time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.active || process != p.process {
		return "", 0
	}
	p.count[callName]++
	at := Point{Process: process, Call: callName, Occurrence: p.count[callName], Faults: supportedFaults}
	p.calls = append(p.calls, at)
	f, planned := p.plan[at.Name()]
	if !planned {
		return "", 0
	}
	p.injected = append(p.injected, at.Name()+" "+string(f))
	return f, InjectedDelay
}

// nextProcess resets the call counts for a restarted controller and returns its process number.
func (p *PlanInjector) nextProcess() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.process++
	p.count = map[string]int{}
	return p.process
}

// injector chooses the fault for each call.
type injector interface {
	// transactionName names a store transaction, or returns "" if it is exempt from faults.
	transactionName(tx store.Transaction) string
	// faultForCall returns the fault to inject into the named call, or "", and the length of any delay.
	faultForCall(process int, callName string, supportedFaults []Fault) (Fault, time.Duration)
	// sleep waits for d. It returns false if the delayed call should be dropped.
	sleep(d time.Duration) bool
}

// Process is one run of a controller. After it crashes, its store, host and gateway calls fail.
type Process struct {
	injector injector
	number   int // 0 for the first run, incremented at each restart
	kill     func()
	// faultsInReports enables faults in store watches and in reports from hosts and gateways.
	faultsInReports bool

	mu              sync.Mutex
	crashed         bool
	lastCommandDone map[string]chan struct{} // by slot; closed when its latest command completes
}

// enqueueCommand queues a host command behind earlier ones for the same slots. The caller must wait
// for the channels in earlier to close. Calling done lets the next command proceed.
func (p *Process) enqueueCommand(slots []string) (earlier []chan struct{}, done func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.lastCommandDone == nil {
		p.lastCommandDone = map[string]chan struct{}{}
	}
	ch := make(chan struct{})
	for _, slot := range slots {
		if previous := p.lastCommandDone[slot]; previous != nil && previous != ch {
			earlier = append(earlier, previous)
		}
		p.lastCommandDone[slot] = ch
	}
	return earlier, sync.OnceFunc(func() { close(ch) })
}

// NewProcess returns a Process for one run of the controller. firstRun is false for a restart. kill
// is called once when the process crashes, and must not block.
func (p *PlanInjector) NewProcess(firstRun bool, kill func()) *Process {
	n := 0
	if !firstRun {
		n = p.nextProcess()
	}
	return &Process{injector: p, number: n, kill: kill, faultsInReports: true}
}

// Crashed reports whether the process has crashed.
func (p *Process) Crashed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.crashed
}

// Crash kills the process. Later calls have no effect.
func (p *Process) Crash() {
	p.mu.Lock()
	already := p.crashed
	p.crashed = true
	p.mu.Unlock()
	if !already {
		p.kill()
	}
}

// stripULIDs removes the ULIDs, which differ between runs, from a dot-separated name.
func stripULIDs(name string) string {
	var out []string
	for _, part := range strings.Split(name, ".") {
		if len(part) != 26 {
			out = append(out, part)
		}
	}
	return strings.Join(out, ".")
}
