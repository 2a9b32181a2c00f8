package cli

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
)

// appliedMembers returns the workloads of an accepted request.
func appliedMembers(req *pb.ApplyResourcesRequest, resp *pb.ApplyResourcesResponse) (all []member) {
	for i, d := range req.GetDeploys() {
		m := member{name: d.GetService(), template: d.GetTemplate(), deployed: resp.GetDeploys()[i]}
		m.dependsOn, _ = service.NormalizeDependencies(m.name, m.template.GetApplication(), d.GetDependsOn()) // the server has accepted them
		all = append(all, m)
	}
	for _, j := range resp.GetJobs() {
		m := jobMember(j.GetJob())
		m.unchanged = j.GetUnchanged()
		all = append(all, m)
	}
	return all
}

// inReleaseOrder sorts workloads so that each follows those that it may wait for.
func inReleaseOrder(all []member) (sorted []member) {
	visited := map[string]bool{}
	var visit func(match func(member) bool)
	visit = func(match func(member) bool) {
		for _, m := range all {
			if !visited[m.name] && match(m) {
				visited[m.name] = true
				visit(func(d member) bool { return slices.Contains(m.dependsOn, d.name) && !d.isPassive() })
				sorted = append(sorted, m)
			}
		}
	}
	visit(func(m member) bool {
		return m.template.GetApplication() != "" && len(m.template.GetReleaseCommand()) > 0
	})
	visit(func(m member) bool { return !m.isPassive() })
	visit(member.isPassive)
	return sorted
}

// isPassive reports whether m is a job that does not run on deploy.
func (m member) isPassive() bool { return m.job != nil && !m.job.GetSpec().GetRunOnDeploy() }

// getsVerdict reports whether --verify waits for a verdict on m. A pool has no requests by which to judge it.
func (m member) getsVerdict() bool {
	return m.verification == awaitVerdict && m.template.GetKind() == ""
}

// isFailure reports whether the result of a wait is worse than inconclusive.
func isFailure(err error) bool { return err != nil && !errors.Is(err, exitError{ExitInconclusive}) }

// followRelease waits for each of the workloads. op describes the wait, and is completed for each.
func (inv *invocation) followRelease(cl *client, op operation, all []member) (failed error) {
	var succeeded []deployedMember
	verify := op.verify
	unfinished := map[string]string{} // by application, a canary that the command does not follow
	for _, m := range inReleaseOrder(all) {
		application := m.template.GetApplication()
		op.service, op.generation = m.name, m.deployed.GetGeneration()
		op.verify = verify && m.getsVerdict() && !isFailure(failed) // no verdict can save a release that has failed
		var err error
		switch {
		case unfinished[application] != "":
			fmt.Fprintf(inv.env.Stderr, "%s may wait for the rollout of %s. To follow it: fairlead status --app %s\n",
				m.name, unfinished[application], application)
		case m.job != nil:
			err = inv.awaitJobDeployment(cl, m, op.wait)
		case m.deployed.GetUnchanged() && !m.deployed.GetInProgress():
			err = inv.reportUnchanged(cl, op, m.deployed)
		default:
			if err = inv.waitFor(cl, op); err == nil && application != "" && !op.wait.NoWait {
				if r, _ := getRollout(inv.ctx, cl, op); phaseOf(r) == service.PhaseProgressing {
					unfinished[application] = m.name
				}
				succeeded = append(succeeded, deployedMember{op, application})
			}
			if err == nil && verify {
				err = inv.reportUnverified(m)
			}
		}
		if err != nil && !isFailure(failed) {
			failed = err
		}
		if inv.ctx.Err() != nil || errcode.CodeOf(err) == errcode.Timeout && application != "" {
			return failed // the rest may wait for it without a limit
		}
	}
	if failed != nil && len(succeeded) > 0 && retry.Sleep(inv.ctx, rolloutPollInterval) {
		inv.reportRest(cl, succeeded, !isFailure(failed))
	}
	return failed
}

// deployedMember is a workload of an application that has been reported as deployed.
type deployedMember struct {
	operation
	application string
}

// reportRest says what has become of the deployed workloads of a release that has not succeeded. Some are rolled back
// with the one that failed, and the others leave the release half live.
func (inv *invocation) reportRest(cl *client, deployed []deployedMember, inconclusive bool) {
	kept := map[string][]string{} // by application
	for _, m := range deployed {
		r, _ := getRollout(inv.ctx, cl, m.operation)
		switch phase := phaseOf(r); {
		case r.GetGeneration() != m.generation:
		case phase == service.PhaseRollingBack || phase == service.PhaseRolledBack:
			_ = newRolloutFollower(inv, cl, m.operation).follow(&pb.DeploymentResult{Rollout: r}) // the command has already failed
		case !inconclusive:
			kept[m.application] = append(kept[m.application], r.GetRevision())
		}
	}
	for _, application := range slices.Sorted(maps.Keys(kept)) {
		fmt.Fprintf(inv.env.Stderr, "This part of the release stays live: %s. To undo it too: fairlead rollback --app %s\n",
			sanitize(strings.Join(kept[application], ", ")), application)
	}
}

// reportUnverified makes --verify inconclusive if the release has changed a service whose requests nobody watches.
func (inv *invocation) reportUnverified(m member) error {
	if m.verification != cannotVerify || m.deployed.GetGeneration() <= 1 { // a first revision has no baseline
		return nil
	}
	fmt.Fprintf(inv.env.Stderr, "%s is not verified, because its automatic rollback is off. Check it with: fairlead explain %[1]s\n", m.name)
	return exitError{ExitInconclusive}
}

// deploymentCondition returns the condition that says why a job's template is not in effect, or nil.
func deploymentCondition(j *pb.Job) *pb.Condition {
	for _, c := range j.GetConditions() {
		if r := alert.Reason(c.GetReason()); r == job.ReasonWaitingForRelease || r == job.ReasonRunningOnDeploy || job.IsDeployFailure(r) {
			return c
		}
	}
	return nil
}

// awaitJobDeployment waits until a job's template is in effect, which includes its run on deploy.
func (inv *invocation) awaitJobDeployment(cl *client, m member, wait waitFlags) error {
	if wait.NoWait || deploymentCondition(m.job) == nil && (m.unchanged || m.isPassive()) {
		return nil
	}
	p, start, j := inv.newProgressPrinter(), time.Now(), m.job
	err := inv.pollJobAPI("the deploy", m.name, func() (bool, error) {
		resp, err := cl.jobs.GetJob(inv.ctx, &pb.GetJobRequest{Job: m.name})
		if err != nil {
			return false, err
		}
		j = resp.GetJob()
		sanitizeFields(j)
		c := deploymentCondition(j)
		if c == nil || job.IsDeployFailure(alert.Reason(c.GetReason())) {
			return true, nil
		}
		if !p.shown[c.GetMessage()] {
			p.shown[c.GetMessage()] = true
			p.out.line("%s: %s", m.name, c.GetMessage())
		}
		if wait.Wait.expired(start) {
			return false, errcode.New(errcode.Timeout, "it continues in the background; run `fairlead status "+m.name+"`",
				"the deploy of %s did not finish within %s", m.name, shortDuration(wait.Wait.limit))
		}
		return false, nil
	})
	stderr := &printer{Writer: inv.env.Stderr}
	switch c, run := deploymentCondition(j), j.GetLatestRun(); {
	case err != nil:
		return err
	case c != nil:
		stderr.line("deploy of %s failed: %s", m.name, c.GetMessage())
		if name := c.GetDetails()["run"]; name != "" {
			resp, _ := cl.jobs.GetRun(inv.ctx, &pb.GetRunRequest{Run: name}) // only for the details
			if run := resp.GetRun(); run != nil {
				sanitizeFields(run)
				printMessages(stderr, "", run.GetConditions())
				printTasks(stderr, run)
			}
		}
		return exitError{ExitFailed}
	case !m.isPassive() && isFinished(run) && !run.GetCreatedAt().AsTime().Before(j.GetUpdatedAt().AsTime()):
		p.out.line("%s", runSummary(run))
	}
	return nil
}

// retryRelease retries a job, or a workload of an application. The server also retries those that failed with it.
// handled is false for any other name.
func (cmd *retryCmd) retryRelease(c *invocation, cl *client) (handled bool, _ error) {
	var named *pb.Job
	s, _ := c.findService(cl, cmd.Name) // the retry reports any lasting error
	if s.GetService() == nil {
		named, _ = c.findJob(cl, cmd.Name)
	}
	application := cmp.Or(s.GetService().GetTemplate(), named.GetSpec().GetTemplate()).GetApplication()
	if application == "" && named == nil {
		return false, nil
	}
	list := func() ([]member, error) {
		if application != "" {
			return c.members(cl, application)
		}
		j, err := c.findJob(cl, cmd.Name)
		return []member{jobMember(j)}, err
	}
	before, err := list()
	if err == nil {
		_, err = cl.RetryService(c.ctx, &pb.RetryServiceRequest{Service: cmd.Name})
	}
	if err != nil {
		return true, apiError(err)
	}
	after, err := list()
	var retried []member
	for _, m := range after {
		if slices.ContainsFunc(before, func(old member) bool { return old.name == m.name && old.generation != m.generation }) {
			m.deployed = &pb.DeployResponse{Generation: m.generation}
			retried = append(retried, m)
		}
	}
	err = cmp.Or(err, c.followRelease(cl, cmd.operation("", "retry", 0), retried))
	if left := leftBehind(before, retried); len(left) > 0 {
		fmt.Fprintf(c.env.Stderr, "warning: these are not part of the release, and stay on the program that it replaces: %s. "+
			"Later deploys leave them out until you deploy the new program to each, with `fairlead deploy` or `fairlead job deploy`.\n", strings.Join(left, ", "))
	}
	return true, c.applyExitError(true, err)
}

// leftBehind names the workloads that keep asking for a program which the retried ones give up.
func leftBehind(before, retried []member) (names []string) {
	program := func(t *pb.Template) string { return templatepb.TemplateFromProto(t).Program() }
	isRetried := func(m member) bool {
		return slices.ContainsFunc(retried, func(r member) bool { return r.name == m.name })
	}
	for _, m := range before {
		leaves := func(r member) bool {
			return isRetried(r) && program(r.running()) == program(m.template) && program(r.template) != program(m.template)
		}
		if !isRetried(m) && program(m.template) != "" && slices.ContainsFunc(before, leaves) {
			names = append(names, m.name)
		}
	}
	return names
}
