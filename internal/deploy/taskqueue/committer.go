package taskqueue

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// reloadDelay is how long an idle committer waits after the store has failed.
const reloadDelay = time.Second

// operation reads or changes a queue.
type operation struct {
	ctx   context.Context
	apply func(s *state, now time.Time) error
	reply chan error // buffered
}

// session holds the committers of one leadership term.
type session struct {
	*Manager
	ctx     context.Context
	term    *leader.Term
	running sync.WaitGroup

	mu         sync.Mutex // also guards each committer's pending
	committers map[string]*committer
	closed     bool
}

// committer serializes the operations on one queue name, including creation and deletion. It runs
// while the queue exists or has pending operations.
type committer struct {
	*session
	name      string
	pending   []operation
	wake      chan struct{}
	info      atomic.Pointer[status] // as last committed; nil if the queue does not exist
	available notify.Broadcast       // tasks can be leased, or waiting for them is pointless

	state    *state // nil if it must be loaded
	failures logthrottle.Throttle
}

// status is what can be read about a queue without waiting for its committer.
type status struct {
	Info
	holders []string // of leases
}

// committerLocked returns the committer for name, and starts it with info if necessary.
func (s *session) committerLocked(name string, info *status) *committer {
	c := s.committers[name]
	if c == nil {
		c = &committer{session: s, name: name, wake: make(chan struct{}, 1)}
		c.info.Store(info)
		s.committers[name] = c
		s.running.Go(c.run)
	}
	return c
}

// submit runs apply on the named queue and waits until everything that it saw or changed is stored.
// Operations are applied in the order of submission. If the error is not apply's own, apply may still
// be running, so the caller must not read its results.
func (s *session) submit(ctx context.Context, name string, apply func(*committer, *state, time.Time) error) error {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return s.elector.NotLeaderError()
	}
	c, reply := s.committerLocked(name, nil), make(chan error, 1)
	c.pending = append(c.pending, operation{ctx, func(st *state, now time.Time) error { return apply(c, st, now) }, reply})
	s.mu.Unlock()
	notify.Signal(c.wake)
	select {
	case err := <-reply:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c *committer) run() {
	defer c.available.Notify()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-c.wake:
		case <-timer.C:
		case <-c.ctx.Done():
		}
		c.mu.Lock()
		ops, ended := c.pending, c.ctx.Err() != nil
		c.pending, c.closed = nil, ended
		exit := ended || len(ops) == 0 && c.state != nil && !c.state.exists()
		if exit && !ended {
			delete(c.committers, c.name)
		}
		c.mu.Unlock()
		if exit {
			for _, op := range ops {
				op.reply <- c.elector.NotLeaderError()
			}
			return
		}
		c.process(ops)
		switch s := c.state; {
		case s == nil:
			timer.Reset(reloadDelay)
		case !s.exists():
			timer.Reset(0)
		case len(s.timers) > 0:
			timer.Reset(time.Until(s.timers[0].deadline))
		default:
			timer.Stop()
		}
	}
}

// stalledAfter is the duration from which a commit counts as an outage of the store.
const stalledAfter = 5 * time.Second

// process applies ops, commits their changes together and replies.
func (c *committer) process(ops []operation) {
	results := make([]error, len(ops))
	err := c.load()
	start := time.Now()
	if err == nil {
		c.state.advance(start)
		var applied []context.Context
		for i, op := range ops {
			if results[i] = op.ctx.Err(); results[i] == nil {
				results[i] = op.apply(c.state, start)
			}
			if results[i] == nil {
				applied = append(applied, op.ctx)
			}
		}
		err = c.commit(audit.Batch(c.ctx, applied...))
	}
	if c.publish(err); time.Since(start) >= stalledAfter {
		c.state = nil // workers could not extend their leases meanwhile, and loading restarts them
	}
	for i, op := range ops {
		// A rejection may rest on a change that was not stored, so it is replaced too.
		if err != nil {
			results[i] = err
		}
		op.reply <- results[i]
	}
}

// load reads the queue from the store unless it is in memory.
func (c *committer) load() error {
	if c.state != nil && c.state.corrupt == nil {
		return nil
	}
	c.state = nil
	docs, err := c.read()
	if err != nil {
		return errcode.New(errcode.Unavailable, "", "cannot load queue %s: %w", c.name, err)
	}
	c.state = restore(c.name, docs, time.Now())
	return nil
}

func (c *committer) read() ([]store.Document, error) {
	head, err := c.cfg.Store.Get(c.ctx, store.Key{Kind: Kind, Name: c.name})
	if errors.Is(err, store.ErrNotFound) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	docs := []store.Document{head}
	for _, kind := range []string{kindSegment, kindPage, kindKey} {
		more, _, err := c.cfg.Store.List(c.ctx, store.Query{Kind: kind, Prefix: c.name + separator})
		if err != nil {
			return nil, err
		}
		docs = append(docs, more...)
	}
	return docs, nil
}

// commit stores the state's changes. If that fails, it discards the state.
func (c *committer) commit(ctx context.Context) error {
	writes, err := c.state.writes()
	if len(writes) == 0 {
		return nil
	}
	var version uint64
	if err == nil {
		// Only a publish adds much data. Everything else is needed to drain a full disk.
		grows := c.state.head.Published > cmp.Or(c.info.Load(), &status{}).Published
		version, err = c.term.Apply(ctx, store.Transaction{Writes: writes, Essential: !grows})
	}
	if err != nil {
		c.state = nil
		code := errcode.Unknown
		if errors.Is(err, leader.ErrDeposed) || errors.Is(err, store.ErrFull) {
			code = errcode.Unavailable
		}
		return errcode.New(code, "", "cannot update queue %s: %w", c.name, err)
	}
	if spec := c.state.head.Spec; spec.Job == "" && spec.Name != "" {
		for result, n := range c.state.results {
			c.attempts.WithLabelValues(spec.Name, result).Add(float64(n))
		}
	}
	c.state.committed(version)
	return nil
}

// publish makes the outcome of a round visible to List and to waiting workers.
func (c *committer) publish(err error) {
	last := c.info.Load()
	switch {
	case err != nil:
		if last != nil {
			info := *last
			info.Err = err
			c.info.Store(&info)
		}
		if c.ctx.Err() == nil && c.failures.RecordFailure(time.Now()) {
			c.cfg.Logger.Warn("queue is unavailable", "queue", c.name, "error", err)
		}
		return
	case c.state.exists():
		c.info.Store(&status{c.state.info(), slices.Collect(maps.Keys(c.state.held))})
	case last != nil:
		c.info.Store(nil)
		c.attempts.DeletePartialMatch(prometheus.Labels{"queue": last.Spec.Name})
	}
	c.failures.RecordSuccess(time.Now())
	if c.state.available() > 0 || !c.state.exists() {
		c.available.Notify()
	}
}
