package drill

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/leader/leadertest"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/discovery/rebuild"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

// fixture runs successive leaders against one store. Each drill takes a minute.
type fixture struct {
	*RebuildManager
	t      *testing.T
	store  *table.DB
	stop   func()
	drills atomic.Int32
	report atomic.Pointer[rebuild.Report]

	clients     Clients
	electionErr error
}

func withFixture(t *testing.T, test func(f *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		st := memory.Open(memory.Options{})
		defer st.Close()
		f := &fixture{t: t, store: tabletest.Open(t, st), stop: func() {}}
		f.report.Store(&rebuild.Report{Result: rebuild.Passed})
		f.clients = Clients{Expected: func(*table.Snapshot) int { return 0 }, ReadmissionTime: func() time.Duration { return 0 }}
		f.changeLeader()
		defer func() { f.stop() }()
		test(f)
	})
}

func (f *fixture) drill(ctx context.Context, takeover time.Duration) (rebuild.Report, error) {
	f.drills.Add(1)
	select {
	case <-time.After(time.Minute):
	case <-ctx.Done():
	}
	report := *f.report.Load()
	report.Duration += takeover
	return report, ctx.Err()
}

func (f *fixture) changeLeader() {
	f.stop()
	m := NewRebuildManager(RebuildConfig{
		Store: f.store, Log: slog.New(slog.DiscardHandler), Drill: f.drill, Clients: f.clients,
		Elect: func(context.Context) (time.Duration, error) { return 5 * time.Second, f.electionErr },
	})
	f.RebuildManager = m
	_, f.stop = leadertest.Start(f.t, f.store, m)
	synctest.Wait()
}

func (f *fixture) schedule(interval time.Duration, off bool) error {
	spec := &pb.DrillScheduleSpec{Interval: durationpb.New(interval), Off: off}
	schedules := tabletest.Register(&resource.Registry{DB: f.store}, KindSchedule, Schedule{})
	_, err := schedules.Apply(f.t.Context(), apikind.Singleton, spec, resource.Options{})
	return err
}

// after lets d pass, and checks the number of drills started so far and the reasons of the alerts.
func (f *fixture) after(d time.Duration, drills int32, alerts ...alert.Reason) {
	f.t.Helper()
	time.Sleep(d)
	synctest.Wait()
	var got []alert.Reason
	for _, a := range f.Alerts() {
		got = append(got, a.Reason)
	}
	if f.drills.Load() != drills || !slices.Equal(got, alerts) {
		f.t.Fatalf("%d drills and alerts %v, want %d and %v", f.drills.Load(), got, drills, alerts)
	}
}

func TestSchedule_SurvivesLeaderChanges(t *testing.T) {
	withFixture(t, func(f *fixture) {
		f.after(time.Minute, 0)
		if f.loadedState() != nil {
			t.Error("the store was read at start-up")
		}
		for range 4 {
			f.after(5*time.Hour, 0)
			f.changeLeader()
		}
		f.after(4*time.Hour+90*time.Second, 1)
		f.changeLeader() // interrupts the drill
		f.after(50*time.Minute, 1)
		f.after(time.Hour, 2)
		if err := f.schedule(0, true); err != nil {
			t.Fatal(err)
		}
		f.changeLeader()
		f.after(100*time.Hour, 2)
		if err := f.schedule(time.Hour, false); err != nil {
			t.Fatal(err)
		}
		f.after(time.Second, 3)
		f.after(20*time.Hour+5*time.Minute, 23)
		if s, err := f.ListRebuildDrills(f.t.Context(), nil); err != nil || len(s.Reports) != maxReports {
			t.Errorf("Status = %+v, %v; want %d reports", s, err, maxReports)
		}
	})
}

func TestAlerts(t *testing.T) {
	withFixture(t, func(f *fixture) {
		f.report.Store(&rebuild.Report{Result: rebuild.Failed, DifferenceCount: 1, Duration: time.Hour})
		f.after(25*time.Hour, 1, condition.RebuildDrillFailed.Reason, condition.RebuildDrillSlow.Reason)
		f.changeLeader()
		f.report.Store(&rebuild.Report{Result: rebuild.Inconclusive, Reason: rebuild.TooLittleEvidence})
		f.after(24*time.Hour, 2, condition.RebuildDrillFailed.Reason, condition.RebuildDrillSlow.Reason)
		f.after(3*time.Hour, 5, condition.RebuildDrillFailed.Reason, condition.RebuildDrillSlow.Reason, condition.RebuildDrillOverdue.Reason)
		f.report.Store(&rebuild.Report{Result: rebuild.Passed})
		f.after(time.Hour, 6)
		f.report.Store(&rebuild.Report{Result: rebuild.Inconclusive, Reason: rebuild.NoInstances})
		f.after(72*time.Hour, 9)
	})
}

func TestRunRebuildDrill_ContinuesWithoutTheCaller(t *testing.T) {
	withFixture(t, func(f *fixture) {
		ctx, cancel := context.WithTimeout(f.t.Context(), time.Second)
		defer cancel()
		if _, err := f.RunRebuildDrill(as(ctx, "ann"), nil); errcode.CodeOf(err) != errcode.Timeout {
			t.Errorf("RunRebuildDrill = %v, want a timeout", err)
		}
		if _, err := f.RunRebuildDrill(as(f.t.Context(), "bob"), nil); errcode.CodeOf(err) != errcode.Conflict {
			t.Errorf("second RunRebuildDrill = %v, want Conflict", err)
		}
		f.after(time.Hour, 1)
		if s, err := f.ListRebuildDrills(f.t.Context(), nil); err != nil || s.Schedule.Running || len(s.Reports) != 1 || s.Reports[0].RequestedBy != "ann" {
			t.Errorf("ListRebuildDrills = %v, %v; want ann's report", s, err)
		}
		for _, d := range []time.Duration{0, -time.Hour, time.Minute, 2 * MaxInterval} {
			if err := f.schedule(d, false); errcode.CodeOf(err) != errcode.Invalid {
				t.Errorf("schedule(%s) = %v, want Invalid", d, err)
			}
		}
	})
}

// as returns the context of a call by the named user.
func as(ctx context.Context, name string) context.Context {
	return identity.ContextWithPeer(ctx, identity.Peer{ID: identity.ID{Name: name}})
}

func TestRebuildDrill_TimesTheTakeover(t *testing.T) {
	const s, never = time.Second, time.Hour
	for name, c := range map[string]struct {
		published, connected, limit time.Duration // the state is loaded after 10 s
		want                        time.Duration
		measured                    bool
	}{
		"clients return last":     {12 * s, 30 * s, s, 20 * s, true},
		"hosts return last":       {15 * s, 11 * s, s, 5 * s, true},
		"more clients since then": {12 * s, 30 * s, 40 * s, 40 * s, false},
		"clients are gone":        {12 * s, never, s, s, false},
	} {
		withFixture(t, func(f *fixture) {
			start := time.Now()
			f.clients = Clients{
				Expected:        func(*table.Snapshot) int { return 200 },
				Connected:       func() int { return 197 + int(min(time.Since(start)/c.connected, 1)) },
				Loaded:          func() bool { return time.Since(start) >= 10*s },
				Published:       func() bool { return time.Since(start) >= c.published },
				ReadmissionTime: func() time.Duration { return c.limit },
			}
			f.changeLeader()
			time.Sleep(10 * time.Minute)
			resp, err := f.RunRebuildDrill(f.t.Context(), nil)
			if r := resp.GetReport(); err != nil || r.GetElection().AsDuration() != 5*s || r.GetReconnection().AsDuration() != c.want ||
				r.GetReconnectionMeasured() != c.measured || r.GetDuration().AsDuration() != 5*s+c.want {
				f.t.Errorf("%s: got %v, %v; want a reconnection of %s, measured: %t", name, r, err, c.want, c.measured)
			}
			f.electionErr = context.DeadlineExceeded
			if resp, err := f.RunRebuildDrill(f.t.Context(), nil); err != nil || resp.GetReport().GetReason() != string(rebuild.StoreUnavailable) {
				f.t.Errorf("without an election: got %v, %v; want StoreUnavailable", resp, err)
			}
		})
	}
}
