package regionsim

import (
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/view"
)

func TestServiceSizes_AddUpAndAreSkewed(t *testing.T) {
	for _, instances := range []int{60, 600, 6000, 60_000} {
		sizes, total := SizeFor(instances).ServiceSizes(), 0
		for _, n := range sizes {
			total += n
		}
		if total != instances || slices.Min(sizes) < len(Zones) || sizes[0] < 2*sizes[len(sizes)-1] {
			t.Errorf("%d instances: sizes are %v", instances, sizes)
		}
	}
}

var testEpoch = view.Epoch{Incarnation: "i", Number: 1}

// newTestService returns a service with the running instances a and b.
func newTestService(subscribers int) *service {
	r := &Region{}
	r.violations.byKind = map[ViolationKind]Violation{}
	s := &service{region: r, name: "web", pending: map[changeKey]*change{}}
	r.serviceList = []*service{s}
	for i := range subscribers {
		s.subscriptions = append(s.subscriptions, &subscription{service: s, number: i})
	}
	for _, id := range []string{"a", "b"} {
		inst := &instance{id: id, assignment: &pb.AssignCommand{Revision: "r"}}
		inst.listening.Store(true)
		r.instances.Store(id, inst)
	}
	return s
}

// deliver sends sub a full view with the given instances in rotation.
func deliver(sub *subscription, counter uint64, ids ...string) {
	v := &view.Service{Name: "web", Epoch: testEpoch, Version: view.Version{Region: "sim", Incarnation: "i", Epoch: 1, Counter: counter}}
	v.Shares = []view.Share{{Percent: 100, Revisions: []string{"r"}}}
	for _, id := range ids {
		v.Endpoints = append(v.Endpoints, view.Endpoint{ID: id, Revision: "r", Address: "127.0.0.1:1", Weight: view.FullWeight, Verdict: view.Eligible})
	}
	_, _ = sub.service.apply(sub, wire.ChangeProto(viewdiff.NewChange(nil, v), testEpoch), "sim", testEpoch) // errors are also violations
}

func TestService_ReportsViolations(t *testing.T) {
	for name, tc := range map[string]struct {
		exited  []string
		counter uint64
		next    []string
		want    []ViolationKind
	}{
		"exit":            {exited: []string{"b"}, counter: 6, next: []string{"a"}},
		"older version":   {counter: 4, next: []string{"a", "b"}, want: []ViolationKind{VersionDecreased}},
		"other content":   {counter: 5, next: []string{"a"}, want: []ViolationKind{DigestMismatch}},
		"healthy removed": {counter: 6, next: []string{"a"}, want: []ViolationKind{FalseWithdrawal}},
		"emptied":         {exited: []string{"a", "b"}, counter: 6, want: []ViolationKind{ServiceEmptied}},
	} {
		s := newTestService(1)
		deliver(s.subscriptions[0], 5, "a", "b")
		for _, id := range tc.exited {
			s.region.instance(id).listening.Store(false)
		}
		deliver(s.subscriptions[0], tc.counter, tc.next...)
		if got := s.region.Violations(); !slices.Equal(slices.Sorted(maps.Keys(got)), tc.want) {
			t.Errorf("%s: violations are %v, want %v", name, got, tc.want)
		}
	}
}

func TestPropagation_CountsSubscribersThatNeverSawAChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestService(100)
		for _, sub := range s.subscriptions {
			deliver(sub, 1, "a", "b")
		}
		s.track(s.region.instance("b"), withdrawal)
		for _, sub := range s.subscriptions[:99] {
			time.Sleep(time.Second)
			deliver(sub, 2, "a")
		}
		p := s.region.TakePropagation()
		if got := p.WithdrawalsTo99.Quantile(1); p.WithdrawalsTo99.Count != 1 || got != 99*time.Second+bucketWidth {
			t.Errorf("%d exits reached 99%% of subscribers in %s, want one in 99 s", p.WithdrawalsTo99.Count, got)
		}
		if got := p.Withdrawals.Within(4 * time.Minute); got != 0.99 {
			t.Errorf("%v of the subscribers saw the withdrawal, want 0.99", got)
		}
	})
}
