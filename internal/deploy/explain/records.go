package explain

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
)

func (e *explainer) describeDesiredState() (out alert.List) {
	if !e.s.Desired.Exists() {
		return e.describeCorruptRecords(service.KindDesired)
	}
	d := e.s.Desired.Value
	by := cmp.Or(d.By, "unknown")
	if d.Deleted {
		out.Add("Deleting", "Generation {generation}: deleted by {by} at {at}.", d.Generation, by, d.At)
		return out
	}
	out.Add("DesiredState", "Generation {generation} was requested by {by} at {at}: run {instances} x `{command}`.",
		d.Generation, by, d.At, d.Instances, service.ShellQuote(d.Template.Command))
	out.Add("DesiredTraffic", "Traffic: {traffic}.", formatTrafficSplit(d.Traffic))
	if now := e.s.EffectiveDesired(); now.Instances != d.Instances || !slices.Equal(now.Traffic, d.Traffic) || !slices.Equal(now.HostNames, d.HostNames) {
		out.Add("PreviousSettings", "Until this is deployed: instances {instances}; traffic {traffic}; host names {host_names}.",
			now.Instances, formatTrafficSplit(now.Traffic), now.AllHostNames())
	}
	if d.Aborted > 0 {
		out.Add("Aborted", "Rollouts up to generation {generation} are aborted.", d.Aborted)
	}
	if d.Template.Handover != "" {
		out.Add("Handover", "The handover mode is {mode}: the old revision stops before the new one starts.", d.Template.Handover)
	}
	return out
}

func (e *explainer) describeCorruptRecords(kind string) (out alert.List) {
	for _, b := range e.s.Corrupt {
		if b.Kind == kind {
			out.Add("UnreadableRecord", "Cannot read {kind} {name} (version {version}): {error}.", kind, b.Name, b.Version, b.Problem)
		}
	}
	return out
}

func formatTrafficSplit(all []service.Target) string {
	var parts []string
	for _, t := range all {
		text := fmt.Sprintf("%s=%d", cmp.Or(t.Revision, service.LatestRevision), t.Percent)
		if t.Tag != "" {
			text += " (tag " + t.Tag + ")"
		}
		parts = append(parts, text)
	}
	return cmp.Or(strings.Join(parts, ", "), service.LatestRevision+"=100")
}

// traffic formats the service's last successfully applied traffic split.
func (e *explainer) traffic() string {
	var all []service.Target
	for _, p := range e.s.Catalog.Value.Traffic {
		all = append(all, service.Target{Revision: p.Revision, Percent: p.Percent, Tag: p.Tag})
	}
	if len(all) == 0 {
		return "none"
	}
	return formatTrafficSplit(all)
}

// describeSagas describes the service's unfinished operations and any failed one that awaits an
// operator. If there are none, it describes the operation that ended last.
func (e *explainer) describeSagas() (out alert.List) {
	if r, failed := e.s.FailedRelease(); failed {
		out = describeSagaSteps(r)
	}
	for _, r := range e.open {
		out = append(out, describeSagaSteps(r)...)
	}
	out = append(out, e.describeCorruptRecords(service.KindSaga)...)
	var last saga.Record
	for _, r := range e.s.Sagas {
		if r.Value.Kind != service.WorkCollect && r.Value.Ended.After(last.Ended) {
			last = r.Value
		}
	}
	if len(out) == 0 && last.ID != "" {
		out = append(out, describeSagaState(last).AndIf(last.Error != "", " Error: {error}.", last.Error))
	}
	for _, s := range e.Stops {
		out.Add("StopPending", "Stopping {instances} ({cause}) waits for {clients}, until {until} at the latest.",
			s.Instances, s.Reason, s.Callers.Text(), s.Until)
	}
	return out
}

func describeSagaSteps(r saga.Record) (out alert.List) {
	out = append(out, describeSagaState(r).AndIf(r.Error != "", " Error: {error}.", r.Error))
	for _, s := range r.Steps {
		if s.State != "" {
			out = append(out, alert.New("Step", "Step {step} {state}", s.Name, s.State).AndIf(s.Text != "", ": {result}", s.Text))
		}
	}
	if p := r.Effects["published"]; p != "" {
		out.Add("AttemptPublished", "This attempt published {routes}.", p)
	}
	if len(r.LastLines) > 0 {
		out.Add("LastLogs", "Last log lines: {lines}", strings.Join(r.LastLines, " / "))
	}
	return out
}

func describeSagaState(r saga.Record) alert.Alert {
	state := func(reason alert.Reason, template string, values ...any) alert.Alert {
		return alert.New(reason, "The {kind} operation", r.Kind).AndIf(r.Subject != "", " for {revision}", r.Subject).
			And(" (generation {generation}, attempt {attempt}) ", r.Generation, r.Attempt).And(template, values...)
	}
	switch {
	case r.PauseReason != "":
		return state("OperationPaused", "is on hold: {cause}.", r.PauseReason)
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

// describeCatalog describes the service's last successfully applied state.
func (e *explainer) describeCatalog() (out alert.List) {
	if !e.s.Catalog.Exists() {
		return e.describeCorruptRecords(service.KindCatalog)
	}
	c := e.s.Catalog.Value
	out.Add("Applied", "Generation {generation} is in effect. Traffic: {traffic}. Last successful revision: {latest}.",
		c.ObservedGeneration, e.traffic(), cmp.Or(c.Latest, "none"))
	if c.ObservedGeneration == 0 {
		out[0].Message = "No rollout has completed yet."
	}
	return out
}

func (e *explainer) describePublishedRoutes() (out alert.List) {
	r := e.s.Routes
	if !r.Exists() {
		return e.describeCorruptRecords(service.KindRoutes)
	}
	out = append(out, alert.New("RoutesPublished", "Published in route version {table}: {routes}", r.Version, service.PlanText(r.Value.Plan)).
		AndIf(r.Value.Reason != "", " ({cause})", r.Value.Reason))
	for _, p := range r.Value.Earlier {
		out.Add("PreviousRoutes", "Previously, from route version {table}: {routes}", p.Sequence, service.PlanText(p.Plan))
	}
	return out
}
