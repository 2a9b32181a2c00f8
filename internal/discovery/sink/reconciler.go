package sink

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/stream/acks"
	"github.com/fairlead-platform/fairlead/view"
)

// Config configures a Reconciler. Only Log is optional.
type Config struct {
	Name, Service string
	Feed          *Feed
	Acks          *acks.Tracker
	// Open is called until it succeeds.
	Open func(context.Context) (Driver, error)
	// CheckLeader is called before each write. It returns an error unless this process still leads.
	CheckLeader func(context.Context) error
	// Delay extends the time for which a planned stop waits for the sink.
	Delay time.Duration
	// Interval is the time between reads of a destination that matches the view.
	Interval time.Duration
	// Removing makes the reconciler remove all of the sink's entries, whatever the view.
	Removing bool
	Log      *slog.Logger
}

const (
	// pollsPerInterval is how much more often a destination is read while changes are in progress.
	pollsPerInterval = 15
	maxPoll          = 2 * time.Second
	callTimeout      = 30 * time.Second
)

// State summarizes a sink's status. The values match the API's SinkState enum.
type State int32

const (
	Synced State = iota + 1
	Syncing
	Waiting // there is no usable view
	Failing
	Removing
)

func (s State) String() string {
	return [...]string{"", "synced", "syncing", "waiting", "failing", "removing"}[s]
}

// Status is a snapshot of a Reconciler.
type Status struct {
	State State
	// Lag is how long the destination has not been known to match the view.
	Lag time.Duration
	// Entries counts the sink's entries that are in service, and Desired those that should be.
	Entries, Desired int
	Problems         []Problem
	// Added, Updated and Removed count changes to entries, and Errors counts failed attempts.
	Added, Updated, Removed, Errors uint64
}

// Reconciler makes one destination match one service's view, and acknowledges each view once the
// destination sends no traffic to the endpoints that the view lacks.
type Reconciler struct {
	cfg     Config
	changed chan struct{}

	// Only Run uses these fields.
	driver       Driver
	subscription acks.Subscription
	withdrawals  withdrawals
	want         weights      // from the last usable view
	version      view.Version // of that view
	failures     logthrottle.Throttle

	mu          sync.Mutex
	view        *view.Service
	status      Status
	behindSince time.Time // zero while the destination matches the view
}

// New returns a Reconciler for which planned stops wait from now on. The caller must call Run.
func New(cfg Config) *Reconciler {
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	r := &Reconciler{
		cfg: cfg, changed: make(chan struct{}, 1), withdrawals: withdrawals{delay: cfg.Delay},
		status: Status{State: Syncing}, behindSince: time.Now(),
	}
	if cfg.Removing {
		r.status.State = Removing
	}
	r.join()
	cfg.Feed.add(cfg.Service, r)
	return r
}

// join subscribes to the service. It changes nothing if the sink is already subscribed.
func (r *Reconciler) join() {
	subscriber := &acks.Subscriber{Role: acks.RoleSink, Name: r.cfg.Name, ExtraGrace: r.cfg.Delay}
	r.cfg.Acks.Join(&r.subscription, subscriber, r.cfg.Service, r.subscription.Applied())
}

func (r *Reconciler) setView(v *view.Service) {
	r.mu.Lock()
	defer r.mu.Unlock()
	// A service is forgotten soon after its deletion, possibly before the entries could be removed.
	if v == nil && r.view != nil && (r.view.Deleted || r.view.Empty) {
		deleted := *r.view
		deleted.Deleted, v = true, &deleted
	}
	if r.view = v; r.status.State == Synced {
		r.status.State, r.behindSince = Syncing, time.Now()
	}
	notify.Signal(r.changed)
}

// Status returns the result of the last reconciliation. It is safe for concurrent use.
func (r *Reconciler) Status() Status {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.status
	if !r.behindSince.IsZero() {
		s.Lag = time.Since(r.behindSince)
	}
	if (s.State == Syncing || s.State == Removing) && s.Lag > r.cfg.Delay+takeoverGrace {
		s.Problems = append(slices.Clip(s.Problems), Problem{
			Reason: Lagging, Since: r.behindSince, Message: fmt.Sprintf("the destination has not matched the endpoints for %s", s.Lag.Round(time.Second)),
			Remedy: "check whether something else changes the sink's entries, or whether they stay pending",
		})
	}
	return s
}

// Run reconciles until ctx is done. With Config.Removing, it returns true once no entry is left.
func (r *Reconciler) Run(ctx context.Context) (removed bool) {
	defer r.cfg.Feed.remove(r.cfg.Service, r)
	defer r.cfg.Acks.Leave(&r.subscription, false)
	poll := min(r.cfg.Interval/pollsPerInterval, maxPoll)
	backoff := retry.Backoff{Initial: poll, Max: r.cfg.Interval, Jitter: retry.EqualJitter}
	for {
		select {
		case <-r.changed:
		default:
		}
		r.mu.Lock()
		v := r.view
		r.mu.Unlock()
		p := pass{Reconciler: r}
		err := p.run(ctx, v)
		if ctx.Err() != nil {
			return false
		}
		if reason, _ := remote.Describe(err); r.cfg.Removing && (reason == remote.NotFound || err == nil && len(p.snapshot.Entries) == 0) {
			return true
		}
		r.report(&p, v, err)
		wait := r.cfg.Interval
		if err != nil {
			wait = backoff.Next()
		} else if backoff.Reset(); p.unsettled {
			wait = poll
		}
		// The first sleep limits the rate of calls when views change constantly.
		if !retry.Sleep(ctx, poll) {
			return false
		}
		select {
		case <-ctx.Done():
			return false
		case <-r.changed:
		case <-time.After(wait - poll):
		}
	}
}

// report publishes the outcome of a pass over v as the sink's status.
func (r *Reconciler) report(p *pass, v *view.Service, err error) {
	now, state, problems := time.Now(), Synced, append(p.problems, p.plan.problems()...)
	switch {
	case err != nil:
		state, problems = Failing, append([]Problem{ErrorProblem(err)}, problems...)
	case r.cfg.Removing:
		state = Removing
	case !p.usable:
		state = Waiting
	case !p.written() || p.plan.starting > 0:
		state = Syncing
	}
	if err != nil && r.failures.RecordFailure(now) {
		r.cfg.Log.Warn("cannot update the sink's destination; will retry", "error", err)
	} else if err == nil && r.failures.RecordSuccess(now) > 0 {
		r.cfg.Log.Info("the sink's destination is being updated again")
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	s := &r.status
	for i := range problems {
		problems[i].Since = now
		if at := slices.IndexFunc(s.Problems, func(old Problem) bool { return old.Reason == problems[i].Reason }); at >= 0 {
			problems[i].Since = s.Problems[at].Since
		}
	}
	switch {
	case state == Synced && r.view != v:
		state, r.behindSince = Syncing, now
	case state == Synced:
		r.behindSince = time.Time{}
	case r.behindSince.IsZero():
		r.behindSince = now
	}
	s.State, s.Problems, s.Desired = state, problems, len(r.want)
	s.Added, s.Updated, s.Removed = s.Added+p.added, s.Updated+p.updated, s.Removed+p.removed
	if err != nil {
		s.Errors++
	}
	if p.read {
		s.Entries = 0
		for _, e := range p.snapshot.Entries {
			if e.State.InService() {
				s.Entries++
			}
		}
	}
}

// pass is one attempt to make the destination match a view.
type pass struct {
	*Reconciler
	read      bool // snapshot is valid
	usable    bool // the view determines the entries
	unsettled bool // progress is expected soon
	snapshot  Snapshot
	plan      plan
	ejected   map[netip.AddrPort]bool
	problems  []Problem

	added, updated, removed uint64
}

func (p *pass) run(ctx context.Context, v *view.Service) error {
	if problem, ok := CheckAllowed(p.cfg.Name, v); !ok && !p.cfg.Removing {
		// Like any denied client, the sink gets no more endpoints and does not delay stops.
		p.cfg.Acks.Leave(&p.subscription, false)
		p.want, p.problems = nil, []Problem{problem}
		return nil
	}
	p.join()
	if err := p.readDestination(ctx); err != nil {
		return err
	}
	if p.cfg.Removing {
		p.want = weights{}
	} else if want, problems := desiredEntries(v, p.snapshot.Traits); want != nil {
		p.want, p.version, p.usable, p.problems = want, v.Version, true, problems
		p.ejected = ejectedAddresses(v, p.snapshot.Traits)
	} else if p.problems = problems; p.want == nil {
		return nil
	}
	p.compare()
	// A failed addition must not keep the other endpoints from being withdrawn.
	putErr := p.write(ctx, p.driver.Put, p.plan.puts, func(e Entry) {
		if putAction(e) == Add {
			p.added++
		} else {
			p.updated++
		}
	})
	if !p.read {
		return putErr
	}
	removeErr := p.write(ctx, p.driver.Remove, p.withdrawals.due(p.want, p.ejected, p.plan, time.Now()), func(e Entry) {
		if e.State.InService() {
			p.removed++
		}
	})
	if p.read {
		p.acknowledge()
	}
	return cmp.Or(putErr, removeErr)
}

func (p *pass) readDestination(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if p.driver == nil {
		driver, err := p.cfg.Open(ctx)
		if err != nil {
			return err
		}
		p.driver = driver
	}
	p.snapshot, err = p.driver.Read(ctx)
	p.read = err == nil
	return err
}

func (p *pass) compare() {
	p.plan = newPlan(p.want, p.snapshot)
	p.withdrawals.observe(p.version, p.want, p.snapshot, time.Now())
}

// write passes entries to a driver method, counts them if it succeeds, and reads the result back.
func (p *pass) write(ctx context.Context, method func(context.Context, []Entry) error, entries []Entry, count func(Entry)) error {
	if len(entries) == 0 {
		return nil
	}
	callCtx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := p.cfg.CheckLeader(callCtx); err != nil {
		return remote.Errorf(remote.Unreachable, "check the control plane's store", "cannot confirm leadership before writing: %w", err)
	}
	err := method(callCtx, entries)
	if err == nil {
		for _, e := range entries {
			count(e)
		}
	}
	if readErr := p.readDestination(ctx); readErr != nil {
		return cmp.Or(err, readErr)
	}
	p.compare()
	return err
}

// written reports whether the destination needs no more writes to stop or start traffic.
func (p *pass) written() bool {
	return len(p.plan.puts) == 0 && !slices.ContainsFunc(p.plan.unwanted, func(e Entry) bool { return e.State.InService() })
}

func (p *pass) acknowledge() {
	if p.written() && !p.version.IsZero() {
		p.cfg.Acks.RecordLatency(&p.subscription, p.version)
	}
	version := p.withdrawals.acknowledged(p.snapshot.Linger, time.Now())
	if !version.IsZero() {
		p.cfg.Acks.Ack(&p.subscription, version)
	}
	p.unsettled = version != p.version || !p.written() || p.plan.starting > 0 || p.cfg.Removing
}
