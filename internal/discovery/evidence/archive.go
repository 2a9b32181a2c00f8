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
	"sync/atomic"

	"github.com/fairlead-platform/fairlead/internal/platform/bucket"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// Archive stores evidence in object storage, several ticks to a file, and reads it back. While
// storage is unavailable, it buffers the newest maxPendingTicks ticks.
type Archive struct {
	bucket bucket.Bucket
	prefix string

	usage           atomic.Pointer[Usage]
	lastDeletedTick int64 // used only by Trim

	mu           sync.Mutex
	pending      []Tick
	instances    IDMap[InstanceRef] // instances in the pending ticks
	droppedTicks uint64
	sinceFlush   int // ticks added since a flush was last due
}

const (
	// TicksPerFlush is how many ticks of evidence an Archive collects before a write is due.
	TicksPerFlush   = 30
	maxPendingTicks = 600 // limit of the Archive's buffer
	// maxFileSpanTicks bounds the tick numbers in one file, generously, because they can have gaps.
	maxFileSpanTicks = 6 * maxPendingTicks
	concurrentReads  = 8 // hides the latency of S3
)

// NewArchive returns an Archive that keeps its files in b, under a prefix for the given store ID.
func NewArchive(b bucket.Bucket, storeID string) *Archive {
	return &Archive{bucket: b, prefix: "evidence/" + storeID + "/"}
}

// Add buffers one tick's evidence and reports whether Flush is due. lookup resolves numeric instance
// IDs.
func (a *Archive) Add(t Tick, lookup func(numericID uint32) (InstanceRef, bool)) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, r := range t.Instances {
		if a.instances.Get(r.Instance) != nil {
			continue
		}
		if n, ok := lookup(r.Instance); ok {
			a.instances.Set(r.Instance, &n)
		}
	}
	a.pending = append(a.pending, t)
	if over := len(a.pending) - maxPendingTicks; over > 0 {
		a.pending, a.droppedTicks = append([]Tick(nil), a.pending[over:]...), a.droppedTicks+uint64(over)
	}
	if a.sinceFlush++; a.sinceFlush < TicksPerFlush {
		return false
	}
	a.sinceFlush = 0 // also limits retries while the bucket is unavailable
	return true
}

// DroppedTicks returns how many ticks of evidence were lost because object storage was unavailable.
func (a *Archive) DroppedTicks() uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.droppedTicks
}

// PendingTicks returns how many ticks of evidence are not yet written to object storage.
func (a *Archive) PendingTicks() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.pending)
}

// Flush writes the buffered evidence to object storage as one file. On error it remains buffered.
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
	name := archiveFileName(a.prefix, s.Ticks[0].Number, s.Ticks[len(s.Ticks)-1].Number)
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
	a.instances = IDMap[InstanceRef]{}
	for _, n := range left {
		a.instances.Set(n.NumericID, &n)
	}
	return nil
}

// instancesIn returns the instances that appear in ticks. The caller holds a.mu.
func (a *Archive) instancesIn(ticks []Tick) (out []InstanceRef) {
	var seen IDMap[InstanceRef]
	for _, t := range ticks {
		for _, r := range t.Instances {
			if n := a.instances.Get(r.Instance); n != nil && seen.Get(r.Instance) == nil {
				seen.Set(r.Instance, n)
				out = append(out, *n)
			}
		}
	}
	return out
}

func archiveFileName(prefix string, firstTick, lastTick int64) string {
	return fmt.Sprintf("%s%020d-%020d", prefix, firstTick, lastTick)
}

// parseArchiveFileName returns the first and last tick numbers in an archive file's name.
func parseArchiveFileName(name, prefix string) (first, last int64, ok bool) {
	a, b, found := strings.Cut(strings.TrimPrefix(name, prefix), "-")
	first, errA := strconv.ParseInt(a, 10, 64)
	last, errB := strconv.ParseInt(b, 10, 64)
	return first, last, found && errA == nil && errB == nil && first <= last
}

// LoadResult is evidence read from an [Archive].
type LoadResult struct {
	Ticks     []Tick
	Instances map[uint32]InstanceRef // the instances in Ticks, by numeric ID
	// LastTick is the highest tick number found. [Archive.Load] takes it from the file names, so that
	// tick may be missing from Ticks.
	LastTick int64
}

// file is an archive file and the ticks that it covers.
type file struct {
	bucket.Info
	firstTick, lastTick int64
}

// filesFrom returns the files that start at firstTick or later, oldest first.
func (a *Archive) filesFrom(ctx context.Context, firstTick int64) (files []file, _ error) {
	list, err := a.bucket.List(ctx, a.prefix, fmt.Sprintf("%s%020d", a.prefix, max(firstTick, 0)))
	if err != nil {
		return nil, fmt.Errorf("cannot list health data files: %w", err)
	}
	for _, info := range list {
		if first, last, ok := parseArchiveFileName(info.Name, a.prefix); ok {
			files = append(files, file{info, first, last})
		}
	}
	return files, nil
}

// LastTick returns the highest tick number in the archive's files, or 0 if there are no files. It
// searches backwards from nearTick, because listing a week of files in S3 takes several seconds.
func (a *Archive) LastTick(ctx context.Context, nearTick int64) (last int64, err error) {
	for _, from := range []int64{nearTick - 6*3600, nearTick - 48*3600, 0} {
		files, err := a.filesFrom(ctx, from)
		for _, f := range files {
			last = max(last, f.lastTick)
		}
		if err != nil || last > 0 {
			return last, err
		}
	}
	return 0, nil
}

// readSince calls visit, oldest first, for each readable file with evidence newer than cutoffTick. It
// returns the highest tick number in those files' names.
func (a *Archive) readSince(ctx context.Context, cutoffTick int64, visit func(*Segment)) (lastTick int64, _ error) {
	files, err := a.filesFrom(ctx, cutoffTick-maxFileSpanTicks)
	files = slices.DeleteFunc(files, func(f file) bool { return f.lastTick <= cutoffTick })
	errs := []error{err}
	for batch := range slices.Chunk(files, concurrentReads) {
		segments, failures := make([]*Segment, len(batch)), make([]error, len(batch))
		var reads sync.WaitGroup
		for i, f := range batch {
			lastTick = max(lastTick, f.lastTick)
			reads.Go(func() { segments[i], failures[i] = a.read(ctx, f.Name) })
		}
		reads.Wait()
		for _, s := range segments {
			if s != nil {
				visit(s)
			}
		}
		err := errors.Join(failures...)
		if errs = append(errs, err); ctx.Err() != nil || errors.Is(err, errcode.Unavailable) {
			errs = append(errs, ctx.Err())
			break
		}
	}
	return lastTick, errors.Join(errs...)
}

// Load returns the stored evidence that is newer than cutoffTick. If some files are unreadable, it
// returns the rest along with an error.
func (a *Archive) Load(ctx context.Context, cutoffTick int64) (out LoadResult, err error) {
	out.Instances = map[uint32]InstanceRef{}
	out.LastTick, err = a.readSince(ctx, cutoffTick, func(s *Segment) {
		for _, n := range s.Instances {
			out.Instances[n.NumericID] = n
		}
		for _, t := range s.Ticks {
			if t.Number > cutoffTick {
				out.Ticks = append(out.Ticks, t)
			}
		}
	})
	return out, err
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

// Usage describes the stored evidence as of the last [Archive.Trim].
type Usage struct {
	Bytes int64
	Ticks int64 // from the oldest stored tick to the newest
	// Shortened reports that the size limit has deleted evidence that is within the retention period.
	Shortened bool
}

// Usage returns the result of the last successful Trim, or false if there has been none.
func (a *Archive) Usage() (Usage, bool) {
	if u := a.usage.Load(); u != nil {
		return *u, true
	}
	return Usage{}, false
}

// Trim deletes the files whose evidence is all older than cutoffTick. Unless maxBytes is zero, it then
// deletes more files, oldest first, until no more than maxBytes are left. Calls must not overlap.
func (a *Archive) Trim(ctx context.Context, cutoffTick, maxBytes int64) error {
	files, err := a.filesFrom(ctx, 0)
	if err != nil {
		return err
	}
	var u Usage
	for _, f := range files {
		u.Bytes += f.Size
	}
	for len(files) > 0 && (files[0].lastTick < cutoffTick || maxBytes > 0 && u.Bytes > maxBytes) {
		if err := a.bucket.Delete(ctx, files[0].Name); err != nil {
			return fmt.Errorf("cannot delete old health data: %w", err)
		}
		u.Bytes, a.lastDeletedTick, files = u.Bytes-files[0].Size, files[0].lastTick, files[1:]
	}
	if len(files) > 0 {
		u.Ticks = files[len(files)-1].lastTick - files[0].firstTick + 1
	}
	u.Shortened = a.lastDeletedTick > 0 && a.lastDeletedTick >= cutoffTick
	a.usage.Store(&u)
	return nil
}

// LoadService returns one service's evidence that is newer than cutoffTick, whether stored or still
// buffered. If some files are unreadable, it returns the rest along with an error.
func (a *Archive) LoadService(ctx context.Context, cutoffTick int64, service string) (LoadResult, error) {
	out := LoadResult{Instances: map[uint32]InstanceRef{}}
	a.mu.Lock()
	waiting, instances := slices.Clone(a.pending), a.instancesIn(a.pending)
	a.mu.Unlock()
	_, err := a.readSince(ctx, cutoffTick, func(s *Segment) { out.appendTicks(s.Ticks, s.Instances, cutoffTick, service) })
	if ctx.Err() != nil {
		return out, ctx.Err()
	}
	out.appendTicks(waiting, instances, max(cutoffTick, out.LastTick), service)
	return out, err
}

// appendTicks adds one service's evidence from the ticks newer than cutoffTick. It finds the
// service's numeric instance IDs in instances.
func (lr *LoadResult) appendTicks(ticks []Tick, instances []InstanceRef, cutoffTick int64, service string) {
	inService := map[uint32]bool{}
	for _, n := range instances {
		if n.Service == service {
			inService[n.NumericID], lr.Instances[n.NumericID] = true, n
		}
	}
	for _, t := range ticks {
		if t.Number <= cutoffTick {
			continue
		}
		own := Tick{Number: t.Number, NewLeader: t.NewLeader}
		for _, r := range t.Instances {
			if inService[r.Instance] {
				own.Instances = append(own.Instances, r)
			}
		}
		// Keep empty ticks, so that a quiet second does not look like lost data.
		lr.Ticks, lr.LastTick = append(lr.Ticks, own), max(lr.LastTick, t.Number)
	}
}
