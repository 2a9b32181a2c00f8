package cli

import (
	"errors"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// workloadVerbs are the commands that accept any workload, as NAME or as KIND/NAME.
var workloadVerbs = []string{"status", "logs", "events", "restart", "delete"}

// identify returns what a name refers to: a "service", "pool", "job", "run" or "discovered service". It
// returns "" if the name is unknown or cannot be looked up.
func identify(inv *invocation, cl *client, name string) string {
	if deployed, _ := inv.findService(cl, name); deployed != nil {
		return workload.WorkloadKind(deployed.GetService().GetTemplate().GetKind()).Noun()
	}
	if found, _ := inv.findJob(cl, name); found != nil {
		return "job"
	}
	if _, err := cl.jobs.GetRun(inv.ctx, &fairleadv1.GetRunRequest{Run: name}); err == nil {
		return "run"
	}
	if _, err := inv.getResource(cl, ref{serviceKind, name}); err == nil {
		return "discovered service"
	}
	return ""
}

// removeKind replaces KIND/NAME in the argument of a workload verb with NAME, if that is a workload of the
// kind. It leaves other kinds to the verbs that accept them.
func removeKind(inv *invocation, command *kong.Node) error {
	if !slices.Contains(workloadVerbs, command.Path()) {
		return nil
	}
	arg := command.Positional[0].Target
	for _, kind := range []string{"service", "pool", "job", "run"} {
		name, ok := cutKind(arg.String(), kind)
		if !ok {
			continue
		}
		cl, err := inv.dial()
		if err != nil {
			return err
		}
		defer cl.close()
		if actual := identify(inv, cl, name); actual != "" && !strings.HasSuffix(actual, kind) {
			return errcode.New(errcode.Invalid, "omit the kind", "%s is a %s, not a %s", name, actual, kind)
		}
		arg.SetString(name)
		return nil
	}
	if strings.Contains(arg.String(), "/") && command.Name != "status" && command.Name != "delete" {
		return errcode.New(errcode.Invalid, "for another kind, run `fairlead status "+arg.String()+"`",
			"`fairlead %s` applies only to a service, pool, job or run", command.Name)
	}
	return nil
}

// redirect handles a command that failed with err because its argument names another kind of workload. If
// the command only reads, it runs the equivalent for that kind. In any other case it returns an error.
func redirect(inv *invocation, command *kong.Node, err error) error {
	if exitCode(err) != ExitInvalid || len(command.Positional) == 0 || errors.Is(err, errcode.Unauthenticated) {
		return err
	}
	name, path := command.Positional[0].Target.String(), command.Path()
	if command.Positional[0].Tag.Get("noun") != "service" || name == "" || strings.Contains(name, "/") || path == "get" || path == "set" {
		return err
	}
	cl, dialErr := inv.dial()
	if dialErr != nil {
		return err
	}
	defer cl.close()
	switch kind := identify(inv, cl, name); {
	case kind == "job":
		return redirectToJob(inv, cl, name, path, err)
	case kind == "run":
		return redirectToRun(inv, cl, name, path, err)
	case kind == "" && path == "logs" && job.IsRunName(name): // its logs outlast the job's history
		if found, _ := inv.findJob(cl, job.JobOf(name)); found != nil {
			return printRunLogs(inv, cl, name)
		}
	case kind == "discovered service" && !errors.Is(err, errcode.Forbidden):
		return redirectToDiscovered(inv, cl, name, path, err)
	}
	return err
}

func redirectToJob(inv *invocation, cl *client, name, path string, err error) error {
	hint := "see `fairlead job --help`"
	switch path {
	case "status":
		return showJobOrRun(inv, cl, name)
	case "events":
		return (&jobRunsCmd{jobName{name}}).Run(inv, cl)
	case "logs":
		return printRunLogs(inv, cl, name)
	case "retry":
		return err
	case "delete":
		if inv.opts.Delete.Revision == "" {
			return err // it concerns the job
		}
	case "deploy":
		hint = "use `fairlead job deploy " + name + "`"
	case "restart":
		hint = "to start a run, use `fairlead job run " + name + "`"
	}
	return errcode.New(errcode.Invalid, hint, "%s is a job, not a service", name)
}

func redirectToRun(inv *invocation, cl *client, name, path string, err error) error {
	switch path {
	case "status", "explain", "events":
		return showJobOrRun(inv, cl, name)
	case "logs":
		return printRunLogs(inv, cl, name)
	case "restart":
		return errcode.New(errcode.Invalid, "to start another, use `fairlead job run JOB`", "%s is a run of a job, so it cannot be restarted", name)
	case "delete":
		return errcode.New(errcode.Invalid, "to stop it, use `fairlead job cancel "+name+"`",
			"%s is a run, which is deleted only with its job or by the job's --history-limit", name)
	}
	return err
}

// redirectToDiscovered answers for a service that Fairlead does not deploy.
func redirectToDiscovered(inv *invocation, cl *client, name, path string, err error) error {
	switch path {
	case "status":
		return showDiscovered(inv, cl, name)
	case "events":
		return (&healthHistoryCmd{serviceArg: serviceArg{name}, Limit: inv.opts.Events.Limit}).Run(inv, cl)
	case "logs":
		return errcode.New(errcode.Invalid, "read them where it runs, for example with `kubectl logs`",
			"Fairlead does not run %s, so it does not have its logs", name)
	case "restart":
		return errcode.New(errcode.Invalid, "restart it where it runs, for example with `kubectl rollout restart`",
			"Fairlead does not run %s, so it cannot restart it", name)
	}
	return err
}

// showDiscovered prints the instances, health and alerts of a service that Fairlead does not deploy.
func showDiscovered(inv *invocation, cl *client, name string) error {
	if !inv.out.isTable() {
		return (&instancesCmd{serviceArg{name}}).Run(inv, cl)
	}
	inv.out.line("%s  discovered service", name)
	sources, _ := getSourceTraffic(inv.ctx, cl, name) // it fails unless the service names sources
	printSourceTraffic(inv.out, sources)
	inv.out.line("")
	if err := (&instancesCmd{serviceArg{name}}).Run(inv, cl); err != nil {
		return err
	}
	return callAndPrint(inv, cl.alerts.ListAlerts, &fairleadv1.ListAlertsRequest{Service: name}, func(m *fairleadv1.ListAlertsResponse) {
		for _, a := range m.GetAlerts() {
			inv.out.line("%s          %s: %s", inv.out.colorize(red, "alert"), a.GetReason(), a.GetMessage())
		}
	})
}
