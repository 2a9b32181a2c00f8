package cli

import (
	"cmp"
	"fmt"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/preview"
)

type deleteCmd struct {
	Name     string  `arg:"" optional:"" name:"name|kind/name" noun:"service" help:"A service, pool or job, or KIND/NAME. Volumes and a pool's queue are kept."`
	App      string  `placeholder:"APP" help:"Delete all services, pools and jobs of this application instead. Its volumes, secrets and queues are kept."`
	Preview  *string `placeholder:"NAME" help:"With --app, delete only this preview of it, with its volumes, secrets and logs."`
	Revision string  `placeholder:"REV" help:"Delete only this revision. Fails if it is still in use."`
	DryRun   bool    `help:"For a resource other than a workload or secret, show the effect but change nothing."`
	Force    bool    `help:"Allow a deletion that loses instances, entries or tasks, or that of a service that a route names."`
	Orphan   bool    `help:"Leave a sink's entries in its destination."`
	waitFlags
}

// Validate requires a name or --app.
func (cmd *deleteCmd) Validate() error {
	if cmd.Preview != nil && cmd.App == "" {
		return errcode.New(errcode.Invalid, "", "--preview needs --app")
	}
	return cmp.Or(checkPreviewFlag(cmd.Preview), checkNameOrApp(cmd.Name, cmd.App, "--revision, --dry-run or --orphan", cmd.hasObjectFlags()))
}

// hasObjectFlags reports whether cmd has a flag that applies only to some workloads or resources.
func (cmd *deleteCmd) hasObjectFlags() bool { return cmd.Revision != "" || cmd.DryRun || cmd.Orphan }

func (cmd *deleteCmd) Run(c *invocation, cl *client) error {
	if volume, ok := cutKind(cmd.Name, "volume"); ok {
		if cmd.hasObjectFlags() {
			return errcode.New(errcode.Invalid, "", "--dry-run, --orphan and --revision do not apply to volumes")
		}
		return (&volumeDeleteCmd{volumeArg{volume}, cmd.Force}).Run(c, cl)
	}
	if name, ok := cutKind(cmd.Name, "preview"); ok {
		if cmd.hasObjectFlags() {
			return errcode.New(errcode.Invalid, "", "--dry-run, --orphan and --revision do not apply to previews")
		}
		return cmd.deletePreview(c, cl, name, "")
	}
	if cmd.Preview != nil {
		return cmd.deletePreview(c, cl, preview.Name(cmd.App, preview.Label(cmd.App, *cmd.Preview)), cmd.App)
	}
	if cmd.App != "" {
		return cmd.deleteApplication(c, cl)
	}
	secret, isSecret := cutKind(cmd.Name, "secret")
	r, bare, err := parseRef(cmd.Name)
	switch {
	case isSecret:
	case err != nil:
		return err
	case !bare, (cmd.DryRun || cmd.Orphan) && identify(c, cl, cmd.Name) == "discovered service":
		return cmd.deleteResource(c, cl, r)
	}
	switch {
	case cmd.DryRun || cmd.Orphan:
		return errcode.New(errcode.Invalid, "", "--dry-run and --orphan do not apply to workloads and secrets")
	case isSecret && cmd.Revision != "":
		return errNoRevisions
	case isSecret:
		return deleteSecret(c, cl, secret)
	}
	if cmd.Revision != "" {
		req := &pb.DeleteRevisionRequest{Service: cmd.Name, Revision: cmd.Revision}
		return callAndPrint(c, cl.DeleteRevision, req, func(*pb.DeleteRevisionResponse) { c.out.line("%s deleted", cmd.Revision) })
	}
	var before *pb.GetStatusResponse
	if cmd.Force {
		before, _ = cl.GetStatus(c.ctx, &pb.GetStatusRequest{Service: cmd.Name, OmitInstances: true}) // only for the warning
	}
	current, _ := cl.GetService(c.ctx, &pb.GetServiceRequest{Service: cmd.Name}) // only for the note
	resp, err := cl.DeleteService(c.ctx, &pb.DeleteServiceRequest{Service: cmd.Name, Force: cmd.Force})
	if err = apiError(err); err == nil {
		defer noteKeptVolumes(c, current.GetService().GetTemplate())
		err = c.waitFor(cl, operation{service: cmd.Name, verb: "delete", wait: cmd.waitFlags, generation: resp.GetGeneration()})
		if sources, _ := getSourceTraffic(c.ctx, cl, cmd.Name); len(sources.GetSources()) > 1 {
			fmt.Fprintf(c.env.Stderr, "Only the deployment of %s is deleted. To delete its other sources and its settings, run this command again.\n", cmd.Name)
			return err
		}
		for _, route := range before.GetNamedBy() {
			if details := route.GetDetails(); details["protected"] != "" {
				fmt.Fprintf(c.env.Stderr, "warning: The protection of %s no longer applies to the name %s. "+
					"A new service gets it only if its creator may apply the route.\n", sanitize(details["route"]), cmd.Name)
			}
		}
		return err
	}
	switch identify(c, cl, cmd.Name) {
	case "job":
		return cmd.deleteJob(c, cl)
	case "discovered service":
		return cmd.deleteResource(c, cl, r)
	}
	return err
}

var errNoRevisions = errcode.New(errcode.Invalid, "omit --revision", "only a deployed service or pool has revisions")

func (cmd *deleteCmd) deleteResource(c *invocation, cl *client, r ref) error {
	if cmd.Revision != "" {
		return errNoRevisions
	}
	req := &pb.DeleteResourceRequest{Kind: r.kind.GetName(), Name: r.name, DryRun: cmd.DryRun, Force: cmd.Force, Orphan: cmd.Orphan}
	resp, err := cl.DeleteResource(c.ctx, req)
	waits := !cmd.NoWait && !cmd.DryRun
	if err = apiError(err); waits && resp.GetResult().GetAction() == pb.ResourceResult_ACTION_DELETING {
		resp.Result.Action = pb.ResourceResult_ACTION_DELETED
		err = c.awaitDeletion(cmd.Wait, r.String(), c.resourceGone(cl, r))
	}
	if err != nil {
		return err
	}
	err = printMessage(c.out, resp, func(m *pb.DeleteResourceResponse) { printResult(c.out, m.GetResult(), cmd.DryRun) })
	if err != nil || !waits {
		return err
	}
	return requireGateways(resp.GetResult())
}
