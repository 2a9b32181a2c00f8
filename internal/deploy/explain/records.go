package explain

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/volume"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// describeDesiredState returns report lines on the requested settings and who requested them.
func (e *explainer) describeDesiredState() (out alert.List) {
	if !e.stored.Desired.Exists() {
		return e.corruptRecordAlerts(service.KindDesired.Name)
	}
	d := e.stored.Desired.Value
	by := cmp.Or(d.By, "unknown")
	if d.Deleted {
		out.Add("Deleting", "Generation {generation}: deleted by {by} at {at}.", d.Generation, by, d.At)
		return out
	}
	out.Add("DesiredState", "Generation {generation} was requested by {by} at {at}: run {instances} x `{command}`.",
		d.Generation, by, d.At, describeCount(d), describeProgram(d.Template))
	if !d.IsPool() {
		out.Add("DesiredTraffic", "Requested traffic split, in percent: {traffic}.", formatTrafficSplit(d.Traffic))
	}
	if now := e.stored.EffectiveDesired(); d.IsPool() {
		if describeCount(now) != describeCount(d) {
			out.Add("PreviousSettings", "The previous instance count, {instances}, applies until this is deployed.", describeCount(now))
		}
	} else if describeCount(now) != describeCount(d) || !slices.Equal(now.Traffic, d.Traffic) || !slices.Equal(now.HostNames, d.HostNames) {
		out.Add("PreviousSettings", "The previous settings apply until this is deployed: instances {instances}; traffic {traffic}; host names {host_names}.",
			describeCount(now), formatTrafficSplit(now.Traffic), now.AllHostNames())
	}
	if d.AbortHolds() {
		out.Add("Aborted", "Rollouts up to generation {generation} are aborted.", d.AbortedGeneration)
	}
	if t := d.Template; len(t.ReleaseCommand) > 0 {
		out.Add("ReleaseCommand", "Each new revision first runs `{command}`, for at most {timeout}.",
			workload.DescribeCommand(t.ReleaseCommand), t.EffectiveReleaseTimeout())
	}
	if d.Template.Handover != "" {
		out.Add("Handover", "The handover mode is {mode}: the old revision stops before the new one starts.", d.Template.Handover)
	}
	return out
}

// describeCount returns the fixed instance count or the autoscaling range.
func describeCount(d service.Desired) string {
	if d.Autoscaling.Enabled() {
		return d.Autoscaling.String()
	}
	return fmt.Sprint(d.Instances)
}

// describeProgram returns the template's pinned image, if any, followed by its command.
func describeProgram(t workload.Template) string {
	return strings.TrimSpace(t.Container.PinnedImage() + " " + workload.DescribeCommand(slices.Concat(t.Command, t.Container.Args)))
}

func (e *explainer) corruptRecordAlerts(kind string) (out alert.List) {
	for _, b := range e.stored.Corrupt {
		if b.Kind == kind {
			out.Add(condition.UnreadableRecord.Reason, "Cannot read {kind} {name} (version {version}): {error}.", kind, b.Name, b.Version, b.Problem)
		}
	}
	return out
}

func formatTrafficSplit(targets []service.Target) string {
	var parts []string
	for _, t := range targets {
		text := fmt.Sprintf("%s=%d", cmp.Or(t.Revision, service.LatestRevision), t.Percent)
		if t.Tag != "" {
			text += " (tag " + t.Tag + ")"
		}
		parts = append(parts, text)
	}
	return cmp.Or(strings.Join(parts, ", "), service.LatestRevision+"=100")
}

// formatAppliedTraffic formats the traffic split of the service's last successful rollout.
func (e *explainer) formatAppliedTraffic() string {
	var targets []service.Target
	for _, p := range e.stored.Catalog.Value.Traffic {
		targets = append(targets, service.Target{Revision: p.Revision, Percent: p.Percent, Tag: p.Tag})
	}
	if len(targets) == 0 {
		return "none"
	}
	return formatTrafficSplit(targets)
}

// describeSagas returns the report's "rollout" section: unfinished sagas, a failed release and pending
// instance stops. If no saga is unfinished or failed, it shows the one that ended last.
func (e *explainer) describeSagas() (out alert.List) {
	if r, failed := e.stored.Operations().FailedRelease(); failed {
		out = e.sagaStepLines(r)
	}
	for _, r := range e.openSagas {
		out = append(out, e.sagaStepLines(r)...)
	}
	out = append(out, e.corruptRecordAlerts(service.KindSaga.Name)...)
	var last saga.Record
	for _, r := range e.stored.Sagas {
		if r.Value.Kind != service.WorkCollect && !r.Value.Ended.IsZero() && r.Value.Compare(last) > 0 {
			last = r.Value
		}
	}
	if len(out) == 0 && last.ID != "" {
		out = append(out, describeSagaState(last).
			AppendIf(last.Error != "" && !e.isRollbackMessage(last.Error), " Error: {error}.", strings.TrimSuffix(last.Error, ".")))
	}
	for _, s := range e.PendingStops {
		out.Add("StopPending", "Before stopping {instances} ({cause}), the control plane waits for {clients}, until {until} at the latest.",
			s.Instances, s.Reason, s.Callers.Text(), s.Until)
	}
	return out
}

func (e *explainer) sagaStepLines(r saga.Record) (out alert.List) {
	out = append(out, describeSagaState(r).
		AppendIf(r.Error != "" && !e.isRollbackMessage(r.Error), " Error: {error}.", strings.TrimSuffix(r.Error, ".")))
	for _, s := range r.Steps {
		if s.Text = cmp.Or(s.Waiting, s.Text); s.State == "running" && s.Text == "" && r.PauseReason == "" {
			s.Text = e.stepActivity(s.Name)
		}
		if s.State != "" {
			out = append(out, alert.New("Step", "Step {step} {state}", s.Name, s.State).AppendIf(s.Text != "", ": {result}", s.Text))
		}
	}
	if p := r.Effects["published"]; p != "" {
		out.Add("AttemptPublished", "This operation published new routes for gateways to apply: {routes}.", p)
	}
	for _, line := range r.LastLines {
		out.Add("LastLogs", "Instance log: {lines}", line)
	}
	return out
}

// stepActivity describes what a running step is doing, or returns "" if its name is enough.
func (e *explainer) stepActivity(step string) string {
	onHosts := e.stored.Desired.Value.Template.KubernetesRuntime() == ""
	if err := placement.CheckCapacity(e.cluster); err != nil && e.IsLeader && onHosts && (step == "install" || step == "place") {
		return "waiting because " + err.Error()
	}
	const acks, ready = "waiting for gateways to apply the route change", "waiting for instances to become ready"
	return map[string]string{"install": "fetching the program or image on hosts", "ready": ready, "routes": acks, "publish": acks}[step]
}

func describeSagaState(r saga.Record) alert.Alert {
	state := func(reason alert.Reason, template string, values ...any) alert.Alert {
		return alert.New(reason, "The {kind} operation", r.Kind).AppendIf(r.Subject != "", " for {revision}", r.Subject).
			Append(" (generation {generation}, attempt {attempt}) ", r.Generation, r.Attempt).Append(template, values...)
	}
	switch {
	case r.PauseReason != "":
		return state("OperationPaused", "is on hold: {cause}.", r.PauseReason)
	case r.WaitingFor() != "":
		return state("OperationWaiting", "is at step {step}: {cause}.", r.CurrentStep(), strings.TrimSuffix(r.WaitingFor(), "."))
	case r.State == saga.Failed:
		return state("OperationFailed", "failed at step {step} ({code}) and will not be retried.", r.FailedStep, r.Code)
	case r.State == saga.Waiting:
		return state("RetryScheduled", "failed at step {step}. Next retry: {retry_at}.", r.FailedStep, r.RetryAt)
	case r.State == saga.Compensating:
		return state("RollingBack", "failed at step {step} and is rolling back.", r.FailedStep)
	case r.State == saga.Parked:
		return state("OperationParked", "cannot continue without an operator.")
	case !r.Open():
		return state("OperationEnded", "ended at {at}: {state}.", r.Ended, r.State)
	}
	return state("OperationRunning", "is at step {step}.", cmp.Or(r.CurrentStep(), "end"))
}

// describeCatalog returns the report lines for the catalog: the generation and traffic in effect.
func (e *explainer) describeCatalog() (out alert.List) {
	if !e.stored.Catalog.Exists() {
		return e.corruptRecordAlerts(service.KindCatalog.Name)
	}
	c := e.stored.Catalog.Value
	out.Add("Applied", "Generation {generation} is in effect. Traffic: {traffic}. Last successful revision: {latest}.",
		c.ObservedGeneration, e.formatAppliedTraffic(), cmp.Or(c.Latest, "none"))
	if e.stored.IsPool() {
		out[0] = alert.New("Applied", "Generation {generation} is in effect. Active revision: {latest}.", c.ObservedGeneration, e.activeRevision())
	}
	if c.ObservedGeneration == 0 {
		out[0].Message = "No rollout has completed yet."
	}
	return out
}

// describePublishedRoutes returns report lines that list the service's current and earlier routes.
func (e *explainer) describePublishedRoutes() (out alert.List) {
	r := e.stored.Routes
	if !r.Exists() {
		return e.corruptRecordAlerts(service.KindRoutes.Name)
	}
	out = append(out, alert.New("RoutesPublished", "Current routes (version {table}): {routes}", r.Version, service.RouteText(r.Value.Current)).
		AppendIf(r.Value.Reason != "", " ({cause})", r.Value.Reason))
	for _, p := range r.Value.Earlier {
		out.Add("PreviousRoutes", "Earlier routes (version {table}): {routes}", p.Sequence, service.RouteText(p.Route))
	}
	return out
}

// describeRevisions returns the report's "revisions" section.
func (e *explainer) describeRevisions() (out alert.List) {
	for _, doc := range e.stored.Revisions {
		out = append(out, e.describeRetention(doc.Value)...)
		if r := doc.Value; r.Template.IsContainer() && len(r.Slots) > 0 {
			out.Add("RevisionImage", "{revision} runs the image {image}.", r.Name, r.Template.Container.PinnedImage())
			for _, s := range r.Template.Sidecars {
				out.Add("RevisionSidecar", "{revision} also runs the container {container}, from the image {image}.",
					r.Name, s.Name, s.Container.PinnedImage())
			}
		}
		if r := doc.Value; len(r.Slots) > 0 {
			for _, v := range r.Template.AllVolumes() {
				host, problem := volume.HostOf(e.cluster, v.Name), volume.Problem(e.cluster, v.Name)
				lost := problem == volume.DataMissing || problem == volume.HostRetired
				out = append(out, alert.New("RevisionVolume", "{revision} runs only on hosts with the volume that it mounts at {path}: {volume}.",
					r.Name, v.Path, v.Source()).
					AppendIf(v.SingleWriter(), " It allows one writer, so the handover is exclusive.").
					AppendIf(host != "" && !lost, " Its data is on host {host}.", host).
					AppendIf(problem == volume.CopyConflict, " It may be outdated: {advice}.", volume.LostDataHint(e.cluster, v.Name)).
					AppendIf(lost, " Its data was on host {host}, and is gone: {advice}.", host, volume.LostDataHint(e.cluster, v.Name)))
			}
		}
	}
	return out
}

// describeRetention explains why the revision has not been cleaned up, and when it will be.
func (e *explainer) describeRetention(r service.Revision) (out alert.List) {
	add := func(reason alert.Reason, template string, values ...any) {
		a := alert.New(reason, "{revision} ({state}) ", r.Name, e.stored.Catalog.Value.RevisionState(r))
		out = append(out, a.Append(template, values...))
	}
	switch c := e.stored.Catalog.Value; {
	case c.Serves(r.Name) && e.stored.IsPool():
		add("Active", "is the active revision.")
	case c.Serves(r.Name):
		add("HasTraffic", "is assigned traffic.")
		out[0].Details["grace"] = service.CollectAfter.String()
	case c.Referenced(r.Name):
		add("Referenced", "is retained while it is tagged or the latest revision.")
	case c.Warm == r.Name:
		add("Warm", "keeps running until {until}, for a fast rollback and for any sessions that it still has.", c.WarmUntil)
	case e.stored.RetentionReason(r) != "":
		add("InRollout", "is retained because {cause}.", e.stored.RetentionReason(r))
	}
	published := service.RoutesTo(e.stored.Routes.Value.Current, r.Name)
	if cause, reached := e.reach.MayRouteToRevision(r.Name); reached && (!published || e.reach.All || len(out) == 0) {
		add("Routable", "cannot be stopped yet because {cause}.", cause)
	}
	if p := e.stored.Routing().StaleCallers(r.Name, e.cluster); !p.Empty() && !published {
		add("InClientViews", "may still be used by {clients}.", p.Text())
		out[len(out)-1] = out[len(out)-1].AppendIf(p.RemainingWait > 0, " The wait ends within {timeout}.", p.RemainingWait)
	}
	switch {
	case len(out) > 0:
	case r.State == service.RevisionRetired && len(r.Slots)+len(r.Leaving) == 0:
		add("Retired", "has no instances. The newest {limit} retired revisions are retained.", service.MaxRetiredRevisions)
	default:
		add("Unreferenced", "will be retired once it has been unused for {grace}.", e.stored.CollectDelay())
	}
	if r.State == service.RevisionFailed && r.Reason != "" && !e.isRollbackMessage(r.Reason) {
		add("RevisionFailed", "error: {error}.", strings.TrimSuffix(r.Reason, "."))
	}
	return out
}

// activeRevision returns the name of the revision that does a pool's work, or "none".
func (e *explainer) activeRevision() string {
	return cmp.Or(service.Primary(e.stored.Catalog.Value.Traffic), "none")
}

// describePoolQueue reports which of a pool's running revisions may lease tasks.
func (e *explainer) describePoolQueue() (out alert.List) {
	for _, doc := range e.stored.Revisions {
		switch r := doc.Value; {
		case r.Template.Queue == "":
		case e.stored.Catalog.Value.Serves(r.Name):
			out.Add("MayLease", "{revision} leases tasks from queue {queue}. For its backlog, run `fairlead status queue/{queue}`.", r.Name, r.Template.Queue)
		case len(r.Slots)+len(r.Leaving) > 0:
			out.Add("MayNotLease", "{revision} is not the active revision, so it gets no new tasks from queue {queue}.", r.Name, r.Template.Queue)
		}
	}
	return out
}
