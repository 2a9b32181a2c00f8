// Package prober periodically checks instances over HTTP, TCP or the gRPC health protocol. [Prober]
// runs the probes, and [Role] connects it to the control plane, which evaluates the results. A probe
// that did not run is never reported as a failure.
package prober

import (
	"cmp"
	"context"
	"hash/fnv"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

// Target is an instance to probe.
type Target struct {
	ID       string
	Address  string // host:port
	Check    Check
	Interval time.Duration
	// SoleProber is true if no other prober has this target. A refused connection is then confirmed by
	// a second probe.
	SoleProber bool
}

// Probe is the result of checking a target once.
type Probe struct {
	ID       string // of the target
	Result   eligibility.Result
	Detail   string // describes a failure
	Duration time.Duration
	Bytes    int // approximate network usage
}

// Config configures a Prober. Report receives each result and is called concurrently.
type Config struct {
	// Name seeds the offsets within each interval, so that probers check a shared target at different
	// times.
	Name   string
	Report func(Probe)
	// Dial connects to targets. The default is a net.Dialer.
	Dial Dial
}

// Prober periodically probes a set of targets.
type Prober struct {
	cfg            Config
	mu             sync.Mutex
	targets        map[string]*targetState // by instance ID
	lastCrossCheck time.Time
	wake           chan struct{}
}

type targetState struct {
	Target
	next      time.Time // when the next probe is due
	staggered bool      // next includes the target's offset within the interval
	inFlight  bool
	removed   bool // no longer assigned to this prober
}

// New returns a Prober with no targets.
func New(cfg Config) *Prober {
	if cfg.Dial == nil {
		cfg.Dial = new(net.Dialer).DialContext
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
		w := old[t.ID]
		if w == nil || w.Address != t.Address {
			w = &targetState{next: now.Add(p.offset(t))}
		} else {
			delete(old, t.ID)
			w.staggered = w.staggered && w.Interval == t.Interval
		}
		if latest := now.Add(t.Interval); w.next.After(latest) {
			w.next = latest
		}
		w.Target = t
		p.targets[t.ID] = w
	}
	for _, w := range old {
		w.removed = true
	}
	notify.Signal(p.wake)
}

// offset returns how far into each interval a target is probed. It hashes the target's ID and the
// prober's name, to spread probes over time.
func (p *Prober) offset(t Target) time.Duration {
	h := fnv.New64a()
	h.Write([]byte(p.cfg.Name))
	h.Write([]byte{0})
	h.Write([]byte(t.ID))
	x := h.Sum64()
	x = (x ^ x>>31) * 0x9e3779b97f4a7c15 // IDs mostly differ only in their last bytes
	return time.Duration(x>>44) * t.Interval >> 20
}

// ProbeNow probes a target immediately, to confirm a connection refusal that another prober reported.
func (p *Prober) ProbeNow(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.targets[id]; w != nil && !w.inFlight {
		w.next = time.Now()
		notify.Signal(p.wake)
	}
}

// Run probes until ctx is done, and then waits for the probes in flight.
func (p *Prober) Run(ctx context.Context) {
	var inFlight sync.WaitGroup
	defer inFlight.Wait()
	limit := make(chan struct{}, maxConcurrent)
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
		for _, w := range due {
			select {
			case limit <- struct{}{}:
			case <-ctx.Done():
				return
			}
			inFlight.Go(func() {
				defer func() { <-limit }()
				p.probe(ctx, w)
			})
		}
		timer.Reset(next)
	}
}

// claimDue marks the due targets as in flight and returns them, with the time until the next is due.
func (p *Prober) claimDue(now time.Time) (due []*targetState, next time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	next = time.Minute
	for _, w := range p.targets {
		switch wait := w.next.Sub(now); {
		case w.inFlight:
		case wait <= 0:
			w.inFlight = true
			due = append(due, w)
		default:
			next = min(next, wait)
		}
	}
	slices.SortFunc(due, func(a, b *targetState) int { return cmp.Compare(a.ID, b.ID) })
	return due, next
}

// probe checks a target, reports the result and schedules the next probe.
func (p *Prober) probe(ctx context.Context, w *targetState) {
	p.mu.Lock()
	t := w.Target
	p.mu.Unlock()
	l := t.probe(ctx, p.cfg.Dial)
	if l.Result == eligibility.Refused {
		p.crossCheck(ctx, w)
	}
	p.report(ctx, w, l)
	if l.Result == eligibility.Refused && t.SoleProber && retry.Sleep(ctx, confirmDelay) {
		p.report(ctx, w, t.probe(ctx, p.cfg.Dial))
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	w.inFlight = false
	now := time.Now()
	switch w.next = w.next.Add(w.Interval); {
	case !w.staggered:
		w.staggered, w.next = true, now.Add(p.offset(w.Target))
	case w.next.Before(now): // running late; do not burst to catch up
		w.next = now.Add(w.Interval)
	}
	notify.Signal(p.wake)
}

const (
	// maxConcurrent limits the probes in flight, excluding cross-checks. It covers a full
	// assignment of hanging targets in one interval.
	maxConcurrent = 512
	// confirmDelay is how long a sole prober waits before retrying a refused connection.
	confirmDelay = 200 * time.Millisecond
	// crossCheckInterval is the minimum time between cross-checks.
	crossCheckInterval = 5 * time.Second
	// crossCheckSize is the number of other targets needed to detect that the prober is partitioned.
	crossCheckSize = 4
)

// crossCheck probes a few other targets before a refused connection is reported. If they also refuse,
// the prober's network is at fault, and the control plane must learn that first.
func (p *Prober) crossCheck(ctx context.Context, from *targetState) {
	var probing sync.WaitGroup
	defer probing.Wait()
	for _, w := range p.crossCheckTargets(from) {
		probing.Go(func() {
			p.mu.Lock()
			t := w.Target
			p.mu.Unlock()
			p.report(ctx, w, t.probe(ctx, p.cfg.Dial))
		})
	}
}

// crossCheckTargets picks a few other targets to probe when the target from has refused a connection,
// to test the prober's own network. It returns nil if it did so too recently.
func (p *Prober) crossCheckTargets(from *targetState) (others []*targetState) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if !p.lastCrossCheck.IsZero() && now.Sub(p.lastCrossCheck) < crossCheckInterval {
		return nil
	}
	p.lastCrossCheck = now
	for _, w := range p.targets { // any targets will do
		if w != from && len(others) < crossCheckSize {
			others = append(others, w)
		}
	}
	return others
}

// report delivers a result unless the probe was canceled or its target was unassigned.
func (p *Prober) report(ctx context.Context, w *targetState, l Probe) {
	p.mu.Lock()
	gone := w.removed
	p.mu.Unlock()
	if ctx.Err() == nil && !gone {
		p.cfg.Report(l)
	}
}
