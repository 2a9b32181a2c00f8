package timeline

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/bucket"
)

const (
	concurrentReads = 8 // hides the latency of S3
	storageTimeout  = 5 * time.Minute
	trimInterval    = time.Hour
	// maxUnwritten limits the files that wait for the bucket. It is enough for a day of coarse ones.
	maxUnwritten = 160
)

// runStorage keeps memory and the bucket in step, after each minute, until ctx is done.
func (h *history) runStorage(ctx context.Context) {
	var failures logthrottle.Throttle
	var trimmedAt time.Time
	for {
		limited, cancel := context.WithTimeout(ctx, storageTimeout)
		err := h.load(limited)
		if err == nil {
			h.sumMinutes()
		}
		err = errors.Join(err, h.write(limited))
		if time.Since(trimmedAt) >= trimInterval {
			trimmedAt = time.Now()
			h.forgetExpired()
			if err == nil { // otherwise the bucket may lack their sums
				err = h.deleteExpired(limited)
			}
		}
		cancel()
		if err != nil && ctx.Err() == nil && failures.RecordFailure(time.Now()) {
			h.Log.Warn("cannot read or store the history of traffic and usage; will retry", "error", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-h.storageDue:
		}
	}
}

// list returns the files in the bucket, newest first.
func (h *history) list(ctx context.Context) (ids []fileID, _ error) {
	blobs, err := h.Bucket.List(ctx, prefix, "")
	if err != nil {
		return nil, fmt.Errorf("cannot list %s: %w", prefix, err)
	}
	for _, b := range blobs {
		if id, ok := parseName(b.Name); ok {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, newestFirst)
	return ids, nil
}

func newestFirst(a, b fileID) int { return cmp.Compare(b.start, a.start) }

// load reads the files of earlier terms, unless it has done so.
func (h *history) load(ctx context.Context) error {
	if h.loaded { // only this goroutine sets it
		return nil
	}
	ids, err := h.list(ctx)
	if err != nil {
		return err
	}
	h.mu.Lock()
	// The last minutes before a long outage have expired, but were never summed.
	ids = slices.DeleteFunc(ids, func(id fileID) bool { return h.files[id] != 0 || id.start < coarse.cutoff(time.Now()) })
	h.mu.Unlock()
	var reads errgroup.Group
	reads.SetLimit(concurrentReads)
	for _, id := range ids {
		reads.Go(func() error { return h.loadFile(ctx, id) })
	}
	err = reads.Wait()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.loaded = err == nil
	return err
}

func (h *history) loadFile(ctx context.Context, id fileID) error {
	stored, err := h.read(ctx, id.name())
	if errors.Is(err, bucket.ErrNotFound) {
		return nil
	} else if err != nil {
		return fmt.Errorf("cannot read %s: %w", id.name(), err)
	}
	file, err := decodeFile(stored)
	h.mu.Lock()
	defer h.mu.Unlock()
	if err != nil {
		h.files[id] = corrupt
		h.Log.Warn("skipped a corrupt file of the history of traffic and usage", "file", id.name(), "error", err)
		return nil
	}
	h.addLocked(id, file)
	return nil
}

func (h *history) read(ctx context.Context, name string) ([]byte, error) {
	r, _, err := h.Bucket.Open(ctx, name)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	return io.ReadAll(io.LimitReader(r, maxFileBytes))
}

// sumMinutes creates the missing files of the coarse periods that have ended.
func (h *history) sumMinutes() {
	h.mu.Lock()
	defer h.mu.Unlock()
	summed := h.summedLocked()
	for id, state := range maps.Clone(h.files) {
		start := coarse.startOf(id.start)
		if id.resolution != fine || state != inMemory || summed[start] || start >= coarse.startOf(h.openStart) {
			continue
		}
		sums := Records{}
		for subject, s := range h.series {
			for _, minute := range s[fine].decode(func(at int64) bool { return coarse.startOf(at) == start }) {
				extend(sums.Of(subject), minute.TimelineRecord)
			}
		}
		sums.limitFailures()
		h.createLocked(fileID{resolution: coarse, start: start}, newFile(sums))
		summed[start] = true
	}
}

// write stores the files that the bucket lacks. If there are too many, it gives up the fine ones first, and the oldest.
func (h *history) write(ctx context.Context) error {
	h.mu.Lock()
	ids := slices.SortedFunc(maps.Keys(h.unwritten), func(a, b fileID) int {
		return cmp.Or(cmp.Compare(b.resolution, a.resolution), newestFirst(a, b))
	})
	for ; len(ids) > maxUnwritten; ids = ids[:len(ids)-1] {
		delete(h.unwritten, ids[len(ids)-1])
	}
	files := maps.Clone(h.unwritten)
	h.mu.Unlock()
	for _, id := range ids {
		content, err := encodeFile(files[id])
		if err == nil {
			_, err = h.Bucket.Put(ctx, id.name(), content, false)
		}
		if err != nil {
			return fmt.Errorf("cannot write %s: %w", id.name(), err)
		}
		h.mu.Lock()
		delete(h.unwritten, id)
		h.mu.Unlock()
	}
	return nil
}

func (h *history) forgetExpired() {
	now := time.Now()
	h.mu.Lock()
	defer h.mu.Unlock()
	maps.DeleteFunc(h.files, func(id fileID, _ fileState) bool { return id.expired(now) })
	for subject, s := range h.series {
		for r := range resolutions {
			s[r] = s[r].since(r.cutoff(now))
		}
		if len(s[fine])+len(s[coarse]) == 0 {
			delete(h.series, subject)
		}
	}
}

func (h *history) deleteExpired(ctx context.Context) error {
	ids, err := h.list(ctx)
	if err != nil {
		return err
	}
	for _, id := range ids {
		if id.expired(time.Now()) {
			if err := h.Bucket.Delete(ctx, id.name()); err != nil {
				return fmt.Errorf("cannot delete %s: %w", id.name(), err)
			}
		}
	}
	return nil
}
