package service

import (
	"fmt"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/canary"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
)

// quietObserver implements RolloutObserver for a service without requests.
type quietObserver struct{ RolloutObserver }

func (quietObserver) Compare(canary.Key, canary.Options) canary.Result       { return canary.Result{} }
func (quietObserver) Progress(_, _ string, _ uint64) (time.Duration, uint64) { return 0, 0 }

// halfwaySnapshot returns a service of two instances with a surge of one. Each of its two revisions has
// one instance and half of the traffic.
func halfwaySnapshot(phase Phase) *Snapshot {
	s := steadySnapshot()
	addSecondRevision(s, RevisionServing, "")
	desireSecond(s)
	s.Desired.Value.Instances = 2
	c := &s.Catalog.Value
	c.Latest, c.ObservedGeneration, c.Instances = "s-00002", 2, 2
	c.Traffic = []TrafficShare{{Revision: "s-00001", Percent: 50, Group: "s-00001"}, {Revision: "s-00002", Percent: 50, Group: "s-00002"}}
	c.Rollout = Rollout{Revision: "s-00002", Baseline: "s-00001", Generation: 2, Phase: phase, Percent: 50, Strategy: Strategy{MaxSurge: "1"}.withDefaults(false)}
	s.Routes.Value.Current = s.AppliedRoute()
	return s
}

// A host acknowledges a stop before the process has exited, and the slot is then removed.
func TestSurge_WaitsForStoppedProcessesToExit(t *testing.T) {
	nextDeploy := steadySnapshot()
	desireSecond(nextDeploy)
	nextDeploy.Desired.Value.Strategy.MaxSurge = "1"
	for _, step := range []struct {
		name, stopped, work string
		s                   *Snapshot
	}{
		{"rollout", "s-00001", WorkRollout, halfwaySnapshot(PhaseProgressing)},
		{"rollback", "s-00002", WorkRollout, halfwaySnapshot(PhaseRollingBack)},
		{"deploy", "s-00001", WorkDeploy, nextDeploy},
	} {
		for _, tc := range []struct {
			state    fleet.InstanceState
			host     string
			since    time.Duration
			proceeds bool
		}{
			{fleet.InstanceDraining, "a", time.Second, false},
			{fleet.InstanceLive, "a", 0, false}, // the host's report is late
			{fleet.InstanceExited, "a", time.Second, true},
			{fleet.InstanceDraining, "disconnected", time.Second, true},
			{fleet.InstanceDraining, "a", time.Hour, true}, // it cannot be killed
		} {
			t.Run(fmt.Sprint(step.name, tc), func(t *testing.T) {
				cs := healthyCluster(step.s)
				cs.Rollouts, cs.StrayDuration = quietObserver{}, func(string) time.Duration { return tc.since }
				reports := cs.Reports("s")
				reports.All = append(reports.All, fleet.Instance{ID: "x", Slot: step.stopped + ".9", Service: "s", Revision: step.stopped, Host: tc.host, State: tc.state})
				if got := Plan(step.s, cs); (got.Kind == step.work) != tc.proceeds {
					t.Errorf("work = %q (%s); want %q = %v", got.Kind, got.Reason, step.work, tc.proceeds)
				}
			})
		}
	}
}
