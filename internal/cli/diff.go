package cli

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/safetext"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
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
		for _, f := range r.GetChanges() {
			diffs = append(diffs, manifest.Difference{Service: name, Field: f.GetField(), Current: f.GetOld(), Desired: f.GetNew()})
		}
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
	diffs := []manifest.Difference{} // print [] rather than null
	for _, j := range set.jobs {
		rotated, err := compareSecrets(c, cl, j.Name, j.base.GetSpec().GetTemplate(), j.request.GetSpec().GetTemplate())
		if err != nil {
			return false, err
		}
		diffs = append(diffs, slices.Concat(manifest.DiffJob(j.base, j.request, showEnv), rotated)...)
	}
	mtls := len(set.services) > 0 && regionRequiresMTLS(c, cl)
	for _, s := range set.services {
		if t := s.request.GetTemplate(); mtls && t != nil && t.GetKind() == "" {
			t.Mtls = true // as the control plane will
		}
		rotated, err := compareSecrets(c, cl, s.Name, s.base.GetTemplate(), s.request.GetTemplate())
		if err != nil {
			return false, err
		}
		s.resolveTraffic()
		diffs = append(diffs, slices.Concat(manifest.Diff(s.base, s.request, showEnv), rotated)...)
	}
	diffs = append(diffs, others...)
	slices.SortStableFunc(diffs, func(a, b manifest.Difference) int { return cmp.Compare(a.Service, b.Service) })
	return len(diffs) > 0, printDifferences(c.out, diffs)
}

// compareSecrets returns the secrets whose newer versions would change the named workload.
func compareSecrets(inv *invocation, cl *client, name string, base, requested *fairleadv1.Template) (diffs []manifest.Difference, _ error) {
	t := templatepb.TemplateFromProto(requested)
	keepsTemplate := t.Metadata.Name == "" && t.Equal(templatepb.TemplateFromProto(base))
	for _, ref := range t.AllSecrets() {
		resp, err := cl.secrets.GetSecret(inv.ctx, &fairleadv1.GetSecretRequest{Name: ref.Name})
		if err = apiError(err); errors.Is(err, errcode.NotFound) || errors.Is(err, errcode.Forbidden) {
			continue
		} else if err != nil {
			return nil, err
		}
		latest := 0
		for _, v := range resp.GetSecret().GetVersions() {
			if latest = 0; ref.Key == "" || slices.Contains(v.GetKeys(), ref.Key) {
				latest = int(v.GetVersion())
			}
		}
		if keepsTemplate && ref.Version == 0 && latest != ref.ResolvedVersion {
			diffs = append(diffs, manifest.Difference{
				Service: name, Field: "secret " + cmp.Or(ref.Path, ref.Env, "*"),
				Current: fmt.Sprintf("%s:%d", ref.Name, ref.ResolvedVersion), Desired: fmt.Sprintf("%s:%d", ref.Name, latest),
			})
		}
	}
	return diffs, nil
}

// resolveTraffic rewrites the current and requested traffic targets to use the same name for each
// revision.
func (s *manifestService) resolveTraffic() {
	for _, t := range slices.Concat(s.base.GetTraffic(), s.request.GetTraffic()) {
		if name, exists := s.revisionNames[t.GetRevision()]; exists {
			t.Revision = name
		}
	}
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
