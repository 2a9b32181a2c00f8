package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/cli/project"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

type deployCmd struct {
	Name    string   `arg:"" noun:"service" help:"Name of the service or pool. Must be a DNS label."`
	Command []string `arg:"" optional:"" help:"Command and arguments, after --. With an image, the arguments of its entrypoint. Without an image or a source directory, a command containing a slash is uploaded from this machine. It must listen on $$PORT; a single-quoted '$$(PORT)' in an argument is expanded on the host. Optional for an existing service."`

	Program     programFlags     `embed:"" group:"Program"`
	Port        *int             `group:"Program" placeholder:"PORT" help:"Port that the container listens on, if it ignores $$PORT."`
	Environment environmentFlags `embed:"" group:"Environment"`

	Instances  *int32   `group:"Service" placeholder:"N" help:"Fixed number of instances, which may be 0 for a pool. Turns autoscaling off. Default: 1."`
	HostName   []string `group:"Service" sep:"none" placeholder:"HOST[/PATH]" help:"Additional host name to route to the service. With a path, only the requests below it, unchanged. May be repeated. Replaces the current list; an empty value clears it."`
	Visibility *string  `group:"Service" enum:"public,cluster-local" placeholder:"MODE" help:"public, or cluster-local to stay off public listeners. Default: the current one, or public. Without a host name or a route, even a public service is served only to local clients."`
	Label      []string `group:"Service" sep:"none" placeholder:"K=V" help:"Set a label of the service; K- removes it. May be repeated."`
	Readiness  *string  `group:"Service" enum:"evidence,follow" placeholder:"MODE" help:"Set the readiness in the service's policy. Use follow for a primary with standbys: one ready instance is enough, and the handover is exclusive unless --handover is given."`

	Application applicationFlags `embed:"" group:"Application"`

	Only bool `group:"Application" help:"Do not give the new code to the application's other workloads that run the same code. Implied by --no-traffic."`

	Autoscaling autoscalingFlags `embed:"" group:"Autoscaling"`
	Requests    requestFlags     `embed:"" group:"Requests"`
	Limits      limitFlags       `embed:"" group:"Limits"`
	Probes      probeFlags       `embed:"" group:"Probes"`
	Strategy    strategyFlags    `embed:"" group:"Canary and rollback"`
	Replacement replacementFlags `embed:"" group:"Rollout"`
	Release     releaseFlags     `embed:"" group:"Rollout"`

	NoTraffic   bool   `group:"Rollout" help:"Deploy the revision without sending traffic to it. Its release command runs before it first gets any."`
	RunRelease  bool   `group:"Rollout" help:"With --no-traffic, run the release command now."`
	Tag         string `group:"Rollout" placeholder:"TAG" help:"Route the host name TAG---NAME to this revision, which runs until the tag is moved or removed."`
	Force       bool   `group:"Rollout" help:"Create a new revision even if nothing has changed. Also overrides the checks of mTLS clients, removed attachments and lost secret variables."`
	DryRun      bool   `group:"Rollout" help:"List the operations that would run. Nothing is built, uploaded or changed."`
	followFlags `group:"Rollout"`

	Pool  bool    `group:"Worker pool" help:"Deploy a worker pool, whose instances have no port and lease tasks from a queue. Optional for an existing pool."`
	Queue *string `group:"Worker pool" placeholder:"QUEUE" help:"Queue from which workers lease tasks, created if needed. An empty value detaches it."`
}

func (cmd *deployCmd) kind() workload.WorkloadKind {
	if cmd.Pool {
		return workload.PoolWorkload
	}
	return workload.ServiceWorkload
}

// Run uploads the program, submits the deploy and waits for the rollout. The deploy is rejected if
// someone else has changed the service since Run read its settings.
func (cmd *deployCmd) Run(c *invocation) error {
	if err := cmd.checkFlags(c); err != nil {
		return err
	}
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	if mtls := cmd.Requests.MTLS; mtls != nil && !*mtls && regionRequiresMTLS(c, cl) {
		return errcode.New(errcode.Invalid, "to allow exceptions, run: fairlead set default-access mtls=false",
			"cannot use --no-mtls: the region requires mTLS")
	}
	if cmd.Readiness != nil && *cmd.Readiness == "follow" && cmd.Replacement.Handover == nil {
		cmd.Replacement.Handover = new(workload.HandoverExclusive) // the old primary must make way
	}
	var notice strings.Builder // printed only if the deploy is accepted
	base, err := cmd.baseSettings(c, cl, &notice)
	if err != nil {
		return err
	}
	if err := cmd.selectKind(base); err != nil {
		return err
	}
	cmd.Limits.Runtime = cmp.Or(cmd.Limits.Runtime, c.inheritedRuntime(cl, liveTemplate(base)))
	var req *fairleadv1.DeployRequest
	prepare := c.buildAndUpload
	if cmd.DryRun {
		prepare = c.buildOnly
	}
	err = prepare(cl, &cmd.Program, func(source string) (_ *fairleadv1.Template, executable *artifact, err error) {
		req, executable, err = cmd.buildRequest(base, source)
		return req.GetTemplate(), executable, err
	})
	if err != nil {
		return err
	}
	if err := cmd.Environment.checkSecretEnv(c, cl, liveTemplate(base), req.GetTemplate()); err != nil {
		return err
	}
	c.warnOfRuntime(cmd.Name, req.GetTemplate(), liveTemplate(base))
	if err := c.useImages(cl, nil, cmd.DryRun, serviceImageUser(req, base)); err != nil {
		return err
	}
	if cmd.DryRun {
		return cmd.preview(c, cl, req, notice.String())
	}
	if handled, err := cmd.deployTogether(c, cl, req, liveTemplate(base), &notice); handled {
		return err
	}
	resp, err := cmd.submit(c, cl, req)
	if err != nil {
		return apiError(err)
	}
	fmt.Fprint(c.env.Stderr, notice.String())
	if resp.GetMessage() != "" {
		fmt.Fprintln(c.env.Stderr, sanitize(resp.GetMessage()))
	}
	op := cmd.operation(cmd.Name, "deploy", resp.GetGeneration())
	if cmd.NoTraffic {
		op.tag = cmd.Tag
	}
	if resp.GetUnchanged() && !resp.GetInProgress() {
		return c.reportUnchanged(cl, op, resp)
	}
	if attempt := readyTimeout(req.GetTemplate()); cmd.Wait.limit != 0 && cmd.Wait.limit < attempt {
		fmt.Fprintf(c.env.Stderr, "warning: --wait %s is shorter than the ready timeout (%s); this command may exit before the deploy finishes\n",
			shortDuration(cmd.Wait.limit), shortDuration(attempt))
	}
	return c.waitFor(cl, op)
}

// deployContext asks for the leader if req has a queue, because only the leader can create one.
func deployContext(ctx context.Context, req *fairleadv1.DeployRequest) context.Context {
	ctx, call := connect.NewClientContext(ctx)
	if req.GetTemplate().GetQueue() != "" {
		call.RequestHeader().Set(rpcauth.LeaderRequiredHeader, "true")
	}
	return ctx
}

// buildAndUpload calls build with the digest of --source, if any. If that succeeds, it uploads the source
// directory, the local image, or the executable that build returns. After uploading an image, it sets f.Image
// to its reference and calls build again.
func (inv *invocation) buildAndUpload(cl *client, f *programFlags, build func(source string) (*fairleadv1.Template, *artifact, error)) error {
	local, err := f.localImage(inv.env.Getenv)
	if local != nil && err == nil {
		f.Image, err = new(workload.UploadedImage("")), local.check()
	}
	if f.Build != "" && err == nil {
		f.needs, err = project.NeedsOf(local.build.Context, local.build.Dockerfile)
	}
	src := &sourceArchive{}
	if f.Source != nil && *f.Source != "" && err == nil {
		src, err = inv.packSource(*f.Source)
		defer src.close()
	}
	if err != nil {
		return err
	}
	u := inv.newUploader(cl)
	defer u.close()
	switch t, executable, err := build(src.digest); {
	case err != nil:
		return err
	case src.digest != "":
		return u.source(src)
	case executable != nil:
		return u.executable(executable)
	case local != nil:
		digest, err := u.image(local, t.GetHostSelector())
		if err == nil {
			f.Image = new(workload.UploadedImage(digest))
			_, _, err = build("")
		}
		return err
	}
	return nil
}

func readyTimeout(t *fairleadv1.Template) time.Duration {
	return templatepb.TemplateFromProto(t).EffectiveReadyTimeout()
}

// checkFlags validates the flags locally.
func (cmd *deployCmd) checkFlags(c *invocation) error {
	if err := naming.CheckServiceName(cmd.Name); err != nil {
		return err
	}
	if len(cmd.Command) > 0 && !slices.Contains(c.env.Args, "--") {
		return errcode.New(errcode.Invalid, fmt.Sprintf("%s %s -- %s",
			cmd.kind().Command("deploy"), cmd.Name, workload.ShellQuote(cmd.Command)),
			"the command must come after --")
	}
	if err := checkLabelFlags(cmd.Label, "--visibility or --instances"); err != nil {
		return err
	}
	override, err := cmd.Strategy.override()
	if err == nil && cmd.NoTraffic && (cmd.Verify || len(override.Canary) > 0 || override.SlowStart) {
		err = naming.Invalidf("choose one", "cannot combine --no-traffic with --canary, --slow-start or --verify")
	}
	return cmp.Or(err, cmd.Autoscaling.check(cmd.Instances))
}

// checkLabelFlags rejects the labels that are settings in a manifest. examples names flags to use instead.
func checkLabelFlags(labels []string, examples string) error {
	for _, label := range labels {
		if key, value, assigned := strings.Cut(label, "="); assigned && manifest.IsSetting(key, value) {
			return errcode.New(errcode.Invalid, "use a flag such as "+examples+", or a manifest", "label %s would have no effect", key)
		}
	}
	return nil
}

// absoluteHostDir resolves a relative --dir. Such a path refers to this machine, so it must exist here.
func absoluteHostDir(dir string) (string, error) {
	if dir == "" || path.IsAbs(dir) {
		return dir, nil
	}
	if info, err := os.Stat(dir); err != nil || !info.IsDir() {
		return "", errcode.New(errcode.Invalid, "for a directory that exists only on the hosts, use an absolute path",
			"directory %s does not exist on this machine", dir)
	}
	return filepath.Abs(dir)
}

// baseSettings returns the settings that omitted deploy flags inherit, or nil for a new service. It sets --no-traffic if
// the command asks for no release, and the latest one has no traffic.
func (cmd *deployCmd) baseSettings(inv *invocation, cl *client, notice io.Writer) (*fairleadv1.Service, error) {
	resp, err := cl.GetService(inv.ctx, &fairleadv1.GetServiceRequest{Service: cmd.Name, PreviewTag: cmd.Tag})
	if resp.GetLastSuccessful() != nil {
		fmt.Fprintf(notice, "The previous rollout of %s has not succeeded. "+
			"Starting from the settings of the last successful deploy, and keeping any smoke test.\n", cmd.Name)
	}
	base := cmp.Or(resp.GetLastSuccessful(), resp.GetService())
	switch {
	case cmd.NoTraffic && resp.GetPreviewTemplate() != nil:
		base.Template = resp.GetPreviewTemplate()
	case cmd.NoTraffic || base.GetDeleted():
	case cmd.changesOnlySettings():
		cmd.NoTraffic = isPinned(base.GetTraffic())
	case resp.GetServingTemplate() != nil:
		fmt.Fprintf(notice, "The latest revision of %s was deployed without traffic. Starting from the one that serves.\n", cmd.Name)
		base.Template = resp.GetServingTemplate()
	}
	return base, ignoreNotFound(err)
}

// changesOnlySettings reports whether the command has flags, and all of them are settings that belong to no revision.
func (cmd *deployCmd) changesOnlySettings() bool {
	bare := deployCmd{Name: cmd.Name, followFlags: cmd.followFlags}
	settings := bare
	settings.Instances, settings.Autoscaling = cmd.Instances, cmd.Autoscaling
	settings.HostName, settings.Visibility, settings.Label = cmd.HostName, cmd.Visibility, cmd.Label
	return reflect.DeepEqual(*cmd, settings) && !reflect.DeepEqual(*cmd, bare)
}

// isPinned reports whether none of the traffic follows the latest revision.
func isPinned(traffic []*fairleadv1.TrafficTarget) bool {
	follows := func(t *fairleadv1.TrafficTarget) bool { return t.GetRevision() == "" && t.GetPercent() > 0 }
	return len(traffic) > 0 && !slices.ContainsFunc(traffic, follows)
}

// buildRequest applies the flags to base, which is nil for a new service. source is the digest of
// --source. It also returns the executable to upload, if any.
func (cmd *deployCmd) buildRequest(base *fairleadv1.Service, source string) (*fairleadv1.DeployRequest, *artifact, error) {
	if base.GetDeleted() {
		base = nil // the deletion may finish before the request arrives
	}
	generation := base.GetGeneration()
	t := templatepb.TemplateFromProto(base.GetTemplate())
	executable, err := cmd.editTemplate(&t, source)
	if err != nil {
		return nil, nil, err
	}
	override, err := cmd.Strategy.override()
	declared := workloadpb.StrategyFromProto(base.GetStrategy())
	if err := cmp.Or(err, declared.ValidateWith(override, t), cmd.checkVerifiable(declared.With(override), t)); err != nil {
		return nil, nil, err
	}
	req := &fairleadv1.DeployRequest{
		Service: cmd.Name, ExpectedGeneration: generation, Template: templatepb.TemplateProto(t),
		HostNames: base.GetHostNames(), ClusterLocal: base.GetClusterLocal(),
		Labels: map[string]string{}, Annotations: base.GetAnnotations(),
		NoTraffic: cmd.NoTraffic, RunRelease: cmd.RunRelease, Tag: cmd.Tag, Force: cmd.Force, SetSmokeTest: cmd.Release.SmokeTest != nil,
		Strategy: base.GetStrategy(), StrategyOverride: workloadpb.StrategyProto(override),
	}
	req.DependsOn = cmd.Application.dependencies(base.GetDependsOn())
	setIfGiven(&req.Instances, cmd.Instances)
	req.ZeroInstances = cmd.Instances != nil && *cmd.Instances == 0
	req.Autoscaling = cmd.Autoscaling.apply(base)
	if cmd.HostName != nil {
		req.HostNames = nonEmpty(cmd.HostName)
	}
	if cmd.Visibility != nil {
		req.ClusterLocal = service.Visibility(*cmd.Visibility) == service.ClusterLocal
		req.Public = !req.ClusterLocal
	}
	maps.Copy(req.Labels, base.GetLabels())
	return req, executable, editMap(req.Labels, "--label", cmd.Label)
}

// editTemplate applies the flags to t and validates it. It returns the executable to upload, if any.
func (cmd *deployCmd) editTemplate(t *workload.Template, source string) (executable *artifact, err error) {
	t.Metadata.Name = "" // a name belongs to one revision
	if t.Kind = cmd.kind(); cmd.Pool {
		setIfGiven(&t.Queue, cmd.Queue)
	}
	cmd.Program.port = cmd.Port
	setIfGiven(&t.Application, cmd.Application.App)
	cmd.Requests.apply(t)
	cmd.Replacement.apply(t)
	cmd.Release.apply(t)
	err = cmp.Or(cmd.Program.apply(t, cmd.Command, source), cmd.Environment.apply(t), cmd.Limits.apply(t), cmd.Probes.apply(t))
	if err != nil {
		return nil, err
	}
	cmd.applyProject(t)
	return resolveLocalFiles(t, cmd.Command)
}

// resolveLocalFiles resolves the paths in t that refer to this machine, and validates t. words are the
// arguments after --. It returns the executable to upload, if any.
func resolveLocalFiles(t *workload.Template, words []string) (executable *artifact, err error) {
	if !t.IsContainer() && t.Source == "" {
		if t.Dir, err = absoluteHostDir(t.Dir); err != nil {
			return nil, err
		}
		if executable, err = localArtifact(words); err != nil {
			return nil, err
		}
	}
	if executable != nil {
		t.Command[0], t.Artifact = filepath.Base(executable.path), executable.digest
	}
	return executable, t.Validate()
}

// selectKind sets --pool if base, which may be nil, is a pool. It checks the flags that depend on the kind.
func (cmd *deployCmd) selectKind(base *fairleadv1.Service) error {
	kind := workload.WorkloadKind(base.GetTemplate().GetKind())
	if cmd.Pool = cmd.Pool || kind == workload.PoolWorkload && !base.GetDeleted(); base != nil {
		current := service.Desired{Service: cmd.Name, Deleted: base.GetDeleted(), Template: workload.Template{Kind: kind}}
		if err := current.CheckKind(cmd.kind(), "deploy"); err != nil {
			return err
		}
	}
	switch n := cmd.Instances; {
	case n != nil && *n < 0:
		return errcode.New(errcode.Invalid, "set --instances to 0 or more", "invalid instance count %d", *n)
	case !cmd.Pool && (cmd.Queue != nil || cmd.Autoscaling.TargetBacklog != nil):
		return errcode.New(errcode.Invalid, "to create a pool, add --pool", "--queue and --target-backlog apply only to a worker pool")
	case cmd.Pool && (cmd.Readiness != nil || cmd.NoTraffic || cmd.Tag != "" || cmd.Verify):
		return errcode.New(errcode.Invalid, "omit them", "--readiness, --no-traffic, --tag and --verify do not apply to a worker pool")
	}
	return nil
}

// submit sends req, together with the change of policy that --readiness asks for.
func (cmd *deployCmd) submit(c *invocation, cl *client, req *fairleadv1.DeployRequest) (*fairleadv1.DeployResponse, error) {
	if cmd.Readiness == nil {
		return cl.Deploy(deployContext(c.ctx, req), req)
	}
	resources, err := cmd.readinessChange(c, cl)
	if err != nil {
		return nil, err
	}
	resp, err := cl.ApplyResources(c.ctx, &fairleadv1.ApplyResourcesRequest{Deploys: []*fairleadv1.DeployRequest{req}, Resources: resources})
	if err != nil {
		return nil, err
	}
	return resp.GetDeploys()[0], nil
}

// readinessChange returns the settings that --readiness asks for, if any.
func (cmd *deployCmd) readinessChange(c *invocation, cl *client) ([]*fairleadv1.Resource, error) {
	if cmd.Readiness == nil {
		return nil, nil
	}
	r, err := c.resourceToEdit(cl, ref{serviceKind, cmd.Name}, true)
	if err != nil {
		return nil, err
	}
	settings := r.GetService()
	settings.Policy = cmp.Or(settings.Policy, &fairleadv1.ServicePolicy{})
	settings.Policy.Readiness = *cmd.Readiness
	return []*fairleadv1.Resource{r}, nil
}
