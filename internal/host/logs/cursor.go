package logs

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"math"
	"slices"
	"time"
)

const missingNote = "output may be missing here, because the host could not store it in time"

// cursor reads one log in passes, and marks its gaps. A pass ends with the segment that was the newest when it
// began, so that a process that writes quickly cannot keep a reader busy forever.
type cursor struct {
	log     *Log
	since   time.Time
	pattern *pattern

	state    state     // at the start of the pass
	segments []segment // likewise
	lastPass bool

	number int      // of the segment that is being read, or is next
	skip   int      // lines of that segment
	scan   *scanner // nil between segments
	notes  []line   // come next
	last   time.Time
	done   bool // the end of a complete log has been reached
}

func newCursor(l *Log, since time.Time, p *pattern) *cursor {
	return &cursor{log: l, since: since, pattern: p}
}

// beginPass makes the lines available that have been written so far. The last pass includes an unterminated line.
func (c *cursor) beginPass(last bool) (err error) {
	c.state, c.segments, err = c.log.snapshot()
	c.lastPass = last || !c.state.Ended.IsZero()
	return err
}

// mayGrow reports whether a later pass could find more in a segment.
func (c *cursor) mayGrow(number int) bool { return number >= c.state.Newest && !c.lastPass }

// start returns a time that is not after the log's first line, without reading any.
func (c *cursor) start() time.Time {
	if len(c.segments) == 0 || c.state.Deleted.Reason != "" {
		return c.state.Deleted.Until
	}
	return c.segments[0].first
}

// seekTail passes over all but the last n lines.
func (c *cursor) seekTail(ctx context.Context, n int) {
	for _, seg := range slices.Backward(c.segments) {
		if seg.endsBefore(c.since) {
			return
		}
		s, err := c.log.open(seg.number)
		if err != nil {
			continue // next reports it
		}
		counter := newScanner(s, c.pattern, math.MaxInt)
		if s.number == seg.number {
			_, _ = counter.next(ctx, !c.mayGrow(seg.number)) // likewise
		}
		counter.close()
		if n -= math.MaxInt - counter.skip; n <= 0 {
			c.number, c.skip = seg.number, -n
			return
		}
	}
}

// next returns the next line of the pass, which is valid until the next call. The times of the lines strictly increase.
func (c *cursor) next(ctx context.Context) (line, bool) {
	for {
		l, ok := c.read(ctx)
		if !ok {
			return line{}, false
		}
		if l = c.inOrder(l); !l.time.Before(c.since) {
			return l, true
		}
	}
}

// inOrder makes l later than the previous line, because readers take an earlier one for a duplicate.
func (c *cursor) inOrder(l line) line {
	if !l.time.After(c.last) {
		l.time = c.last.Add(time.Nanosecond)
	}
	c.last = l.time
	return l
}

func (c *cursor) read(ctx context.Context) (line, bool) {
	for ctx.Err() == nil {
		switch {
		case len(c.notes) > 0:
			l := c.notes[0]
			c.notes = c.notes[1:]
			return l, true
		case c.scan != nil:
			l, err := c.scan.next(ctx, !c.mayGrow(c.number))
			if err == nil {
				return l, true
			}
			if errors.Is(err, io.EOF) && c.mayGrow(c.number) {
				return line{}, false
			}
			c.endSegment(c.scan.last, err)
		case c.number <= c.state.Newest:
			c.beginSegment()
		case c.state.Ended.IsZero() || c.done:
			return line{}, false
		default:
			c.done = true
			c.noteExit()
		}
	}
	return line{}, false
}

// beginSegment opens the next segment that may have lines from c.since on, after noting what is missing before it.
func (c *cursor) beginSegment() {
	if c.number == 0 { // the start of the log
		c.noteDeletion()
		return
	}
	i, found := slices.BinarySearchFunc(c.segments, c.number, func(s segment, number int) int { return s.number - number })
	if found && c.segments[i].endsBefore(c.since) {
		c.number++
		return
	}
	s, err := c.log.open(c.number)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		c.skipTo(c.state.Newest+1, c.state.Ended)
	case err != nil:
		c.endSegment(s.last, err)
	default:
		c.skipTo(s.number, s.first.Add(-time.Nanosecond))
		c.scan, c.state.Newest = newScanner(s, c.pattern, c.skip), max(c.state.Newest, s.number)
	}
}

// skipTo moves to a segment. If that is not the next one, it explains why, at the given time.
func (c *cursor) skipTo(number int, at time.Time) {
	if number == c.number {
		return
	}
	if c.noteDeletion(); c.number < number {
		c.notes = append(c.notes, note(at, missingNote))
	}
	c.number, c.skip = number, 0
}

// noteDeletion moves past the segments that the host has deleted, and says so if it has not yet read them.
func (c *cursor) noteDeletion() {
	state, _ := c.log.status()
	if d := state.Deleted; d.Reason != "" && c.number <= d.Through {
		subject := "output"
		if state.gone() {
			subject = "the output of this and earlier instances"
		}
		c.notes = append(c.notes, note(d.Until, subject+" until "+d.Until.UTC().Format(time.RFC3339)+" was deleted, because "+d.Reason))
	}
	c.number = max(c.number, state.Deleted.Through+1)
}

// endSegment moves to the next segment. err is what ended this one, which lasts until the given time.
func (c *cursor) endSegment(until time.Time, err error) {
	if !errors.Is(err, io.EOF) {
		c.notes = append(c.notes, note(until, "output is missing here, because its file cannot be read: "+err.Error()))
	}
	c.close()
	c.number, c.skip = c.number+1, 0
}

// noteExit ends the log with how the process failed. That is no gap, so it must match the pattern.
func (c *cursor) noteExit() {
	l := note(c.state.Ended, "process exited: "+c.state.Exit)
	if c.state.Exit != "" && !c.state.gone() && c.pattern.matches(l) {
		c.notes = append(c.notes, l)
	}
}

func (c *cursor) close() {
	if c.scan != nil {
		c.scan.close()
		c.scan = nil
	}
}
