package engine

import (
	"context"
	"encoding/json"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

func always([]history.Record) bool { return true }

// replaceInstance replaces the second instance n times.
func (r *fixture) replaceInstance(n int) {
	for range n {
		r.replacements++
		r.hosts.edit(func() { r.hosts.all[1].ID = fmt.Sprint("j", r.replacements) })
		time.Sleep(5 * time.Second)
	}
	synctest.Wait()
}

// fullHistory returns the stored and archived transitions without duplicates.
func (r *fixture) fullHistory() []history.Record {
	r.t.Helper()
	all, err := history.NewArchive(r.bucket).AppendTransitions(context.Background(), "s", r.history(), always)
	if err != nil {
		r.t.Fatal(err)
	}
	return all
}

func TestHistory_TrimmedOnlyAfterArchiving(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(2)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(2 * time.Second)
		r.bucket.setBroken(true)
		r.replaceInstance(history.MaxStoredTransitions/2 + 30)
		retained := len(r.history())
		if retained < history.MaxStoredTransitions+history.MaxExcessTransitions {
			t.Fatalf("history was trimmed to %d transitions while the bucket was unavailable", retained)
		}
		if got := l.currentLeaderState().records.Index.Len(); got != retained {
			t.Errorf("StoredCount = %d, want %d", got, retained)
		}
		r.bucket.setBroken(false)
		r.replaceInstance(10)
		h := r.history()
		if len(h) > history.MaxStoredTransitions+history.MaxExcessTransitions || len(h) < history.MaxStoredTransitions {
			t.Errorf("%d stored transitions after archiving, want about MaxStoredTransitions", len(h))
		}
		if h[0].Instance != "i1" {
			t.Errorf("oldest record is for %s, want i1", h[0].Instance)
		}
		if n := len(r.fullHistory()); n < retained+20 {
			t.Errorf("%d transitions in total, want at least %d + 20", n, retained)
		}
		parts, err := r.bucket.List(context.Background(), history.ArchivePrefix, "")
		if err != nil || len(parts) == 0 {
			t.Fatalf("parts: %v %v", parts, err)
		}
		for _, p := range parts {
			if until, retained := bucket.RetainedUntil(p.Name); !retained || until.Before(time.Now().AddDate(5, 0, 0)) {
				t.Errorf("%s is not retained for five years", p.Name)
			}
		}
	})
}

func TestHistory_DeduplicatesStoreAndArchive(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(2)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(2 * time.Second)
		r.replaceInstance(5)
		all := r.history()
		var docs []history.ArchivedDocument
		for _, x := range all {
			docs = append(docs, history.ArchivedDocument{Kind: history.KindTransition.Name, Name: x.Key().Name, At: x.At, Body: records.Replacement(history.KindTransition, "", x).Body})
		}
		for range 2 { // archiving must be idempotent
			if err := history.NewArchive(r.bucket).Write(context.Background(), "s", docs, time.Now().Add(history.DefaultHistoryRetention)); err != nil {
				t.Fatal(err)
			}
		}
		if d := cmp.Diff(all, r.fullHistory()); d != "" {
			t.Error(d)
		}
		if parts, _ := r.bucket.List(context.Background(), history.ArchivePrefix, ""); len(parts) != 1 {
			t.Errorf("archive has %d parts, want 1", len(parts))
		}
	})
}

func TestHistory_OutlivesService(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.setContract(eligibility.DefaultContract())
		r.hosts.run(2)
		l := r.startLeader()
		defer l.stop()
		r.putPolicyChange(history.PolicyChange{Service: "s", At: time.Now(), Kind: "contract"})
		time.Sleep(3 * time.Second)
		r.hosts.edit(func() { r.hosts.all = nil })
		time.Sleep(15 * time.Second)
		synctest.Wait()
		before := r.history()
		l.fake.mu.Lock()
		l.fake.deleted = true
		l.fake.mu.Unlock()
		time.Sleep(3 * history.IntervalsPerCleanup * history.ArchiveInterval)
		synctest.Wait()
		if n := len(r.history()); n != 0 {
			t.Errorf("%d transitions are left in the store", n)
		}
		if d := cmp.Diff(before, r.fullHistory()); d != "" || len(before) == 0 {
			t.Errorf("archived history (-want +got):\n%s", d)
		}
		policies := 0
		err := history.NewArchive(r.bucket).Read(context.Background(), "s", func(docs []history.ArchivedDocument) bool {
			for _, d := range docs {
				if d.Kind == history.KindPolicyChange.Name {
					policies++
				}
			}
			return true
		})
		if err != nil || policies != 1 {
			t.Errorf("got %d archived policy changes, %v, want 1", policies, err)
		}
	})
}

func (r *fixture) putPolicyChange(p history.PolicyChange) {
	r.t.Helper()
	body, err := json.Marshal(p)
	if err != nil {
		r.t.Fatal(err)
	}
	w := store.Write{Key: store.Key{Kind: history.KindPolicyChange.Name, Name: "s.1"}, Unconditional: true, Body: body}
	if _, err := r.store.Apply(context.Background(), store.Transaction{ID: "policy", Writes: []store.Write{w}}); err != nil {
		r.t.Fatal(err)
	}
}

func (r *fixture) storedInstances() (rows []registry.Instance, versions map[string]uint64) {
	r.t.Helper()
	docs, _, err := r.store.List(context.Background(), store.Query{Kind: history.KindInstance.Name})
	if err != nil {
		r.t.Fatal(err)
	}
	versions = map[string]uint64{}
	for _, d := range docs {
		var x registry.Instance
		if err := json.Unmarshal(d.Body, &x); err != nil {
			r.t.Fatal(err)
		}
		rows, versions[x.ID] = append(rows, x), d.Version
	}
	return rows, versions
}

func TestInstances_StoredOnChangeWithTransitions(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(2)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(5 * time.Second)
		synctest.Wait()
		rows, versions := r.storedInstances()
		if len(rows) != 2 || !rows[0].EverReady || rows[0].NumericID == rows[1].NumericID {
			t.Fatalf("instances = %+v, want two with distinct handles and EverReady set", rows)
		}
		docs, _, err := r.store.List(context.Background(), store.Query{Kind: history.KindTransition.Name})
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range docs {
			var x history.Record
			if err := json.Unmarshal(d.Body, &x); err != nil {
				t.Fatal(err)
			}
			if d.Version != versions[x.Instance] {
				t.Errorf("%s was stored in commit %d but its first transition in %d", x.Instance, versions[x.Instance], d.Version)
			}
		}
		for i := range 10 { // readiness changes must not rewrite the instance record
			r.hosts.set("i1", []fleet.InstanceState{fleet.InstanceStarting, fleet.InstanceLive}[i%2])
			time.Sleep(2 * time.Second)
		}
		synctest.Wait()
		if _, now := r.storedInstances(); cmp.Diff(versions, now) != "" {
			t.Errorf("unchanged instances were rewritten: versions %v became %v", versions, now)
		}
		r.hosts.edit(func() { r.hosts.all = r.hosts.all[:1] })
		time.Sleep(15 * time.Second)
		synctest.Wait()
		if rows, _ := r.storedInstances(); len(rows) != 1 {
			t.Errorf("removed instance is still stored: %+v", rows)
		}
	})
}

func TestFailover_FirstViewOmitsTerminatingInstance(t *testing.T) {
	withFixture(t, func(r *fixture) {
		c := eligibility.DefaultContract()
		c.Profile = eligibility.SignalSet{Outcomes: true} // without self-reports, the verdict does not show draining
		r.setContract(c)
		r.hosts.run(2)
		first := r.startLeader()
		time.Sleep(3 * time.Second)
		r.hosts.set("i2", fleet.InstanceDraining)
		time.Sleep(3 * time.Second)
		synctest.Wait()
		first.stop()
		r.hosts.edit(func() { r.hosts.neverSeen = true })
		second := r.startLeader()
		defer second.stop()
		time.Sleep(confirmTimeout)
		synctest.Wait()
		v := second.View("s")
		if v == nil || len(v.Endpoints) != 1 || v.Endpoints[0].ID != "i1" {
			t.Errorf("first view = %+v, want only i1", v)
		}
	})
}

func (r *fixture) deleteAll(kinds ...string) {
	r.t.Helper()
	for _, kind := range kinds {
		docs, _, err := r.store.List(context.Background(), store.Query{Kind: kind})
		if err != nil {
			r.t.Fatal(err)
		}
		for i, d := range docs {
			if _, err := r.store.Apply(context.Background(), store.Transaction{ID: fmt.Sprint(kind, i), Writes: []store.Write{{Key: d.Key, Unconditional: true, Delete: true}}}); err != nil {
				r.t.Fatal(err)
			}
		}
	}
}

func TestHandles_NotReusedAfterDataLoss(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		first := r.startLeader()
		time.Sleep(3 * time.Second)
		synctest.Wait()
		top := first.currentLeaderState().index.NextNumericID()
		first.stop()
		r.deleteAll(history.KindTransition.Name, history.KindInstance.Name)
		r.bucket.mu.Lock()
		clear(r.bucket.objects)
		r.bucket.mu.Unlock()
		second := r.startLeader()
		defer second.stop()
		r.hosts.edit(func() { r.hosts.all[2].ID = "new" })
		time.Sleep(3 * time.Second)
		synctest.Wait()
		for _, row := range second.instances("s") {
			if row.NumericID < top {
				t.Errorf("%s reuses handle %d", row.ID, row.NumericID)
			}
		}
	})
}

func TestTick_NotDelayedByHungArchival(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.setContract(eligibility.DefaultContract())
		r.hosts.run(2)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		r.hosts.edit(func() { r.hosts.all = nil })
		time.Sleep(15 * time.Second)
		l.fake.mu.Lock()
		l.fake.deleted = true
		l.fake.mu.Unlock()
		r.bucket.hangs.Store(true)
		sealed := func() (n uint64) {
			synctest.Wait()
			l.inspect("s", func(x *shard) { n = x.tickCount })
			return n
		}
		before := sealed()
		time.Sleep(3 * history.IntervalsPerCleanup * history.ArchiveInterval)
		if n := sealed() - before; n != 3*history.IntervalsPerCleanup*uint64(history.ArchiveInterval/time.Second) {
			t.Errorf("%d ticks in %s, want one per second", n, 3*history.IntervalsPerCleanup*history.ArchiveInterval)
		}
	})
}

func TestHandles_ReservedAhead(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(1)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(time.Second)
		synctest.Wait()
		index := l.currentLeaderState().index
		for range idBlockSize/2 + 100 { // simulate heavy churn
			index.Claim(&registry.Instance{ID: "passing"})
			index.Remove("passing")
		}
		time.Sleep(2 * time.Second)
		synctest.Wait()
		h, _, _, err := records.Get(t.Context(), r.store, KindIDReservation, idReservationName)
		if next := index.NextNumericID(); err != nil || h.FirstUnreserved < next+idBlockSize/2 {
			t.Errorf("next handle is %d, but the reservation ends at %d: %v", next, h.FirstUnreserved, err)
		}
	})
}

func TestCleanup_DeletesOnlyTheSettingsOfNamesThatAreNotInUse(t *testing.T) {
	withFixture(t, func(r *fixture) {
		for _, name := range []string{"gone", "declared", "job"} {
			storeRecord(r, KindContract, name, eligibility.DefaultContract())
			storeRecord(r, policy.Kind, name, policy.Kind.Default())
		}
		storeRecord(r, ownership.KindDeclared, "declared", struct{}{})
		storeRecord(r, ownership.Kind, "job", ownership.Record{Service: "job", Source: ownership.Job})
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * history.IntervalsPerCleanup * history.ArchiveInterval)
		for name, kept := range map[string]bool{"gone": false, "declared": true, "job": true} {
			for _, kind := range []string{KindContract.Name, policy.Kind.Name} {
				if _, err := r.store.Get(t.Context(), store.Key{Kind: kind, Name: name}); (err == nil) != kept {
					t.Errorf("%s of %s: %v", kind, name, err)
				}
			}
		}
	})
}
