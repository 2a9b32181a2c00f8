package engine

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

// countingStore counts the instances and verdict changes that are listed.
type countingStore struct {
	store.Store
	listed atomic.Int64
}

func (s *countingStore) List(ctx context.Context, q store.Query) ([]store.Document, uint64, error) {
	docs, sequence, err := s.Store.List(ctx, q)
	if q.Limit != 1 && (q.Kind == history.KindInstance.Name || q.Kind == history.KindTransition.Name) {
		s.listed.Add(int64(len(docs)))
	}
	return docs, sequence, err
}

func TestStandby_TakesOverWithoutLoading(t *testing.T) {
	for seed := range uint64(4) {
		withFixture(t, func(r *fixture) {
			st := &countingStore{Store: r.store}
			standby := r.newEngine(st)
			go standby.RunStandby(r.t.Context(), r.tables)
			time.Sleep(2 * standbySyncInterval)
			first, _ := runIncidents(r, rand.New(rand.NewPCG(seed, 0)), 200+10*int(seed))
			want, changes := first.comparableStatuses(), len(r.history())
			first.stop()
			second := r.lead(standby)
			defer second.stop()
			synctest.Wait()
			want = slices.DeleteFunc(want, func(x InstanceStatus) bool { return x.Gone })
			verdicts := func(all []InstanceStatus) (out []string) {
				for _, x := range all {
					out = append(out, fmt.Sprintf("%s %d %s %s %d %d %d", x.ID, x.NumericID, x.Verdict, x.Rule, x.Weight, x.Ramp, x.QuarantinedUntil))
				}
				return out
			}
			if d := cmp.Diff(verdicts(want), verdicts(second.comparableStatuses())); d != "" {
				t.Errorf("seed %d (-leader +standby):\n%s", seed, d)
			}
			if n, recorded := st.listed.Load(), len(r.history())-changes; n != 0 || recorded != 0 {
				t.Errorf("seed %d: the takeover listed %d documents and recorded %d changes", seed, n, recorded)
			}
		})
	}
}

func TestFailover_PublishesTheSameView(t *testing.T) {
	withFixture(t, func(r *fixture) {
		first := r.startFailover()
		time.Sleep(5 * time.Minute)
		want := *first.View("s")
		first.stop()
		second := r.startLeader()
		defer second.stop()
		time.Sleep(10 * time.Second)
		got := *second.View("s")
		got.Version, got.Epoch = want.Version, want.Epoch
		if d := cmp.Diff(want, got); d != "" || want.Endpoints[0].Region != "eu" {
			t.Errorf("endpoints = %v (-before +after):\n%s", want.Endpoints, d)
		}
	})
}

func TestFailover_DoesNotBringBackAnUnrecordedExit(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		first := r.startLeader()
		time.Sleep(10 * time.Second)
		first.fake.blockCommits()
		r.hosts.set("i1", fleet.InstanceExited)
		time.Sleep(time.Second)
		first.stop()
		log := &weightLog{}
		r.views = log
		r.hosts.edit(func() { r.hosts.neverSeen = true })
		second := r.startLeader()
		defer second.stop()
		time.Sleep(2 * time.Second)
		r.hosts.edit(func() { r.hosts.neverSeen = false })
		if got := log.after(10 * time.Second); got == "" || strings.Contains(got, "1000 1000 1000") {
			t.Errorf("the new leader published %q", got)
		}
	})
}

func TestFailover_KeepsVerdictsFromAStoreOutage(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(4)
		first := r.startLeader()
		time.Sleep(10 * time.Second)
		first.fake.blockCommits()
		first.fake.outage.Store(true)
		r.hosts.set("i4", fleet.InstanceExited)
		exitedAt := time.Now()
		r.hosts.start(newInstance("i5", "s-00001", fleet.InstanceLive)) // the store never hears of it
		time.Sleep(5 * time.Second)
		gateway := first.NewClientReceiver("gateway/g")
		for second := range uint64(8) {
			gateway.submit(second+1, []outcome.Observation{
				{Instance: "i1", OK: 50}, {Instance: "i2", OK: 50}, {Instance: "i3", Failed: 50}, {Instance: "i5", Failed: 50},
			})
			time.Sleep(time.Second)
		}
		ejected := func(l *runningEngine) (ids []string) {
			all, _ := l.InstanceStatuses("s")
			for _, x := range all {
				if x.Verdict == view.Ineligible && x.EverReady && !x.Gone && !x.ChangedAt.IsZero() {
					ids = append(ids, x.ID)
				}
			}
			return ids
		}
		want := []string{"i3", "i5"}
		if got := ejected(first); !slices.Equal(got, want) {
			t.Fatalf("ejected %v, want %v", got, want)
		}
		first.stop()
		clear(r.bucket.objects)
		for i := range 2 { // the second inherits the same backlog, which is stored by then
			next := r.startLeader()
			time.Sleep(2 * time.Second)
			if got := ejected(next); !slices.Equal(got, want) {
				t.Errorf("a new leader has ejected %v, want %v", got, want)
			}
			next.inspect("s", func(sh *shard) {
				if sh.lastOutage.IsZero() != (i > 0) {
					t.Errorf("leader %d has the last outage at %v", i, sh.lastOutage)
				}
			})
			next.stop()
		}
		var changes []string
		for _, x := range r.history() {
			if x.To == eligibility.Ineligible && x.From != eligibility.Unknown {
				changes = append(changes, x.Instance)
			}
			if x.Instance == "i4" && x.At.After(exitedAt.Add(time.Second)) {
				t.Errorf("an exit at %s is dated %s", exitedAt, x.At)
			}
		}
		if slices.Sort(changes); !slices.Equal(changes, []string{"i3", "i4", "i5"}) {
			t.Errorf("the history has the ejections of %v", changes)
		}
	})
}

func TestFailover_InstancesAreStoredWithTheirVerdicts(t *testing.T) {
	withFixture(t, func(r *fixture) {
		l := r.startLeader()
		defer l.stop()
		time.Sleep(time.Second)
		unblock := l.fake.blockCommits()
		r.hosts.run(1200)
		time.Sleep(5 * time.Second)
		l.fake.mu.Lock()
		l.fake.blocked, l.fake.crashAfter = nil, func(w store.Write) bool { return w.Kind == history.KindTransition.Name }
		l.fake.mu.Unlock()
		unblock()
		time.Sleep(time.Second)
		changes := r.history()
		if len(changes) == 0 || len(changes) >= 1200 {
			t.Fatalf("%d changes were stored, want one batch", len(changes))
		}
		for _, x := range changes {
			if _, err := r.store.Get(r.t.Context(), store.Key{Kind: history.KindInstance.Name, Name: x.Instance}); err != nil {
				t.Fatalf("a change was stored without its instance: %v", err)
			}
		}
	})
}
