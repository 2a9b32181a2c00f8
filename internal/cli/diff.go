package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/safetext"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

type diffCmd struct {
	fileFlags
	ShowEnv bool `help:"Show the values of environment variables, and credentials in commands and probes."`
}

// Run prints the changes that apply would make, and exits with ExitFailed if there are any.
func (cmd *diffCmd) Run(c *invocation) error {
	set, err := cmd.loadManifests(c)
	if err != nil {
		return err
	}
	defer set.close()
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	if err := set.buildRequests(c, cl, false); err != nil {
		return err
	}
	complete, err := set.checkReferences(c, cl)
	if err != nil {
		return err
	}
	others, _, refusal := set.dryRun(c, cl, complete, false)
	if refusal != nil {
		if others, _, err = set.dryRun(c, cl, complete, true); err != nil {
			return err
		}
	}
	if refusal = cmp.Or(refusal, set.checkLifted()); refusal != nil {
		fmt.Fprintln(c.env.Stderr, "warning: apply will refuse this without --yes:", sanitize(refusal.Error()))
	}
	changed, err := set.printDifferences(c, cl, cmd.ShowEnv, others)
	return cmp.Or(err, exitIf(changed, ExitFailed))
}

// dryRun has the control plane validate the set, and returns what would change besides the workloads. Unless
// complete is set, the workloads cannot be deployed yet, and are left out. denied is set if the user
// may compare the workloads, but not apply them.
func (set manifestSet) dryRun(c *invocation, cl *client, complete, force bool) (diffs []manifest.Difference, denied bool, _ error) {
	req := set.request(force)
	if req.DryRun = true; !complete {
		req.Deploys, req.Jobs, req.Prune = nil, nil, false
		req.Resources = slices.DeleteFunc(req.Resources, func(r *fairleadv1.Resource) bool {
			return r.GetService() != nil || r.GetExport() != nil || r.GetHttpRoute() != nil || r.GetGrpcRoute() != nil
		})
	}
	resp, err := cl.ApplyResources(c.ctx, req)
	onlyWorkloads := !req.Prune && len(req.Secrets) == 0 && !slices.ContainsFunc(req.Resources, func(r *fairleadv1.Resource) bool {
		return r.GetService() == nil || proto.Size(r.GetService()) > 0
	})
	if err = apiError(err); onlyWorkloads && errcode.HasReason(err, errcode.ReasonPermissionDenied) {
		fmt.Fprintln(c.env.Stderr, "warning: only the templates are compared, without any credentials that you may not read:", sanitize(err.Error()))
		return nil, true, nil
	}
	set.printDeployedAccess(c, resp)
	for i, d := range resp.GetDeploys() {
		printOperations(&printer{Writer: c.env.Stderr}, set.services[i].Name, d)
	}
	for _, r := range resp.GetResults() {
		name := resultName(r)
		if set.deploys(r) {
			name = r.GetName()
		}
		for _, n := range r.GetNotes() {
			fmt.Fprintf(c.env.Stderr, "%s: %s\n", strings.TrimSuffix(name, "/"), sanitize(n.GetMessage()))
		}
		diffs = append(diffs, differencesOf(name, r)...)
		switch action := r.GetAction(); {
		case r.GetName() == "": // this user cannot prune it
		case action >= fairleadv1.ResourceResult_ACTION_DELETED:
			diffs = append(diffs, manifest.Difference{Service: name, Field: "pruned", Current: "no longer declared"})
		case action != fairleadv1.ResourceResult_ACTION_UNCHANGED && len(r.GetChanges()) == 0:
			diffs = append(diffs, manifest.Difference{Service: name, Field: r.GetKind(), Desired: enumText(action)})
		}
	}
	return diffs, false, err
}

// printDifferences prints what the set would change in its workloads, and the result of dryRun.
func (set manifestSet) printDifferences(c *invocation, cl *client, showEnv bool, others []manifest.Difference) (changed bool, err error) {
	set.noteUnbuiltImages(c.env.Stderr)
	req := set.request(false)
	resp, err := cl.CompareWorkloads(c.ctx, &fairleadv1.CompareWorkloadsRequest{Jobs: req.GetJobs(), Deploys: req.GetDeploys(), ShowValues: showEnv})
	if err != nil {
		return false, apiError(err)
	}
	diffs := []manifest.Difference{} // print [] rather than null
	for _, r := range resp.GetResults() {
		diffs = append(diffs, differencesOf(r.GetName(), r)...)
	}
	diffs = append(diffs, others...)
	slices.SortStableFunc(diffs, func(a, b manifest.Difference) int { return cmp.Compare(a.Service, b.Service) })
	return len(diffs) > 0, printDifferences(c.out, diffs)
}

func differencesOf(name string, r *fairleadv1.ResourceResult) []manifest.Difference {
	return wire.MapSlice(r.GetChanges(), func(f *fairleadv1.FieldChange) manifest.Difference {
		return manifest.Difference{Service: name, Field: f.GetField(), Current: f.GetOld(), Desired: f.GetNew()}
	})
}

func printDifferences(p *printer, diffs []manifest.Difference) error {
	if !p.isTable() {
		return p.printValue(diffs)
	}
	last := ""
	for _, d := range diffs {
		if d.Service != last {
			last = d.Service
			p.line("%s", d.Service)
		}
		printSettingChange(p, d.Field, d.Current, d.Desired)
	}
	return nil
}

func printSettingChange(p *printer, field, before, after string) {
	if before != "" {
		p.line("%s", p.colorize(red, fmt.Sprintf("- %-16s %s", safetext.Line(field), safetext.Line(before))))
	}
	if after != "" {
		p.line("%s", p.colorize(green, fmt.Sprintf("+ %-16s %s", safetext.Line(field), safetext.Line(after))))
	}
}
