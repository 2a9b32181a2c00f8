package logs

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const (
	followInterval   = 100 * time.Millisecond
	fetchRetryDelay  = 2 * time.Second
	defaultTailLines = 100
	// A batch is delivered when it reaches one of these limits.
	batchLines = 1024
	batchBytes = 256 << 10
	batchDelay = time.Second
)

// Line is a redacted line of a log.
type Line struct {
	*Log
	Time time.Time
	Text []byte
}

// Read passes the lines that q selects to emit, merged in time order. caughtUp is set from the batch on that has the last
// line from before the call. With q.Follow, it then passes new lines until ctx is done. A negative q.Tail selects only those.
func (s *Store) Read(ctx context.Context, q workload.LogQuery, emit func(lines []Line, caughtUp bool) error) error {
	p, err := compilePattern(q.Grep)
	if err != nil {
		return err
	}
	s.importEarlier()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r := &reading{query: q, pattern: p, emit: emit}
	defer r.close()
	logs, serial := s.addedAfter(q.Service, 0)
	r.add(ctx, selector{q}.existing(logs), cmp.Or(q.Tail, defaultTailLines)).Wait()
	for {
		if err := r.pass(ctx); err != nil || !q.Follow {
			return err
		}
		if !retry.Sleep(ctx, followInterval) {
			return ctx.Err()
		}
		logs, serial = s.addedAfter(q.Service, serial)
		r.add(ctx, selector{q}.started(logs), allLines)
	}
}

// allLines is the tail that needs no counting.
const allLines = math.MaxInt32

// reading is the answer to one query.
type reading struct {
	query    workload.LogQuery
	pattern  *pattern
	emit     func([]Line, bool) error
	streams  []*stream
	caughtUp bool
}

// stream is a reading's position in one log.
type stream struct {
	*cursor
	tail    int                    // the number of existing lines to read, until they have been found
	problem atomic.Pointer[string] // one that the user has yet to be told of
}

// add adds logs to the next pass. Their mirrors are up to date when the result is done.
func (r *reading) add(ctx context.Context, logs []*Log, tail int) *sync.WaitGroup {
	var fetching sync.WaitGroup
	for _, l := range logs {
		s := &stream{cursor: newCursor(l, r.query.Since, r.pattern), tail: max(tail, 0)}
		r.streams = append(r.streams, s)
		if _, source := l.status(); source != nil && source.Fetch != nil {
			fetching.Add(1)
			go s.fetch(ctx, source, r.query.Follow, fetching.Done)
		}
	}
	return &fetching
}

// fetch runs [Source.Fetch] for as long as the query needs it, and calls caughtUp after the first time.
func (s *stream) fetch(ctx context.Context, source *Source, follow bool, caughtUp func()) {
	for first, shown := true, ""; first || follow; first = false {
		err := source.Fetch(ctx, !first)
		if err != nil && err.Error() != shown {
			shown = err.Error()
			s.problem.Store(new(shown))
		}
		if first {
			caughtUp()
		} else if err == nil || !retry.Sleep(ctx, fetchRetryDelay) {
			return
		}
	}
}

// pass delivers the lines that have been written since the last pass.
func (r *reading) pass(ctx context.Context) error {
	var sources []func() (Line, bool)
	for _, s := range r.streams {
		if err := s.beginPass(!r.query.Follow); err != nil {
			return fmt.Errorf("cannot read the log of instance %s: %w", s.log.ID, err)
		}
		sources = append(sources, s.lines(ctx))
	}
	var batch []Line
	size, emitted := 0, time.Now()
	for l := range fleet.MergeSorted(sources, func(a, b Line) int { return a.Time.Compare(b.Time) }) {
		if l.Log == nil {
			continue
		}
		l.Text = slices.Clone(l.Text)
		batch, size = append(batch, l), size+len(l.Text)
		if len(batch) < batchLines && size < batchBytes && time.Since(emitted) < batchDelay {
			continue
		}
		if err := r.emit(batch, r.caughtUp); err != nil {
			return err
		}
		batch, size, emitted = nil, 0, time.Now()
	}
	r.streams = slices.DeleteFunc(r.streams, func(s *stream) bool { return s.done })
	if ctx.Err() != nil || len(batch) == 0 && r.caughtUp {
		return ctx.Err()
	}
	r.caughtUp = true
	return r.emit(batch, true)
}

// lines returns the lines of a pass. The first has only the time at which the log starts, so that a merge opens no log
// before its turn.
func (s *stream) lines(ctx context.Context) func() (Line, bool) {
	announced := false
	return func() (Line, bool) {
		if !announced {
			announced = true
			return Line{Time: s.start()}, true
		}
		if s.tail < allLines {
			s.seekTail(ctx, s.tail)
			s.tail = allLines
		}
		l, ok := s.next(ctx)
		if !ok {
			l, ok = s.takeProblem()
		}
		return Line{Log: s.log, Time: l.time, Text: l.text}, ok
	}
}

func (s *stream) takeProblem() (line, bool) {
	problem := s.problem.Swap(nil)
	switch {
	case problem == nil:
		return line{}, false
	case s.lastPass:
		return s.inOrder(note(time.Now(), *problem)), true
	default: // older lines may yet be fetched
		return s.inOrder(note(s.last, *problem)), true
	}
}

func (r *reading) close() {
	for _, s := range r.streams {
		s.close()
	}
}
