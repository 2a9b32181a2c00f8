// Package explain compares a service's records with the state of its gateways and hosts, and
// reports the differences and the actions that an operator can take. It performs no I/O.
package explain

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/health"
	"github.com/fairlead-platform/fairlead/internal/deploy/planner"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// Input is the stored and live state of a service, from which Explain builds its report.
type Input struct {
	Snapshot     *service.Snapshot
	Cluster      *service.ClusterState // live state of hosts, instances and gateways
	Health       health.Summary
	Verdicts     map[string]service.InstanceHealth // by instance ID
	Slow         map[string]bool                   // IDs of the instances that were ejected for their latency
	Rollout      service.RolloutStatus
	IsLeader     bool                  // whether hosts and gateways report to this replica
	PendingStops []service.PendingStop // instance stops that are waiting for clients
	Scaling      alert.List            // the reasons for autoscaled instance counts
	Alerts       alert.List            // of the service and the cluster
	Problems     alert.List            // those of Alerts that are the service's own and need attention, most severe first
	ClientAlerts alert.List            // clients that are denied or that rejected an update
	Advice       alert.List            // findings about instances and secrets, which are not alerts
	Now          time.Time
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
func Explain(input Input) Report {
	e := newExplainer(input)
	return Report{e.stored.Service, e.summary(), slices.DeleteFunc([]Section{
		{"desired", e.describeDesiredState()},
		{"rollout", e.describeSagas()},
		{"applied", e.describeCatalog()},
		{"queue", e.describePoolQueue()},
		{"scaling", e.Scaling},
		{"routes", append(e.describePublishedRoutes(), e.describeRequestQueues()...)},
		{"gateways", e.describeGateways()},
		{"processes", e.describeProcesses()},
		{"sleep", e.describeSleep()},
		{"differences", append(e.differences(), e.nextStepLines()...)},
		{"revisions", e.describeRevisions()},
		{"alerts", e.Alerts},
		{"actions", slices.Concat(e.needsOperator, e.actions(), e.lastingWarnings(), e.Advice)},
	}, func(s Section) bool { return len(s.Lines) == 0 })}
}

// explainer builds one service's Report. Each line of the report is an [alert.Alert].
type explainer struct {
	Input
	stored          *service.Snapshot
	cluster         *service.ClusterState
	nextWork        planner.Work              // the controller's next action
	reach           service.Reachability      // revisions that may still receive requests
	openSagas       []saga.Record             // unfinished sagas
	current         saga.Record               // the first of them that does not clean up revisions
	busy            bool                      // current is set
	strandedCredits []service.StrandedCredits // credits held by disconnected gateways
	needsOperator   alert.List                // why no work can be planned, unless an alert says so
	blockers        alert.List                // the problems that are not symptoms, or else needsOperator
}

// symptoms are the alerts that an operation in progress explains better, and that do not hold it up.
var symptoms = []alert.Reason{
	condition.MTLSHandshakeFailed.Reason, condition.PlacementBlocked.Reason, condition.ConcurrencySaturated.Reason,
	condition.UpgradesSaturated.Reason, condition.InstancesUnsupervised.Reason, condition.TCPPortUnavailable.Reason,
}

func newExplainer(input Input) *explainer {
	w := *input.Cluster
	if input.Snapshot.IsPool() {
		w.Gateways = nil
	}
	e := &explainer{Input: input, stored: input.Snapshot, cluster: &w}
	for _, r := range e.stored.Sagas {
		if r.Value.Open() {
			e.openSagas = append(e.openSagas, r.Value)
		}
	}
	if i := slices.IndexFunc(e.openSagas, func(r saga.Record) bool { return r.Kind != service.WorkCollect }); i >= 0 {
		e.current, e.busy = e.openSagas[i], true
	}
	revisions := make([]service.Revision, len(e.stored.Revisions))
	for i, r := range e.stored.Revisions {
		revisions[i] = r.Value
	}
	e.strandedCredits = service.FindStrandedCredits(w.InstancesOf(e.stored.Service), revisions, e.cluster)
	e.nextWork, e.reach = planner.Plan(e.stored, e.cluster), e.stored.Routing().Reachability(e.cluster)
	e.blockers = slices.DeleteFunc(slices.Clone(e.Problems), func(a alert.Alert) bool { return slices.Contains(symptoms, a.Reason) })
	if i := slices.IndexFunc(e.blockers, func(a alert.Alert) bool { return a.Reason == condition.NeedsOperator.Reason }); i > 0 {
		e.blockers = e.blockers[i:] // it is the likely cause of the more severe ones
	}
	if cause := e.nextWork.NeedsOperator; cause != "" && len(e.blockers) == 0 {
		e.needsOperator.Add(condition.NeedsOperator.Reason, "{cause}", cause)
		e.blockers = e.needsOperator
	}
	return e
}

// summary returns the report's headline, which describes the service's most severe condition.
func (e *explainer) summary() alert.Alert {
	failed, blocked := e.stored.Operations().FailedRelease()
	behind := slices.IndexFunc(e.cluster.Gateways, service.KnownGateway.Stale)
	a := e.idleSummary()
	switch {
	case len(e.blockers) > 0:
		return e.blockers[0]
	case e.regressionSuspected():
		return Release(e.Rollout)[0]
	case !e.stored.Desired.Exists() && len(e.orphanedRouteAlerts()) > 0:
		return e.orphanedRouteAlerts()[0]
	case e.stored.Desired.Value.Deleted:
		return alert.New("Deleting", "The "+e.stored.Desired.Value.Template.Kind.Noun()+" is being deleted.")
	case e.stored.Routes.Value.Withheld:
		return alert.New("Restoring", "Restoring from a backup. Gateways and clients use cached routes and endpoints.")
	case e.stored.Routes.Value.Queueing():
		return e.describeRequestQueues()[0].Append(" {cause}", e.queueCauses()[0].Message)
	case e.busy:
		a = describeSagaState(e.current)
	case len(e.Problems) > 0:
		return e.Problems[0]
	case blocked:
		a = describeSagaState(failed)
	case behind >= 0:
		a = unreachableGatewayAlert(e.cluster.Gateways[behind])
	case len(e.differences()) > 0:
		a = alert.New("OutOfSync", "{cause}", append(e.unreachableHostAlerts(), e.differences()...)[0].Message)
	case e.Health.Stopped && len(health.StoppedNotice(e.stored.Desired.Value)) > 0:
		return health.StoppedNotice(e.stored.Desired.Value)[0]
	case e.Health.Dormant > 0 && len(e.describeSleep()) > 0:
		return e.describeSleep()[0].Append(" Traffic: {traffic}.", e.formatAppliedTraffic())
	}
	if e.stored.IsPool() {
		return a.Append(" Active revision: {revision} ({healthy}/{desired} healthy).", e.activeRevision(), e.Health.Healthy, e.Health.Desired())
	}
	return a.Append(" Traffic: {traffic} ({healthy}/{desired} healthy).", e.formatAppliedTraffic(), e.Health.Healthy, e.Health.Desired())
}

// describeSleep explains why a service that may scale to zero is asleep or awake.
func (e *explainer) describeSleep() alert.List {
	if c, ok := planner.SleepCondition(e.stored, e.cluster); ok && e.IsLeader {
		return alert.List{c}
	}
	return nil
}
