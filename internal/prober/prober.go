// Package prober periodically checks instances over HTTP, TCP or the gRPC health protocol. [Prober]
// runs the probes, and [Role] connects it to the control plane, which evaluates the results. A probe
// that did not run is never reported as a failure.
package prober

import (
	"cmp"
	"context"
	"hash/fnv"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/prober/netprobe"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// Target is an instance to probe.
type Target struct {
	ID       string
	Address  string             // host:port
	Check    fleet.NetworkCheck // a zero Timeout means 1 s
	Interval time.Duration
	// SoleProber is true if no other prober has this target. A refused connection is then confirmed by
	// a second probe.
	SoleProber bool
}

// Sample is the result of probing a target once.
type Sample struct {
	ID       string // of the target
	Result   eligibility.ProbeResult
	Detail   string // describes a failure
	Answered bool   // the target responded with a failing status
	Duration time.Duration
	Bytes    int // approximate network usage

	connected bool          // the target accepted the connection
	interval  time.Duration // of the target
}

// Config configures a Prober. Report receives each result and is called concurrently.
type Config struct {
	// Name seeds the schedule, so that probers check a shared target at different times.
	Name   string
	Report func(Sample)
	// Dial connects to targets. The default is a net.Dialer.
	Dial netprobe.Dial
	// Credential is presented to targets that serve mutual TLS.
	Credential credential.Source
}

// Prober periodically probes a set of targets.
type Prober struct {
	cfg              Config
	mu               sync.Mutex
	targets          map[string]*targetState // by instance ID
	lastNetworkCheck time.Time
	wake             chan struct{}
}

type targetState struct {
	Target
	endpoint    *netprobe.Target // immutable
	failures    failureRun
	nextProbeAt time.Time
	staggered   bool // nextProbeAt has been offset to spread probes over the interval
	inFlight    bool
	removed     bool // no longer assigned to this prober
}

// New returns a Prober with no targets.
func New(cfg Config) *Prober {
	if cfg.Dial == nil {
		cfg.Dial = netprobe.DefaultDial
	}
	return &Prober{cfg: cfg, targets: map[string]*targetState{}, wake: make(chan struct{}, 1)}
}

// Assign replaces the set of targets. Existing targets keep their schedule unless a shorter interval
// brings it forward. New ones are staggered, so that a restart causes no burst.
func (p *Prober) Assign(targets []Target) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now, old := time.Now(), p.targets
	p.targets = make(map[string]*targetState, len(targets))
	for _, t := range targets {
		state := old[t.ID]
		if state == nil || state.Address != t.Address {
			state = &targetState{
				endpoint:    &netprobe.Target{ID: t.ID, Address: t.Address, UserAgent: "fairlead-prober", Credential: p.cfg.Credential},
				nextProbeAt: now.Add(p.offset(t)),
			}
		} else {
			delete(old, t.ID)
			state.staggered = state.staggered && state.Interval == t.Interval
		}
		if latest := now.Add(t.Interval); state.nextProbeAt.After(latest) {
			state.nextProbeAt = latest
		}
		state.Target = t
		p.targets[t.ID] = state
	}
	for _, state := range old {
		state.removed = true
	}
	notify.Signal(p.wake)
}

// offset returns how far into each interval a target is probed. It hashes the target's ID and the
// prober's name, to spread probes over time.
func (p *Prober) offset(t Target) time.Duration {
	h := fnv.New64a()
	h.Write([]byte(p.cfg.Name + "\x00" + t.ID))
	x := h.Sum64()
	x = (x ^ x>>31) * 0x9e3779b97f4a7c15 // IDs mostly differ only in their last bytes
	return time.Duration(x>>44) * t.Interval >> 20
}

// ProbeNow probes a target immediately, to confirm a connection refusal that another prober reported.
func (p *Prober) ProbeNow(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if state := p.targets[id]; state != nil && !state.inFlight {
		state.nextProbeAt = time.Now()
		notify.Signal(p.wake)
	}
}

// Run probes until ctx is done, and then waits for the probes in flight.
func (p *Prober) Run(ctx context.Context) {
	var inFlight sync.WaitGroup
	defer inFlight.Wait()
	limit := make(chan struct{}, maxConcurrentProbes)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.wake:
		case <-timer.C:
		}
		due, next := p.claimDue(time.Now())
		for _, state := range due {
			select {
			case limit <- struct{}{}:
			case <-ctx.Done():
				return
			}
			inFlight.Go(func() {
				defer func() { <-limit }()
				p.probe(ctx, state)
			})
		}
		timer.Reset(next)
	}
}

// claimDue marks the due targets as in flight and returns them, with the time until the next is due.
func (p *Prober) claimDue(now time.Time) (due []*targetState, untilNext time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	untilNext = time.Minute
	for _, state := range p.targets {
		switch wait := state.nextProbeAt.Sub(now); {
		case state.inFlight:
		case wait <= 0:
			state.inFlight = true
			due = append(due, state)
		default:
			untilNext = min(untilNext, wait)
		}
	}
	slices.SortFunc(due, func(a, b *targetState) int { return cmp.Compare(a.ID, b.ID) })
	return due, untilNext
}

// probe checks a target, reports the result and schedules the next probe.
func (p *Prober) probe(ctx context.Context, state *targetState) {
	p.mu.Lock()
	t := state.Target
	p.mu.Unlock()
	sample := runCheck(ctx, p.cfg.Dial, state.endpoint, t.Check)
	if sample.Result == eligibility.Refused {
		p.checkOwnNetwork(ctx, state) // the control plane needs these results before the refusal
	}
	p.report(ctx, state, sample)
	if sample.Result == eligibility.Refused && t.SoleProber && retry.Sleep(ctx, confirmDelay) {
		p.report(ctx, state, runCheck(ctx, p.cfg.Dial, state.endpoint, t.Check))
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	state.inFlight = false
	now := time.Now()
	switch state.nextProbeAt = state.nextProbeAt.Add(state.Interval); {
	case state.failures.count > 0 && state.failures.count < t.Check.FailureThreshold && sample.connected:
		state.nextProbeAt = now.Add(min(state.Interval, t.Check.Period) - sample.Duration)
	case !state.staggered:
		state.staggered, state.nextProbeAt = true, batched(now.Add(p.offset(state.Target)), state.Interval)
	case state.nextProbeAt.Before(now): // running late; do not burst to catch up
		state.nextProbeAt = batched(now.Add(state.Interval), state.Interval)
	}
	notify.Signal(p.wake)
}

// batched moves t back to the start of a tenth of the interval, so that probes that are due at about
// the same time share one wake-up and one report.
func batched(t time.Time, interval time.Duration) time.Time {
	return t.Add(t.Truncate(interval / 10).Sub(t)) // Add preserves the monotonic clock
}

const (
	// maxConcurrentProbes limits the scheduled probes in flight. It is high enough to stay on schedule
	// even if every target times out.
	maxConcurrentProbes = 512
	// confirmDelay is the wait before retrying a refused connection, if no other prober has the target.
	confirmDelay = 200 * time.Millisecond
	// When a connection is refused, the prober tests its own network by probing networkCheckSize other
	// targets, at most once per networkCheckInterval.
	networkCheckInterval = 5 * time.Second
	networkCheckSize     = 4
)

// checkOwnNetwork probes a few targets other than refusedTarget and reports the results. If they also
// refuse connections, the control plane can tell that the prober's network is at fault.
func (p *Prober) checkOwnNetwork(ctx context.Context, refusedTarget *targetState) {
	var probing sync.WaitGroup
	defer probing.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.lastNetworkCheck) < networkCheckInterval {
		return
	}
	p.lastNetworkCheck = time.Now()
	started := 0
	for _, state := range p.targets { // any targets will do
		if check := state.Check; state != refusedTarget && started < networkCheckSize {
			started++
			probing.Go(func() { p.report(ctx, state, runCheck(ctx, p.cfg.Dial, state.endpoint, check)) })
		}
	}
}

// report delivers a result unless the probe was canceled, its target was unassigned, or it is a
// failure within the probe's threshold.
func (p *Prober) report(ctx context.Context, state *targetState, sample Sample) {
	p.mu.Lock()
	drop := state.removed || state.failures.tolerate(sample, state.Check.Probe, time.Now())
	sample.interval = state.Interval
	p.mu.Unlock()
	if ctx.Err() == nil && !drop {
		p.cfg.Report(sample)
	}
}
