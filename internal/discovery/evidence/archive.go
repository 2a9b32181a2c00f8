package evidence

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/platform/bucket"
)

// Archive stores ticks (one second of health evidence each) in a bucket, several to a file, and reads
// them back. While the bucket is unavailable it buffers up to maxPending, dropping the oldest.
type Archive struct {
	bucket bucket.Bucket
	prefix string

	mu      sync.Mutex
	pending []Tick
	names   HandleMap[InstanceRef] // instances in the pending ticks
	dropped uint64
	since   int // ticks added since a flush was last due
}

const (
	// FlushEvery is the maximum number of ticks between flushes.
	FlushEvery = 30
	maxPending = 600
)

// NewArchive returns the archive in b for the store whose unique ID is incarnation.
func NewArchive(b bucket.Bucket, incarnation string) *Archive {
	return &Archive{bucket: b, prefix: "evidence/" + incarnation + "/"}
}

// Add buffers one second of evidence and reports whether Flush is due. lookup names its instances.
func (a *Archive) Add(t Tick, lookup func(handle uint32) (InstanceRef, bool)) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, r := range t.Rows {
		if a.names.Get(r.Instance) != nil {
			continue
		}
		if n, ok := lookup(r.Instance); ok {
			a.names.Set(r.Instance, &n)
		}
	}
	a.pending = append(a.pending, t)
	if over := len(a.pending) - maxPending; over > 0 {
		a.pending, a.dropped = append([]Tick(nil), a.pending[over:]...), a.dropped+uint64(over)
	}
	if a.since++; a.since < FlushEvery {
		return false
	}
	a.since = 0 // also limits retries while the bucket is unavailable
	return true
}

// Dropped returns the seconds of evidence that were lost because the bucket was unavailable.
func (a *Archive) Dropped() uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.dropped
}

// Pending returns the seconds of evidence that are not yet written to the bucket.
func (a *Archive) Pending() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.pending)
}

// Flush writes the buffered evidence to the bucket as one file. On error it remains buffered.
func (a *Archive) Flush(ctx context.Context) error {
	a.mu.Lock()
	s := Segment{Incarnation: strings.TrimSuffix(strings.TrimPrefix(a.prefix, "evidence/"), "/"), Ticks: a.pending}
	s.Instances = a.instancesIn(s.Ticks)
	a.mu.Unlock()
	if len(s.Ticks) == 0 {
		return nil
	}
	var b bytes.Buffer
	if err := s.Encode(&b); err != nil {
		return err
	}
	name := segmentName(a.prefix, s.Ticks[0].Number, s.Ticks[len(s.Ticks)-1].Number)
	if _, err := a.bucket.Put(ctx, name, &b, false); err != nil {
		return fmt.Errorf("cannot store health data: %w", err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	last := s.Ticks[len(s.Ticks)-1].Number
	for len(a.pending) > 0 && a.pending[0].Number <= last {
		a.pending = a.pending[1:]
	}
	a.pending = append([]Tick(nil), a.pending...)
	left := a.instancesIn(a.pending) // ticks added during the write
	a.names = HandleMap[InstanceRef]{}
	for _, n := range left {
		a.names.Set(n.Handle, &n)
	}
	return nil
}

// instancesIn returns the instances that appear in ticks. The caller holds a.mu.
func (a *Archive) instancesIn(ticks []Tick) (out []InstanceRef) {
	var seen HandleMap[InstanceRef]
	for _, t := range ticks {
		for _, r := range t.Rows {
			if n := a.names.Get(r.Instance); n != nil && seen.Get(r.Instance) == nil {
				seen.Set(r.Instance, n)
				out = append(out, *n)
			}
		}
	}
	return out
}

func segmentName(prefix string, first, last int64) string {
	return fmt.Sprintf("%s%020d-%020d", prefix, first, last)
}

// parseSegmentName returns the tick range in a segment's name.
func parseSegmentName(name, prefix string) (first, last int64, ok bool) {
	a, b, found := strings.Cut(strings.TrimPrefix(name, prefix), "-")
	first, errA := strconv.ParseInt(a, 10, 64)
	last, errB := strconv.ParseInt(b, 10, 64)
	return first, last, found && errA == nil && errB == nil && first <= last
}

// Retained is evidence read from an [Archive].
type Retained struct {
	Ticks []Tick
	Names map[uint32]InstanceRef // the instances in Ticks, by handle
	// Last is the number of the newest tick. For [Archive.Load] it includes unreadable segments.
	Last int64
}

// Last returns the number of the newest stored tick, or 0 if there is none.
func (a *Archive) Last(ctx context.Context) (last int64, err error) {
	list, err := a.bucket.List(ctx, a.prefix)
	if err != nil {
		return 0, fmt.Errorf("cannot list health data files: %w", err)
	}
	for _, info := range list {
		if _, at, ok := parseSegmentName(info.Name, a.prefix); ok {
			last = max(last, at)
		}
	}
	return last, nil
}

// Load returns the stored evidence with tick numbers above since. If some files are unreadable, it
// returns the rest along with an error.
func (a *Archive) Load(ctx context.Context, since int64) (Retained, error) {
	out := Retained{Names: map[uint32]InstanceRef{}}
	list, err := a.bucket.List(ctx, a.prefix)
	if err != nil {
		return out, fmt.Errorf("cannot list health data files: %w", err)
	}
	var errs []error
	for _, info := range list {
		_, last, ok := parseSegmentName(info.Name, a.prefix)
		if !ok {
			continue
		}
		out.Last = max(out.Last, last)
		if last <= since {
			continue
		}
		s, err := a.read(ctx, info.Name)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		for _, n := range s.Instances {
			out.Names[n.Handle] = n
		}
		for _, t := range s.Ticks {
			if t.Number > since {
				out.Ticks = append(out.Ticks, t)
			}
		}
	}
	return out, errors.Join(errs...)
}

func (a *Archive) read(ctx context.Context, name string) (*Segment, error) {
	r, _, err := a.bucket.Open(ctx, name)
	if err != nil {
		return nil, fmt.Errorf("cannot read health data file %s: %w", name, err)
	}
	defer r.Close()
	s, err := Decode(r)
	if err != nil {
		return nil, fmt.Errorf("cannot read health data file %s: %w", name, err)
	}
	return s, nil
}

// Trim deletes the files whose evidence all predates tick number oldest. It then deletes more files,
// earliest first, until no more than maxBytes are left.
func (a *Archive) Trim(ctx context.Context, oldest, maxBytes int64) error {
	list, err := a.bucket.List(ctx, a.prefix)
	if err != nil {
		return fmt.Errorf("cannot list health data files: %w", err)
	}
	size := int64(0)
	for _, info := range list {
		size += info.Size
	}
	for _, info := range list { // sorted by name, so oldest first
		_, last, ok := parseSegmentName(info.Name, a.prefix)
		if !ok || last >= oldest && size <= maxBytes {
			continue
		}
		if err := a.bucket.Delete(ctx, info.Name); err != nil {
			return fmt.Errorf("cannot delete old health data: %w", err)
		}
		size -= info.Size
	}
	return nil
}

// LoadService returns one service's evidence after tick since, including pending ticks. It decodes
// one segment at a time. If some are unreadable, it returns the rest along with an error.
func (a *Archive) LoadService(ctx context.Context, since int64, service string) (Retained, error) {
	out := Retained{Names: map[uint32]InstanceRef{}}
	waiting, names := a.snapshotPending()
	list, err := a.bucket.List(ctx, a.prefix)
	if err != nil {
		err = fmt.Errorf("cannot list health data files: %w", err)
	}
	errs := []error{err}
	for _, info := range list {
		_, last, ok := parseSegmentName(info.Name, a.prefix)
		if !ok || last <= since {
			continue
		}
		s, err := a.read(ctx, info.Name)
		if ctx.Err() != nil {
			return out, ctx.Err()
		}
		if err != nil {
			errs = append(errs, err)
			continue
		}
		out.appendTicks(s.Ticks, s.Instances, since, service)
	}
	out.appendTicks(waiting, names, max(since, out.Last), service)
	return out, errors.Join(errs...)
}

// snapshotPending returns a copy of the unwritten ticks and their instances.
func (a *Archive) snapshotPending() (ticks []Tick, names []InstanceRef) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.pending), a.instancesIn(a.pending)
}

// appendTicks adds one service's evidence from the ticks numbered above since. names gives each
// instance's service. Empty ticks are kept, so that a quiet second does not look like lost data.
func (o *Retained) appendTicks(ticks []Tick, names []InstanceRef, since int64, service string) {
	inService := map[uint32]bool{}
	for _, n := range names {
		if n.Service == service {
			inService[n.Handle], o.Names[n.Handle] = true, n
		}
	}
	for _, t := range ticks {
		if t.Number <= since {
			continue
		}
		own := Tick{Number: t.Number, NewLeader: t.NewLeader}
		for _, r := range t.Rows {
			if inService[r.Instance] {
				own.Rows = append(own.Rows, r)
			}
		}
		o.Ticks, o.Last = append(o.Ticks, own), max(o.Last, t.Number)
	}
}
