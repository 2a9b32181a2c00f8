package service_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// halfwaySnapshot returns a service of two instances with a surge of one. Each of its two revisions has
// one instance and half of the traffic.
func halfwaySnapshot(phase service.Phase) *service.Snapshot {
	s := servicetest.SteadySnapshot()
	servicetest.AddSecondRevision(s, service.RevisionServing, "")
	servicetest.DesireSecond(s)
	s.Desired.Value.Instances = 2
	c := &s.Catalog.Value
	c.Latest, c.ObservedGeneration, c.Instances = "s-00002", 2, 2
	c.Traffic = []service.TrafficShare{{Revision: "s-00001", Percent: 50, Group: "s-00001"}, {Revision: "s-00002", Percent: 50, Group: "s-00002"}}
	c.Rollout = service.Rollout{Revision: "s-00002", Baseline: "s-00001", Generation: 2, Phase: phase, Percent: 50, Strategy: service.Strategy{MaxSurge: "1"}.WithDefaults(false)}
	s.Routes.Value.Current = s.Routing().AppliedRoute()
	return s
}

// A host acknowledges a stop before the process has exited, and the slot is then removed.
func TestSurge_WaitsForStoppedProcessesToExit(t *testing.T) {
	for _, step := range []struct {
		name, stopped string
		s             *service.Snapshot
	}{
		{"rollout", "s-00001", halfwaySnapshot(service.PhaseProgressing)},
		{"rollback", "s-00002", halfwaySnapshot(service.PhaseRollingBack)},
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
				cs := servicetest.HealthyCluster(step.s)
				servicetest.Fake(cs).OnStrayDuration = func(string) time.Duration { return tc.since }
				reports := cs.Reports("s")
				reports.All = append(reports.All, fleet.Instance{ID: "x", Slot: step.stopped + ".9", Service: "s", Revision: step.stopped, Host: tc.host, State: tc.state})
				if proceeds := step.s.CurrentRollout().Resized(cs); proceeds != tc.proceeds {
					t.Errorf("proceeds = %v, want %v", proceeds, tc.proceeds)
				}
			})
		}
	}
}

func TestWithinSource_QualifiesAnyShareButAll(t *testing.T) {
	const summary = "web-00001 serves all traffic"
	for percent, qualified := range map[int]bool{0: true, 50: true, 100: false} {
		if got := service.WithinSource(summary, "hosts", true, percent); (got != summary) != qualified {
			t.Errorf("at %d%%: %s", percent, got)
		}
	}
}

func TestObservedTrafficSummary_DoesNotSayThatADeadRevisionServes(t *testing.T) {
	c := service.Catalog{Traffic: []service.TrafficShare{{Revision: "web-00001", Percent: 100}}}
	s := servicetest.SteadySnapshot()
	cs, r := servicetest.HealthyCluster(s), s.Revisions[0].Value
	r, c.Traffic[0].Revision = placement.Evict(r, r.Slots), r.Name
	for _, awaited := range [][]service.Slot{nil, r.Leaving} {
		got := c.ObservedTrafficSummary(map[string]string{r.Name: r.ServeUntilStopped(awaited).In(cs).ServingObstacle()})
		if (got == c.TrafficSummary()) != (awaited != nil) {
			t.Errorf("with %v awaiting replacement: %q", awaited, got)
		}
	}
}

func TestDesiredShares_AbortedRevisionGainsNoTraffic(t *testing.T) {
	for aborted, want := range map[string]int{"": 100, "s-00002": 50} {
		s := halfwaySnapshot(service.PhaseProgressing)
		s.Catalog.Value.Rollout.Percent, s.Desired.Value.AbortedRollout = 100, aborted // it has just been promoted
		shares, err := s.Routing().DesiredShares("s-00002")
		if got := service.PercentOf(shares, "s-00002"); err != nil || got != want {
			t.Errorf("with %q aborted, the revision gets %d%% (%v), want %d%%", aborted, got, err, want)
		}
	}
}
