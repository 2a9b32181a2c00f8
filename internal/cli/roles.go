package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/shiftback"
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
	p.Data, p.Stdout, p.Stderr, p.Version = inv.opts.Data, inv.env.Stdout, inv.env.Stderr, version
	return p
}

type regionName string

// Validate rejects a non-empty region name that is not a DNS label.
func (r regionName) Validate() error {
	if r != "" && !naming.IsDNSLabel(string(r)) {
		return fmt.Errorf("invalid region %q: use up to 63 lowercase letters, digits and hyphens", r)
	}
	return nil
}

// controlPlaneFlags are the flags that `up` and `control` share.
type controlPlaneFlags struct {
	storeFlag
	Bucket            string          `name:"bucket" placeholder:"DIR|URL" help:"Storage for artifacts, evidence and history, shared by all replicas: a directory or s3://NAME[/PREFIX]. Default: bucket/ in the data directory."`
	ReplaceBucket     bool            `name:"new-bucket" help:"Use --bucket although the store records another S3 bucket, or another cluster has used this one. That cluster's artifacts are deleted. Pass it for one start only."`
	HistoryLock       string          `name:"history-lock" enum:"auto,off,governance,compliance" default:"auto" help:"S3 Object Lock mode for history and the audit log: ${enum}. auto selects governance if the bucket has Object Lock. Nobody can remove a compliance lock."`
	HistoryRetention  retentionPeriod `name:"history-retention" placeholder:"5y" default:"5y" help:"How long newly archived history is kept and locked, and new audit segments are locked. Default: ${default}."`
	EvidenceRetention retentionPeriod `name:"evidence-retention" placeholder:"7d" default:"7d" help:"How long health evidence is kept. Default: ${default}."`
	MaxEvidence       uint32          `name:"max-evidence" placeholder:"MIB" default:"1024" help:"Evidence storage limit in MiB. Above it, the oldest evidence is deleted early and an alert is raised. 0 means no limit. Default: ${default}."`

	MinReady       time.Duration `name:"min-ready" placeholder:"3s" default:"3s" help:"How long an instance must continuously pass its readiness check to count as ready. Lower values catch fewer early crashes. Default: ${default}."`
	RollbackWindow time.Duration `name:"rollback-window" placeholder:"10m" default:"10m" help:"How long a replaced revision keeps running for a fast rollback, while the new one is watched for regressions. Default: ${default}."`
	MaxArtifacts   uint32        `name:"max-artifacts" placeholder:"MIB" default:"10240" help:"Artifact storage limit in MiB. Above it, unreferenced artifacts are deleted early, oldest first. 0 means no limit. Default: ${default}."`

	registryFlag

	SecretKeyFile  string `name:"secret-key-file" placeholder:"FILE" help:"Key that encrypts secrets in the store, created on first use. All replicas need the same key. Default: secret.key in the data directory."`
	NewSecretKey   bool   `name:"new-secret-key" help:"Replace a lost secret key. Every secret must then be set again."`
	ReconnectFloor uint32 `name:"reconnect-floor" placeholder:"N" default:"500" help:"Accept up to N new clients per 10 seconds, or 5% of all clients if that is more. 0 selects the default. Default: ${default}."`

	ShiftBackSteps    []int         `name:"shift-back-steps" placeholder:"10,25,50" help:"Percentages in which traffic returns after a failover, unless 'failover restore' sets them. Default: 10,25,50."`
	ShiftBackInterval time.Duration `name:"shift-back-interval" placeholder:"60s" help:"How long each of those steps must be healthy. Default: 60s."`

	Region     regionName `name:"region" placeholder:"NAME" help:"Region of this cluster, such as eu-west. It is stored at the first start and cannot be changed."`
	ConsoleURL string     `name:"console-url" placeholder:"URL" help:"Address of an HTTPS reverse proxy that forwards /console/ to --ops. Without it, the web console answers only for loopback addresses."`
}

func (f controlPlaneFlags) controlPlaneOptions() options.ControlPlane {
	return options.ControlPlane{
		Store: f.Store, Bucket: f.Bucket, ReplaceBucket: f.ReplaceBucket, HistoryLock: f.HistoryLock,
		Retention: options.Retention{
			History: time.Duration(f.HistoryRetention), Evidence: time.Duration(f.EvidenceRetention),
			MaxEvidenceBytes: int64(f.MaxEvidence) << 20,
		},
		MinReady: f.MinReady, RollbackWindow: f.RollbackWindow, MaxArtifactBytes: int64(f.MaxArtifacts) << 20,
		InsecureRegistries: f.InsecureRegistry, SharedLogins: f.SharedLogins,
		SecretKey:      options.SecretKey{File: f.SecretKeyFile, Replace: f.NewSecretKey},
		ShiftBack:      shiftback.Schedule{Steps: f.ShiftBackSteps, Interval: f.ShiftBackInterval},
		ReconnectFloor: int(f.ReconnectFloor), Region: string(f.Region), ConsoleURL: f.ConsoleURL,
	}
}

// Validate rejects durations that are not positive.
func (f controlPlaneFlags) Validate() error {
	if f.MinReady <= 0 {
		return errors.New("--min-ready must be positive")
	}
	if f.RollbackWindow <= 0 {
		return errors.New("--rollback-window must be positive")
	}
	return nil
}

type storeFlag struct {
	Store string `name:"store" env:"FAIRLEAD_STORE" placeholder:"URL" help:"PostgreSQL database for cluster state, as postgres://USER@HOST/DATABASE. Default: SQLite in the data directory."`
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
	instanceFlags
	controlPlaneFlags
	options.Listeners
	options.Proxy
	options.Tracing
	options.Outputs
	Gateway          string        `name:"gateway" placeholder:"ADDR" default:"127.0.0.1:8080" help:"Listen address for application traffic. Default: ${default}."`
	HostListen       string        `name:"host-listen" placeholder:"ADDR" default:"127.0.0.1:7702" help:"Address on which the gateway accepts connections from hosts. Default: ${default}."`
	Ops              string        `name:"ops" placeholder:"ADDR" default:"127.0.0.1:7701" help:"Listen address for /healthz, /readyz and /metrics. Default: ${default}."`
	Zones            []string      `name:"zones" placeholder:"a,b,c" help:"Run a host and a prober in each of these zones."`
	KeepInstances    bool          `name:"keep-instances" help:"Leave instances running on shutdown. They are adopted on the next start."`
	Drain            time.Duration `name:"drain" default:"30s" help:"How long shutdown waits for in-flight requests."`
	LogLevel         string        `name:"log-level" enum:"debug,info,warn,error" default:"warn" help:"Minimum log level: ${enum}. Default: ${default}."`
	LogFormat        string        `name:"log-format" enum:"text,json" default:"text" help:"Format of logs on standard error: ${enum}."`
	Pprof            bool          `name:"pprof" help:"Serve /debug/pprof/ to anyone who can reach --ops, including local instances."`
	MetricsTokenFile string        `name:"metrics-token-file" placeholder:"FILE" help:"Require the bearer token in this file for /metrics, which names services."`
}

// Validate runs both embedded checks. The parser would find neither, because their names are ambiguous.
func (cmd *upCmd) Validate() error {
	return cmp.Or(cmd.controlPlaneFlags.Validate(), cmd.Proxy.Validate())
}

func (cmd *upCmd) Run(c *invocation) error {
	if name, saved, _ := selectContext(c); saved != nil {
		fmt.Fprintf(c.env.Stderr, "warning: commands go to context %s (%s); to use this cluster, run `fairlead auth context use local`\n", name, saved.URL)
	}
	process := options.Process{LogLevel: cmd.LogLevel, LogFormat: cmd.LogFormat, Pprof: cmd.Pprof, MetricsTokenFile: cmd.MetricsTokenFile}
	return wrapUnavailable(c.env.Roles.Up(c.ctx, options.Up{
		Process: processOptions(c, process), Tracing: cmd.Tracing, ControlPlane: cmd.controlPlaneOptions(),
		Instances: cmd.instanceOptions(false), Listeners: cmd.Listeners, Proxy: cmd.Proxy, Outputs: cmd.Outputs,
		API: cmp.Or(c.opts.API, DefaultAPI), Ops: cmd.Ops, Gateway: cmd.Gateway, HostListen: cmd.HostListen,
		Zones: cmd.Zones, KeepInstances: cmd.KeepInstances, Drain: cmd.Drain,
	}))
}

type controlCmd struct {
	configFlag
	controlPlaneFlags
	options.Tracing
	CADir      string `name:"ca-dir" placeholder:"DIR" help:"Directory of the certificate authority (CA). All replicas need the same CA, shared or copied. Default: ca/ in the data directory."`
	Advertise  string `name:"advertise" placeholder:"ADDR" help:"API address to advertise to other replicas and gateways, as HOST:PORT or IP. Default: the listen address."`
	GatewayURL string `name:"gateway-url" placeholder:"URL" help:"Address of the load balancer in front of the gateways, for the commands that deploy and expose print. Default: the address of one gateway."`
	ReplaceCA  bool   `name:"new-ca" help:"Replace the CA recorded in the store with this replica's CA. Hosts, gateways and all other roles must rejoin with new tokens."`
	Ops        string `name:"ops" placeholder:"ADDR" default:"127.0.0.1:7701" help:"Listen address for /healthz, /readyz and /metrics. Default: ${default}."`
	options.Process
}

func (cmd *controlCmd) Run(c *invocation) error {
	if u := cmd.GatewayURL; u != "" && !strings.HasPrefix(u, "http://") && !strings.HasPrefix(u, "https://") {
		return errcode.New(errcode.Invalid, "use a URL such as http://gateway.example.com/", "invalid --gateway-url %q", u)
	}
	plane := cmd.controlPlaneOptions()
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
	registryFlag
	instanceFlags
	options.Join
	Zone          string        `name:"zone" default:"default" help:"Zone of the host."`
	Advertise     string        `name:"advertise" placeholder:"IP" default:"127.0.0.1" help:"IP address at which gateways reach this host's instances. Default: ${default}."`
	Ops           string        `name:"ops" placeholder:"ADDR" default:"127.0.0.1:7704" help:"Listen address for /healthz, /readyz and /metrics. Default: ${default}."`
	KeepInstances bool          `name:"keep-instances" help:"Leave instances running on shutdown. They are adopted on the next start."`
	DrainTimeout  time.Duration `name:"drain-timeout" default:"60s" help:"How long shutdown waits for instances to move to other hosts. 0 stops them immediately. Default: ${default}."`
	options.Process
}

func (cmd *hostCmd) Run(c *invocation) error {
	if err := completeJoin(c.ctx, &cmd.Join, options.Attest{}); err != nil { // hosts cannot attest
		return err
	}
	return c.env.Roles.Host(c.ctx, options.Host{
		Instances: cmd.instanceOptions(os.Geteuid() == 0),
		Process:   processOptions(c, cmd.Process), Join: cmd.Join,
		Zone: cmd.Zone, Advertise: cmd.Advertise, Ops: cmd.Ops, KeepInstances: cmd.KeepInstances,
		DrainTimeout: cmd.DrainTimeout, InsecureRegistries: cmd.InsecureRegistry, SharedLogins: cmd.SharedLogins,
	})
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
