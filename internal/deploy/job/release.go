package job

import (
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Stage is the progress of a job's template. Until it is [InEffect], runs use the one before, except for the run
// on deploy.
type Stage string

const (
	InEffect     Stage = ""
	StageWaiting Stage = "waiting" // for other workloads of the application
	StageDue     Stage = "due"     // the run on deploy has yet to be created
	StageRunning Stage = "running"
	StageFailed  Stage = "failed"
)

// Reasons of a job's [Deployment.Cause]. It may also be [service.FailureDependency] or [service.FailureRelease].
const (
	ReasonWaitingForRelease alert.Reason = "WaitingForRelease"
	ReasonRunningOnDeploy   alert.Reason = "RunningOnDeploy"
	ReasonDeployRunFailed   alert.Reason = "DeployRunFailed"
)

// IsDeployFailure reports whether a job's condition says that its template has failed.
func IsDeployFailure(r alert.Reason) bool {
	return r == ReasonDeployRunFailed || r == alert.Reason(service.FailureDependency) || r == alert.Reason(service.FailureRelease)
}

// Details of [Job.Condition] that describe the template that runs still use.
const (
	DetailProgram = "program" // its [workload.Template.Program]
	// DetailEquivalent is its image's digest, if it was requested with the same settings as the new one.
	DetailEquivalent = "equivalent"
)

// Condition explains why the job's template is not in effect.
func (j Job) Condition() alert.Alert {
	if j.AwaitsFirstTemplate() {
		return j.Deployment.Cause.AppendIf(j.Spec.Schedule.Cron != "", " The schedule starts no runs until then.")
	}
	a, t := j.Deployment.Cause.Append(" Other runs use the previous template."), j.EffectiveSpec().Template
	if kept := t.AccessBeyond(j.Spec.Template); len(kept) > 0 {
		a = a.Append(" They still run {access}.", strings.Join(kept, " and "))
	}
	if a.Details[DetailProgram] = t.Program(); t.Equivalent(j.Spec.Template) {
		a.Details[DetailEquivalent] = t.Container.Digest
	}
	return a
}

// maxEarlier is the number of releases that a job can be rolled back.
const maxEarlier = 5

// Deployment is the state of a job's template. Only a job that belongs to an application, or runs on deploy, has one.
type Deployment struct {
	Release service.Release `json:"release,omitzero"`
	Stage   Stage           `json:"stage,omitempty"`
	Cause   alert.Alert     `json:"cause,omitzero"` // explains Stage
	// Digest is that of the template, and Succeeded that of the last one whose run on deploy succeeded.
	Digest    string `json:"digest,omitempty"`
	Succeeded string `json:"succeeded,omitempty"`
	// Earlier lists the other templates that have been in effect, newest first.
	Earlier []EarlierTemplate `json:"earlier,omitempty"`
	// KeptRelease is as in [service.Desired].
	KeptRelease int32 `json:"keptRelease,omitempty"`
}

// EarlierTemplate is a template that a job can return to.
type EarlierTemplate struct {
	Template workload.Template `json:"template"`
	Release  service.Release   `json:"release,omitzero"`
}

// EffectiveSpec returns the spec of scheduled and requested runs.
func (j Job) EffectiveSpec() Spec {
	if d := j.Deployment; d.Stage != InEffect && len(d.Earlier) > 0 {
		j.Spec.Template = d.Earlier[0].Template
	}
	return j.Spec
}

// FailedWithRelease reports whether the job has stayed with its previous template because another workload failed.
func (j Job) FailedWithRelease() bool {
	d := j.Deployment
	return d.Stage == StageFailed && d.Cause.Reason != ReasonDeployRunFailed && len(d.Earlier) > 0
}

// AwaitsFirstTemplate reports whether no template of the job has been in effect yet.
func (j Job) AwaitsFirstTemplate() bool {
	return j.Deployment.Stage != InEffect && len(j.Deployment.Earlier) == 0
}

// Deploy is like [Job.WithSpec] for a request that may change the template, whose digest is given. It resumes a
// template that has failed.
func (j Job) Deploy(spec Spec, digest string, author service.Author) Job {
	next, changed := j.WithSpec(spec, author), !j.Spec.Template.Equal(spec.Template)
	switch d := &next.Deployment; {
	case spec.Template.Application == "" && !spec.RunOnDeploy:
		*d = Deployment{}
	case !changed && d.Stage != StageFailed:
	case d.Stage != InEffect && len(d.Earlier) > 0 && d.Earlier[0].Template.Equal(spec.Template):
		next = next.returnTo(0, digest)
		next.Deployment.Release.Rollback = true // what waited for the withdrawn template must not go ahead
	default:
		if d.Stage == InEffect && j.Generation > 0 {
			d.Earlier = slices.Concat([]EarlierTemplate{{j.Spec.Template, d.Release.Identity()}}, d.Earlier[:min(len(d.Earlier), maxEarlier-1)])
		}
		if d.Release, d.Stage, d.Cause, d.Digest = (service.Release{}), StageWaiting, (alert.Alert{}), digest; spec.Template.Application == "" {
			next, _ = next.Obey(service.Hold{})
		}
	}
	return next
}

// returnTo puts Earlier[i] into effect, without a run.
func (j Job) returnTo(i int, digest string) Job {
	d := &j.Deployment
	j.Spec.Template = d.Earlier[i].Template
	d.Release, d.Stage, d.Cause, d.Digest, d.Earlier = d.Earlier[i].Release, InEffect, alert.Alert{}, digest, d.Earlier[i+1:]
	return j
}

// earlierIndex converts an index of the job's [service.Member.History] to one of Earlier.
func (j Job) earlierIndex(back int) int {
	if j.Deployment.Stage == InEffect {
		return back - 1
	}
	return back
}

// Undo returns the job's record after its part in a rollback of its application. digest is that of the template
// to which it returns.
func (j Job) Undo(u service.Undo, digest string, author service.Author) Job {
	if u.KeptReason == "" {
		j = j.returnTo(j.earlierIndex(u.Back), digest)
		if len(u.Renewal.Secrets) > 0 {
			j.Spec.Template = u.Renewal.Template
		}
		j.Deployment.Release.Rollback = true
		return j.WithSpec(j.Spec, author)
	}
	if j.Deployment.KeptRelease = u.Undone; j.Deployment.Stage == StageWaiting {
		j, _ = j.Obey(service.Hold{Code: service.FailureRelease, Cause: "its release was rolled back"})
	}
	return j
}

// Retry returns the next generation of a job whose template has failed.
func (j Job) Retry(author service.Author) (Job, error) {
	if j.Deployment.Stage != StageFailed {
		return j, naming.Invalidf("to start a run, use: fairlead job run "+j.Name, "job %s has no failed deploy to retry", j.Name)
	}
	return j.Deploy(j.Spec, j.Deployment.Digest, author), j.CheckNotDeleted()
}

// Obey returns the job as h requires it, and whether that differs.
func (j Job) Obey(h service.Hold) (_ Job, changed bool) {
	d := &j.Deployment
	stage, message := d.Stage, d.Cause.Message
	if h.Back > 0 {
		d.Earlier = d.Earlier[j.earlierIndex(h.Back):]
	}
	switch {
	case d.Stage == StageFailed:
	case h.Code != "":
		d.Stage, d.Cause = StageFailed, alert.New(alert.Reason(h.Code), "The job's new template is not in effect: {cause}. "+
			"Deploy a fix, or run `fairlead retry {job}`.", h.Cause, j.Name)
	case d.Stage != StageWaiting:
	case h.Waiting != "":
		d.Cause = alert.New(ReasonWaitingForRelease, "The job's new template is {cause}.", h.Waiting)
	case j.Spec.RunOnDeploy:
		d.Stage, d.Cause = StageDue, alert.New(ReasonRunningOnDeploy, "The job is about to run with its new template.")
	default:
		d.Stage, d.Cause = InEffect, alert.Alert{}
	}
	return j, h.Back > 0 || d.Stage != stage || d.Cause.Message != message
}

// WithDeployRun returns the job after the creation of r, its run on deploy.
func (j Job) WithDeployRun(r Run) Job {
	j.Deployment.Stage = StageRunning
	j.Deployment.Cause = alert.New(ReasonRunningOnDeploy, "Run {run} must succeed for the job's new template to take effect.", r.Name)
	return j
}

// WithResult returns the job after r, a run on deploy, has finished. A success counts even if the template has
// been withdrawn meanwhile.
func (j Job) WithResult(r Run) Job {
	d := &j.Deployment
	if r.Result == Succeeded {
		d.Succeeded = r.DeployDigest
	}
	switch {
	case d.Stage != StageRunning:
	case r.Result == Succeeded:
		d.Stage, d.Cause = InEffect, alert.Alert{}
	default:
		d.Stage, d.Cause = StageFailed, alert.New(ReasonDeployRunFailed, "Run {run} did not succeed, so the job's new template is not in effect. "+
			"Check `fairlead logs {run}`, then deploy a fix, or run `fairlead retry {job}`.", r.Name, j.Name)
	}
	return j
}

var memberStates = map[Stage]service.MemberState{
	InEffect: service.MemberSucceeded, StageWaiting: service.MemberWaiting, StageDue: service.MemberRunning,
	StageRunning: service.MemberRunning, StageFailed: service.MemberFailed,
}

// Member returns the state of the job within its application. version is that of its record.
func (j Job) Member(version uint64) *service.Member {
	d := j.Deployment
	m := &service.Member{
		Name: j.Name, Generation: j.Generation, Version: version, Template: &j.Spec.Template, DependsOn: j.Spec.DependsOn,
		Release: d.Release, State: memberStates[d.Stage], Kept: d.KeptRelease, LastRelease: max(d.Release.Number, d.KeptRelease),
		CommandDone: d.Succeeded == d.Digest, Passive: !j.Spec.RunOnDeploy,
	}
	if d.Stage == InEffect {
		m.History = []service.Version{{Release: d.Release.Identity(), Template: m.Template}}
	}
	for i := range d.Earlier {
		m.History = append(m.History, service.Version{Release: d.Earlier[i].Release, Template: &d.Earlier[i].Template})
	}
	if d.Stage == StageFailed && !m.Passive && d.Cause.Reason != alert.Reason(service.FailureRelease) {
		m.Abandoned = []service.Release{d.Release.Identity()}
	}
	return m
}
