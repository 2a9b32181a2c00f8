// Package crashpoints injects crashes, errors and delays into a controller's calls to the store,
// hosts and gateways. Each call is a [Point] with a deterministic name, so a failing case can be
// rerun. Only tests and daemons built with the crashpoints tag (see [Rules]) import this package.
package crashpoints

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/store"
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
	// Late delays the call by [Delay]. A store call blocks that long, while a host command times out.
	// Commands for the same slot (replica) stay in order, as on a stream.
	Late Fault = "late"
	// Reordered delays a host command and lets later commands for the same slot overtake it.
	Reordered Fault = "late and out of order"
	// Swapped delivers a report and then the previous one.
	Swapped Fault = "out of order"
)

// Delay is the duration of a Late fault. It exceeds the garbage collection grace period, the route
// publication timeout and a host's lease.
const Delay = 65 * time.Second

// Errors that a controller's store, host and gateway calls return when a fault is injected.
var (
	ErrCrashed  = errors.New("the controller has crashed")
	ErrInjected = errors.New("injected failure")
)

// Point is a place where a fault can be injected: the Nth time one controller process makes Call.
type Point struct {
	// Process numbers the controller processes. Process 0 received the original request.
	Process int
	Call    string
	N       int
	// Faults lists the faults that apply to this call.
	Faults []Fault
}

// Name returns an identifier that is stable across runs.
func (p Point) Name() string { return fmt.Sprintf("%d:%s#%d", p.Process, p.Call, p.N) }

// Plan says which fault to inject at which call, keyed by [Point.Name]. Each is injected once.
type Plan map[string]Fault

// Points records the calls of successive controller processes and injects the faults in a Plan. It is
// safe for concurrent use.
type Points struct {
	mu      sync.Mutex
	active  bool
	plan    Plan
	process int            // number of the current controller process
	count   map[string]int // occurrences of each call in the current process
	seen    []Point
	hit     []string      // point name and fault of each injection
	closed  chan struct{} // closed by Close
}

// New returns a call recorder that injects the faults in plan. It is inactive until Start.
func New(plan Plan) *Points {
	return &Points{plan: plan, count: map[string]int{}, closed: make(chan struct{})}
}

// Start enables recording and fault injection.
func (p *Points) Start() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.active = true
}

// Stop disables recording and fault injection.
func (p *Points) Stop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.active = false
}

// Close cancels the calls that are still waiting out an injected delay.
func (p *Points) Close() { close(p.closed) }

// sleep waits for d. It returns false if Close is called first.
func (p *Points) sleep(d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-p.closed:
		return false
	}
}

// Seen returns the calls recorded so far, in order. Each is a place where a fault can be injected.
func (p *Points) Seen() []Point {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.seen[:len(p.seen):len(p.seen)]
}

// Hit lists the faults injected so far, each with the name of the call that it affected.
func (p *Points) Hit() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.hit[:len(p.hit):len(p.hit)]
}

// callName returns the name of a store transaction in a [Plan], or "" if it is exempt from faults.
func (p *Points) callName(a store.Apply) string { return applyName(a) }

// reach records that a controller process is about to make call, which supports the given faults. It
// returns the fault planned for the call, or "", and how long a delaying fault should last.
func (p *Points) reach(process int, call string, faults []Fault) (Fault, time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.active || process != p.process {
		return "", 0
	}
	p.count[call]++
	at := Point{Process: process, Call: call, N: p.count[call], Faults: faults}
	p.seen = append(p.seen, at)
	f, planned := p.plan[at.Name()]
	if !planned {
		return "", 0
	}
	p.hit = append(p.hit, at.Name()+" "+string(f))
	return f, Delay
}

// nextProcess records a controller restart: it resets the call counts and returns the run's number.
func (p *Points) nextProcess() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.process++
	p.count = map[string]int{}
	return p.process
}

// injector chooses the fault for each call.
type injector interface {
	// callName names a store transaction, or returns "" if it is exempt from faults.
	callName(a store.Apply) string
	// reach runs before a call, and returns which of faults to inject, if any, and for how long.
	reach(process int, call string, faults []Fault) (Fault, time.Duration)
	// sleep waits for d. It returns false if the delayed call should be dropped.
	sleep(d time.Duration) bool
}

// Process is one run of a controller. After it crashes, its store, host and gateway calls fail.
type Process struct {
	injector injector
	number   int // 0 for the first run, incremented at each restart
	kill     func()
	// faultReports extends faults to store watches and to reports from hosts and gateways.
	faultReports bool

	mu      sync.Mutex
	crashed bool
	last    map[string]chan struct{} // by slot; closed when its latest command completes
}

// enqueue puts a host command in line behind earlier ones for the same slot (replica). The caller
// waits for previous to close, unless it is nil, and calls done to let the next command proceed.
func (p *Process) enqueue(slot string) (previous <-chan struct{}, done func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.last == nil {
		p.last = map[string]chan struct{}{}
	}
	previous = p.last[slot]
	ch := make(chan struct{})
	p.last[slot] = ch
	return previous, sync.OnceFunc(func() { close(ch) })
}

// NewProcess represents a start of the controller: the original one if first is set, and otherwise a
// restart. kill is called once when the process crashes, and must not block.
func (p *Points) NewProcess(first bool, kill func()) *Process {
	n := 0
	if !first {
		n = p.nextProcess()
	}
	return &Process{injector: p, number: n, kill: kill, faultReports: true}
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
