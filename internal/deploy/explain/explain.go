// Package explain compares a service's records with the state of its gateways and hosts, and
// reports the differences and the actions that an operator can take. It performs no I/O.
package explain

import (
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
)

// Facts is the stored and live state of a service, from which Explain builds its report.
type Facts struct {
	Snapshot      *service.Snapshot
	World         *service.World // its functions may be nil
	Health        service.Health
	Leading       bool                  // whether hosts and gateways report to this replica
	Stops         []service.PendingStop // instance stops that are waiting for clients
	ServiceAlerts alert.List            // most severe first
	DeniedClients alert.List
	Findings      alert.List // health findings and cluster alerts
	Now           time.Time
}

// Report explains the state of a service.
type Report struct {
	Service  string
	Summary  alert.Alert
	Sections []Section
}

// Section is a titled part of a Report, such as "routes" or "gateways".
type Section struct {
	Title string
	Lines alert.List
}

// Explain builds the report that `fairlead explain` shows for a service, without empty sections.
func Explain(f Facts) Report {
	e := newExplainer(f)
	return Report{e.s.Service, e.summary(), slices.DeleteFunc([]Section{
		{"desired", e.describeDesiredState()},
		{"rollout", e.describeSagas()},
		{"applied", e.describeCatalog()},
		{"routes", append(e.describePublishedRoutes(), e.queue()...)},
		{"gateways", e.describeGateways()},
		{"processes", e.describeProcesses()},
		{"differences", append(e.differences(), e.next())},
		{"revisions", e.describeRevisions()},
		{"actions", slices.Concat(e.ServiceAlerts, e.actions(), e.Findings)},
	}, func(s Section) bool { return len(s.Lines) == 0 })}
}

// explainer builds the sections of one service's Report.
type explainer struct {
	Facts
	s               *service.Snapshot
	w               *service.World
	work            service.Work              // the controller's next action
	reach           service.Reachability      // revisions that may still receive requests
	open            []saga.Record             // unfinished sagas
	strandedCredits []service.StrandedCredits // request capacity held by disconnected gateways
}

func newExplainer(f Facts) *explainer {
	w := *f.World
	// The leader's timers are not available here, so assume that only recorded deadlines expire.
	w.Due = func(r saga.Record) bool { return !f.Now.Before(r.RetryAt) }
	w.Parked = func(r saga.Record) string {
		if r.State == saga.Parked {
			return fmt.Sprintf("operation %s cannot continue: %s", r.ID, r.Error)
		}
		return ""
	}
	w.Unreferenced = func(string) time.Duration { return 0 }
	w.WarmExpired = func(string) bool { return false }
	w.Stray = func(string) time.Duration { return 0 }
	w.NewExits = func(string, int) int { return 0 }
	e := &explainer{Facts: f, s: f.Snapshot, w: &w}
	for _, r := range e.s.Sagas {
		if r.Value.Open() {
			e.open = append(e.open, r.Value)
		}
	}
	revisions := make([]service.Revision, len(e.s.Revisions))
	for i, r := range e.s.Revisions {
		revisions[i] = r.Value
	}
	e.strandedCredits = service.FindStrandedCredits(w.ByService[e.s.Service], revisions, e.w)
	e.work, e.reach = service.Plan(e.s, e.w), e.s.Reachability(e.w)
	if cause := e.work.NeedsOperator; cause != "" && len(e.ServiceAlerts) == 0 {
		e.ServiceAlerts = alert.List{alert.New("NeedsOperator", "{cause}", cause)}
	}
	return e
}

// currentSaga returns the service's unfinished operation, if any, ignoring revision cleanup.
func (e *explainer) currentSaga() (saga.Record, bool) {
	i := slices.IndexFunc(e.open, func(r saga.Record) bool { return r.Kind != service.WorkCollect })
	if i < 0 {
		return saga.Record{}, false
	}
	return e.open[i], true
}

// summary returns the report's headline, which describes the service's most severe condition.
func (e *explainer) summary() alert.Alert {
	r, busy := e.currentSaga()
	failed, blocked := e.s.FailedRelease()
	behind := slices.IndexFunc(e.w.Gateways, service.KnownGateway.Stale)
	a := alert.New("InSync", "No rollout in progress.")
	switch {
	case len(e.ServiceAlerts) > 0:
		return e.ServiceAlerts[0]
	case !e.s.Desired.Exists() && len(e.orphans()) > 0:
		return e.orphans()[0]
	case e.s.Desired.Value.Deleted:
		return alert.New("Deleting", "The service is being deleted.")
	case e.s.Routes.Value.Withheld:
		return alert.New("Restoring", "Restoring from a backup. Gateways and clients use cached routes and endpoints.")
	case e.s.Routes.Value.Queueing():
		return e.queue()[0].And(" {cause}", e.queueCauses()[0].Message)
	case busy:
		a = describeSagaState(r)
	case blocked:
		a = describeSagaState(failed)
	case behind >= 0:
		a = unreachableGatewayAlert(e.w.Gateways[behind])
	case len(e.differences()) > 0:
		a = alert.New("OutOfSync", "Out of sync; see the differences.")
	}
	return a.And(" Traffic: {traffic} ({healthy}/{desired} healthy).", e.traffic(), e.Health.Healthy, e.Health.Desired())
}
