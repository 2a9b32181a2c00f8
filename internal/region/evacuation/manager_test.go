package evacuation

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/leader/leadertest"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/shiftback"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/view"
)

var zoneA = shiftback.Target{Zone: "a"}

// fixture is region eu, with one service in zones a and b. It stands in for the Manager's dependencies.
type fixture struct {
	*Manager
	t      *testing.T
	store  store.Store
	holder *federation.Holder
	resign func()

	slowClient, failing, loseReply, storeDown atomic.Bool
	endpoints                                 atomic.Pointer[[]view.Endpoint]
	censuses                                  atomic.Int64
}

func run(t *testing.T, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t, store: memory.Open(memory.Options{}), resign: func() {}}
		defer f.store.Close()
		f.endpoints.Store(&[]view.Endpoint{{Zone: "a"}, {Zone: "b"}})
		f.elect()
		defer func() { f.resign() }()
		test(f)
	})
}

// elect replaces the leader with one that has only the store.
func (f *fixture) elect() {
	f.resign()
	f.holder = &federation.Holder{}
	f.Manager = New(Config{Store: f.store, Region: "eu", Federation: f.holder, Discovery: f, Acks: f, Audit: audit.NewRecorder(f.store, nil)})
	_, f.resign = leadertest.Start(f.t, faultyStore{f.store, f}, f.Manager)
}

// faultyStore fails the writes of the ledger as the fixture demands.
type faultyStore struct {
	store.Store
	f *fixture
}

func (s faultyStore) Apply(ctx context.Context, txn store.Transaction) (store.Result, error) {
	if len(txn.Writes) == 0 || txn.Writes[0].Key != ledgerKey {
		return s.Store.Apply(ctx, txn)
	}
	inDoubt := errors.Join(store.ErrUnknown, store.ErrGone) // the term would retry a plain ErrUnknown
	if s.f.storeDown.Load() {
		return store.Result{}, inDoubt
	}
	result, err := s.Store.Apply(ctx, txn)
	if s.f.loseReply.Swap(false) {
		return store.Result{}, inDoubt
	}
	return result, err
}

func (f *fixture) Census() ([]shiftback.Service, map[string]int, bool) {
	f.censuses.Add(1)
	a := shiftback.Health{Instances: 1, Healthy: 1, Requests: 100}
	if f.failing.Load() {
		a.Errors = 50
	}
	return []shiftback.Service{{
		View: &view.Service{Name: "web", Endpoints: *f.endpoints.Load()}, Total: shiftback.Health{Instances: 2, Healthy: 2, Requests: 200, Errors: a.Errors},
		Zones: map[string]shiftback.Health{"a": a, "b": {Instances: 1, Healthy: 1}},
	}}, map[string]int{"a": f.percent()}, true
}

func (f *fixture) Unacknowledged(_ string, _ view.Version, age time.Duration) int {
	if f.slowClient.Load() && age < routing.AckGracePeriod {
		return 1
	}
	return 0
}

// percent returns the published limit of the only evacuation.
func (f *fixture) percent() int {
	if s, _ := f.holder.Get(); len(s.Evacuations) > 0 {
		return s.Evacuations[0].AdmitPercent
	}
	return 100
}

func (f *fixture) expectAfter(d time.Duration, percent int) {
	f.t.Helper()
	time.Sleep(d)
	if synctest.Wait(); f.percent() != percent {
		f.t.Fatalf("admitted %d%%, want %d%%", f.percent(), percent)
	}
}

func (f *fixture) start(target shiftback.Target, dryRun bool) error {
	_, err := f.StartFailover(f.t.Context(), &pb.StartFailoverRequest{Zone: target.Zone, Region: target.Region, Reason: "test", DryRun: dryRun})
	return err
}

func (f *fixture) must(_ any, err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) signal(sequence uint64, entry federation.RegionSignal) {
	f.holder.Update(func(s *federation.State) {
		s.Signal = federation.Signal{Sequence: sequence, Regions: map[string]federation.RegionSignal{"eu": entry}}
	})
}

func TestShiftBack_WaitsForClientsAndHealth(t *testing.T) {
	run(t, func(f *fixture) {
		f.must(nil, f.start(zoneA, true))
		f.expectAfter(0, 100)
		f.must(nil, f.start(zoneA, false))
		f.slowClient.Store(true)
		f.must(f.RestoreFailover(as(f.t.Context(), "ann"), &pb.RestoreFailoverRequest{Zone: zoneA.Zone, StepInterval: durationpb.New(3 * time.Second)}))
		f.expectAfter(routing.AckGracePeriod-time.Second, 10)
		f.expectAfter(2*time.Second, 25)
		f.slowClient.Store(false)
		f.failing.Store(true)
		f.expectAfter(time.Minute, 25)
		if a := f.Alerts(); len(a) != 2 || a[1].Reason != condition.ShiftBackPaused.Reason {
			f.t.Errorf("alerts = %v, want a pause", a)
		}
		f.failing.Store(false)
		f.expectAfter(time.Minute, 50)
		f.must(f.ConfirmFailover(as(f.t.Context(), "ann"), &pb.ConfirmFailoverRequest{Zone: zoneA.Zone}))
		f.expectAfter(time.Second, 100)
		before := f.censuses.Load()
		if time.Sleep(time.Hour); f.censuses.Load() != before || len(f.Alerts()) > 0 {
			f.t.Error("the manager is not idle")
		}
	})
}

func TestNewLeader_PublishesFirstAndRepeatsTheInterval(t *testing.T) {
	run(t, func(f *fixture) {
		f.must(nil, f.start(zoneA, false))
		f.must(f.RestoreFailover(as(f.t.Context(), "ann"), &pb.RestoreFailoverRequest{Zone: zoneA.Zone}))
		f.expectAfter(50*time.Second, 10)
		if f.elect(); f.percent() != 10 {
			f.t.Fatalf("Lead returned with %d%% admitted", f.percent())
		}
		f.expectAfter(59*time.Second, 10)
		f.expectAfter(2*time.Second, 25)
	})
}

func TestStart_OnlyOneOfTheLastTwoZones(t *testing.T) {
	run(t, func(f *fixture) {
		var a, b error
		var wg sync.WaitGroup
		wg.Go(func() { a = f.start(zoneA, false) })
		wg.Go(func() { b = f.start(shiftback.Target{Zone: "b"}, false) })
		if wg.Wait(); (a == nil) == (b == nil) {
			f.t.Errorf("errors = %v and %v, want exactly one", a, b)
		}
	})
}

func TestStart_CommitWithLostReplyIsPublished(t *testing.T) {
	run(t, func(f *fixture) {
		f.loseReply.Store(true)
		if f.start(zoneA, false) == nil || f.start(shiftback.Target{Zone: "b"}, false) == nil {
			f.t.Fatal("a start succeeded")
		}
		f.expectAfter(time.Second, 0)
	})
}

func TestSignal_IsStoredBeforeItIsPublished(t *testing.T) {
	run(t, func(f *fixture) {
		f.storeDown.Store(true)
		f.signal(1, federation.RegionSignal{Off: true, OffSequence: 1, Automatic: true})
		f.expectAfter(time.Minute, 100)
		f.storeDown.Store(false)
		f.expectAfter(time.Second, 0)
		f.elect() // has not read the signal
		f.expectAfter(time.Hour, 0)
		if s, _ := f.holder.Get(); s.SignalSequence != 1 {
			f.t.Errorf("SignalSequence = %d, want 1", s.SignalSequence)
		}
		f.signal(2, federation.RegionSignal{OffSequence: 1, Automatic: true})
		f.expectAfter(time.Second, 10)
		f.expectAfter(4*time.Minute, 100)
	})
}

func TestLastResort_IsReportedWhileItLasts(t *testing.T) {
	run(t, func(f *fixture) {
		f.must(nil, f.start(zoneA, false))
		for _, tc := range []struct {
			b    view.Verdict
			want string
		}{{view.Eligible, ""}, {view.Ineligible, "web"}, {view.Eligible, ""}} {
			f.endpoints.Store(&[]view.Endpoint{{Zone: "a"}, {Zone: "b", Verdict: tc.b}})
			var alerted string
			for _, a := range f.Alerts() {
				if a.Reason == condition.EvacuationIncomplete.Reason {
					alerted = a.Details["services"]
				}
			}
			r, err := f.Report()
			f.must(nil, err)
			if shown := r.Evacuations[0].WaitingFor.Details["services"]; alerted != tc.want || shown != tc.want {
				f.t.Errorf("zone b is %v: the alert names %q and the status %q, want %q", tc.b, alerted, shown, tc.want)
			}
		}
	})
}

func TestReport_PeerAdmitPercentFollowsTheSignal(t *testing.T) {
	r := Report{Region: "eu", Federation: &federation.State{
		Peers:  map[string]federation.Peer{"us": {AdmitPercent: 100}, "ap": {AdmitPercent: 25}},
		Signal: federation.Signal{Sequence: 1, Regions: map[string]federation.RegionSignal{"us": {Off: true, OffSequence: 1}}},
	}}
	if us, ap := r.PeerAdmitPercent("us"), r.PeerAdmitPercent("ap"); us != 0 || ap != 25 {
		t.Errorf("us admits %d%% and ap %d%%, want 0%% and 25%%", us, ap)
	}
}

// as returns the context of a call by the named user.
func as(ctx context.Context, name string) context.Context {
	return identity.ContextWithPeer(ctx, identity.Peer{ID: identity.ID{Name: name}})
}
