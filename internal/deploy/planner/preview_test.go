package planner

import (
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestPreview_ListsOperations(t *testing.T) {
	t.Parallel()
	newRelease := func(edit func(*service.Desired)) func(*service.Snapshot) {
		return func(s *service.Snapshot) {
			servicetest.DesireSecond(s)
			edit(&s.Desired.Value)
		}
	}
	for name, tc := range map[string]struct {
		edit func(*service.Snapshot)
		want []string
	}{
		"nothing": {func(*service.Snapshot) {}, nil},
		"a count": {func(s *service.Snapshot) { s.Desired.Value.Instances = 2 }, []string{"start 1 instance (on b) of s-00001"}},
		"a canary": {
			newRelease(func(d *service.Desired) {
				d.Instances, d.Strategy.Canary, d.Template.ReleaseCommand = 8, []int{25}, []string{"migrate"}
			}),
			[]string{
				"create revision s-00002", "run its release command", "start 2 instances (on a, b) of s-00002",
				"route s.localhost: 75% to s-00001, 25% to s-00002",
			},
		},
		"an exclusive handover": {
			newRelease(func(d *service.Desired) { d.Template.Handover = workload.HandoverExclusive }),
			[]string{
				"create revision s-00002", "stop 1 instance (on a) of s-00001, while gateways queue requests",
				"start 1 instance (on a) of s-00002", "route s.localhost: 100% to s-00002",
			},
		},
	} {
		s := servicetest.SteadySnapshot()
		cs := servicetest.HealthyCluster(s)
		tc.edit(s)
		var got []string
		for _, op := range Preview(s, cs) {
			got = append(got, op.Message)
		}
		if !slices.Equal(got, tc.want) {
			t.Errorf("%s: operations = %q, want %q", name, got, tc.want)
		}
	}
}
