package timeline

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/bucket"
)

// fakeBucket is a bucket in memory, which can be made to fail.
type fakeBucket struct {
	bucket.Bucket
	down  atomic.Bool
	mu    sync.Mutex
	blobs map[string][]byte
}

func (b *fakeBucket) use(f func()) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.down.Load() {
		return errcode.Unavailable
	}
	f()
	return nil
}

func (b *fakeBucket) Put(_ context.Context, name string, r io.Reader, _ bool) (bucket.Info, error) {
	content, _ := io.ReadAll(r)
	return bucket.Info{}, errors.Join(bucket.CheckName(name), b.use(func() { b.blobs[name] = content }))
}

func (b *fakeBucket) Open(_ context.Context, name string) (r io.ReadCloser, _ bucket.Info, err error) {
	err = b.use(func() { r = io.NopCloser(bytes.NewReader(b.blobs[name])) })
	return r, bucket.Info{}, err
}

func (b *fakeBucket) List(context.Context, string, string) (out []bucket.Info, err error) {
	err = b.use(func() {
		for _, name := range slices.Sorted(maps.Keys(b.blobs)) {
			out = append(out, bucket.Info{Name: name})
		}
	})
	return out, err
}

func (b *fakeBucket) Delete(_ context.Context, name string) error {
	return b.use(func() { delete(b.blobs, name) })
}

var web = Service("web")

// region has one service, which gets ten requests a second, and one host.
type region struct {
	*history
	t      *testing.T
	bucket *fakeBucket
	stop   func()

	mu   sync.Mutex
	once *pb.TimelineRecord // added to the next sample
}

func inRegion(t *testing.T, f func(*testing.T, *region)) {
	synctest.Test(t, func(t *testing.T) {
		r := &region{t: t, bucket: &fakeBucket{blobs: map[string][]byte{}}}
		r.elect()
		defer func() { r.stop() }()
		f(t, r)
	})
}

func (r *region) elect() {
	ctx, cancel := context.WithCancel(r.t.Context())
	measuredAt := time.Now()
	r.history = (&Recorder{Bucket: r.bucket, Log: slog.New(slog.DiscardHandler), Measure: func() Records {
		all := Records{}
		if ctx.Err() == nil {
			all[web] = &pb.TimelineRecord{Requests: uint64(10 * time.Since(measuredAt).Seconds()), MilliCpu: new(int64(250))}
			all[Host("a")] = &pb.TimelineRecord{FreeBytes: new(int64(1000))}
		}
		measuredAt = time.Now()
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.once != nil {
			extend(all.Of(web), r.once)
			r.once = nil
		}
		return all
	}}).newHistory()
	var running sync.WaitGroup
	running.Go(func() { r.run(ctx) })
	r.stop = func() {
		cancel()
		running.Wait()
	}
	synctest.Wait()
}

func (r *region) report(record *pb.TimelineRecord) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.once = record
}

func (r *region) pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (r *region) last(d time.Duration) *Range {
	r.t.Helper()
	out, err := r.query(web, &pb.TimelineRange{Length: durationpb.New(d)})
	if err != nil {
		r.t.Fatal(err)
	}
	return out
}

// checkSteady checks that the range has so many points, each with the region's usual figures.
func (r *region) checkSteady(length, step time.Duration, points int) {
	r.t.Helper()
	got := r.last(length).Timeline()
	if len(got.GetPoints()) != points || got.GetStep().AsDuration() != step || got.GetIncomplete() {
		r.t.Errorf("%s: %d points of %s, incomplete: %t; want %d of %s", length, len(got.GetPoints()), got.GetStep().AsDuration(), got.GetIncomplete(), points, step)
	}
	for _, p := range got.GetPoints() {
		if p.GetRequests().GetRequestsPerSecond() != 10 || p.GetMilliCpu() != 250 || p.MemoryBytes != nil {
			r.t.Fatalf("%s: a point is %v", length, p)
		}
	}
}

func failure(pattern, revision string, count uint64) *pb.RequestRow {
	return &pb.RequestRow{
		Method: "GET", Pattern: pattern, Status: 500, Failed: true, Revision: revision, Count: count,
		Examples: []*pb.RequestExample{{EndUnixMicros: time.Now().UnixMicro(), RequestId: "id"}},
	}
}

func TestTimeline_KeepsAWeekAcrossElections(t *testing.T) {
	inRegion(t, func(t *testing.T, r *region) {
		for range 8 {
			r.pass(24*time.Hour + 20*time.Second) // a term ends in the middle of a minute
			r.stop()
			r.elect()
		}
		r.checkSteady(time.Hour, time.Minute, 61)
		r.checkSteady(6*time.Hour, time.Minute, 361)
		r.checkSteady(24*time.Hour, 10*time.Minute, 145)
		r.checkSteady(Retention, 30*time.Minute, 337)
		if n, limit := len(r.bucket.blobs), 6*int(retentions[coarse].Hours())+60*int(retentions[fine].Hours())+10; n > limit || len(r.files) > limit {
			t.Errorf("%d files in the bucket and %d in memory, want at most %d", n, len(r.files), limit)
		}
	})
}

func TestTimeline_TellsTheNextDayWhatFailedJustBeforeAStop(t *testing.T) {
	inRegion(t, func(t *testing.T, r *region) {
		r.pass(63 * time.Minute)
		began := time.Now()
		change := func(state string) []*pb.ServiceChange {
			return []*pb.ServiceChange{{Generation: 2, At: timestamppb.New(began), Revision: "web-2", State: state}}
		}
		r.report(&pb.TimelineRecord{Changes: change("open"), Failures: []*pb.RequestRow{failure("/pay", "web-2", 3), failure("/", "web-1", 1)}})
		r.pass(85 * time.Second)
		r.report(&pb.TimelineRecord{Changes: change("failed"), Failures: []*pb.RequestRow{failure("/pay", "web-2", 4)}})
		ended := time.Now()
		if f := r.last(Retention).Failures("web-2"); len(f) != 1 || !f[0].GetSince().AsTime().Equal(began) {
			t.Errorf("a week's failures are %v, want one since %s", f, began)
		}
		r.stop() // before the next sample
		time.Sleep(20 * time.Hour)
		for range 2 { // the first leader deletes the minutes
			r.elect()
			day := r.last(24 * time.Hour)
			if c := day.Changes(); len(c) != 1 || c[0].GetState() != "failed" {
				t.Errorf("the changes are %v", c)
			}
			f := day.Failures("web-2")
			if len(f) != 1 || f[0].GetRequests() != 7 || !f[0].GetExample().GetAt().AsTime().Equal(ended) || f[0].GetSince().AsTime().After(began) {
				t.Errorf("the revision's failures are %v", f)
			}
			if all, recent := day.Failures(""), r.last(time.Hour); len(all) != 2 || len(recent.Failures(""))+len(recent.Changes()) != 0 {
				t.Errorf("the day's failures are %v, and the last hour's %v", all, recent.Failures(""))
			}
			if got := day.Timeline(); len(got.GetPoints()) != 7 || !got.GetIncomplete() {
				t.Errorf("with the outage, the day has %d points, incomplete: %t", len(got.GetPoints()), got.GetIncomplete())
			}
			r.stop()
		}
	})
}

func TestTimeline_CatchesUpAfterAnOutageOfTheBucket(t *testing.T) {
	inRegion(t, func(t *testing.T, r *region) {
		r.pass(15 * time.Minute)
		r.stop()
		r.bucket.down.Store(true)
		r.elect()
		r.pass(20 * time.Minute)
		if got := r.last(time.Hour).Timeline(); !got.GetIncomplete() || len(got.GetPoints()) != 20 {
			t.Errorf("without the bucket: %d points, incomplete: %t", len(got.GetPoints()), got.GetIncomplete())
		}
		r.bucket.down.Store(false)
		r.pass(time.Minute)
		r.checkSteady(time.Hour, time.Minute, 36)
		r.stop()
		r.elect()
		r.checkSteady(time.Hour, time.Minute, 36)
		r.checkSteady(24*time.Hour, 10*time.Minute, 4)
	})
}

func TestTimeline_SaysThatUnstoredMinutesAreLost(t *testing.T) {
	inRegion(t, func(t *testing.T, r *region) {
		r.pass(12 * time.Minute)
		r.bucket.down.Store(true)
		r.pass(3 * time.Minute)
		r.stop()
		r.bucket.down.Store(false)
		r.elect()
		r.pass(3 * time.Minute)
		if got := r.last(time.Hour).Timeline(); !got.GetIncomplete() || len(got.GetPoints()) != 15 {
			t.Errorf("%d points, incomplete: %t", len(got.GetPoints()), got.GetIncomplete())
		}
		r.checkSteady(2*time.Minute, time.Minute, 2)
	})
}

func TestTimeline_SaysThatAFileIsCorrupt(t *testing.T) {
	inRegion(t, func(t *testing.T, r *region) {
		name := fileID{fine, time.Now().Unix()}.name()
		r.pass(5 * time.Minute)
		r.stop()
		r.bucket.blobs[name] = r.bucket.blobs[name][:20]
		r.bucket.blobs[prefix+"unknown/1"] = nil
		r.elect()
		if got := r.last(time.Hour).Timeline(); !got.GetIncomplete() || len(got.GetPoints()) != 4 {
			t.Errorf("got %v", got)
		}
		r.checkSteady(2*time.Minute, time.Minute, 2)
	})
}

func TestTimeline_KeepsTheMostFrequentFailuresAndCountsTheRest(t *testing.T) {
	inRegion(t, func(t *testing.T, r *region) {
		for minute := range 30 {
			rows := []*pb.RequestRow{}
			for i := range 100 {
				rows = append(rows, failure("/"+strings.Map(func(digit rune) rune { return digit - '0' + 'a' }, fmt.Sprint(100*minute+i)), "", 1))
			}
			r.report(&pb.TimelineRecord{Failures: append(rows, failure("/pay", "", 2))})
			r.pass(time.Minute)
		}
		got, total := r.last(time.Hour).Failures(""), uint64(0)
		for _, f := range got {
			total += f.GetRequests()
		}
		if len(got) != maxListedFailures+1 || total != 30*102 || got[0].GetExample().GetPattern() != "" || got[1].GetRequests() != 60 {
			t.Errorf("%d rows have %d requests, and begin with %v", len(got), total, got[:2])
		}
	})
}

func TestExtend(t *testing.T) {
	level := func(seconds uint32, n int64) *pb.TimelineRecord {
		return &pb.TimelineRecord{Seconds: seconds, MilliCpu: &n, MemoryBytes: &n, FreeBytes: &n, SizeBytes: &n, Latency: []uint64{1*32 + uint64(n)/100}}
	}
	sum := &pb.TimelineRecord{}
	for _, r := range []*pb.TimelineRecord{level(20, 400), level(10, 100), {}, level(10, 100)} {
		extend(sum, r)
	}
	got := fmt.Sprint(sum.GetSeconds(), sum.GetMilliCpu(), sum.GetMemoryBytes(), sum.GetFreeBytes(), sum.GetSizeBytes(), sum.GetLatency())
	if want := fmt.Sprint(40, 250, 400, 100, 400, []int{2*32 + 1, 1*32 + 4}); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestQuery_RefusesAPeriodThatIsNotKept(t *testing.T) {
	for _, length := range []time.Duration{-time.Hour, time.Second, Retention + time.Hour} {
		if _, err := new(Recorder).newHistory().query(web, &pb.TimelineRange{Length: durationpb.New(length)}); !errors.Is(err, errcode.Invalid) {
			t.Errorf("%s: %v", length, err)
		}
	}
}

// BenchmarkWeek measures the leader's part of a week's chart, up to its JSON, in a region of 450 services and 2,000
// hosts. Every service has two failing paths in every period.
func BenchmarkWeek(b *testing.B) {
	all := Records{}
	for i := range 2000 {
		all[Host(fmt.Sprint("host-", i))] = &pb.TimelineRecord{Seconds: 600, MilliCpu: new(int64(9000)), MemoryBytes: new(int64(1 << 36)), FreeBytes: new(int64(1 << 39))}
	}
	for i := range 450 {
		all[Service(fmt.Sprint("s", i))] = &pb.TimelineRecord{
			Seconds: 600, Requests: 1e7, Errors: 300, MilliCpu: new(int64(9000)), MemoryBytes: new(int64(1 << 36)),
			Latency:  []uint64{1e6 * 32, 5e6*32 + 1, 3e6*32 + 2, 9e5*32 + 3, 9e4*32 + 4, 9e3*32 + 5, 900*32 + 6, 90*32 + 7},
			Failures: []*pb.RequestRow{failure("/orders/*/items", "service-00001", 200), failure("/cart", "service-00001", 100)},
		}
	}
	h, file, now := new(Recorder).newHistory(), newFile(all), time.Now()
	for r := range resolutions {
		for start := r.startOf(r.cutoff(now)); start < r.startOf(now.Unix()); start += int64(periods[r].Seconds()) {
			h.addLocked(fileID{r, start}, file)
		}
	}
	h.forgetExpired()
	for b.Loop() {
		week, err := h.query(Service("s7"), &pb.TimelineRange{Length: durationpb.New(Retention)})
		if err != nil {
			b.Fatal(err)
		}
		response := &pb.GetServiceTimelineResponse{Timeline: week.Timeline(), Changes: week.Changes(), Failures: week.Failures("")}
		if _, err := protojson.Marshal(response); err != nil || len(response.GetTimeline().GetPoints()) < 336 {
			b.Fatalf("%d points, %v", len(response.GetTimeline().GetPoints()), err)
		}
	}
	size := 0
	for _, s := range h.series {
		size += cap(s[fine]) + cap(s[coarse])
	}
	b.ReportMetric(float64(size>>20), "MiB-held")
}
