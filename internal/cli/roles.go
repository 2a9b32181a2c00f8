package cli

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

// Roles runs the long-lived server processes. Each method blocks until ctx is done or the server
// exits.
type Roles interface {
	Up(ctx context.Context, o options.Up) error
	Control(ctx context.Context, o options.Control) error
	Gateway(ctx context.Context, o options.Gateway) error
	Host(ctx context.Context, o options.Host) error
	Prober(ctx context.Context, o options.Prober) error
	Agent(ctx context.Context, o options.Agent) error
	Relay(ctx context.Context, o options.Relay) error
	// Restore returns when it has restored the backup.
	Restore(ctx context.Context, o options.Restore) (backupfile.Summary, error)
}

// processOptions completes the flags in p.
func processOptions(inv *invocation, p options.Process) options.Process {
	p.Data, p.Stdout, p.Stderr, p.Version = inv.opts.Data, inv.env.Stdout, inv.env.Stderr, binaryVersion()
	return p
}

// wrapUnavailable wraps an Unavailable error so that the command exits with ExitUnreachable.
func wrapUnavailable(err error) error {
	if errcode.CodeOf(err) == errcode.Unavailable {
		return &unreachableError{err}
	}
	return err
}

type upCmd struct {
	configFlag
	options.Up
	LogLevel         string `enum:"debug,info,warn,error" default:"warn" help:"Minimum log level: ${enum}."`
	LogFormat        string `enum:"text,json" default:"text" help:"Format of logs on standard error: ${enum}."`
	Pprof            bool   `help:"Serve /debug/pprof/ to anyone who can reach --ops, including local instances."`
	MetricsTokenFile string `placeholder:"FILE" help:"Require the bearer token in this file for /metrics, which names services."`
}

// Validate runs both embedded checks. The parser would find neither, because their names are ambiguous.
func (cmd *upCmd) Validate() error {
	return cmp.Or(cmd.ControlPlane.Validate(), cmd.Proxy.Validate())
}

func (cmd *upCmd) Run(c *invocation) error {
	if name, saved, _ := selectContext(c); saved != nil {
		fmt.Fprintf(c.env.Stderr, "warning: commands go to context %s (%s); to use this cluster, run `fairlead auth context use local`\n", name, saved.URL)
	}
	process := options.Process{LogLevel: cmd.LogLevel, LogFormat: cmd.LogFormat, Pprof: cmd.Pprof, MetricsTokenFile: cmd.MetricsTokenFile}
	cmd.Process, cmd.API = processOptions(c, process), cmp.Or(c.opts.API, DefaultAPI)
	return wrapUnavailable(c.env.Roles.Up(c.ctx, cmd.Up))
}

type controlCmd struct {
	configFlag
	options.ControlPlane
	options.Tracing
	CADir string `name:"ca-dir" placeholder:"DIR" help:"Certificate authority directory. All replicas need the same CA. Default: ca/ in the data directory."`

	Advertise  string `placeholder:"ADDR" help:"API address to advertise to other replicas and gateways, as HOST:PORT or IP. Default: the listen address."`
	GatewayURL string `name:"gateway-url" placeholder:"URL" help:"The gateways' load balancer, for printed commands. Default: one gateway's address."`
	ReplaceCA  bool   `name:"new-ca" help:"Replace the CA recorded in the store with this replica's. Every other role must rejoin with a new token."`
	Ops        string `placeholder:"ADDR" default:"127.0.0.1:7701" help:"Listen address for /healthz, /readyz and /metrics."`
	options.Process
}

func (cmd *controlCmd) Run(c *invocation) error {
	if u := cmd.GatewayURL; u != "" && !strings.HasPrefix(u, "http://") && !strings.HasPrefix(u, "https://") {
		return errcode.New(errcode.Invalid, "use a URL such as http://gateway.example.com/", "invalid --gateway-url %q", u)
	}
	plane := cmd.ControlPlane
	plane.GatewayURL, plane.CADir, plane.Advertise, plane.ReplaceCA = cmd.GatewayURL, cmd.CADir, cmd.Advertise, cmd.ReplaceCA
	return wrapUnavailable(c.env.Roles.Control(c.ctx, options.Control{
		Process: processOptions(c, cmd.Process), Tracing: cmd.Tracing, ControlPlane: plane,
		API: cmp.Or(c.opts.API, DefaultAPI), Ops: cmd.Ops,
	}))
}

type gatewayCmd struct {
	configFlag
	options.Gateway
}

func (cmd *gatewayCmd) Run(c *invocation) error {
	if err := completeJoin(c.ctx, &cmd.Join, cmd.Attest); err != nil {
		return err
	}
	cmd.Process = processOptions(c, cmd.Process)
	return c.env.Roles.Gateway(c.ctx, cmd.Gateway)
}

type hostCmd struct {
	configFlag
	options.Host
}

func (cmd *hostCmd) Run(c *invocation) error {
	if cmd.Attest.Method != "" && (!cmd.Runtime.Enabled || cmd.Name == "") {
		return errcode.New(errcode.Invalid, "other hosts join with a token", "--attest needs --kubernetes, and the --name in the binding")
	}
	if cmd.Runtime.Standby && (cmd.Attest.Method == "" || cmd.Runtime.ClusterID == "") {
		return errcode.New(errcode.Invalid, "each process must be able to take over with an empty data directory", "--standby needs --attest and --cluster-id")
	}
	if err := completeJoin(c.ctx, &cmd.Join, cmd.Attest); err != nil {
		return err
	}
	cmd.Process, cmd.Isolate = processOptions(c, cmd.Process), cmp.Or(cmd.Isolate, new(os.Geteuid() == 0))
	return c.env.Roles.Host(c.ctx, cmd.Host)
}

type proberCmd struct {
	configFlag
	options.Prober
}

func (cmd *proberCmd) Run(c *invocation) error {
	if err := completeJoin(c.ctx, &cmd.Join, cmd.Attest); err != nil {
		return err
	}
	cmd.Process, cmd.Zone = processOptions(c, cmd.Process), cmp.Or(cmd.Zone, "default")
	return c.env.Roles.Prober(c.ctx, cmd.Prober)
}

type relayCmd struct {
	configFlag
	options.Relay
}

func (cmd *relayCmd) Run(c *invocation) error {
	if err := completeJoin(c.ctx, &cmd.Join, cmd.Attest); err != nil {
		return err
	}
	cmd.Process = processOptions(c, cmd.Process)
	return c.env.Roles.Relay(c.ctx, cmd.Relay)
}
