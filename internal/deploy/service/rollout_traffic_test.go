package service

import (
	"fmt"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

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
	c.Rollout = Rollout{Revision: "s-00002", Baseline: "s-00001", Generation: 2, Phase: phase, Percent: 50, Strategy: Strategy{MaxSurge: "1"}.WithDefaults(false)}
	s.Routes.Value.Current = s.Routing().AppliedRoute()
	return s
}

// A host acknowledges a stop before the process has exited, and the slot is then removed.
func TestSurge_WaitsForStoppedProcessesToExit(t *testing.T) {
	for _, step := range []struct {
		name, stopped string
		s             *Snapshot
	}{
		{"rollout", "s-00001", halfwaySnapshot(PhaseProgressing)},
		{"rollback", "s-00002", halfwaySnapshot(PhaseRollingBack)},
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
				fake(cs).strayDuration = func(string) time.Duration { return tc.since }
				reports := cs.Reports("s")
				reports.All = append(reports.All, fleet.Instance{ID: "x", Slot: step.stopped + ".9", Service: "s", Revision: step.stopped, Host: tc.host, State: tc.state})
				if proceeds := step.s.CurrentRollout().Resized(cs); proceeds != tc.proceeds {
					t.Errorf("proceeds = %v, want %v", proceeds, tc.proceeds)
				}
			})
		}
	}
}

func TestObservedTrafficSummary_DoesNotSayThatADeadRevisionServes(t *testing.T) {
	c := Catalog{Traffic: []TrafficShare{{Revision: "web-00001", Percent: 100}}}
	s := steadySnapshot()
	cs, r := healthyCluster(s), s.Revisions[0].Value
	r, c.Traffic[0].Revision = r.Evict(r.Slots), r.Name
	for _, awaited := range [][]Slot{nil, r.Leaving} {
		got := c.ObservedTrafficSummary(map[string]string{r.Name: r.ServeUntilStopped(awaited).In(cs).ServingObstacle()})
		if (got == c.TrafficSummary()) != (awaited != nil) {
			t.Errorf("with %v awaiting replacement: %q", awaited, got)
		}
	}
}

func TestWithinSource_QualifiesAnyShareButAll(t *testing.T) {
	const summary = "web-00001 serves all traffic"
	for percent, qualified := range map[int]bool{0: true, 50: true, 100: false} {
		if got := WithinSource(summary, "hosts", true, percent); (got != summary) != qualified {
			t.Errorf("at %d%%: %s", percent, got)
		}
	}
}
