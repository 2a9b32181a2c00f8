package cli

import (
	"errors"
	"fmt"

	"github.com/alecthomas/kong"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// redirect handles a command that failed with err because its argument names another kind of workload. If
// the command only reads, it runs the equivalent for that kind. In any other case it returns an error.
func (inv *invocation) redirect(command *kong.Node, err error) error {
	if exitCode(err) != ExitInvalid || len(command.Positional) == 0 {
		return err
	}
	noun := command.Positional[0].Tag.Get("noun")
	if noun != "service" && noun != "pool" && noun != "job" {
		return err
	}
	cl, dialErr := inv.dial()
	if dialErr != nil {
		return err
	}
	defer cl.close()
	// If a lookup fails too, err is the better explanation.
	name, path := command.Positional[0].Target.String(), command.Path()
	if noun != "job" {
		if job, _ := inv.findJob(cl, name); job != nil {
			return inv.redirectToJob(cl, job, path, noun)
		}
	}
	if !errors.Is(err, errcode.NotFound) {
		return err
	}
	if _, runErr := cl.jobs.GetRun(inv.ctx, &fairleadv1.GetRunRequest{Run: name}); runErr == nil && noun != "job" {
		return inv.redirectToRun(cl, name, path, err)
	}
	if deployed, _ := inv.findService(cl, name); deployed != nil {
		return inv.redirectToService(cl, name, path, err)
	}
	if errcode.HasReason(err, naming.ReasonDiscovered) {
		return inv.redirectToDiscovered(cl, name, path, err)
	}
	return err
}

func (inv *invocation) redirectToJob(cl *client, job *fairleadv1.Job, path, noun string) error {
	name, hint := job.GetName(), "see `fairlead job --help`"
	switch path {
	case "get":
		return inv.printJobSpec(job, inv.opts.Get.ShowEnv)
	case "status", "explain", "pool status", "pool explain":
		return inv.showJob(cl, job)
	case "events":
		return (&jobRunsCmd{jobName{name}}).Run(inv, cl)
	case "logs":
		return inv.printRunLogs(cl, name)
	case "delete", "deploy":
		hint = fmt.Sprintf("use `fairlead job %s %s`", path, name)
	}
	return errcode.New(errcode.Invalid, hint, "%s is a job, not a %s", name, noun)
}

func (inv *invocation) redirectToRun(cl *client, name, path string, err error) error {
	switch path {
	case "status", "explain", "events":
		return (&jobStatusCmd{Name: name}).Run(inv, cl)
	case "logs":
		return inv.printRunLogs(cl, name)
	}
	return err
}

// printRunLogs answers `fairlead logs` for a run, or for a job's newest run.
func (inv *invocation) printRunLogs(cl *client, name string) error {
	f := inv.opts.Logs.logQueryFlags
	if f.Instance != "" || f.Revision != "" || f.Since != "" || f.Previous {
		return errcode.New(errcode.Invalid, "select a run or a task instead; see `fairlead job logs --help`",
			"--instance, --revision, --since and --previous do not apply to jobs")
	}
	return (&jobLogsCmd{Name: name, Follow: f.Follow, Tail: f.Tail, Timestamps: f.Timestamps}).Run(inv, cl)
}

// redirectToService answers a job command for a deployed service or pool.
func (inv *invocation) redirectToService(cl *client, name, path string, err error) error {
	switch logs := inv.opts.Job.Logs; {
	case path == "job status":
		return (&statusCmd{Name: name}).Run(inv, cl)
	case path == "job logs" && logs.Task == nil:
		flags := logQueryFlags{Follow: logs.Follow, Tail: logs.Tail, Timestamps: logs.Timestamps, Wait: maxJobOutage}
		return (&logsCmd{Name: name, logQueryFlags: flags}).Run(inv)
	}
	return err
}

// redirectToDiscovered answers for a service that Fairlead does not deploy.
func (inv *invocation) redirectToDiscovered(cl *client, name, path string, err error) error {
	switch path {
	case "status":
		return inv.showDiscovered(cl, name)
	case "events":
		return (&healthHistoryCmd{Name: name, Limit: inv.opts.Events.Limit}).Run(inv, cl)
	case "logs":
		return errcode.New(errcode.Invalid, "read them where it runs, for example with `kubectl logs`",
			"Fairlead does not run %s, so it does not have its logs", name)
	}
	return err
}

// showDiscovered prints the instances, health and alerts of a service that Fairlead does not deploy.
func (inv *invocation) showDiscovered(cl *client, name string) error {
	if !inv.out.isTable() {
		return (&instancesCmd{Name: name}).Run(inv, cl)
	}
	inv.out.line("%s  discovered service\n", name)
	if err := (&instancesCmd{Name: name}).Run(inv, cl); err != nil {
		return err
	}
	return callAndPrint(inv, cl.alerts.ListAlerts, &fairleadv1.ListAlertsRequest{Service: name}, func(m *fairleadv1.ListAlertsResponse) {
		for _, a := range m.GetAlerts() {
			inv.out.line("%s          %s: %s", inv.out.colorize(red, "alert"), a.GetReason(), a.GetMessage())
		}
	})
}
