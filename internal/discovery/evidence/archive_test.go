package evidence

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/bucket/dir"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
)

func newTestArchive(t *testing.T) (*Archive, *dir.Bucket) {
	t.Helper()
	b, err := dir.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return NewArchive(b, "i"), b
}

// fill adds the sample ticks the given number of times, flushing when due.
func fill(t *testing.T, k *Archive, times int) (all []Tick) {
	t.Helper()
	number := int64(0)
	for range times {
		for _, tick := range sampleTicks() {
			number++
			tick.Number = number
			all = append(all, tick)
			if k.Add(tick) {
				if err := k.Flush(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	return all
}

type loadResult struct {
	Ticks    []Tick
	MaxID    uint32
	LastTick int64
}

// load decodes the result of [Archive.Load].
func load(t *testing.T, k *Archive, cutoffTick int64) (loadResult, error) {
	r, err := k.Load(t.Context(), cutoffTick)
	out := loadResult{MaxID: r.MaxID()}
	for tick := range r.Ticks {
		out.Ticks, out.LastTick = append(out.Ticks, tick), tick.Number
	}
	return out, err
}

// inflatingBucket lists every file with the given size.
type inflatingBucket struct {
	bucket.Bucket
	size int64
}

func (b inflatingBucket) List(ctx context.Context, prefix, after string) ([]bucket.Info, error) {
	list, err := b.Bucket.List(ctx, prefix, after)
	for i := range list {
		list[i].Size = b.size
	}
	return list, err
}

func TestArchive_ReplayIsLimitedToNewestFiles(t *testing.T) {
	k, b := newTestArchive(t)
	fill(t, k, 6)
	for size, wantAfter := range map[int64]int64{1: 0, maxReplayBytes / 4: 60, maxReplayBytes: 180 - minReplayTicks} {
		k.bucket = inflatingBucket{b, size}
		got, err := load(t, k, 0)
		after, _ := k.ReplayStart(t.Context(), 0)
		if err != nil || after != wantAfter || got.Ticks[0].Number != after+1 || got.LastTick != 180 {
			t.Errorf("files of %d bytes: start %d, ticks %d to %d, %v; want those after %d", size, after, got.Ticks[0].Number, got.LastTick, err, wantAfter)
		}
	}
}

func TestArchive_BufferIsLimitedInBytes(t *testing.T) {
	k, _ := newTestArchive(t)
	large := eligibility.Evidence{CallerFault: &eligibility.CallerFault{Caller: strings.Repeat("z", 1<<20)}}
	const ticks = 4 * TicksPerFlush
	for n := range uint32(ticks) {
		k.Add(Tick{Number: int64(n + 1), Instances: []InstanceEvidence{{Instance: n + 1, Evidence: large}}})
	}
	if pending := k.buffered(); k.pendingBytes > maxPendingBytes || len(pending)+int(k.Status().DroppedTicks) != ticks {
		t.Errorf("%d bytes and %d ticks are buffered, and %d ticks were dropped", k.pendingBytes, len(pending), k.Status().DroppedTicks)
	}
}

func TestArchive_LoadsInOrder(t *testing.T) {
	k, _ := newTestArchive(t)
	all := fill(t, k, 3)
	got, err := load(t, k, 0)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(all, got.Ticks); d != "" || got.LastTick != 90 || got.MaxID != 3 {
		t.Errorf("last %d, highest ID %d:\n%s", got.LastTick, got.MaxID, d)
	}
	if got, err = load(t, k, 70); err != nil || len(got.Ticks) != 20 {
		t.Errorf("after 70: %d ticks, %v; want 20", len(got.Ticks), err)
	}
}

func TestArchive_SkipsAndReportsCorruptSegment(t *testing.T) {
	k, b := newTestArchive(t)
	fill(t, k, 3)
	torn := archiveFileName("evidence/i/", 31, 60)
	r, _, err := b.Open(t.Context(), torn)
	if err != nil {
		t.Fatal(err)
	}
	text, err := io.ReadAll(r)
	r.Close()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := b.Put(t.Context(), torn, bytes.NewReader(text[:len(text)/2]), false); err != nil {
		t.Fatal(err)
	}
	got, err := load(t, k, 0)
	if !errors.Is(err, ErrInvalidFile) || len(got.Ticks) != 60 || got.LastTick != 90 {
		t.Errorf("%d ticks, last %d, %v; want 60, 90, ErrInvalidFile", len(got.Ticks), got.LastTick, err)
	}
}

type unavailableBucket struct{ bucket.Bucket }

var errUnavailable = errors.New("bucket unavailable")

func (unavailableBucket) Put(context.Context, string, io.Reader, bool) (bucket.Info, error) {
	return bucket.Info{}, errUnavailable
}

func TestArchive_DropsOldestDuringOutage(t *testing.T) {
	k, b := newTestArchive(t)
	k.bucket = unavailableBucket{b}
	for n := range int64(maxPendingTicks + 50) {
		if k.Add(Tick{Number: n + 1, Instances: []InstanceEvidence{{Instance: 1}}}); n%100 == 99 {
			if err := k.Flush(t.Context()); !errors.Is(err, errUnavailable) {
				t.Fatal(err)
			}
		}
	}
	if k.Status().DroppedTicks != 50 {
		t.Errorf("DroppedTicks = %d, want 50", k.Status().DroppedTicks)
	}
	k.bucket = b
	if err := k.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	got, err := load(t, k, 0)
	if err != nil || len(got.Ticks) != maxPendingTicks || got.Ticks[0].Number != 51 || got.MaxID != 1 {
		t.Errorf("%d ticks from %d, highest ID %d, %v", len(got.Ticks), got.Ticks[0].Number, got.MaxID, err)
	}
}

type hookBucket struct {
	bucket.Bucket
	beforePut func()
}

func (s hookBucket) Put(ctx context.Context, name string, r io.Reader, once bool) (bucket.Info, error) {
	s.beforePut()
	return s.Bucket.Put(ctx, name, r, once)
}

func TestArchive_AddDuringFlushIsKept(t *testing.T) {
	k, b := newTestArchive(t)
	k.bucket = hookBucket{b, func() { k.Add(Tick{Number: 2, Instances: []InstanceEvidence{{Instance: 1}, {Instance: 2}}}) }}
	k.Add(Tick{Number: 1, Instances: []InstanceEvidence{{Instance: 1}}})
	if err := k.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	k.bucket = b
	if err := k.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got, err := load(t, k, 1); err != nil || len(got.Ticks) != 1 || got.MaxID != 2 {
		t.Errorf("%d ticks, highest ID %d, %v; want 1 and 2", len(got.Ticks), got.MaxID, err)
	}
}

func TestArchive_TrimsByAgeAndSize(t *testing.T) {
	k, b := newTestArchive(t)
	fill(t, k, 5)
	if err := k.Trim(t.Context(), 61, 1<<30); err != nil {
		t.Fatal(err)
	}
	list, err := b.List(t.Context(), "evidence/i/", "")
	if err != nil || len(list) != 3 {
		t.Fatalf("by age: %d segments are left, %v; want 3", len(list), err)
	}
	if err := k.Trim(t.Context(), 0, list[1].Size+list[2].Size); err != nil {
		t.Fatal(err)
	}
	if list, err = b.List(t.Context(), "evidence/i/", ""); err != nil || len(list) != 2 || list[0].Name != archiveFileName("evidence/i/", 91, 120) {
		t.Errorf("by size: %v, %v; want the two newest", list, err)
	}
}

// countingBucket counts the blobs that List returns.
type countingBucket struct {
	bucket.Bucket
	listed *int
}

func (c countingBucket) List(ctx context.Context, prefix, after string) ([]bucket.Info, error) {
	list, err := c.Bucket.List(ctx, prefix, after)
	*c.listed += len(list)
	return list, err
}

func TestArchive_NewLeaderListsOnlyRecentFiles(t *testing.T) {
	const day, newest = 24 * 3600, 7 * 24 * 3600
	k, b := newTestArchive(t)
	for tick := int64(day); tick <= newest; tick += day {
		k.Add(Tick{Number: tick})
		if err := k.Flush(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	listed := 0
	k.bucket = countingBucket{b, &listed}
	for now, wantListed := range map[int64]int{newest: 1, newest + day: 2, newest + 30*day: 7, 1: 7} {
		listed = 0
		if last, err := k.LastTick(t.Context(), now); err != nil || last != newest || listed != wantListed {
			t.Errorf("LastTick(%d) = %d, %v after listing %d files; want %d after %d", now, last, err, listed, newest, wantListed)
		}
	}
	listed = 0
	if got, err := load(t, k, newest-60); err != nil || len(got.Ticks) != 1 || listed != 1 {
		t.Errorf("Load returned %d ticks, %v after listing %d files; want 1 and 1", len(got.Ticks), err, listed)
	}
}

func TestArchive_LoadInstancesJoinsFilesAndBuffer(t *testing.T) {
	k, _ := newTestArchive(t)
	all := append(fill(t, k, 1), Tick{Number: 31, Instances: []InstanceEvidence{{Instance: 1}}})
	k.Add(all[30])
	got, err := k.LoadInstances(t.Context(), 10, map[uint32]bool{1: true, 2: true, 3: true})
	if d := cmp.Diff(all[10:], got); d != "" || err != nil {
		t.Errorf("%v\n%s", err, d)
	}
	if got, err = k.LoadInstances(t.Context(), 30, map[uint32]bool{9: true}); err != nil || len(got) != 1 || got[0].Instances != nil {
		t.Errorf("another service: %v, %v; want one empty tick", got, err)
	}
}
