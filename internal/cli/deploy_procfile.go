package cli

import (
	"cmp"
	"maps"
	"slices"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/cli/project"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// applyProject gives t what a recognized project asks for, unless a flag says otherwise.
func (cmd *deployCmd) applyProject(t *workload.Template) {
	needs := cmd.Program.needs
	if cmd.Pool {
		return
	}
	if needs.Release != "" && cmd.Release.Release == nil {
		t.ReleaseCommand = project.ShellCommand(needs.Release)
	}
	if len(needs.Workers) > 0 {
		t.Application = cmp.Or(t.Application, cmd.Name)
	}
	mounted := slices.ContainsFunc(t.Volumes, func(v workload.VolumeMount) bool { return v.Path == needs.Volume })
	if needs.Volume != "" && !mounted && !slices.Contains(t.Container.IgnoredVolumes, needs.Volume) {
		t.Volumes = append(t.Volumes, workload.VolumeMount{Name: cmd.Name + "-data", Path: needs.Volume})
	}
}

// addWorkers adds a pool to apply for each worker of the Procfile. before is the service's template until now, if any.
func (cmd *deployCmd) addWorkers(c *invocation, cl *client, apply *pb.ApplyResourcesRequest, before *pb.Template) error {
	if cmd.Pool {
		return nil
	}
	web := templatepb.TemplateFromProto(apply.GetDeploys()[0].GetTemplate())
	for _, worker := range cmd.Program.needs.Workers {
		name := cmd.Name + "-" + worker.Name
		resp, err := cl.GetService(c.ctx, &pb.GetServiceRequest{Service: name})
		if err := ignoreNotFound(err); err != nil {
			return err
		}
		base := cmp.Or(resp.GetLastSuccessful(), resp.GetService())
		if base.GetDeleted() {
			base = nil
		}
		if base != nil && base.GetTemplate().GetApplication() != web.Application {
			return errcode.New(errcode.Exists, "rename the process, or deploy with --only",
				"the Procfile's %s would replace %s, which is not part of application %s", worker.Name, name, web.Application)
		}
		t := workerTemplate(templatepb.TemplateFromProto(base.GetTemplate()), templatepb.TemplateFromProto(before), web)
		t.Container.Args = project.ShellCommand(worker.Command)
		apply.Deploys = slices.DeleteFunc(apply.Deploys, func(d *pb.DeployRequest) bool { return d.GetService() == name })
		apply.Deploys = append(apply.Deploys, &pb.DeployRequest{
			Service: name, ExpectedGeneration: base.GetGeneration(), Template: templatepb.TemplateProto(t),
			DependsOn: base.GetDependsOn(), Strategy: base.GetStrategy(), Labels: base.GetLabels(), Annotations: base.GetAnnotations(),
		})
	}
	return nil
}

// workerTemplate returns t with the image, variables and secrets of web, in place of those that web had before. A worker
// keeps its other settings.
func workerTemplate(t, before, web workload.Template) workload.Template {
	t.Kind, t.Application, t.Runtime, t.Metadata.Name = workload.PoolWorkload, web.Application, web.Runtime, ""
	t.Container.Image, t.Container.Digest = web.Container.Image, web.Container.Digest

	env := map[string]string{}
	maps.Copy(env, t.Env)
	for name := range before.Env {
		delete(env, name)
	}
	maps.Copy(env, web.Env)
	t.Env = env

	fromWeb := func(s workload.SecretRef) bool {
		return slices.ContainsFunc(slices.Concat(before.Secrets, web.Secrets), func(w workload.SecretRef) bool {
			return w.Env == s.Env && w.Path == s.Path && (!s.AllKeys || w.Name == s.Name)
		})
	}
	t.Secrets = slices.Concat(web.Secrets, slices.DeleteFunc(t.Secrets, fromWeb))
	return t
}
