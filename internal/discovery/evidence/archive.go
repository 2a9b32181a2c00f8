package evidence

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/bucket"
)

// Archive stores evidence in object storage, several ticks to a file, and reads it back. While
// storage is unavailable, it buffers the newest ticks, up to maxPendingTicks and maxPendingBytes.
type Archive struct {
	bucket  bucket.Bucket
	storeID string
	prefix  string

	lastDeletedTick int64  // used only by Trim
	scratch         []byte // used only by Add

	mu           sync.Mutex
	pending      []encodedTick
	pendingBytes int
	status       ArchiveStatus
	sinceFlush   int // ticks added since a flush was last due
}

const (
	// TicksPerFlush is how many ticks of evidence an Archive collects before a write is due.
	TicksPerFlush = 30
	// Limits of the Archive's buffer.
	maxPendingTicks = 600
	maxPendingBytes = 96 << 20
	// maxFileSpanTicks bounds the tick numbers in one file, generously, because they can have gaps.
	maxFileSpanTicks = 6 * maxPendingTicks
	concurrentReads  = 8 // hides the latency of S3

	// A new leader replays the newest maxReplayBytes of files, so that the time until its first views is
	// bounded. It replays minReplayTicks in any case: enough to warm up, and then a minute.
	maxReplayBytes = 8 << 20
	minReplayTicks = 90
)

// NewArchive returns an Archive that keeps its files in b, under a prefix for the given store ID.
func NewArchive(b bucket.Bucket, storeID string) *Archive {
	return &Archive{bucket: b, storeID: storeID, prefix: "evidence/" + storeID + "/"}
}

// Add buffers one tick's evidence and reports whether Flush is due. Calls to Add must not overlap.
func (a *Archive) Add(t Tick) bool {
	a.scratch = appendTick(a.scratch[:0], t)
	encoded := encodedTick{number: t.Number, data: slices.Clone(a.scratch)}
	if n := len(t.Instances); n > 0 {
		encoded.maxID = t.Instances[n-1].Instance
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.pending, a.pendingBytes = append(a.pending, encoded), a.pendingBytes+len(encoded.data)
	for len(a.pending) > maxPendingTicks || len(a.pending) > 1 && a.pendingBytes > maxPendingBytes {
		a.removeOldest()
		a.status.DroppedTicks++
	}
	if a.sinceFlush++; a.sinceFlush < TicksPerFlush {
		return false
	}
	a.sinceFlush = 0 // also limits retries while the bucket is unavailable
	return true
}

// removeOldest removes the first pending tick. The caller holds a.mu.
func (a *Archive) removeOldest() {
	a.pendingBytes -= len(a.pending[0].data)
	a.pending[0], a.pending = encodedTick{}, a.pending[1:]
}

// buffered returns the pending ticks.
func (a *Archive) buffered() []encodedTick {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.pending)
}

// ArchiveStatus describes an Archive's buffer and files.
type ArchiveStatus struct {
	PendingTicks int    // not written to object storage yet
	DroppedTicks uint64 // lost because object storage was unavailable
	WrittenBytes uint64 // total size of the files that Flush has written
	Usage        *Usage // nil until Trim has succeeded
}

// Status returns the current state of the archive.
func (a *Archive) Status() ArchiveStatus {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.status.PendingTicks = len(a.pending)
	return a.status
}

// Flush writes the buffered evidence to object storage as one file. On error it remains buffered.
func (a *Archive) Flush(ctx context.Context) error {
	ticks := a.buffered()
	if len(ticks) == 0 {
		return nil
	}
	content, err := encodeSegment(a.storeID, ticks)
	if err != nil {
		return fmt.Errorf("cannot compress health data: %w", err)
	}
	last := ticks[len(ticks)-1].number
	if _, err := a.bucket.Put(ctx, archiveFileName(a.prefix, ticks[0].number, last), bytes.NewReader(content), false); err != nil {
		return fmt.Errorf("cannot store health data: %w", err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.status.WrittenBytes += uint64(len(content))
	for len(a.pending) > 0 && a.pending[0].number <= last {
		a.removeOldest()
	}
	return nil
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

// filesAfter returns the files with evidence newer than cutoffTick, oldest first.
func (a *Archive) filesAfter(ctx context.Context, cutoffTick int64) ([]file, error) {
	files, err := a.filesFrom(ctx, cutoffTick-maxFileSpanTicks)
	return slices.DeleteFunc(files, func(f file) bool { return f.lastTick <= cutoffTick }), err
}

// readFiles calls visit for each readable file, in order.
func (a *Archive) readFiles(ctx context.Context, files []file, visit func(*segmentReader)) error {
	var errs []error
	for batch := range slices.Chunk(files, concurrentReads) {
		segments, failures := make([]*segmentReader, len(batch)), make([]error, len(batch))
		var reads sync.WaitGroup
		for i, f := range batch {
			reads.Go(func() { segments[i], failures[i] = a.read(ctx, f.Name) })
		}
		reads.Wait()
		for i, s := range segments {
			if s != nil {
				visit(s)
				failures[i] = s.err
			}
		}
		err := errors.Join(failures...)
		if errs = append(errs, err); ctx.Err() != nil || errors.Is(err, errcode.Unavailable) {
			errs = append(errs, ctx.Err())
			break
		}
	}
	return errors.Join(errs...)
}

// replayFiles returns the files that a new leader replays, of those with evidence newer than cutoffTick.
// The replay starts after the returned tick.
func (a *Archive) replayFiles(ctx context.Context, cutoffTick int64) (_ []file, after int64, _ error) {
	files, err := a.filesAfter(ctx, cutoffTick)
	var size int64
	for i := len(files) - 1; i > 0; i-- {
		size += files[i].Size
		if size+files[i-1].Size > maxReplayBytes && files[len(files)-1].lastTick-files[i].firstTick+1 >= minReplayTicks {
			return files[i:], max(cutoffTick, files[i].firstTick-1), err
		}
	}
	return files, cutoffTick, err
}

// ReplayStart returns the value of [Replay.After] that [Archive.Load] would return.
func (a *Archive) ReplayStart(ctx context.Context, cutoffTick int64) (after int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, scanTimeout)
	defer cancel()
	_, after, err = a.replayFiles(ctx, cutoffTick)
	return after, err
}

// Replay is the evidence from which a new leader rebuilds verdicts. It stays encoded until it is used.
type Replay struct {
	After    int64 // the evidence follows this tick
	segments []*segmentReader
}

// MaxID returns the highest numeric instance ID in the evidence.
func (r Replay) MaxID() (id uint32) {
	for _, s := range r.segments {
		id = max(id, s.MaxID)
	}
	return id
}

// Ticks iterates over the evidence in order.
func (r Replay) Ticks(yield func(Tick) bool) {
	for _, s := range r.segments {
		for t := range s.ticks() {
			if t.Number > r.After && !yield(t) {
				return
			}
		}
	}
}

// Load returns the stored evidence that is newer than cutoffTick or, in a large region, the newest part
// of it. If some files are unreadable, it returns the rest along with an error.
func (a *Archive) Load(ctx context.Context, cutoffTick int64) (Replay, error) {
	files, after, err := a.replayFiles(ctx, cutoffTick)
	r := Replay{After: after}
	err = errors.Join(err, a.readFiles(ctx, files, func(s *segmentReader) { r.segments = append(r.segments, s) }))
	return r, err
}

func (a *Archive) read(ctx context.Context, name string) (s *segmentReader, _ error) {
	r, _, err := a.bucket.Open(ctx, name)
	if err == nil {
		defer r.Close()
		s, err = openSegment(r)
	}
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
	a.mu.Lock()
	defer a.mu.Unlock()
	a.status.Usage = &u
	return nil
}

// LoadInstances returns the evidence about the selected numeric instance IDs that is newer than cutoffTick,
// whether stored or still buffered. If some files are unreadable, it returns the rest along with an error.
func (a *Archive) LoadInstances(ctx context.Context, cutoffTick int64, selected map[uint32]bool) (out []Tick, _ error) {
	lastTick := cutoffTick
	add := func(ticks iter.Seq[Tick]) {
		for t := range ticks {
			if t.Number <= cutoffTick {
				continue
			}
			own := Tick{Number: t.Number, NewLeader: t.NewLeader}
			for _, r := range t.Instances {
				if selected[r.Instance] {
					own.Instances = append(own.Instances, r)
				}
			}
			// Keep empty ticks, so that a quiet second does not look like lost data.
			out, lastTick = append(out, own), max(lastTick, t.Number)
		}
	}
	waiting := a.buffered()
	files, err := a.filesAfter(ctx, cutoffTick)
	err = errors.Join(err, a.readFiles(ctx, files, func(s *segmentReader) { add(s.ticks()) }))
	if ctx.Err() != nil {
		return out, ctx.Err()
	}
	add(decodeAfter(waiting, lastTick))
	return out, err
}

// decodeAfter iterates over those of the ticks that are newer than cutoffTick.
func decodeAfter(ticks []encodedTick, cutoffTick int64) iter.Seq[Tick] {
	return func(yield func(Tick) bool) {
		for _, t := range ticks {
			if t.number > cutoffTick && !yield(t.decode()) {
				return
			}
		}
	}
}

// scanTimeout limits each of a scan's calls to object storage.
const scanTimeout = 30 * time.Second

// Stored returns the ticks in object storage that follow after, up to and including through, in
// order. It holds one file in memory at a time. It passes errors to onError, skips unreadable files,
// and stops if ctx is done or storage is unavailable.
func (a *Archive) Stored(ctx context.Context, after, through int64, onError func(error)) iter.Seq[Tick] {
	return func(yield func(Tick) bool) {
		if after >= through {
			return
		}
		limited, cancel := context.WithTimeout(ctx, scanTimeout)
		files, err := a.filesFrom(limited, after-maxFileSpanTicks)
		cancel()
		if err != nil {
			onError(err)
		}
		last := after
		for _, f := range files {
			if f.lastTick <= last || f.firstTick > through {
				continue
			}
			limited, cancel := context.WithTimeout(ctx, scanTimeout)
			s, err := a.read(limited, f.Name)
			stop := limited.Err() != nil || errors.Is(err, errcode.Unavailable)
			cancel()
			if err != nil {
				if onError(err); stop {
					return
				}
				continue
			}
			if !yieldRange(ctx, s.ticks(), &last, through, yield) {
				return
			}
			if s.err != nil {
				onError(s.err)
			}
		}
	}
}

// Retained is like [Archive.Stored], but includes the ticks that are still buffered.
func (a *Archive) Retained(ctx context.Context, after, through int64, onError func(error)) iter.Seq[Tick] {
	return func(yield func(Tick) bool) {
		buffered := a.buffered() // first, because a flush may move them
		storedThrough := through
		if len(buffered) > 0 {
			storedThrough = min(through, buffered[0].number-1)
		}
		for t := range a.Stored(ctx, after, storedThrough, onError) {
			if !yield(t) {
				return
			}
		}
		yieldRange(ctx, decodeAfter(buffered, after), new(after), through, yield)
	}
}

// yieldRange yields the ticks that follow *last, up to through, and updates *last. It returns false
// if the iteration must stop.
func yieldRange(ctx context.Context, ticks iter.Seq[Tick], last *int64, through int64, yield func(Tick) bool) bool {
	for t := range ticks {
		if t.Number <= *last || t.Number > through {
			continue
		}
		if *last = t.Number; ctx.Err() != nil || !yield(t) {
			return false
		}
	}
	return true
}

// Buffers reports whether the given tick, or an earlier one, is waiting to be written.
func (a *Archive) Buffers(tick int64) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.pending) > 0 && a.pending[0].number <= tick
}
