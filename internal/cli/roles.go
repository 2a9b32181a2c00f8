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

type logFlags struct {
	LogLevel         string `name:"log-level" enum:"debug,info,warn,error" default:"info" help:"Minimum log level: ${enum}."`
	LogFormat        string `name:"log-format" enum:"text,json" default:"text" help:"Format of logs on standard error: ${enum}."`
	Pprof            bool   `name:"pprof" help:"Serve /debug/pprof/ to anyone who can reach --ops, including local instances."`
	MetricsTokenFile string `name:"metrics-token-file" placeholder:"FILE" help:"Require the bearer token in this file for /metrics, which names services."`
}

func processOptions(inv *invocation, l logFlags) options.Process {
	return options.Process{Data: inv.opts.Data, Stdout: inv.env.Stdout, Stderr: inv.env.Stderr, Version: version, LogLevel: l.LogLevel, LogFormat: l.LogFormat, Pprof: l.Pprof, MetricsTokenFile: l.MetricsTokenFile}
}

type tracingFlag struct {
	OTLPEndpoint string `name:"otlp-endpoint" placeholder:"URL" help:"Send OpenTelemetry traces to this collector, such as http://127.0.0.1:4318. Default: OTEL_EXPORTER_OTLP_ENDPOINT, or no tracing."`
}

func (f tracingFlag) withTracing(p options.Process) options.Process {
	p.OTLPEndpoint = f.OTLPEndpoint
	return p
}

type deployTimingFlags struct {
	MinReady       time.Duration `name:"min-ready" placeholder:"3s" default:"3s" help:"How long an instance must continuously pass its readiness check to count as ready. Lower values catch fewer early crashes. Default: ${default}."`
	RollbackWindow time.Duration `name:"rollback-window" placeholder:"10m" default:"10m" help:"How long a replaced revision keeps running for a fast rollback, while the new one is watched for regressions. Default: ${default}."`
}

type regionFlag struct {
	Region regionName `name:"region" placeholder:"NAME" help:"Region of this cluster, such as eu-west. It is stored at the first start and cannot be changed."`
}

type regionName string

// Validate rejects a non-empty region name that is not a DNS label.
func (r regionName) Validate() error {
	if r != "" && !naming.IsDNSLabel(string(r)) {
		return fmt.Errorf("invalid region %q: use up to 63 lowercase letters, digits and hyphens", r)
	}
	return nil
}

type reconnectFlag struct {
	ReconnectFloor uint32 `name:"reconnect-floor" placeholder:"N" default:"500" help:"Accept up to N new clients per 10 seconds, or 5% of all clients if that is more. 0 selects the default. Default: ${default}."`
}

type artifactsFlag struct {
	MaxArtifacts uint32 `name:"max-artifacts" placeholder:"MIB" default:"10240" help:"Artifact storage limit in MiB. Above it, unreferenced artifacts are deleted early, oldest first. 0 means no limit. Default: ${default}."`
}

func (f artifactsFlag) limitBytes() int64 { return int64(f.MaxArtifacts) << 20 }

// Validate rejects durations that are not positive.
func (f deployTimingFlags) Validate() error {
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
	storeFlag
	bucketFlags
	deployTimingFlags
	artifactsFlag
	registryFlag
	secretKeyFlags
	reconnectFlag
	shiftBackFlags
	regionFlag
	consoleURLFlag
	listenerFlags
	proxyFlags
	tracingFlag
	outputFlags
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

func (cmd *upCmd) Run(c *invocation) error {
	if name, saved, _ := selectContext(c); saved != nil {
		fmt.Fprintf(c.env.Stderr, "warning: commands go to context %s (%s); to use this cluster, run `fairlead auth context use local`\n", name, saved.URL)
	}
	return wrapUnavailable(c.env.Roles.Up(c.ctx, options.Up{
		Instances: cmd.instanceOptions(false),
		Outputs:   options.Outputs(cmd.outputFlags),
		Listeners: options.Listeners(cmd.listenerFlags),
		Process:   cmd.withTracing(processOptions(c, logFlags{cmd.LogLevel, cmd.LogFormat, cmd.Pprof, cmd.MetricsTokenFile})), ControlPlane: options.ControlPlane{ConsoleURL: cmd.ConsoleURL, Store: cmd.Store, Bucket: cmd.Bucket, ReplaceBucket: cmd.ReplaceBucket, HistoryLock: cmd.HistoryLock, Retention: cmd.retention(), Region: string(cmd.Region), MinReady: cmd.MinReady, RollbackWindow: cmd.RollbackWindow, MaxArtifactBytes: cmd.limitBytes(), InsecureRegistries: cmd.InsecureRegistry, SharedLogins: cmd.SharedLogins, SecretKey: cmd.secretKey(), ShiftBack: cmd.shiftBack(), ReconnectFloor: int(cmd.ReconnectFloor)}, API: cmp.Or(c.opts.API, DefaultAPI), Ops: cmd.Ops, Gateway: cmd.Gateway, HostListen: cmd.HostListen,
		Zones: cmd.Zones, KeepInstances: cmd.KeepInstances, Drain: cmd.Drain, Proxy: options.Proxy(cmd.proxyFlags),
	}))
}

type secretKeyFlags struct {
	SecretKeyFile string `name:"secret-key-file" placeholder:"FILE" help:"Key that encrypts secrets in the store, created on first use. All replicas need the same key. Default: secret.key in the data directory."`
	NewSecretKey  bool   `name:"new-secret-key" help:"Replace a lost secret key. Every secret must then be set again."`
}

func (f secretKeyFlags) secretKey() options.SecretKey {
	return options.SecretKey{File: f.SecretKeyFile, Replace: f.NewSecretKey}
}

type controlCmd struct {
	configFlag
	storeFlag
	bucketFlags
	deployTimingFlags
	artifactsFlag
	registryFlag
	secretKeyFlags
	reconnectFlag
	shiftBackFlags
	regionFlag
	consoleURLFlag
	tracingFlag
	CADir      string `name:"ca-dir" placeholder:"DIR" help:"Directory of the certificate authority (CA). All replicas need the same CA, shared or copied. Default: ca/ in the data directory."`
	Advertise  string `name:"advertise" placeholder:"ADDR" help:"API address to advertise to other replicas and gateways, as HOST:PORT or IP. Default: the listen address."`
	GatewayURL string `name:"gateway-url" placeholder:"URL" help:"Address of the load balancer in front of the gateways, for the commands that deploy and expose print. Default: the address of one gateway."`
	ReplaceCA  bool   `name:"new-ca" help:"Replace the CA recorded in the store with this replica's CA. Hosts, gateways and all other roles must rejoin with new tokens."`
	Ops        string `name:"ops" placeholder:"ADDR" default:"127.0.0.1:7701" help:"Listen address for /healthz, /readyz and /metrics. Default: ${default}."`
	logFlags
}

func (cmd *controlCmd) Run(c *invocation) error {
	if u := cmd.GatewayURL; u != "" && !strings.HasPrefix(u, "http://") && !strings.HasPrefix(u, "https://") {
		return errcode.New(errcode.Invalid, "use a URL such as http://gateway.example.com/", "invalid --gateway-url %q", u)
	}
	return wrapUnavailable(c.env.Roles.Control(c.ctx, options.Control{
		Process: cmd.withTracing(processOptions(c, cmd.logFlags)), API: cmp.Or(c.opts.API, DefaultAPI), Ops: cmd.Ops,
		ControlPlane: options.ControlPlane{ConsoleURL: cmd.ConsoleURL, Store: cmd.Store, Bucket: cmd.Bucket, ReplaceBucket: cmd.ReplaceBucket, HistoryLock: cmd.HistoryLock, Retention: cmd.retention(), Region: string(cmd.Region), GatewayURL: cmd.GatewayURL, CADir: cmd.CADir, Advertise: cmd.Advertise, ReplaceCA: cmd.ReplaceCA, MinReady: cmd.MinReady, RollbackWindow: cmd.RollbackWindow, MaxArtifactBytes: cmd.limitBytes(), InsecureRegistries: cmd.InsecureRegistry, SharedLogins: cmd.SharedLogins, SecretKey: cmd.secretKey(), ShiftBack: cmd.shiftBack(), ReconnectFloor: int(cmd.ReconnectFloor)},
	}))
}

type joinFlags struct {
	Name      string   `name:"name" placeholder:"NAME" help:"Name that identifies this process in the cluster. Required, except with --attest, where it defaults to the pod name or AWS session name."`
	Control   []string `name:"control" placeholder:"ADDR" default:"127.0.0.1:7700" help:"Addresses of the control-plane replicas. Default: ${default}."`
	Token     string   `name:"token" env:"FAIRLEAD_TOKEN" placeholder:"TOKEN" help:"Join token. Needed only on first start."`
	TokenFile string   `name:"token-file" placeholder:"FILE" help:"File containing the join token. It is reread on each attempt."`
}

type gatewayCmd struct {
	configFlag
	joinFlags
	attestFlags
	listenerFlags
	proxyFlags
	tracingFlag
	Listen     string        `name:"listen" placeholder:"ADDR" default:"127.0.0.1:8080" help:"Listen address for application traffic. Default: ${default}."`
	HostListen string        `name:"host-listen" placeholder:"ADDR" default:"127.0.0.1:7702" help:"Listen address for connections from hosts. Every host must be able to reach it. Default: ${default}."`
	Ops        string        `name:"ops" placeholder:"ADDR" default:"127.0.0.1:7703" help:"Listen address for /healthz, /readyz and /metrics. Default: ${default}."`
	Zone       string        `name:"zone" env:"FAIRLEAD_ZONE" placeholder:"ZONE" help:"Zone of the gateway. If set, instances in the same zone are preferred."`
	Drain      time.Duration `name:"drain" default:"30s" help:"How long shutdown waits for in-flight requests."`
	logFlags
}

func (cmd *gatewayCmd) Run(c *invocation) error {
	join, err := cmd.joinOptions(c.ctx, cmd.joinFlags)
	if err != nil {
		return err
	}
	return c.env.Roles.Gateway(c.ctx, options.Gateway{
		Listeners: options.Listeners(cmd.listenerFlags),
		Process:   cmd.withTracing(processOptions(c, cmd.logFlags)), Join: join, Listen: cmd.Listen, HostListen: cmd.HostListen, Ops: cmd.Ops, Zone: cmd.Zone, Drain: cmd.Drain, Proxy: options.Proxy(cmd.proxyFlags),
	})
}

type hostCmd struct {
	configFlag
	registryFlag
	instanceFlags
	joinFlags
	Zone          string        `name:"zone" default:"default" help:"Zone of the host."`
	Advertise     string        `name:"advertise" placeholder:"IP" default:"127.0.0.1" help:"IP address at which gateways reach this host's instances. Default: ${default}."`
	Ops           string        `name:"ops" placeholder:"ADDR" default:"127.0.0.1:7704" help:"Listen address for /healthz, /readyz and /metrics. Default: ${default}."`
	KeepInstances bool          `name:"keep-instances" help:"Leave instances running on shutdown. They are adopted on the next start."`
	DrainTimeout  time.Duration `name:"drain-timeout" default:"60s" help:"How long shutdown waits for instances to move to other hosts. 0 stops them immediately. Default: ${default}."`
	logFlags
}

func (cmd *hostCmd) Run(c *invocation) error {
	join, err := attestFlags{}.joinOptions(c.ctx, cmd.joinFlags) // hosts cannot attest
	if err != nil {
		return err
	}
	return c.env.Roles.Host(c.ctx, options.Host{
		Instances: cmd.instanceOptions(os.Geteuid() == 0),
		Process:   processOptions(c, cmd.logFlags), Join: join, Zone: cmd.Zone, Advertise: cmd.Advertise, Ops: cmd.Ops, KeepInstances: cmd.KeepInstances,
		DrainTimeout: cmd.DrainTimeout, InsecureRegistries: cmd.InsecureRegistry, SharedLogins: cmd.SharedLogins,
	})
}

type proberCmd struct {
	configFlag
	joinFlags
	attestFlags
	Zone string `name:"zone" env:"FAIRLEAD_ZONE" placeholder:"ZONE" help:"Zone whose instances this prober checks. Default: the zone named default."`
	Ops  string `name:"ops" placeholder:"ADDR" default:"127.0.0.1:7705" help:"Listen address for /healthz, /readyz and /metrics. Default: ${default}."`
	logFlags
}

func (cmd *proberCmd) Run(c *invocation) error {
	join, err := cmd.joinOptions(c.ctx, cmd.joinFlags)
	if err != nil {
		return err
	}
	return c.env.Roles.Prober(c.ctx, options.Prober{Process: processOptions(c, cmd.logFlags), Join: join, Zone: cmp.Or(cmd.Zone, "default"), Ops: cmd.Ops})
}

type relayCmd struct {
	configFlag
	joinFlags
	attestFlags
	outputFlags
	Listen    string        `name:"listen" placeholder:"ADDR" default:"127.0.0.1:7710" help:"Listen address for clients, which fetch endpoints and report request results. Default: ${default}."`
	Advertise string        `name:"advertise" placeholder:"ADDR" help:"Address to advertise to clients. Default: the listen address."`
	Ops       string        `name:"ops" placeholder:"ADDR" default:"127.0.0.1:7707" help:"Listen address for /healthz, /readyz and /metrics. Default: ${default}."`
	Drain     time.Duration `name:"drain-timeout" default:"60s" help:"How long shutdown waits for clients to move to other relays. 0 disconnects them immediately. Default: ${default}."`
	logFlags
}

func (cmd *relayCmd) Run(c *invocation) error {
	join, err := cmd.joinOptions(c.ctx, cmd.joinFlags)
	if err != nil {
		return err
	}
	return c.env.Roles.Relay(c.ctx, options.Relay{
		Process: processOptions(c, cmd.logFlags), Join: join, Listen: cmd.Listen, Advertise: cmd.Advertise, Ops: cmd.Ops, Drain: cmd.Drain,
		Outputs: options.Outputs(cmd.outputFlags),
	})
}
