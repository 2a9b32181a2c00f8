// Package leader elects one control-plane replica through a lease in the store, and runs components
// on it while it leads. They write through the [Term], which rejects the writes of a former leader.
package leader

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

// Config configures an Elector. Only Store is required.
type Config struct {
	Store store.Store
	// Tables follows Store. If it is nil, the Elector keeps its own while it runs.
	Tables *table.DB
	// Name and Address identify this replica to standbys.
	Name, Address string
	// ExclusiveStore means that only one process can open the store, so no lease is needed.
	ExclusiveStore bool
	// SendClaim passes a claim to [Elector.Answer] on the replica at address. If it is nil, a term ends whenever
	// the store does not renew its lease.
	SendClaim func(ctx context.Context, address string, c Claim) (promised bool, _ error)
	// OnChange is called with true before the components start, and false when leadership ends.
	OnChange func(leading bool)
	// OnServing is called once the components have started, and [Elector.Term] returns their term.
	OnServing func()
	Logger    *slog.Logger

	extraDelay func() time.Duration // lets tests simulate a shortage of CPU time
	clockError time.Duration        // lets tests simulate a wrong clock
}

// Elector campaigns for leadership on behalf of one replica. It is safe for concurrent use.
type Elector struct {
	id          string // random, because replicas can have the same name or address
	ownsTables  bool
	cfg         Config
	termChanged notify.Broadcast
	backlog     atomic.Pointer[[]byte] // see [Term.InheritedBacklog]

	mu          sync.Mutex
	term        *Term         // nil on a standby
	starting    bool          // it has been elected, but term is not set yet
	knownLeader Info          // the leader that this standby last saw
	renewedAt   time.Time     // when knownLeader was last seen to renew its lease, plus the extension
	announcedAt time.Time     // when this standby last wrote its record
	peerSeenAt  time.Time     // when another replica was last known to run
	promisedAt  time.Time     // when this standby last extended the leader's lease
	clockOffset time.Duration // how far this standby's clock is ahead of the leader's; zero if less than maxClockOffset
	resumed     chan struct{} // closed when the current drill ends; nil if there is none
}

// New returns an Elector that does nothing until Run is called.
func New(cfg Config) *Elector {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.OnChange == nil {
		cfg.OnChange = func(bool) {}
	}
	if cfg.extraDelay == nil {
		cfg.extraDelay = func() time.Duration { return 0 }
	}
	if cfg.Tables != nil {
		return &Elector{id: newID(), cfg: cfg}
	}
	cfg.Tables = table.New(cfg.Store, cfg.Logger)
	cfg.Store = cfg.Tables
	return &Elector{id: newID(), cfg: cfg, ownsTables: true}
}

// Run repeatedly tries to become the leader, and starts the components, in order, whenever this replica
// leads. It returns once ctx is done and all their work has ended.
func (e *Elector) Run(ctx context.Context, components ...Component) {
	var background sync.WaitGroup
	defer background.Wait()
	if e.ownsTables {
		background.Go(func() { _ = e.cfg.Tables.Run(ctx) }) // the election reports a closed store
	}
	if e.cfg.SendClaim != nil && !e.cfg.ExclusiveStore {
		background.Go(func() { e.runAnnouncements(ctx) })
	}
	for ; ctx.Err() == nil; retry.Sleep(ctx, pollInterval) {
		problem := "cannot acquire leadership"
		t, err := e.campaign(ctx)
		if err == nil {
			problem, err = "lost leadership", e.lead(ctx, t, components)
		}
		if ctx.Err() == nil {
			e.cfg.Logger.Warn(problem, "error", err)
		}
	}
}

// lead runs the components until this replica loses leadership, and returns the cause. After each drill, it
// restarts them in a new term.
func (e *Elector) lead(ctx context.Context, t *Term, components []Component) error {
	for {
		if err := e.runTerm(ctx, t, components); !errors.Is(err, errSuspended) || ctx.Err() != nil {
			return err
		}
		e.cfg.Logger.Warn("leader paused to simulate an outage (drill)")
		next, err := e.awaitResume(ctx, t)
		if err != nil {
			t.releaseLease(ctx)
			return err
		}
		t = next
	}
}

// runTerm runs the components and renews the lease until the term ends, and returns why it ended.
func (e *Elector) runTerm(parent context.Context, t *Term, components []Component) error {
	t.ctx, t.cancel = context.WithCancelCause(parent)
	defer t.cancel(nil)
	t.started = make(chan struct{})
	e.setTerm(nil, true)       // the predecessor must not be given out as the leader
	if !e.cfg.ExclusiveStore { // these start first, because loading a large store can take longer than the lease
		t.running.Go(func() { t.measureDelay(t.ctx) })
		t.running.Go(func() { t.keepAlive(t.ctx) })
		t.running.Go(func() { t.enforceLease(t.ctx) })
		if t.predecessor != "" && e.cfg.SendClaim != nil {
			t.running.Go(func() { t.deposePredecessor(t.ctx) })
		}
	}
	// A sequence number would not show that the tables have caught up with a store that was restored.
	_, err := t.Tables().Await(t.ctx, func(s *table.Snapshot) bool {
		return table.Get(s, Kind, epochKey.Name).Value.Nonce == t.Epoch().Nonce
	})
	if err != nil {
		e.setTerm(nil, false)
		t.running.Wait()
		return context.Cause(t.ctx)
	}
	rewound := t.Tables().Rewound()
	var indexes []table.Index
	for _, c := range components {
		if x, ok := c.(Indexer); ok {
			indexes = append(indexes, x.Index(t))
		}
	}
	detach := t.Tables().Attach(func() {
		e.cfg.Logger.Info("became leader", "epoch", t.FirstEpoch, "reason", t.reason)
		e.cfg.OnChange(true)
	}, indexes...)
	for _, c := range components {
		c.Lead(t)
	}
	close(t.started)
	if e.setTerm(t, false); e.cfg.OnServing != nil {
		e.cfg.OnServing()
	}

	select {
	case <-t.Done():
	case <-rewound: // versions would go backwards within the epoch, and only a new leader checks for a restore
		t.cancel(errRewound)
	}
	e.setTerm(nil, false)
	detach()
	e.cfg.OnChange(false)
	t.running.Wait()
	t.forgetLocals()
	if parent.Err() != nil {
		t.releaseLease(parent)
	}
	return context.Cause(t.ctx)
}

func (e *Elector) setTerm(t *Term, starting bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.term, e.starting, e.knownLeader, e.clockOffset = t, starting, Info{}, 0
	e.termChanged.Notify()
}

// Term returns this replica's current period of leadership, or nil if it is not the leader.
func (e *Elector) Term() *Term {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.term
}

// Leading reports whether this replica is currently acting as the leader.
func (e *Elector) Leading() bool { return e.Term() != nil }

// Epoch returns the epoch of the current term, or zero if this replica is not the leader.
func (e *Elector) Epoch() view.Epoch {
	if t := e.Term(); t != nil {
		return t.Epoch()
	}
	return view.Epoch{}
}

// AwaitTerm waits up to a second for this replica to become the leader, so that requests just after startup or an
// election do not fail. It waits only if the replica has been elected, or Config.ExclusiveStore is set.
func (e *Elector) AwaitTerm(ctx context.Context) {
	for deadline := time.Now().Add(time.Second); ctx.Err() == nil && time.Now().Before(deadline); {
		e.mu.Lock()
		expected, changed := e.term == nil && (e.starting || e.cfg.ExclusiveStore), e.termChanged.Wait()
		if e.mu.Unlock(); !expected {
			return
		}
		select {
		case <-changed:
		case <-time.After(time.Until(deadline)):
		case <-ctx.Done():
		}
	}
}

// Info describes the current leader, as seen by a replica that is not leading.
type Info struct {
	Holder  string // the leader's name; empty if no leader is known
	Address string // the leader's API address; may be empty
	// LeaseAge is the time since a renewal was last seen, or since this replica last extended the lease. It
	// excludes the further time that an overloaded leader has asked for.
	LeaseAge time.Duration
}

// Leader returns the last known leader, or zero while this replica leads.
func (e *Elector) Leader() Info {
	e.mu.Lock()
	defer e.mu.Unlock()
	info := e.knownLeader
	if info.Holder != "" {
		info.LeaseAge = max(min(time.Since(e.renewedAt), time.Since(e.promisedAt)), 0)
	}
	return info
}

// NotLeaderError returns the error with which a standby rejects a request. The error wraps
// errcode.Unavailable, and its Leader method returns the leader's address.
func (e *Elector) NotLeaderError() error { return notLeadingError(e.Leader()) }

type notLeadingError Info

func (e notLeadingError) Leader() string { return e.Address }
func (e notLeadingError) Unwrap() error  { return errcode.Unavailable }

func (e notLeadingError) Error() string {
	if e.Holder == "" {
		return "this replica is not the leader"
	}
	return fmt.Sprintf("this replica is not the leader; the leader is %s at %s", e.Holder, e.Address)
}
