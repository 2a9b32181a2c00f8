package explain

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// wantLines checks that a section has each wanted line, written as "Reason key=value ...".
func wantLines(t *testing.T, r Report, title string, wants ...string) {
	t.Helper()
	var lines alert.List
	for _, s := range r.Sections {
		if s.Title == title {
			lines = s.Lines
		}
	}
	for _, want := range wants {
		fields := strings.Fields(want)
		if !slices.ContainsFunc(lines, func(a alert.Alert) bool {
			return string(a.Reason) == fields[0] && !slices.ContainsFunc(fields[1:], func(pair string) bool {
				key, value, _ := strings.Cut(pair, "=")
				return a.Details[key] != value
			})
		}) {
			t.Errorf("%s = %v, want %s", title, lines, want)
		}
	}
}

// inSyncFacts returns the facts of a fully converged service.
func inSyncFacts() Input {
	f := deployingFacts()
	f.Snapshot.Desired.Value.Generation, f.Snapshot.DesiredDigest = 1, "digest of one"
	f.Snapshot.Revisions, f.Cluster.Reports("shop").All = f.Snapshot.Revisions[:1], nil
	f.addInstance(1, fleet.Instance{ID: "i1", State: fleet.InstanceLive, Pid: 4711})
	return f
}

func TestExplain_InSync(t *testing.T) {
	r := Explain(inSyncFacts())
	if r.Summary.Reason != "InSync" || r.Sections[len(r.Sections)-1].Title == "actions" {
		t.Errorf("summary: %s", r.Summary)
	}
	wantLines(t, r, "differences", "Idle")
}

func TestExplain_RoutesDifferFromCatalog(t *testing.T) {
	f := inSyncFacts()
	f.Snapshot.Routes = service.Doc[service.Routes]{Version: 25, Value: service.Routes{Service: "shop", Current: plan(2)}}
	wantLines(t, Explain(f), "differences", "RoutesRepairPending", "NextOperation kind=repair-routes")

	f = deployingFacts()
	f.Snapshot.Desired.Value.Generation, f.Snapshot.DesiredDigest = 1, "digest of one"
	f.Snapshot.Routes = service.Doc[service.Routes]{Version: 25, Value: service.Routes{Service: "shop", Current: plan(2)}}
	f.addInstance(1, fleet.Instance{ID: "i1", State: fleet.InstanceExited})
	r := Explain(f)
	wantLines(t, r, "differences", "RoutesConflict", "AwaitingOperator")
	wantLines(t, r, "actions", "NeedsOperator")
	if r.Summary.Reason != "NeedsOperator" {
		t.Errorf("summary: %s", r.Summary)
	}
}

func TestExplain_OrphanedService(t *testing.T) {
	f := deployingFacts()
	f.Snapshot = &service.Snapshot{Service: "shop"}
	f.Cluster.Gateways[0].State.Rejected = map[string]string{"shop": routing.ReasonOrphaned + "absent without a tombstone"}
	f.Cluster.Gateways[0].State.Orphaned = []string{"shop"}
	r := Explain(f)
	if r.Summary.Reason != "OrphanedService" {
		t.Errorf("summary: %s", r.Summary)
	}
	wantLines(t, r, "differences", "OrphanedRoute gateway=gw-1")
	wantLines(t, r, "actions", "OrphanedService service=shop")
}

func TestExplain_PausedPinnedRejectedAndWarm(t *testing.T) {
	f := inSyncFacts()
	f.Snapshot.Desired.Value.Paused = true
	wantLines(t, Explain(f), "actions", "Paused")

	f = inSyncFacts()
	f.Snapshot.DesiredDigest, f.Snapshot.Desired.Value.Instances = "digest of another", 1
	f.Snapshot.Desired.Value.PreviousSettings = &service.Settings{Instances: 3, Traffic: []service.Target{{Revision: "shop-00001", Percent: 90}, {Percent: 10}}}
	wantLines(t, Explain(f), "desired", "PreviousSettings instances=3")

	f = inSyncFacts()
	f.Snapshot.Desired.Value.Traffic = []service.Target{{Revision: "shop-00001", Percent: 100}}
	wantLines(t, Explain(f), "actions", "TrafficPinned")
	wantLines(t, Explain(f), "desired", "DesiredTraffic traffic=shop-00001=100")

	f = inSyncFacts()
	f.Cluster.Gateways[0].State.Rejected = map[string]string{"shop": "unknown group"}
	wantLines(t, Explain(f), "gateways", "GatewayRejectedRoute gateway=gw-1")
	wantLines(t, Explain(f), "actions", "NeedsOperator")

	f = deployingFacts()
	f.Snapshot.Catalog.Value.Warm, f.Snapshot.Catalog.Value.WarmUntil = "shop-00002", now.Add(time.Minute)
	wantLines(t, Explain(f), "revisions", "Warm until=2026-03-14T15:10:26Z")
}

func TestExplain_CorruptRecord(t *testing.T) {
	f := deployingFacts()
	f.Snapshot.Catalog = service.Doc[service.Catalog]{}
	f.Snapshot.Corrupt = []service.CorruptRecord{{Kind: service.KindCatalog.Name, Name: "shop", Version: 12, Problem: "unexpected end"}}
	r := Explain(f)
	wantLines(t, r, "applied", "UnreadableRecord version=12")
	wantLines(t, r, "actions", "NeedsOperator")
}

func TestExplain_ParkedSaga(t *testing.T) {
	f := deployingFacts()
	f.setDeploy(saga.Record{State: saga.Parked, Attempt: 1, Error: "written by a newer version"}, "routes", "")
	wantLines(t, Explain(f), "rollout", "OperationParked")
	wantLines(t, Explain(f), "actions", "NeedsOperator")
}

func TestExplain_OnStandby(t *testing.T) {
	f := inSyncFacts()
	f.IsLeader = false
	for i := range f.Cluster.Gateways {
		f.Cluster.Gateways[i].State = nil
	}
	wantLines(t, Explain(f), "gateways", "NotLeader", "GatewayLastRoutes")
	wantLines(t, Explain(f), "processes", "NotLeader")
}

func TestExplain_GatewayRouteDrift(t *testing.T) {
	f := inSyncFacts()
	g := f.Cluster.Gateways[0].State
	g.Drifted, g.Drifts = true, 1
	r := Explain(f)
	wantLines(t, r, "gateways", "GatewayResynced")
	wantLines(t, r, "differences", "GatewayRouteDrift gateway=gw-1")
	wantLines(t, r, "revisions", "Routable")
	g.Drifted = false
	r = Explain(f)
	wantLines(t, r, "gateways", "GatewayResynced count=1")
	if r.Summary.Reason != "InSync" {
		t.Errorf("summary: %s", r.Summary)
	}
}

func TestExplain_LeadsWithSuspectedRegression(t *testing.T) {
	for phase, reason := range map[service.Phase]alert.Reason{
		service.PhaseConfirming: "ErrorRateRegression", service.PhaseWatching: service.ReasonSuspected,
	} {
		f := inSyncFacts()
		f.Rollout.Rollout = service.Rollout{Revision: "shop-00001", Phase: phase, Reason: reason, Message: "It may have regressed."}
		if got := Explain(f).Summary; got.Reason != reason || got.Message != f.Rollout.Message {
			t.Errorf("summary in phase %s: %s", phase, got)
		}
	}
}

func TestExplain_DoesNotRepeatRollbackReason(t *testing.T) {
	const message = "shop-00002 was rolled back."
	for phase, want := range map[service.Phase]int{service.PhaseRolledBack: 0, "": 2} {
		f := deployingFacts()
		f.Rollout.Rollout = service.Rollout{Revision: "shop-00002", Phase: phase, Message: message}
		f.setDeploy(saga.Record{State: saga.Failed, Code: "CrashLoop", Attempt: 1, Error: message, Ended: now}, "routes", "")
		failed := &f.Snapshot.Revisions[1].Value
		failed.State, failed.Reason = service.RevisionFailed, message
		var text string
		for _, s := range Explain(f).Sections {
			for _, line := range s.Lines {
				if s.Title != "actions" {
					text += line.Message + "\n"
				}
			}
		}
		if strings.Count(text, message) != want || strings.Contains(text, message+".") {
			t.Errorf("phase %q: want the reason %d times, with one full stop:\n%s", phase, want, text)
		}
	}
}

func TestSaturationAlerts(t *testing.T) {
	for want, s := range map[alert.Reason]routing.Saturation{"ConcurrencySaturated": {Requests: true}, "UpgradesSaturated": {Upgrades: true}} {
		f := inSyncFacts()
		f.Cluster.Gateways[0].State.Saturated = map[string]routing.Saturation{"shop": s, "other": {Requests: true, Upgrades: true}}
		f.Problems = SaturationAlerts("shop", f.Cluster.Gateways).Notes()
		if len(f.Problems) != 1 || Explain(f).Summary.Reason != want {
			t.Errorf("alerts = %v, want %s as the summary", f.Problems, want)
		}
	}
}
