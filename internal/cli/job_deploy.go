package cli

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

type jobDeployCmd struct {
	Name    string   `arg:"" noun:"job" help:"Name of the job. Must be a DNS label."`
	Command []string `arg:"" optional:"" help:"Command and arguments of each task, after --. With an image, the arguments of its entrypoint. Without an image or a source directory, a command containing a slash is uploaded from this machine. A task reads its number from $$FAIRLEAD_TASK_INDEX, and succeeds by exiting with 0. Optional for an existing job."`

	Program     programFlags     `embed:"" group:"Program"`
	Environment environmentFlags `embed:"" group:"Environment"`

	Tasks       *int32         `group:"Tasks" placeholder:"N" help:"Number of tasks in a run. Default: 1."`
	Parallelism *int32         `group:"Tasks" placeholder:"N" help:"Maximum number of tasks that run at once. Default (0): up to 100."`
	MaxRetries  *int32         `group:"Tasks" placeholder:"N" help:"Number of times that a failed task is retried. Default: 3."`
	TaskTimeout *time.Duration `group:"Tasks" placeholder:"DURATION" help:"Time limit of each attempt. Default: 10m."`
	GracePeriod *time.Duration `group:"Tasks" placeholder:"DURATION" help:"Time from SIGTERM to SIGKILL when a task times out or is cancelled. Default: 10s."`

	Limits   limitFlags    `embed:"" group:"Limits"`
	Schedule scheduleFlags `embed:"" group:"Schedule"`

	Application applicationFlags `embed:"" group:"Application"`
	RunOnDeploy *bool            `group:"Application" negatable:"" help:"Start a run whenever the template changes. Dependent workloads wait for its success."`

	Queue        *string  `group:"Job" enum:"shared,per-run" placeholder:"MODE" help:"shared (default): runs take turns. per-run: they may overlap."`
	HistoryLimit *int32   `group:"Job" placeholder:"N" help:"Number of finished runs to keep. Default: 20."`
	Label        []string `group:"Job" sep:"none" placeholder:"K=V" help:"Set a label of the job; K- removes it. May be repeated."`
	Start        bool     `name:"run" group:"Job" help:"Also run the job; exit 1 unless the run succeeds."`
	Wait         waitFlag `group:"Job" xor:"wait" help:"The same as --run. A duration after the flag limits the wait."`
	NoWait       bool     `group:"Job" xor:"wait" help:"Return without waiting for a run."`
}

// jobDeletionWait limits how long a deploy waits for the deletion of a job with the same name.
const jobDeletionWait = 2 * time.Minute

// Run uploads the program and stores the job. The change is rejected if someone else has changed the
// job since Run read its settings.
func (cmd *jobDeployCmd) Run(c *invocation) error {
	if err := cmd.checkFlags(c); err != nil {
		return err
	}
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	base, err := c.findJob(cl, cmd.Name)
	if base.GetDeleting() {
		fmt.Fprintf(c.env.Stderr, "waiting for the deletion of job %s to finish\n", cmd.Name)
	}
	for end := time.Now().Add(jobDeletionWait); base.GetDeleting() && time.Now().Before(end) && retry.Sleep(c.ctx, time.Second/4); {
		base, err = c.findJob(cl, cmd.Name)
	}
	if err != nil {
		return err
	}
	if t := base.GetLastSuccessfulTemplate(); t != nil {
		fmt.Fprintf(c.env.Stderr, "The last release of %s has not succeeded. Starting from the template that its runs use.\n", cmd.Name)
		base.Spec.Template = t
	}
	cmd.Limits.Runtime = cmp.Or(cmd.Limits.Runtime, c.inheritedRuntime(cl, base.GetSpec().GetTemplate()))
	req := &fairleadv1.DeployJobRequest{Job: cmd.Name, ExpectedGeneration: base.GetGeneration()}
	err = c.buildAndUpload(cl, &cmd.Program, func(source string) (_ *fairleadv1.Template, executable *artifact, err error) {
		req.Spec, executable, err = cmd.buildSpec(base.GetSpec(), source)
		return req.GetSpec().GetTemplate(), executable, err
	})
	if err != nil {
		return err
	}
	if err := cmd.Environment.checkSecretEnv(c, cl, base.GetSpec().GetTemplate(), req.GetSpec().GetTemplate()); err != nil {
		return err
	}
	c.warnOfRuntime(cmd.Name, req.GetSpec().GetTemplate(), base.GetSpec().GetTemplate())
	if err := c.useImages(cl, nil, false, jobImageUser(req, base)); err != nil {
		return err
	}
	resp, err := cl.jobs.DeployJob(c.ctx, req)
	if err != nil {
		return apiError(err)
	}
	m := jobMember(resp.GetJob())
	if !cmd.Start && !cmd.Wait.set {
		m.unchanged = resp.GetUnchanged()
		err := printDeployedJob(c, resp)
		return cmp.Or(err, c.applyExitError(true, c.awaitJobDeployment(cl, m, waitFlags{NoWait: cmd.NoWait})))
	}
	if c.out.isTable() { // otherwise the run is the only document on standard output
		sanitizeFields(resp)
		c.out.line("%s", deployedJobText(resp))
	}
	// A run that started now would use the previous template, or repeat the run on deploy.
	if changed := !proto.Equal(m.template, base.GetSpec().GetTemplate()); changed || deploymentCondition(m.job) != nil {
		if err := c.awaitJobDeployment(cl, m, waitFlags{Wait: cmd.Wait, NoWait: cmd.NoWait && !m.isPassive()}); err != nil || !m.isPassive() {
			return c.applyExitError(true, err)
		}
	}
	return c.applyExitError(true, (&jobRunCmd{jobName: jobName{cmd.Name}, Wait: cmd.Wait, NoWait: cmd.NoWait}).Run(c, cl))
}

func (cmd *jobDeployCmd) checkFlags(c *invocation) error {
	switch {
	case len(cmd.Command) > 0 && !slices.Contains(c.env.Args, "--"):
		return naming.Invalidf(fmt.Sprintf("fairlead job deploy %s -- %s", cmd.Name, workload.ShellQuote(cmd.Command)),
			"the command must come after --")
	case cmd.HistoryLimit != nil && *cmd.HistoryLimit < 1:
		return naming.Invalidf("set --history-limit to 1 or more", "invalid history limit %d", *cmd.HistoryLimit)
	}
	return cmp.Or(naming.CheckServiceName(cmd.Name), checkTaskFlags(cmd.Tasks, cmd.TaskTimeout),
		checkLabelFlags(cmd.Label, "--schedule or --queue"))
}

// checkTaskFlags rejects explicit zeros, which the API would take for the defaults.
func checkTaskFlags(tasks *int32, timeout *time.Duration) error {
	switch {
	case tasks != nil && *tasks < 1:
		return naming.Invalidf("set --tasks to 1 or more", "invalid task count %d", *tasks)
	case timeout != nil && *timeout <= 0:
		return naming.Invalidf("every task has a time limit; use a duration such as 10m or 24h", "invalid task timeout %s", *timeout)
	}
	return nil
}

// buildSpec applies the flags to base, which is nil for a new job. source is the digest of --source. It
// also returns the executable to upload, if any.
func (cmd *jobDeployCmd) buildSpec(base *fairleadv1.JobSpec, source string) (*fairleadv1.JobSpec, *artifact, error) {
	spec := cmp.Or(proto.CloneOf(base), &fairleadv1.JobSpec{})
	setIfGiven(&spec.Tasks, cmd.Tasks)
	setIfGiven(&spec.Parallelism, cmd.Parallelism)
	setIfGiven(&spec.QueueMode, cmd.Queue)
	setIfGiven(&spec.HistoryLimit, cmd.HistoryLimit)
	setIfGiven(&spec.RunOnDeploy, cmd.RunOnDeploy)
	spec.DependsOn = cmd.Application.dependencies(spec.GetDependsOn())
	spec.MaxRetries = cmp.Or(cmd.MaxRetries, spec.MaxRetries)
	if cmd.TaskTimeout != nil {
		spec.TaskTimeout = durationpb.New(*cmd.TaskTimeout)
	}
	spec.Labels = map[string]string{}
	maps.Copy(spec.Labels, base.GetLabels())

	t := templatepb.TemplateFromProto(spec.GetTemplate())
	t.Kind = workload.JobWorkload
	setIfGiven(&t.GracePeriod, cmd.GracePeriod)
	setIfGiven(&t.Application, cmd.Application.App)
	err := cmp.Or(editMap(spec.Labels, "--label", cmd.Label), cmd.Schedule.apply(spec),
		cmd.Program.apply(&t, cmd.Command, source), cmd.Environment.apply(&t), cmd.Limits.apply(&t))
	if err != nil {
		return nil, nil, err
	}
	executable, err := resolveLocalFiles(&t, cmd.Command)
	spec.Template = templatepb.TemplateProto(t)
	return spec, executable, cmp.Or(err, workloadpb.JobSpecFromProto(spec).Validate())
}

type scheduleFlags struct {
	Cron     *string `name:"schedule" placeholder:"CRON" help:"Five cron fields such as '0 3 * * *', or @hourly, @daily or '@every 90s'. Empty removes it."`
	TimeZone *string `placeholder:"ZONE" help:"Time zone of the schedule, such as Europe/Berlin. Default: UTC."`
	Overlap  *string `enum:"skip,wait,replace,allow" placeholder:"POLICY" help:"What to do if a run is due while another is unfinished: skip it, wait, replace the other, or allow both, which needs --queue per-run. Default: skip."`
	CatchUp  *string `enum:"latest,none,all" placeholder:"POLICY" help:"Which times missed during an outage get a run: latest, none or all. Default: latest."`
}

func (f scheduleFlags) apply(spec *fairleadv1.JobSpec) error {
	s := cmp.Or(spec.GetSchedule(), &fairleadv1.JobSchedule{})
	if setIfGiven(&s.Cron, f.Cron); s.GetCron() == "" {
		if spec.Schedule = nil; cmp.Or(f.TimeZone, f.Overlap, f.CatchUp) != nil {
			return naming.Invalidf("add a schedule, such as --schedule '0 3 * * *'", "--time-zone, --overlap and --catch-up need a schedule")
		}
		return nil
	}
	setIfGiven(&s.TimeZone, f.TimeZone)
	setIfGiven(&s.Overlap, f.Overlap)
	setIfGiven(&s.CatchUp, f.CatchUp)
	spec.Schedule = s
	return nil
}

func printDeployedJob(inv *invocation, resp *fairleadv1.DeployJobResponse) error {
	redactJob(resp.GetJob())
	return printMessage(inv.out, resp, func(m *fairleadv1.DeployJobResponse) {
		inv.out.line("%s", deployedJobText(m))
		switch job := m.GetJob(); {
		case deploymentCondition(job) != nil:
			inv.out.line("%s", deploymentCondition(job).GetMessage())
		case job.GetSpec().GetRunOnDeploy() && job.GetSpec().GetSchedule() == nil:
		case job.GetSpec().GetSchedule() == nil:
			inv.out.line("To run it: fairlead job run %s", job.GetName())
		case job.GetSpec().GetSchedule().GetSuspended():
			inv.out.line("Its schedule is suspended. To resume: fairlead job resume %s", job.GetName())
		default:
			inv.out.line("Next run: %s", nextRunText(job))
		}
	})
}

func deployedJobText(m *fairleadv1.DeployJobResponse) string {
	if m.GetUnchanged() {
		return fmt.Sprintf("job %s is already up to date", m.GetJob().GetName())
	}
	return fmt.Sprintf("job %s deployed (generation %d)", m.GetJob().GetName(), m.GetJob().GetGeneration())
}
