package engine

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

const ann = "spiffe://fairlead/operator/ann"

// register registers n leased instances of service m.
func (l *runningEngine) register(t *testing.T, n int) (ids []string) {
	t.Helper()
	for i := range n {
		id, err := l.Register(context.Background(), lease.Registration{Service: "m", Address: fmt.Sprintf("10.0.0.%d:80", i+1), Zone: "z", Registrant: ann})
		if err != nil {
			t.Fatal(err)
		}
		ids = append(ids, id)
	}
	return ids
}

// renewFor renews the leases every 10s for d.
func (l *runningEngine) renewFor(t *testing.T, ids []string, d time.Duration) {
	t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(10 * time.Second) {
		for _, id := range ids {
			if err := l.Renew(ann, id, fleet.SelfReport{}); err != nil {
				t.Fatal(err)
			}
		}
	}
	synctest.Wait()
}

// verdictsOf formats a service's verdicts in registration order.
func (l *runningEngine) verdictsOf(name string) string {
	all, _ := l.InstanceStatuses(name)
	var out []string
	for _, s := range all {
		out = append(out, fmt.Sprint(s.Verdict, " ", s.Rule))
	}
	return strings.Join(out, ", ")
}

func TestLease_Lifecycle(t *testing.T) {
	withFixture(t, func(r *fixture) {
		l := r.startLeader()
		defer l.stop()
		time.Sleep(time.Second)
		ids := l.register(t, 3)
		if rows, _ := r.storedInstances(); len(rows) != 3 || rows[0].Scope != ann { // Register returns only after the write
			t.Fatalf("stored instances = %+v, want 3 registered by ann", rows)
		}
		l.renewFor(t, ids, 2*time.Minute)
		if got := l.verdictsOf("m"); got != "eligible serving, eligible serving, eligible serving" {
			t.Fatalf("unexpected verdicts: %s", got)
		}
		if v := l.View("m"); len(v.Endpoints) != 3 || v.Endpoints[0].Address != "10.0.0.1:80" {
			t.Errorf("view = %+v, want the 3 registered endpoints", v)
		}
		l.renewFor(t, ids[:2], 40*time.Second)
		if got := l.verdictsOf("m"); got != "eligible serving, eligible serving, ineligible lease-expired" {
			t.Errorf("verdicts 40s after the last renewal: %s", got)
		}
		if v := l.View("m"); v.Endpoints[1].Weight == 0 || v.Endpoints[2].Weight != 0 {
			t.Errorf("view = %+v, want only the third endpoint ejected", v)
		}
		if err := l.Renew(ann, ids[2], fleet.SelfReport{}); err != nil { // within the grace period
			t.Fatal(err)
		}
		l.renewFor(t, ids, 20*time.Second)
		if got := l.verdictsOf("m"); got != "eligible serving, eligible serving, eligible serving" {
			t.Errorf("unexpected verdicts: %s", got)
		}
		l.renewFor(t, ids[:2], (lease.TTLTicks+lease.GraceTicks+20)*time.Second)
		if got := l.verdictsOf("m"); got != "eligible serving, eligible serving" {
			t.Errorf("verdicts after the grace period: %s", got)
		}
		if err := l.Renew(ann, ids[2], fleet.SelfReport{}); errcode.CodeOf(err) != errcode.NotFound {
			t.Errorf("Renew after removal = %v, want NotFound", err)
		}
	})
}

func TestLease_FailoverResetsTTL(t *testing.T) {
	withFixture(t, func(r *fixture) {
		first := r.startLeader()
		time.Sleep(time.Second)
		ids := first.register(t, 3)
		first.renewFor(t, ids, 40*time.Second)
		time.Sleep(19 * time.Second)
		first.stop()
		time.Sleep(10 * time.Minute) // no leader, so no renewals
		second := r.startLeader()
		defer second.stop()
		time.Sleep((lease.TTLTicks - 1) * time.Second)
		synctest.Wait()
		if got := second.verdictsOf("m"); strings.Contains(got, "ineligible") || got == "" {
			t.Errorf("verdicts within the TTL: %s", got)
		}
		time.Sleep(5 * time.Second)
		synctest.Wait()
		if got := second.verdictsOf("m"); got != "ineligible lease-expired, ineligible lease-expired, ineligible lease-expired" {
			t.Errorf("verdicts after the TTL: %s", got)
		}
	})
}

func TestLease_MassExpiryTripsGuard(t *testing.T) {
	withFixture(t, func(r *fixture) {
		l := r.startLeader()
		defer l.stop()
		time.Sleep(time.Second)
		ids := l.register(t, 10)
		l.renewFor(t, ids, time.Minute)
		l.renewFor(t, ids[:1], (lease.TTLTicks+lease.GraceTicks+60)*time.Second)
		v := l.View("m")
		if len(v.Endpoints) != 10 || !v.Zones[0].DegradedConfidence {
			t.Errorf("%d endpoints, zones %+v, want 10 and a tripped guard", len(v.Endpoints), v.Zones)
		}
		if got := l.verdictsOf("m"); strings.Count(got, "ineligible lease-expired") != 9 {
			t.Errorf("verdicts = %s, want 9 expired", got)
		}
	})
}

func TestLease_DeregistrationIsPlannedRemoval(t *testing.T) {
	withFixture(t, func(r *fixture) {
		l := r.startLeader()
		defer l.stop()
		time.Sleep(time.Second)
		ids := l.register(t, 2)
		l.renewFor(t, ids, 20*time.Second)
		if err := l.Deregister(ann, ids[0]); err != nil {
			t.Fatal(err)
		}
		time.Sleep(1500 * time.Millisecond)
		synctest.Wait()
		if v := l.View("m"); len(v.Endpoints) != 1 || v.Zones[0].DegradedConfidence {
			t.Errorf("view = %+v, want one endpoint and no trip", v)
		}
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if got := l.verdictsOf("m"); got != "eligible serving" {
			t.Errorf("instance was not removed: %s", got)
		}
		if a := l.ServiceAlerts("m"); len(a) != 0 {
			t.Errorf("alerts = %+v, want none", a)
		}
	})
}

func TestLease_OnlyRegistrantCanModify(t *testing.T) {
	withFixture(t, func(r *fixture) {
		l := r.startLeader()
		defer l.stop()
		time.Sleep(time.Second)
		ids := l.register(t, 1)
		const eve = "spiffe://fairlead/operator/eve"
		if err := l.Renew(eve, ids[0], fleet.SelfReport{Unready: true}); errcode.CodeOf(err) != errcode.Forbidden {
			t.Errorf("Renew by another identity = %v, want Forbidden", err)
		}
		if err := l.Deregister(eve, ids[0]); errcode.CodeOf(err) != errcode.Forbidden {
			t.Errorf("Deregister by another identity = %v, want Forbidden", err)
		}
		if n := l.currentLeaderState().counters.Discarded.Counts()[evidence.IdentityMismatch]; n != 2 {
			t.Errorf("%d identity mismatches, want 2", n)
		}
		if err := l.Renew(ann, ids[0], fleet.SelfReport{Unready: true}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if got := l.verdictsOf("m"); got != "unknown starting" { // the registrant's self-report was applied
			t.Errorf("verdict = %s, want unknown starting", got)
		}
	})
}

func TestLease_RejectsConflictWithOtherSource(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(1)
		var tx records.Tx
		for name, owner := range map[string]string{"s": ownership.Host, "pay": ownership.Static} {
			records.Put(&tx, ownership.Kind, name, 0, ownership.Record{Service: name, Source: owner})
		}
		if err := tx.Commit(context.Background(), r.store); err != nil {
			t.Fatal(err)
		}
		r.declareStatic("pay", policy.Endpoint{ID: "e1", Address: "https://10.0.0.9/v1"})
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		for _, c := range []struct{ service, address, source string }{
			{"m", "10.0.0.9:443", "endpoint of a static service"},
			{"s", "10.0.0.1:80", "deployed service"},
			{"m", "127.0.0.1:1", "endpoint of a deployed service"}, // the address of a deployed instance
			{"pay", "10.0.0.1:80", "static service"},
		} {
			_, err := l.Register(context.Background(), lease.Registration{Service: c.service, Address: c.address, Registrant: ann})
			if errcode.CodeOf(err) != errcode.Invalid || !strings.Contains(err.Error(), c.source) {
				t.Errorf("%s at %s: %v", c.service, c.address, err)
			}
		}
		l.register(t, 1)
		if _, err := l.Register(context.Background(), lease.Registration{Service: "m", Address: "10.0.0.1:80", Registrant: "other"}); errcode.CodeOf(err) != errcode.Exists {
			t.Errorf("Register by another identity = %v, want Exists", err)
		}
	})
}

func TestLease_OwnerRepeatsItsRegistration(t *testing.T) {
	withFixture(t, func(r *fixture) {
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		own := lease.Registration{Service: "m", Address: "10.0.0.1:80", Registrant: ann}
		first, err := l.Register(t.Context(), own)
		if err != nil {
			t.Fatal(err)
		}
		for _, pause := range []time.Duration{time.Second, lease.TTL + 5*time.Second} {
			if time.Sleep(pause); l.Resume(own) != first {
				t.Fatalf("the lease was not resumed after %s", pause)
			}
		}
		stranger, moved := own, own
		stranger.Registrant, moved.Zone = "other", "b"
		if l.Resume(stranger) != "" || l.Resume(moved) != "" {
			t.Error("a different registration resumed the lease")
		}
		second, err := l.Register(t.Context(), moved)
		time.Sleep(10 * time.Second)
		if all, _ := l.InstanceStatuses("m"); err != nil || len(all) != 1 || all[0].ID != second {
			t.Errorf("got %+v and %v, want only the new instance", all, err)
		}
	})
}

func TestLease_EndsWhenAHostReusesItsAddress(t *testing.T) {
	withFixture(t, func(r *fixture) {
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		id, err := l.Register(context.Background(), lease.Registration{Service: "m", Address: "127.0.0.1:1", Registrant: ann})
		if err != nil {
			t.Fatal(err)
		}
		r.hosts.run(1)
		time.Sleep(3 * time.Second)
		if err := l.Renew(ann, id, fleet.SelfReport{}); errcode.CodeOf(err) != errcode.NotFound {
			t.Errorf("Renew = %v, want NotFound", err)
		}
	})
}

// The machine has rejoined under another name.
func TestUnreachableHost_LosesAnAddressThatAnotherHostUses(t *testing.T) {
	for _, newLeader := range []bool{false, true} {
		withFixture(t, func(r *fixture) {
			r.hosts.run(1)
			l := r.startLeader()
			defer func() { l.stop() }()
			time.Sleep(10 * time.Second)
			r.hosts.edit(func() { r.hosts.sinceLastSeen, r.hosts.neverSeen = time.Minute, newLeader })
			if newLeader {
				l.stop()
				l = r.startLeader()
			}
			expect := func(when string, distrusted bool) {
				time.Sleep(15 * time.Second)
				if all := l.instances("s"); len(all) != 1 || all[0].Distrusted != distrusted {
					t.Errorf("%s (new leader: %t), instances = %+v", when, newLeader, all)
				}
			}
			expect("while the host is only unreachable", false)
			other := &fleet.Instance{ID: "o1", Service: "other", Revision: "other-00001", Host: "b", Address: "127.0.0.1:1", State: fleet.InstanceStarting}
			r.hosts.edit(func() {
				r.hosts.idleHosts = []fleet.HostState{{Host: fleet.Host{Name: "b", Zone: "z"}, Connected: true, Reported: true, Instances: []*fleet.Instance{other}}}
			})
			expect("once the address is reused", true)
			r.hosts.edit(func() { r.hosts.sinceLastSeen, r.hosts.neverSeen = 0, false })
			expect("once its host confirms it", false)
		})
	}
}

func (r *fixture) declareStatic(name string, endpoints ...policy.Endpoint) {
	r.t.Helper()
	r.storeSources(name, staticSources(endpoints...))
}

func (r *fixture) storeSources(name string, sources policy.Sources) {
	r.t.Helper()
	body, err := json.Marshal(sources)
	if err != nil {
		r.t.Fatal(err)
	}
	r.applied++
	w := store.Write{Key: store.Key{Kind: policy.KindSources.Name, Name: name}, Unconditional: true, Body: body}
	if _, err := r.store.Apply(context.Background(), store.Transaction{ID: fmt.Sprint("static", r.applied), Writes: []store.Write{w}}); err != nil {
		r.t.Fatal(err)
	}
}

func TestStatic_EjectedOnlyByOutcomes(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.declareStatic("pay", policy.Endpoint{ID: "e1", Address: "192.0.2.1:443"}, policy.Endpoint{ID: "e2", Address: "192.0.2.2:443"},
			policy.Endpoint{ID: "e3", Address: "https://192.0.2.3/"})
		l := r.startLeader()
		defer l.stop()
		time.Sleep(10 * time.Minute) // a lack of traffic does not make evidence stale
		synctest.Wait()
		if got := l.verdictsOf("pay"); got != "eligible serving, eligible serving, eligible serving" {
			t.Errorf("unexpected verdicts: %s", got)
		}
		for _, e := range l.View("pay").Endpoints {
			if !e.HealthUnknown || e.Verdict != view.Eligible {
				t.Errorf("endpoint = %+v, want eligible with HealthUnknown", e)
			}
		}
		callers := []*ClientReceiver{l.NewClientReceiver("gateway/1"), l.NewClientReceiver("gateway/2")}
		for n := range uint64(30) {
			time.Sleep(time.Second)
			for _, c := range callers {
				c.submit(n+1, []outcome.Observation{{Instance: "e1", OK: 10, Failed: 10}, {Instance: "e2", OK: 20}, {Instance: "e3", OK: 20}})
			}
		}
		synctest.Wait()
		if got := l.verdictsOf("pay"); got != "ineligible failing-requests, eligible serving, eligible serving" {
			t.Errorf("verdicts = %s, want only e1 ejected", got)
		}
		replay, err := l.ReplayContract(context.Background(), "pay", eligibility.DefaultContract(), time.Hour)
		if err != nil || len(replay.Ejections) != 1 || len(replay.AvoidedEjections) != 0 || replay.HasRegressions() {
			t.Errorf("replay of the current contract = %+v, %v; want the same single ejection", replay, err)
		}
		r.declareStatic("pay", policy.Endpoint{ID: "e2", Address: "192.0.2.2:443"})
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if got := l.verdictsOf("pay"); got != "eligible serving" {
			t.Errorf("instance was not removed: %s", got)
		}
		if v := l.View("pay"); len(v.Endpoints) != 1 {
			t.Errorf("view = %+v, want one endpoint", v)
		}
	})
}

func TestLease_RenewalRestoresPreviousVerdict(t *testing.T) {
	withFixture(t, func(r *fixture) {
		l := r.startLeader()
		defer l.stop()
		time.Sleep(time.Second)
		ids := l.register(t, 3)
		renew := func(ids []string, seconds int) {
			for range seconds {
				for _, id := range ids {
					if err := l.Renew(ann, id, fleet.SelfReport{}); err != nil {
						t.Fatal(err)
					}
				}
				time.Sleep(time.Second)
			}
			synctest.Wait()
		}
		renew(ids, 5)
		if err := l.Renew(ann, ids[0], fleet.SelfReport{Unready: true}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Second)
		renew(ids[2:], lease.TTLTicks+5)
		if got := l.verdictsOf("m"); got != "ineligible lease-expired, ineligible lease-expired, eligible serving" {
			t.Fatalf("verdicts after the TTL: %s", got)
		}
		renew(ids, 10)
		if got := l.verdictsOf("m"); got != "ineligible self-reported-unready, eligible serving, eligible serving" {
			t.Errorf("unexpected verdicts: %s", got)
		}
		renew(ids, eligibility.DefaultContract().RecoveryPeriod)
		if got := l.verdictsOf("m"); got != "eligible serving, eligible serving, eligible serving" {
			t.Errorf("unexpected verdicts: %s", got)
		}
	})
}

func TestLease_NameIsReleasedWithLastInstanceInLaterTerm(t *testing.T) {
	withFixture(t, func(r *fixture) {
		l := r.startLeader()
		time.Sleep(time.Second)
		ids := l.register(t, 2)
		l.stop()
		l = r.startLeader()
		defer l.stop()
		time.Sleep(time.Second)
		for i, want := range []string{ownership.Lease, ""} {
			if err := l.Deregister(ann, ids[i]); err != nil {
				t.Fatal(err)
			}
			time.Sleep(10 * time.Second)
			if got, err := ownership.Owner(context.Background(), r.store, "m"); got != want || err != nil {
				t.Errorf("after %d deregistrations: owner = %q, %v; want %q", i+1, got, err, want)
			}
		}
	})
}

func TestLease_NameIsReleasedIfLastInstanceIsCorrupt(t *testing.T) {
	withFixture(t, func(r *fixture) {
		ctx := context.Background()
		var tx records.Tx
		records.Put(&tx, kind.Of[string]{Name: history.KindInstance.Name}, "corrupt", 0, "not an instance")
		records.Put(&tx, ownership.Kind, "m", 0, ownership.Record{Service: "m", Source: ownership.Lease})
		records.Put(&tx, ownership.Kind, "web", 0, ownership.Record{Service: "web", Source: ownership.Host})
		if err := tx.Commit(ctx, r.store); err != nil {
			t.Fatal(err)
		}
		defer r.startLeader().stop()
		time.Sleep(5 * time.Second)
		for name, want := range map[string]string{"m": "", "web": ownership.Host} {
			if got, err := ownership.Owner(ctx, r.store, name); got != want || err != nil {
				t.Errorf("owner of %s = %q, %v; want %q", name, got, err, want)
			}
		}
	})
}

// Clients keep their last endpoints unless an empty view is marked as intended.
func TestIntendedRemoval_EmptiesClientViews(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.declareStatic("pay", policy.Endpoint{ID: "e1", Address: "192.0.2.1:443"})
		l := r.startLeader()
		defer l.stop()
		time.Sleep(time.Second)
		id, err := l.Register(t.Context(), lease.Registration{Service: "lamp", Address: "10.0.0.1:80", Registrant: ann})
		if err != nil {
			t.Fatal(err)
		}
		for range 8 {
			time.Sleep(time.Second)
			if err := l.Renew(ann, id, fleet.SelfReport{}); err != nil {
				t.Fatal(err)
			}
		}
		if l.View("pay").InRotation() != 1 || l.View("lamp").InRotation() != 1 {
			t.Fatalf("got views %+v and %+v, want one endpoint each", l.View("pay"), l.View("lamp"))
		}
		r.declareStatic("pay")
		if err := l.Deregister(ann, id); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2500 * time.Millisecond)
		for _, name := range []string{"pay", "lamp"} {
			if v := l.View(name); v == nil || !v.Empty {
				t.Errorf("view of %s = %+v, want one marked as empty", name, v)
			}
		}
	})
}

// latestViews keeps what a client that connects now would receive.
type latestViews struct {
	noopPublisher
	sync.Map
}

func (l *latestViews) BeginTerm(view.Epoch)                           { l.Clear() }
func (l *latestViews) Publish(v *view.Service, _ viewdiff.ChangeKind) { l.Store(v.Name, v) }
func (l *latestViews) Forget(service string)                          { l.Delete(service) }

func (l *latestViews) describe(service string) string {
	if v, ok := l.Load(service); ok {
		return fmt.Sprint(len(v.(*view.Service).Endpoints), " empty=", v.(*view.Service).Empty)
	}
	return "no view"
}

func TestIntendedRemoval_ReachesClientsThatReturnLater(t *testing.T) {
	withFixture(t, func(r *fixture) {
		views, skew := &latestViews{}, time.Duration(0)
		r.views = views
		var l *runningEngine
		failOver := func() {
			if l != nil {
				l.stop()
			}
			offset := skew
			r.now = func() time.Time { return time.Now().Add(offset) }
			l = r.startLeader()
		}
		defer func() { l.stop() }()
		want := func(when, description string) {
			t.Helper()
			time.Sleep(3 * time.Minute)
			if got := views.describe("pay"); got != description {
				t.Fatalf("%s: got %s, want %s", when, got, description)
			}
			directory, _ := views.Load(view.DirectoryName)
			listed := slices.ContainsFunc(directory.(*view.Service).Directory, func(e view.DirectoryEntry) bool { return e.Name == "pay" })
			if listed != strings.HasPrefix(description, "1") {
				t.Errorf("%s: listed in the directory: %v", when, listed)
			}
		}
		failOver()
		for range 2 {
			r.declareStatic("pay", policy.Endpoint{ID: fmt.Sprint("e", r.epoch), Address: "192.0.2.1:443"})
			want("declared", "1 empty=false")
			failOver()
			want("declared, under a new leader", "1 empty=false")
			r.declareStatic("pay")
			want("removed", "0 empty=true")
			failOver()
			want("removed, under a new leader", "0 empty=true")
		}
		skew = tombstoneRetention
		failOver()
		want("expired", "no view")
		if docs, _, err := r.store.List(t.Context(), store.Query{Kind: KindTombstone.Name}); len(docs) != 0 || err != nil {
			t.Errorf("tombstones: %v, %v", docs, err)
		}
	})
}

func TestIntendedRemoval_EmptiesTheViewForEveryListOfSources(t *testing.T) {
	endpoints := []policy.Endpoint{{ID: "e1", Address: "192.0.2.1:443"}}
	vms := policy.Source{Name: "a", Type: policy.StaticSource, Endpoints: endpoints, Weight: 1, Percent: 100}
	leased := policy.Source{Name: "a", Type: policy.RegisteredSource, Weight: 1, Percent: 100}
	other := policy.Source{Name: "b", Type: policy.RegisteredSource, Revision: "none", Weight: 1, Percent: 100}
	idle := policy.Source{Name: "c", Type: policy.StaticSource, Endpoints: []policy.Endpoint{{ID: "e2", Address: "192.0.2.2:443"}}}
	for name, change := range map[string][2][]policy.Source{
		"beside an idle source":  {{vms, idle}, {leased, idle}},
		"deleted":                {{vms}, nil},
		"changes its type":       {{vms}, {leased}},
		"replaced":               {{vms}, {other}},
		"registration unmatched": {{leased}, {other}},
	} {
		for _, weighted := range []bool{false, true} {
			if len(change[0]) > 1 && !weighted {
				continue
			}
			t.Run(fmt.Sprint(name, ", weighted ", weighted), func(t *testing.T) {
				withFixture(t, func(r *fixture) {
					views, id := &latestViews{}, ""
					r.views = views
					r.storeSources("pay", policy.Sources{List: change[0], Weighted: weighted})
					l := r.startLeader()
					defer func() { l.stop() }()
					time.Sleep(time.Second)
					if change[0][0].Type == policy.RegisteredSource {
						id, _ = l.Register(t.Context(), lease.Registration{Service: "pay", Address: "10.0.0.1:80", Registrant: ann})
					}
					want := func(when string, seconds int, description string) {
						t.Helper()
						for range seconds {
							time.Sleep(time.Second)
							_ = l.Renew(ann, id, fleet.SelfReport{}) // there may be no lease
						}
						if got := views.describe("pay"); got != description {
							t.Fatalf("%s: got %s, want %s", when, got, description)
						}
					}
					want("declared", 40, "1 empty=false")
					r.storeSources("pay", policy.Sources{List: change[1], Weighted: weighted && change[1] != nil})
					want("changed", 3, "0 empty=true")
					l.stop()
					l = r.startLeader()
					want("under a new leader", tombstoneDelay+2, "0 empty=true")
				})
			})
		}
	}
}

func TestTombstone_KeepsADeletedViewUntilARestoreOrReuse(t *testing.T) {
	withFixture(t, func(r *fixture) {
		views := &latestViews{}
		r.views = views
		storeRecord(r, KindTombstone, "old", tombstone{Since: time.Now(), Incarnation: r.tables.Incarnation(), Deleted: true})
		storeRecord(r, KindTombstone, "restored", tombstone{Since: time.Now(), Incarnation: "another", Deleted: true})
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Minute)
		if got := views.describe("restored"); got != "no view" {
			t.Errorf("a tombstone from before a restore was published: %s", got)
		}
		if v, ok := views.Load("old"); !ok || !v.(*view.Service).Deleted {
			t.Fatalf("got the view %+v", v)
		}
		r.declareStatic("old", policy.Endpoint{ID: "e1", Address: "192.0.2.1:443"})
		time.Sleep(time.Minute)
		if got := views.describe("old"); got != "1 empty=false" {
			t.Errorf("after the name was used again: %s", got)
		}
	})
}

func TestLease_StartingInstanceIsProbedAfterFailover(t *testing.T) {
	withFixture(t, func(r *fixture) {
		first := r.startLeader()
		time.Sleep(time.Second)
		first.register(t, 1)
		first.stop()
		second := r.startLeader()
		defer second.stop()
		for range 40 {
			time.Sleep(50 * time.Millisecond)
			second.VisitVerdicts("m", func(s *InstanceStatus) {
				if !s.HealthUnknown {
					t.Error("the new leader has not checked the instance, but claims to know its health")
				}
			})
		}
		if all, _ := second.InstanceStatuses("m"); len(all) != 1 || !all[0].Listening || all[0].EverReady {
			t.Errorf("instances = %+v, want one that is listening but has never been ready", all)
		}
	})
}

func TestLease_PolicyOutlastsInstances(t *testing.T) {
	withFixture(t, func(r *fixture) {
		l := r.startLeader()
		defer l.stop()
		time.Sleep(time.Second)
		l.register(t, 1)
		var tx records.Tx
		records.Put(&tx, policy.Kind, "m", 0, policy.DefaultPolicy())
		records.Put(&tx, policy.Kind, "deleted", 0, policy.DefaultPolicy())
		tx.Add(store.Write{Key: ownership.RegisteredSettingsKey("m"), Body: []byte("{}")})
		if err := tx.Commit(t.Context(), r.store); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Hour)
		kept, _, err := r.store.List(t.Context(), store.Query{Kind: policy.Kind.Name})
		if l.verdictsOf("m") != "" || err != nil || len(kept) != 1 || kept[0].Name != "m" {
			t.Errorf("instances %q, policies %v, error %v; want no instances and the policy of m", l.verdictsOf("m"), kept, err)
		}
	})
}

// staticSources returns the sources of a service that declares only endpoints.
func staticSources(endpoints ...policy.Endpoint) policy.Sources {
	return policy.Sources{List: []policy.Source{{Type: policy.StaticSource, Endpoints: endpoints}}}
}

func TestTombstone_IsStoredWithTheLastRemoval(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.declareStatic("pay", policy.Endpoint{ID: "e1", Address: "192.0.2.1:443"})
		l := r.startLeader()
		time.Sleep(time.Minute)
		l.fake.mu.Lock()
		l.fake.crashAfter = func(w store.Write) bool { return strings.Contains(string(w.Body), `"gone":true`) }
		l.fake.mu.Unlock()
		r.declareStatic("pay")
		time.Sleep(time.Minute)
		l.stop()
		views := &latestViews{}
		r.views = views
		defer r.startLeader().stop()
		if time.Sleep(time.Minute); views.describe("pay") != "0 empty=true" {
			t.Errorf("got %s, want an empty view", views.describe("pay"))
		}
	})
}
