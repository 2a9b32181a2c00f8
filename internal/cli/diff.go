package cli

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service/servicepb"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

type diffCmd struct {
	fileFlag
	ShowEnv bool `name:"show-env" help:"Show the values of environment variables."`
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
	if _, err := set.checkReferences(c, cl); err != nil {
		return err
	}
	changed, err := set.printDifferences(c, cl, cmd.ShowEnv)
	if err == nil && changed {
		return exitError{ExitFailed}
	}
	return err
}

// printDifferences prints what the requests would change.
func (set manifestSet) printDifferences(c *invocation, cl *client, showEnv bool) (changed bool, err error) {
	for _, name := range slices.Sorted(maps.Keys(set.secrets)) {
		fmt.Fprintf(c.env.Stderr, "secret %s would be set; its values are not compared\n", name)
	}
	diffs, err := set.checkIntegrations(c, cl)
	if err != nil {
		return false, err
	}
	diffs = append([]manifest.Difference{}, diffs...) // print [] rather than null
	for _, j := range set.jobs {
		rotated, err := c.compareSecrets(cl, j.Name, j.base.GetSpec().GetTemplate(), j.request.GetSpec().GetTemplate())
		if err != nil {
			return false, err
		}
		diffs = append(diffs, slices.Concat(manifest.DiffJob(j.base, j.request, showEnv), rotated)...)
	}
	for _, s := range set.services {
		rotated, err := c.compareSecrets(cl, s.Name, s.base.GetTemplate(), s.request.GetTemplate())
		if err != nil {
			return false, err
		}
		s.resolveTraffic()
		diffs = append(diffs, slices.Concat(manifest.Diff(s.base, s.request, showEnv), rotated)...)
	}
	return len(diffs) > 0, c.out.printDifferences(diffs)
}

// compareSecrets returns the secrets whose newer versions would change the named workload.
func (inv *invocation) compareSecrets(cl *client, name string, base, requested *fairleadv1.Template) (diffs []manifest.Difference, _ error) {
	t := servicepb.TemplateFromProto(requested)
	keepsTemplate := t.Metadata.Name == "" && t.Equal(servicepb.TemplateFromProto(base))
	for _, ref := range t.Secrets {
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

func (p *printer) printDifferences(diffs []manifest.Difference) error {
	if !p.isTable() {
		return p.printValue(diffs)
	}
	last := ""
	for _, d := range diffs {
		if d.Service != last {
			last = d.Service
			p.line("%s", d.Service)
		}
		d.Current, d.Desired = sanitize(d.Current), sanitize(d.Desired)
		if d.Current != "" {
			p.line("%s", p.colorize(red, fmt.Sprintf("- %-16s %s", d.Field, d.Current)))
		}
		if d.Desired != "" {
			p.line("%s", p.colorize(green, fmt.Sprintf("+ %-16s %s", d.Field, d.Desired)))
		}
	}
	return nil
}
