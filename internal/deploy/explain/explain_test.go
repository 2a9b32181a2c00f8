package explain

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

// says checks that a section has each wanted line, written as "Reason key=value ...".
func says(t *testing.T, r Report, title string, wants ...string) {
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

// settled are facts in which all agree.
func settled() Facts {
	f := facts()
	f.Snapshot.Desired.Value.Generation, f.Snapshot.DesiredDigest = 1, "digest of one"
	f.Snapshot.Revisions, f.World.ByService = f.Snapshot.Revisions[:1], map[string][]workload.Instance{}
	f.runs(1, workload.Instance{ID: "i1", State: workload.InstanceLive, Pid: 4711})
	return f
}

func TestWhereAllAgreeItIsSaid(t *testing.T) {
	r := Explain(settled())
	if r.Summary.Reason != "InSync" || r.Sections[len(r.Sections)-1].Title == "actions" {
		t.Errorf("summary: %s", r.Summary)
	}
	says(t, r, "differences", "Idle")
}

func TestRoutesThatDifferFromTheCatalogAreLostOrKeptByWhatAnswers(t *testing.T) {
	f := settled()
	f.Snapshot.Routes = service.Doc[service.Routes]{Version: 25, Value: service.Routes{Service: "shop", Plan: plan(2)}}
	says(t, Explain(f), "differences", "RoutesRepairPending", "NextOperation kind=repair-routes")

	f = facts()
	f.Snapshot.Desired.Value.Generation, f.Snapshot.DesiredDigest = 1, "digest of one"
	f.Snapshot.Routes = service.Doc[service.Routes]{Version: 25, Value: service.Routes{Service: "shop", Plan: plan(2)}}
	f.runs(1, workload.Instance{ID: "i1", State: workload.InstanceExited})
	r := Explain(f)
	says(t, r, "differences", "RoutesConflict", "AwaitingOperator")
	says(t, r, "actions", "NeedsOperator")
	if r.Summary.Reason != "NeedsOperator" {
		t.Errorf("summary: %s", r.Summary)
	}
}

func TestAServiceThatOnlyAGatewayRemembersIsExplained(t *testing.T) {
	f := facts()
	f.Snapshot = &service.Snapshot{Service: "shop"}
	f.World.Gateways[0].State.Rejected = map[string]string{"shop": routetable.ReasonOrphaned + "absent without a tombstone"}
	f.World.Gateways[0].State.Orphaned = []string{"shop"}
	r := Explain(f)
	if r.Summary.Reason != "OrphanedService" {
		t.Errorf("summary: %s", r.Summary)
	}
	says(t, r, "differences", "OrphanedRoute gateway=gw-1")
	says(t, r, "actions", "OrphanedService service=shop")
}

func TestWhatIsPausedPinnedRefusedOrWarmSaysWhatToDo(t *testing.T) {
	f := settled()
	f.Snapshot.Desired.Value.Paused = true
	says(t, Explain(f), "actions", "Paused")

	f = settled()
	f.Snapshot.DesiredDigest, f.Snapshot.Desired.Value.Instances = "digest of another", 1
	f.Snapshot.Desired.Value.PreviousSettings = &service.Settings{Instances: 3, Traffic: []service.Target{{Revision: "shop-00001", Percent: 90}, {Percent: 10}}}
	says(t, Explain(f), "desired", "PreviousSettings instances=3")

	f = settled()
	f.Snapshot.Desired.Value.Traffic = []service.Target{{Revision: "shop-00001", Percent: 100}}
	says(t, Explain(f), "actions", "TrafficPinned")
	says(t, Explain(f), "desired", "DesiredTraffic traffic=shop-00001=100")

	f = settled()
	f.World.Gateways[0].State.Rejected = map[string]string{"shop": "group is not known"}
	says(t, Explain(f), "gateways", "GatewayRejectedRoute gateway=gw-1")
	says(t, Explain(f), "actions", "NeedsOperator")

	f = facts()
	f.Snapshot.Catalog.Value.Warm, f.Snapshot.Catalog.Value.WarmUntil = "shop-00002", now.Add(time.Minute)
	says(t, Explain(f), "revisions", "Warm until=2026-03-14T15:10:26Z")
}

func TestARecordThatCannotBeReadIsNamed(t *testing.T) {
	f := facts()
	f.Snapshot.Catalog = service.Doc[service.Catalog]{}
	f.Snapshot.Corrupt = []service.CorruptRecord{{Kind: service.KindCatalog, Name: "shop", Version: 12, Problem: "unexpected end"}}
	r := Explain(f)
	says(t, r, "catalog", "UnreadableRecord version=12")
	says(t, r, "actions", "NeedsOperator")
}

func TestAParkedSagaIsNamedAndHoldsOnlyItsService(t *testing.T) {
	f := facts()
	f.deploy(saga.Record{State: saga.Parked, Attempt: 1, Error: "its definition is newer"}, "routes", "")
	says(t, Explain(f), "saga", "OperationParked")
	says(t, Explain(f), "actions", "NeedsOperator")
}

func TestWhoDoesNotLeadSaysThatHeKnowsLess(t *testing.T) {
	f := settled()
	f.Leading = false
	for i := range f.World.Gateways {
		f.World.Gateways[i].State = nil
	}
	says(t, Explain(f), "gateways", "NotLeader", "GatewayLastRoutes")
	says(t, Explain(f), "processes", "NotLeader")
}

func TestAGatewayThatServesOtherRoutesThanItsTablesNumberSaysIsExplained(t *testing.T) {
	f := settled()
	g := f.World.Gateways[0].State
	g.Drifted, g.Drifts = true, 1
	r := Explain(f)
	says(t, r, "gateways", "GatewayResynced")
	says(t, r, "differences", "GatewayRouteDrift gateway=gw-1")
	says(t, r, "revisions", "Routable")
	g.Drifted = false
	r = Explain(f)
	says(t, r, "gateways", "GatewayResynced count=1")
	if r.Summary.Reason != "InSync" {
		t.Errorf("summary: %s", r.Summary)
	}
}
