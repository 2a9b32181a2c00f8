package cli

import (
	"cmp"
	"fmt"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// inheritedRuntime returns the runtime of a workload that names none, so that what cannot run there is refused before
// it is built or uploaded. deployed is nil for a new workload. The result is "" if only the control plane can tell.
func (inv *invocation) inheritedRuntime(cl *client, deployed *pb.Template) string {
	if deployed != nil {
		return cmp.Or(deployed.GetRuntime(), workload.RuntimeHosts)
	}
	r, err := inv.getResource(cl, ref{kind: apikind.For(&pb.DefaultRuntimeSpec{}), name: apikind.Singleton})
	if ignoreNotFound(err) != nil {
		return ""
	}
	return cmp.Or(r.GetDefaultRuntime().GetRuntime(), workload.RuntimeHosts)
}

// liveTemplate returns nil if s is nil or deleted.
func liveTemplate(s *pb.Service) *pb.Template {
	if s.GetDeleted() {
		return nil
	}
	return s.GetTemplate()
}

// warnOfRuntime prints what the runtime of t ignores, unless that of before ignored it too.
func (inv *invocation) warnOfRuntime(name string, t, before *pb.Template) {
	if text := templatepb.TemplateFromProto(t).RuntimeWarning(); text != "" && text != templatepb.TemplateFromProto(before).RuntimeWarning() {
		fmt.Fprintf(inv.env.Stderr, "warning: %s: %s\n", name, text)
	}
}

// complete gives a workload of the set its runtime and the settings that it keeps, and checks the result.
func (set *manifestSet) complete(c *invocation, cl *client, s *manifest.Service, deployed *pb.Service) error {
	s.EditTemplate(func(t *workload.Template) {
		t.Runtime = cmp.Or(set.runtime, t.Runtime)
		for _, r := range set.resources {
			if spec := r.GetDefaultRuntime(); spec != nil && liveTemplate(deployed) == nil {
				t.Runtime = cmp.Or(t.Runtime, spec.GetRuntime(), workload.RuntimeHosts)
			}
		}
		if t.Runtime == "" {
			t.Runtime = c.inheritedRuntime(cl, liveTemplate(deployed))
		}
	})
	keepSettings := set.keepSettings
	if set.asPreview() != nil {
		keepSettings = set.completePreview
	}
	if err := keepSettings(c, cl, s, deployed); err != nil {
		return err
	}
	c.warnOfRuntime(s.Name, templatepb.TemplateProto(s.Template("")), nil)
	return s.CheckRuntime()
}
