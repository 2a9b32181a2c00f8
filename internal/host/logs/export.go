package logs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

const (
	exportInterval   = time.Second
	maxExportBackoff = 30 * time.Second
	// maxBacklogs is the number of logs with a backlog from which those of removed instances wait. Each takes memory.
	maxBacklogs = 16
)

// Collector receives a batch of lines, in which those of one log are adjacent. After an error, the batch is offered
// again, unless the error is [ErrRejected].
type Collector func(context.Context, []Line) error

// ErrRejected means that a collector will never accept a batch.
var ErrRejected = errors.New("the collector rejected them")

// Export sends every line to a collector at least once, until ctx is done. The logs themselves are its queue, so a slow
// collector delays nothing else, and misses only what the host has deleted meanwhile.
func (s *Store) Export(ctx context.Context, to Collector) {
	s.importEarlier()
	e := &exporter{store: s, collector: to, cursors: map[*Log]*cursor{}}
	defer e.close()
	for ctx.Err() == nil {
		if backlog := e.round(ctx); !backlog {
			retry.Sleep(ctx, exportInterval)
		}
	}
}

type exporter struct {
	store     *Store
	collector Collector
	cursors   map[*Log]*cursor

	batch    []Line
	size     int
	finished []*Log // have no lines after the batch
}

// round sends up to one batch of each log, so that none can starve the others. It reports whether any has more.
func (e *exporter) round(ctx context.Context) bool {
	logs := slices.DeleteFunc(e.store.all(), func(l *Log) bool { state, _ := l.status(); return state.ExportedAll })
	for l := range e.cursors { // the store may have forgotten it
		logs = append(logs, l)
	}
	slices.SortFunc(logs, func(a, b *Log) int { return strings.Compare(a.ID, b.ID) })
	backlogs := 0
	for _, l := range slices.Compact(logs) {
		if _, source := l.status(); source == nil && e.cursors[l] == nil && backlogs >= maxBacklogs {
			continue
		}
		if e.collect(ctx, l) {
			backlogs++
			e.flush(ctx)
		}
	}
	e.flush(ctx)
	return backlogs > 0
}

// collect adds a log's next lines to the batch, and reports whether that is full.
func (e *exporter) collect(ctx context.Context, l *Log) (full bool) {
	c := e.cursors[l]
	if c == nil {
		state, _ := l.status()
		c = newCursor(l, state.Exported.Add(time.Nanosecond), nil)
		e.cursors[l] = c
	}
	if c.beginPass(false) != nil {
		return false // Maintain reports it
	}
	for len(e.batch) < batchLines && e.size < batchBytes {
		next, ok := c.next(ctx)
		if ok {
			e.batch, e.size = append(e.batch, Line{l, next.time, slices.Clone(next.text)}), e.size+len(next.text)
			continue
		}
		if c.done {
			e.finished = append(e.finished, l)
			delete(e.cursors, l)
		}
		return false
	}
	return true
}

// flush delivers the batch, and records that it has.
func (e *exporter) flush(ctx context.Context) {
	ends := lastOfEachLog(e.batch)
	if err := e.deliver(ctx, e.batch); errors.Is(err, ErrRejected) {
		e.store.problems.lose(fleet.ProblemLogsNotExported, err)
		for i := range ends {
			ends[i].Text = note(ends[i].Time, fmt.Sprintf("some lines were not exported: %v", err)).text
		}
		_ = e.deliver(ctx, ends) // it may reject the notes too
	}
	if ctx.Err() != nil {
		return
	}
	for _, end := range ends {
		end.update(func(s *state) { s.Exported = end.Time })
	}
	for _, l := range e.finished {
		l.update(func(s *state) { s.ExportedAll = true })
	}
	e.batch, e.size, e.finished = nil, 0, nil
}

func lastOfEachLog(lines []Line) (ends []Line) {
	for i, l := range lines {
		if i == len(lines)-1 || lines[i+1].Log != l.Log {
			ends = append(ends, l)
		}
	}
	return ends
}

// deliver offers lines until the collector accepts or rejects them, or ctx is done.
func (e *exporter) deliver(ctx context.Context, lines []Line) error {
	for backoff := time.Duration(0); len(lines) > 0 && ctx.Err() == nil; retry.Sleep(ctx, backoff) {
		err := e.collector(ctx, lines)
		if err == nil || errors.Is(err, ErrRejected) {
			e.store.problems.set(fleet.ProblemLogsNotExported, nil)
			return err
		}
		if ctx.Err() == nil {
			e.store.problems.set(fleet.ProblemLogsNotExported, err)
		}
		backoff = retry.Double(backoff, exportInterval, maxExportBackoff)
	}
	return ctx.Err()
}

func (e *exporter) close() {
	for _, c := range e.cursors {
		c.close()
	}
}
