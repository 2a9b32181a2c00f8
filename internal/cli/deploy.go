package cli

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service/servicepb"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

type deployCmd struct {
	Name    string   `arg:"" noun:"service" help:"Name of the service. Must be a DNS label."`
	Command []string `arg:"" optional:"" help:"Command and arguments, after --. A command containing a slash is uploaded from this machine. It must listen on $$PORT; a single-quoted '$$(PORT)' in an argument is expanded on the host. Optional for an existing service."`

	Instances      *int32         `name:"instances" placeholder:"N" help:"Number of instances. Default: 1."`
	Env            []string       `name:"env" sep:"none" placeholder:"K=V" help:"Set an environment variable; K- removes it. May be repeated."`
	Dir            *string        `name:"dir" placeholder:"DIR" help:"Working directory on the host (not uploaded). Default: an empty directory per instance."`
	HostName       []string       `name:"host-name" sep:"none" placeholder:"HOST" help:"Additional host name to route to the service. May be repeated. Replaces the current list; an empty value clears it."`
	ReadyPath      *string        `name:"ready-path" placeholder:"PATH" help:"HTTP path of the readiness check. It must return 2xx or 3xx."`
	User           *string        `name:"user" placeholder:"USER" help:"User that the instances run as."`
	Concurrency    *int           `name:"concurrency" placeholder:"N" help:"Maximum concurrent requests per instance. Default: 100."`
	RequestTimeout *time.Duration `name:"request-timeout" placeholder:"D" help:"Maximum time to the first byte of a response. Default: 60s."`
	Drain          *time.Duration `name:"drain" placeholder:"D" help:"Time allowed for in-flight requests to finish after traffic moves to another revision. Default: 30s."`
	ReadyTimeout   *time.Duration `name:"ready-timeout" placeholder:"D" help:"Maximum time for the new revision to become ready. Default: 60s."`
	RequestGroup   *string        `name:"request-group" placeholder:"GROUP" help:"Name of a group of revisions that share one request queue. Only one revision in a group serves requests at a time. Default (empty): a separate group per revision."`
	Handover       *string        `name:"handover" placeholder:"MODE" help:"Set to 'exclusive' to stop the old revision before starting the new one, queuing requests in between. Default (empty): the revisions overlap."`
	NoTraffic      bool           `name:"no-traffic" help:"Deploy the revision without sending traffic to it."`
	Tag            string         `name:"tag" placeholder:"TAG" help:"Make the latest revision reachable at the host name TAG---NAME. The tag follows later deploys and rollbacks."`
	Force          bool           `name:"force" help:"Create a new revision even if nothing has changed."`
	waitFlags
}

// Run uploads the executable, submits the deploy and waits for the rollout. The deploy is rejected if
// someone else has changed the service since Run read its settings.
func (cmd *deployCmd) Run(c *invocation) error {
	if err := cmd.checkFlags(c); err != nil {
		return err
	}
	file, err := localArtifact(cmd.Command)
	if err != nil {
		return err
	}
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	var notice strings.Builder // printed only if the deploy is accepted
	base, err := c.baseSettings(cl, cmd.Name, &notice)
	if err != nil {
		return err
	}
	req, err := cmd.buildRequest(base, file)
	if err != nil {
		return err
	}
	if file != nil {
		if err := c.upload(cl, file); err != nil {
			return err
		}
	}
	resp, err := cl.Deploy(c.ctx, connect.NewRequest(req))
	if err != nil {
		return apiError(err)
	}
	fmt.Fprint(c.env.Stderr, notice.String())
	if resp.Msg.GetMessage() != "" {
		fmt.Fprintln(c.env.Stderr, sanitize(resp.Msg.GetMessage()))
	}
	op := operation{service: cmd.Name, generation: resp.Msg.GetGeneration(), verb: "deploy", wait: cmd.waitFlags}
	if cmd.NoTraffic {
		op.tag = cmd.Tag
	}
	if resp.Msg.GetUnchanged() {
		return c.printUnchanged(cl, op, resp.Msg)
	}
	if attempt := readyTimeout(req); !cmd.NoWait && cmd.Wait < attempt {
		fmt.Fprintf(c.env.Stderr, "warning: --wait %s is shorter than the ready timeout (%s); this command may exit before the deploy finishes\n",
			shortDuration(cmd.Wait), shortDuration(attempt))
	}
	return c.waitFor(cl, op)
}

func readyTimeout(req *fairleadv1.DeployRequest) time.Duration {
	return service.Template{ReadyTimeout: req.GetTemplate().GetReadyTimeout().AsDuration()}.EffectiveReadyTimeout()
}

// checkFlags validates the flags locally and makes --dir absolute.
func (cmd *deployCmd) checkFlags(c *invocation) error {
	if err := naming.CheckServiceName(cmd.Name); err != nil {
		return err
	}
	if len(cmd.Command) > 0 && !slices.Contains(c.env.Args, "--") {
		return errcode.New(errcode.Invalid, fmt.Sprintf("fairlead deploy %s -- %s", cmd.Name, service.ShellQuote(cmd.Command)), "the command must come after --")
	}
	if cmd.Instances != nil && *cmd.Instances < 1 {
		return errcode.New(errcode.Invalid, "set --instances to 1 or more", "invalid instance count %d", *cmd.Instances)
	}
	if cmd.Dir != nil && *cmd.Dir != "" && !filepath.IsAbs(*cmd.Dir) {
		// A relative path refers to this machine, so it must exist here.
		abs, err := filepath.Abs(*cmd.Dir)
		if err != nil {
			return fmt.Errorf("cannot resolve directory %s: %w", *cmd.Dir, err)
		}
		if info, err := os.Stat(abs); err != nil || !info.IsDir() {
			return errcode.New(errcode.Invalid, "for a directory that exists only on the hosts, use an absolute path", "directory %s does not exist on this machine", *cmd.Dir)
		}
		*cmd.Dir = abs
	}
	return nil
}

// baseSettings returns the settings that omitted deploy flags inherit, or nil for a new service.
func (inv *invocation) baseSettings(cl *client, name string, notice io.Writer) (*fairleadv1.Service, error) {
	resp, err := cl.GetService(inv.ctx, connect.NewRequest(&fairleadv1.GetServiceRequest{Service: name}))
	if err = apiError(err); errors.Is(err, errcode.NotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if base := resp.Msg.GetLastSuccessful(); base != nil {
		fmt.Fprintf(notice, "The previous rollout of %s has not succeeded. "+
			"Starting from the settings of the last successful deploy.\n", name)
		return base, nil
	}
	return resp.Msg.GetService(), nil
}

// buildRequest builds the deploy request by applying the flags to the settings in base. base is nil for a
// new service. executable is nil if there is nothing to upload.
func (cmd *deployCmd) buildRequest(base *fairleadv1.Service, executable *artifact) (*fairleadv1.DeployRequest, error) {
	flags := service.DeployFlags{
		Command: cmd.Command, Env: cmd.Env, Dir: cmd.Dir, HostNames: cmd.HostName, ReadyPath: cmd.ReadyPath, User: cmd.User,
		Concurrency: cmd.Concurrency, RequestTimeout: cmd.RequestTimeout, Drain: cmd.Drain, ReadyTimeout: cmd.ReadyTimeout,
	}
	if executable != nil {
		flags.Command = append([]string{filepath.Base(executable.path)}, cmd.Command[1:]...)
		flags.Artifact = executable.digest
	}
	t, hosts, err := flags.Merge(toDesired(base))
	if err != nil {
		return nil, err
	}
	if cmd.RequestGroup != nil {
		t.Group = *cmd.RequestGroup
	}
	if cmd.Handover != nil {
		t.Handover = *cmd.Handover
	}
	if err := t.Validate(); err != nil {
		return nil, err
	}
	req := &fairleadv1.DeployRequest{
		Service: cmd.Name, ExpectedGeneration: base.GetGeneration(), Template: servicepb.TemplateProto(t), HostNames: hosts,
		NoTraffic: cmd.NoTraffic, Tag: cmd.Tag, Force: cmd.Force,
	}
	if cmd.Instances != nil {
		req.Instances = *cmd.Instances
	}
	return req, nil
}

// toDesired converts an API service to a service.Desired, with only the fields that deploy needs.
func toDesired(s *fairleadv1.Service) *service.Desired {
	if s == nil {
		return nil
	}
	return &service.Desired{
		Service: s.GetService(), Generation: s.GetGeneration(), Deleted: s.GetDeleted(), HostNames: s.GetHostNames(),
		Template: servicepb.TemplateFromProto(s.GetTemplate()),
	}
}
