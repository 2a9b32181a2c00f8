package evidence

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/platform/bucket"
)

// Archive stores sealed ticks in a bucket as segments and reads them back. While the bucket is
// unavailable it buffers up to maxPending ticks and then drops the oldest.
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

// NewArchive returns the archive for one incarnation of the store.
func NewArchive(b bucket.Bucket, incarnation string) *Archive {
	return &Archive{bucket: b, prefix: "evidence/" + incarnation + "/"}
}

// Add buffers a sealed tick, resolving its handles with lookup, and reports whether a flush is due.
func (k *Archive) Add(t Tick, lookup func(handle uint32) (InstanceRef, bool)) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, r := range t.Rows {
		if k.names.Get(r.Instance) != nil {
			continue
		}
		if n, ok := lookup(r.Instance); ok {
			k.names.Set(r.Instance, &n)
		}
	}
	k.pending = append(k.pending, t)
	if over := len(k.pending) - maxPending; over > 0 {
		k.pending, k.dropped = append([]Tick(nil), k.pending[over:]...), k.dropped+uint64(over)
	}
	if k.since++; k.since < FlushEvery {
		return false
	}
	k.since = 0 // also limits retries while the bucket is unavailable
	return true
}

// Dropped returns the number of ticks lost because the bucket was unavailable.
func (k *Archive) Dropped() uint64 {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.dropped
}

// Pending returns the number of ticks not yet written to the bucket.
func (k *Archive) Pending() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.pending)
}

// Flush writes the pending ticks as one segment. On error they remain pending.
func (k *Archive) Flush(ctx context.Context) error {
	k.mu.Lock()
	s := Segment{Incarnation: strings.TrimSuffix(strings.TrimPrefix(k.prefix, "evidence/"), "/"), Ticks: k.pending}
	s.Instances = k.instancesIn(s.Ticks)
	k.mu.Unlock()
	if len(s.Ticks) == 0 {
		return nil
	}
	var b bytes.Buffer
	if err := s.Encode(&b); err != nil {
		return err
	}
	name := segmentName(k.prefix, s.Ticks[0].Number, s.Ticks[len(s.Ticks)-1].Number)
	if _, err := k.bucket.Put(ctx, name, &b, false); err != nil {
		return fmt.Errorf("cannot store evidence segment: %w", err)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	last := s.Ticks[len(s.Ticks)-1].Number
	for len(k.pending) > 0 && k.pending[0].Number <= last {
		k.pending = k.pending[1:]
	}
	k.pending = append([]Tick(nil), k.pending...)
	left := k.instancesIn(k.pending) // ticks added during the write
	k.names = HandleMap[InstanceRef]{}
	for _, n := range left {
		k.names.Set(n.Handle, &n)
	}
	return nil
}

// instancesIn returns the instances that appear in ticks. The caller holds k.mu.
func (k *Archive) instancesIn(ticks []Tick) (out []InstanceRef) {
	var seen HandleMap[InstanceRef]
	for _, t := range ticks {
		for _, r := range t.Rows {
			if n := k.names.Get(r.Instance); n != nil && seen.Get(r.Instance) == nil {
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
	Names map[uint32]InstanceRef
	// Last is the number of the newest tick. For [Archive.Load] it includes unreadable segments.
	Last int64
}

// Last returns the number of the newest stored tick, or 0 if there is none.
func (k *Archive) Last(ctx context.Context) (last int64, err error) {
	list, err := k.bucket.List(ctx, k.prefix)
	if err != nil {
		return 0, fmt.Errorf("cannot list evidence segments: %w", err)
	}
	for _, info := range list {
		if _, at, ok := parseSegmentName(info.Name, k.prefix); ok {
			last = max(last, at)
		}
	}
	return last, nil
}

// Load returns the stored ticks after since. If some segments are unreadable, it returns the rest
// along with an error.
func (k *Archive) Load(ctx context.Context, since int64) (Retained, error) {
	out := Retained{Names: map[uint32]InstanceRef{}}
	list, err := k.bucket.List(ctx, k.prefix)
	if err != nil {
		return out, fmt.Errorf("cannot list evidence segments: %w", err)
	}
	var errs []error
	for _, info := range list {
		_, last, ok := parseSegmentName(info.Name, k.prefix)
		if !ok {
			continue
		}
		out.Last = max(out.Last, last)
		if last <= since {
			continue
		}
		s, err := k.read(ctx, info.Name)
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

func (k *Archive) read(ctx context.Context, name string) (*Segment, error) {
	r, _, err := k.bucket.Open(ctx, name)
	if err != nil {
		return nil, fmt.Errorf("cannot read evidence segment %s: %w", name, err)
	}
	defer r.Close()
	s, err := Decode(r)
	if err != nil {
		return nil, fmt.Errorf("cannot read evidence segment %s: %w", name, err)
	}
	return s, nil
}

// Trim deletes segments whose ticks are older than oldest, and then the oldest
// until no more than maxBytes are left.
func (k *Archive) Trim(ctx context.Context, oldest, maxBytes int64) error {
	list, err := k.bucket.List(ctx, k.prefix)
	if err != nil {
		return fmt.Errorf("cannot list evidence segments: %w", err)
	}
	size := int64(0)
	for _, info := range list {
		size += info.Size
	}
	for _, info := range list { // sorted by name, so oldest first
		_, last, ok := parseSegmentName(info.Name, k.prefix)
		if !ok || last >= oldest && size <= maxBytes {
			continue
		}
		if err := k.bucket.Delete(ctx, info.Name); err != nil {
			return fmt.Errorf("cannot delete old evidence: %w", err)
		}
		size -= info.Size
	}
	return nil
}
