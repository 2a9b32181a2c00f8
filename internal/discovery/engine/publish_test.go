package engine

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// recordingPublisher logs the calls to a Publisher.
type recordingPublisher struct {
	mu    sync.Mutex
	lines []string // calls since the last drain
	last  *view.Service

	missed map[string]string
}

func (f *recordingPublisher) note(format string, a ...any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.lines = append(f.lines, fmt.Sprintf(format, a...))
}

func (f *recordingPublisher) BeginTerm(e view.Epoch) { f.note("begin %d", e.Number) }
func (f *recordingPublisher) Forget(service string)  { f.note("forget %s", service) }
func (f *recordingPublisher) EndTerm()               { f.note("end") }

func (f *recordingPublisher) StaleCallers(string, []string) routing.StaleCallers {
	return routing.StaleCallers{}
}

func (f *recordingPublisher) SampleLoad() slo.Load              { return slo.Load{} }
func (f *recordingPublisher) SetShedding(time.Duration, string) {}

func (f *recordingPublisher) setMissed(missed map[string]string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.missed = missed
}

func (f *recordingPublisher) SlowPropagationByService() map[string]string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.missed
}

func (f *recordingPublisher) Publish(v *view.Service, kind viewdiff.ChangeKind) {
	if v.Name == view.DirectoryName {
		return
	}
	var ids []string
	for _, e := range v.Endpoints {
		ids = append(ids, e.ID)
	}
	f.note("%s of %d, %d/%d urgent %v", strings.Join(ids, " "), v.Zones[0].Counted, v.Version.Epoch, v.Version.Counter, kind.Urgent())
	f.mu.Lock()
	defer f.mu.Unlock()
	f.last = v
}

func (f *recordingPublisher) drain() string {
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	out := strings.Join(f.lines, "; ")
	f.lines = nil
	return out
}

func (r *fixture) wantPublished(f *recordingPublisher, want string) {
	r.t.Helper()
	if got := f.drain(); got != want {
		r.t.Fatalf("published:\n%s\nwant:\n%s", got, want)
	}
}

func TestPublish_ExitIsUrgentAndRecorded(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(4)
		f := &recordingPublisher{}
		r.views = f
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3*time.Second + 300*time.Millisecond)
		r.wantPublished(f, "begin 1; i1 i2 i3 i4 of 4, 1/1 urgent false")
		r.hosts.set("i1", fleet.InstanceExited)
		time.Sleep(2 * urgentPublishInterval)
		r.wantPublished(f, "i2 i3 i4 of 4, 1/2 urgent true")
		time.Sleep(time.Second) // the change to the zone count is deferred
		r.wantPublished(f, "i2 i3 i4 of 3, 1/3 urgent false")
		if all := r.history(); !slices.ContainsFunc(all, func(x history.Record) bool {
			return x.Instance == "i1" && x.Rule.String() == "exited" && !x.StoredLate && x.State.EvaluatedAt == x.Tick
		}) {
			t.Errorf("history = %+v, want the exit of i1, not late", all)
		}
		l.stop()
		r.wantPublished(f, "end")
	})
}

func TestPublish_BusyShardDelaysNoOtherWithdrawal(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(4)
		f := &recordingPublisher{}
		r.views = f
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3*time.Second + 300*time.Millisecond)
		f.drain()
		state := l.currentLeaderState()
		busy := state.shards[(state.shardOf("s").number+1)%numShards]
		busy.post(busy.bulk, func() { time.Sleep(500 * time.Millisecond) })
		synctest.Wait()
		busy.requestFlush()
		synctest.Wait()
		r.hosts.set("i1", fleet.InstanceExited)
		time.Sleep(3 * urgentPublishInterval)
		r.wantPublished(f, "i2 i3 i4 of 4, 1/2 urgent true")
	})
}

// epochBumper is a leader whose epoch can advance during a term.
type epochBumper struct {
	*fakeLeader
	offset atomic.Uint64
}

func (b *epochBumper) Epoch() view.Epoch {
	e := b.fakeLeader.Epoch()
	e.Number += b.offset.Load()
	return e
}

func TestPublish_NewEpochRepublishesViews(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(2)
		first := r.startLeader() // only to acquire an epoch
		first.stop()
		f := &recordingPublisher{}
		ctx, end := context.WithCancel(r.t.Context())
		bumper, done := &epochBumper{fakeLeader: first.fake}, make(chan struct{})
		go func() {
			defer close(done)
			New(Config{Store: r.store, Bucket: r.bucket, Sources: onlyHosts(r.hosts), Publisher: f, Acks: f}).Run(ctx, bumper, bumper)
		}()
		defer func() { <-done }()
		defer end()
		time.Sleep(3 * time.Second)
		r.wantPublished(f, "begin 1; i1 i2 of 2, 1/1 urgent false")
		bumper.offset.Add(4)
		time.Sleep(2 * time.Second)
		r.wantPublished(f, "begin 5; i1 i2 of 2, 5/2 urgent false")
	})
}
