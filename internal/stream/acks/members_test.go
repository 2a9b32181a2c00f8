package acks

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewwatch"
	"github.com/fairlead-platform/fairlead/view"
)

var testEpoch = view.Epoch{Incarnation: "i", Number: 1}

func version(counter int) view.Version {
	if counter == 0 {
		return view.Version{}
	}
	return view.Version{Incarnation: "i", Epoch: 1, Counter: uint64(counter)}
}

func viewOf(counter int, ids ...string) *view.Service {
	v := &view.Service{Name: "a", Epoch: testEpoch, Version: version(counter)}
	for _, id := range ids {
		v.Endpoints = append(v.Endpoints, view.Endpoint{ID: id, Weight: view.FullWeight})
	}
	return v
}

// newTracker returns a relay's tracker in which version 2 of service "a" has removed instance "i".
func newTracker() *Tracker {
	var views viewwatch.Watch
	now := time.Now()
	t := New(&views, Config{Relay: true, Clock: func() time.Time { return now }})
	views.BeginTerm(testEpoch)
	views.Publish(viewOf(1, "i"), viewdiff.Adds)
	views.Publish(viewOf(2), viewdiff.Removes)
	views.Publish(viewOf(3), viewdiff.Adds)
	return t
}

func TestTracker_CountsMatchScanOfSubscriptions(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		tracker, reported := newTracker(), map[uint64]bool{}
		subscribers, subscriptions := make([]Subscriber, 12), make([]Subscription, 12)
		for i := range subscribers {
			subscribers[i] = Subscriber{Role: "service", Name: fmt.Sprint(i), Session: uint64(i)}
		}
		subscribers[0].Role, subscribers[1].ExtraGrace = RoleGateway, time.Second
		pick := func(t *rapid.T) int { return rapid.IntRange(0, len(subscribers)-1).Draw(t, "subscriber") }
		anyVersion := func(t *rapid.T) view.Version { return version(rapid.IntRange(0, 3).Draw(t, "version")) }
		t.Repeat(map[string]func(*rapid.T){
			"join": func(t *rapid.T) { i := pick(t); tracker.Join(&subscriptions[i], &subscribers[i], "a", anyVersion(t)) },
			"ack":  func(t *rapid.T) { tracker.Ack(&subscriptions[pick(t)], anyVersion(t)) },
			"leave": func(t *rapid.T) {
				i := pick(t)
				tracker.Leave(&subscriptions[i], false)
				delete(reported, uint64(i))
			},
			"reset": func(*rapid.T) { tracker.ResetReports(); clear(reported) },
			"report": func(t *rapid.T) {
				changed := append(tracker.TakeReports(), RelayReport{})
				for _, id := range changed[0].Subscribed {
					reported[id] = true
				}
				for i := 1; i < len(subscriptions); i++ {
					if joined := subscriptions[i].service != nil; reported[uint64(i)] != joined {
						t.Fatalf("subscriber %d: joined = %v, but reported = %v", i, joined, !joined)
					}
				}
			},
			"": func(t *rapid.T) {
				versions, stale := map[slo.VersionKey]int{}, []string{}
				for i := range subscriptions {
					s := &subscriptions[i]
					if s.service != nil && !s.applied.IsZero() {
						versions[slo.VersionKeyOf(s.applied)]++
					}
					if s.service != nil && s.applied.Counter < 2 && s.sub.Role != RoleGateway {
						stale = append(stale, s.sub.Identity())
					}
				}
				if got := tracker.CountSubscribers("a").Versions; !maps.Equal(got, versions) {
					t.Fatalf("versions = %v, want %v", got, versions)
				}
				got := tracker.StaleCallers("a", []string{"i"})
				names := slices.DeleteFunc(slices.Clone(stale), func(name string) bool { return !slices.Contains(got.Names, name) })
				if got.Callers != len(stale) || len(names) != min(len(stale), routing.MaxCallerNames) {
					t.Fatalf("stale callers = %+v, want %v", got, stale)
				}
			},
		})
	})
}

func TestStaleCallers_RepeatedQueryExaminesOnlyStragglers(t *testing.T) {
	tracker := newTracker()
	for i := range 1000 {
		tracker.Join(new(Subscription), &Subscriber{Role: "service", Name: fmt.Sprint(i)}, "a", version(2))
	}
	if got := tracker.StaleCallers("a", []string{"i"}); !got.Empty() || got.Scanned != 0 {
		t.Errorf("without stragglers: %+v", got)
	}
	tracker.Join(new(Subscription), &Subscriber{Role: "service", Name: "slow"}, "a", version(1))
	tracker.StaleCallers("a", []string{"i"})
	if got := tracker.StaleCallers("a", []string{"i"}); !slices.Equal(got.Names, []string{"service/slow"}) || got.Scanned != 1 {
		t.Errorf("with one straggler: %+v", got)
	}
}

func TestRotationLog_FirstWithout(t *testing.T) {
	const second, old = time.Second, routing.AckGracePeriod
	for name, c := range map[string]struct {
		views    string        // the endpoints of each view; upper case is out of rotation
		interval time.Duration // after each view
		ids      string
		want     int // the number of the view, or 0 if there is none
	}{
		"in the newest view":              {"a a", second, "a", 0},
		"one of two in the newest view":   {"a b", second, "ab", 0},
		"removed":                         {"ab b bc", second, "a", 2},
		"removed twice":                   {"ab b ab b", second, "a", 4},
		"the later of two":                {"abc bc c", second, "ab", 3},
		"in no retained view":             {"b bc", second, "a", 1},
		"never in rotation":               {"b Ab", second, "a", 1},
		"just ejected":                    {"ab Ab", second, "a", 0},
		"removed soon after its ejection": {"ab Ab b bc", second, "a", 3},
		"ejected long ago":                {"ab Ab", old, "a", 2},
		"removed long after its ejection": {"ab Ab b", old, "a", 2},
	} {
		var log rotationLog
		var newest *view.Service
		var now time.Duration
		for i, listed := range strings.Fields(c.views) {
			v := viewOf(i+1, strings.Split(strings.ToLower(listed), "")...)
			for j, id := range listed {
				if unicode.IsUpper(id) {
					v.Endpoints[j].Weight = 0
				}
			}
			log.add(newest, v, now)
			newest, now = v, now+c.interval
		}
		got, ok := log.firstWithout(newest, strings.Split(c.ids, ""), now)
		if ok != (c.want > 0) || ok && got.version != slo.VersionKeyOf(viewOf(c.want).Version) {
			t.Errorf("%s: got %+v, %v; want view %d", name, got, ok, c.want)
		}
	}
}

func TestPropagation_CountsAClientOfAFrozenRelayOnce(t *testing.T) {
	var views viewwatch.Watch
	now := time.Now()
	tracker := New(&views, Config{Clock: func() time.Time { return now }})
	views.BeginTerm(testEpoch)
	views.Publish(viewOf(1, "i"), viewdiff.Adds)
	want := func(callers int) {
		t.Helper()
		if report, _ := tracker.Propagation("a"); report.Callers != callers || report.Disconnected != 0 {
			t.Errorf("%d callers and %d disconnected, want %d and 0", report.Callers, report.Disconnected, callers)
		}
		if got := tracker.CountSubscribers("a").countAtLeast(slo.VersionKey{}); got != callers {
			t.Errorf("%d callers have a view, want %d", got, callers)
		}
	}
	var frozen, other, direct Subscription
	report := func(relay *Subscription, name string, sessions ...uint64) {
		tracker.Join(relay, &Subscriber{Role: RoleRelay, Name: name}, "a", version(1))
		counts := SubscriberCounts{Subscribers: len(sessions), Versions: map[slo.VersionKey]int{slo.VersionKeyOf(version(1)): len(sessions)}}
		tracker.ApplyReports(map[*Subscription]RelayReport{relay: {SubscriberCounts: counts, Subscribed: sessions}})
		tracker.RecordMessage(relay.sub)
	}
	report(&frozen, "frozen", 1, 2, 3)
	report(&other, "other", 1)
	tracker.Join(&direct, &Subscriber{Role: "caller", Session: 2}, "a", version(1))
	want(5) // they may be different clients with the same node ID
	now = now.Add(relaySilence)
	tracker.RecordMessage(other.sub)
	want(3)
	tracker.Leave(&frozen, true)
	want(2)
}

func TestPropagation_WaitingForCachedAnswersIsNotSlow(t *testing.T) {
	for name, tt := range map[string]struct {
		removal          view.RemovalReason
		ordinaryAcks, ok bool
	}{
		"planned stop":              {view.RemovedByPlan, true, true},
		"another client is slow":    {view.RemovedByPlan, false, false},
		"nothing explains the wait": {view.RemovedBySource, true, false},
	} {
		var views viewwatch.Watch
		now := time.Now()
		tracker := New(&views, Config{Clock: func() time.Time { return now }})
		views.BeginTerm(testEpoch)
		views.Publish(viewOf(1, "i", "j", "k"), viewdiff.Adds)
		var ordinary, caching Subscription
		tracker.Join(&ordinary, &Subscriber{Role: "agent", Session: 1}, "a", version(1))
		tracker.Join(&caching, &Subscriber{Role: "agent", Session: 2, CacheTime: ConsulCacheTime}, "a", version(1))
		stop := viewOf(2, "j", "k")
		stop.Removed = []view.Removal{{ID: "i", Reason: tt.removal}}
		views.Publish(stop, viewdiff.Removes)
		views.Publish(viewOf(3, "k"), viewdiff.Withdraws)
		if tt.ordinaryAcks {
			tracker.Ack(&ordinary, version(3))
		}
		now = now.Add(ConsulCacheTime)
		tracker.Ack(&caching, version(3))
		if slow := tracker.SlowPropagationByService(); (len(slow) == 0) != tt.ok {
			t.Errorf("%s: got %v", name, slow)
		}
	}
}

func TestPropagation_NewLeaderReportsAbsentClientsBeforeItsFirstView(t *testing.T) {
	tracker := New(new(viewwatch.Watch), Config{})
	tracker.InheritSessions(2, map[string]int{"a": 2})
	if r, published := tracker.Propagation("a"); published || r.Disconnected != 2 {
		t.Errorf("got %+v, %v", r, published)
	}
}
