package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// Roles runs what is a long-running part and no client of the API. Each call
// returns when its context or the role ends; an error is told to the user.
type Roles interface {
	Up(ctx context.Context, o options.Up) error
	Control(ctx context.Context, o options.Control) error
	Gateway(ctx context.Context, o options.Gateway) error
	Host(ctx context.Context, o options.Host) error
	Prober(ctx context.Context, o options.Prober) error
	Agent(ctx context.Context, o options.Agent) error
	Relay(ctx context.Context, o options.Relay) error
}

type logFlags struct {
	LogLevel  string `name:"log-level" enum:"debug,info,warn,error" default:"info" help:"What is logged: ${enum}."`
	LogFormat string `name:"log-format" enum:"text,json" default:"text" help:"Form of the log on standard error: ${enum}."`
	Pprof     bool   `name:"pprof" help:"Serve /debug/pprof/ on the ops port though others than this machine reach it."`
}

func (c *call) process(l logFlags) options.Process {
	return options.Process{Data: c.opts.Data, Stdout: c.env.Stdout, Stderr: c.env.Stderr, Version: version, LogLevel: l.LogLevel, LogFormat: l.LogFormat, Pprof: l.Pprof}
}

func orDefault(s, otherwise string) string {
	if s == "" {
		return otherwise
	}
	return s
}

type dwellFlag struct {
	ReadyDwell time.Duration `name:"ready-dwell" placeholder:"3s" default:"3s" help:"How long an instance must be live without a break to be ready. Shorter finds less of what fails soon after its start. Default: ${default}."`
}

type regionFlag struct {
	Region regionName `name:"region" placeholder:"NAME" help:"Region of this cluster, such as eu-west. It is stored at the first start and cannot be changed."`
}

type regionName string

// Validate is called by the parser.
func (r regionName) Validate() error {
	if r != "" && !naming.IsLabel(string(r)) {
		return fmt.Errorf("invalid region %q: use up to 63 lowercase letters, digits and hyphens", r)
	}
	return nil
}

type reconnectFlag struct {
	ReconnectFloor uint32 `name:"reconnect-floor" placeholder:"N" default:"500" help:"Admit up to N subscribers per 10 seconds, or 5% of all subscribers if that is more. 0 selects the default. Default: ${default}."`
}

type artifactsFlag struct {
	MaxArtifacts uint32 `name:"max-artifacts" placeholder:"MIB" default:"10240" help:"How much room artifacts may take, in MiB, before those that no kept revision names are deleted early, the oldest first; 0 is without a bound. Default: ${default}."`
}

func (f artifactsFlag) bytes() int64 { return int64(f.MaxArtifacts) << 20 }

// Validate is called by the parser.
func (d dwellFlag) Validate() error {
	if d.ReadyDwell <= 0 {
		return errors.New("--ready-dwell must be longer than nothing")
	}
	return nil
}

type storeFlag struct {
	Store string `name:"store" env:"FAIRLEAD_STORE" placeholder:"URL" help:"PostgreSQL database that keeps what is wanted and true, as postgres://USER@HOST/DATABASE. Default: the embedded store of the data folder."`
}

// started gives the error of a role its exit code: what it needs and cannot
// reach is told like an API that cannot be reached.
func started(err error) error {
	if errcode.CodeOf(err) == errcode.Unavailable {
		return &unreachableError{err}
	}
	return err
}

type bodyFlag struct {
	BodyTimeout time.Duration `name:"body-timeout" placeholder:"20s" default:"20s" help:"How long the body of a request may pause; after as long it must also have come at 500 bytes a second. What is slower is answered 408, unless its response has begun. Default: ${default}."`
}

// Validate is called by the parser.
func (b bodyFlag) Validate() error {
	if b.BodyTimeout <= 0 {
		return errors.New("--body-timeout must be longer than nothing")
	}
	return nil
}

type upCmd struct {
	storeFlag
	dwellFlag
	artifactsFlag
	reconnectFlag
	regionFlag
	bodyFlag
	Gateway       string        `name:"gateway" placeholder:"ADDR" default:"127.0.0.1:8080" help:"Where requests come. Default: ${default}."`
	Poll          string        `name:"poll" placeholder:"ADDR" default:"127.0.0.1:7702" help:"Where hosts dial the gateway. Default: ${default}."`
	Ops           string        `name:"ops" placeholder:"ADDR" default:"127.0.0.1:7701" help:"Where /healthz, /readyz and /metrics are served. Default: ${default}."`
	Zones         []string      `name:"zones" placeholder:"a,b,c" help:"Run a host and a prober in each of these zones."`
	KeepInstances bool          `name:"keep-instances" help:"Leave instances running at the end; the next up adopts them."`
	Drain         time.Duration `name:"drain" default:"30s" help:"How long requests in flight may go on at the end."`
	LogLevel      string        `name:"log-level" enum:"debug,info,warn,error" default:"warn" help:"What is logged: ${enum}. Default: ${default}."`
	LogFormat     string        `name:"log-format" enum:"text,json" default:"text" help:"Form of the log on standard error: ${enum}."`
	Pprof         bool          `name:"pprof" help:"Serve /debug/pprof/ on the ops port though others than this machine reach it."`
}

func (cmd *upCmd) Run(c *call) error {
	return started(c.env.Roles.Up(c.ctx, options.Up{
		Process: c.process(logFlags{cmd.LogLevel, cmd.LogFormat, cmd.Pprof}), Plane: options.Plane{Store: cmd.Store, Region: string(cmd.Region), ReadyDwell: cmd.ReadyDwell, MaxArtifacts: cmd.bytes(), ReconnectFloor: int(cmd.ReconnectFloor)}, API: orDefault(c.opts.API, DefaultAPI), Ops: cmd.Ops, Gateway: cmd.Gateway, Poll: cmd.Poll,
		Zones: cmd.Zones, KeepInstances: cmd.KeepInstances, Drain: cmd.Drain, BodyTimeout: cmd.BodyTimeout,
	}))
}

type controlCmd struct {
	storeFlag
	dwellFlag
	artifactsFlag
	reconnectFlag
	regionFlag
	Authority    string `name:"authority" placeholder:"DIR" help:"Folder of the key that signs identities; all controls of one store have the same, shared or copied. Default: authority in the data folder."`
	Bucket       string `name:"bucket" placeholder:"DIR" help:"Folder of the artifacts; all controls of one store share it. Default: bucket in the data folder."`
	Advertise    string `name:"advertise" placeholder:"ADDR" help:"Where other controls and gateways reach the API. Default: where it listens."`
	NewAuthority bool   `name:"new-authority" help:"Lead under this authority though the store was led under another: roles join again by new tokens."`
	Ops          string `name:"ops" placeholder:"ADDR" default:"127.0.0.1:7701" help:"Where /healthz, /readyz and /metrics are served. Default: ${default}."`
	logFlags
}

func (cmd *controlCmd) Run(c *call) error {
	return started(c.env.Roles.Control(c.ctx, options.Control{
		Process: c.process(cmd.logFlags), API: orDefault(c.opts.API, DefaultAPI), Ops: cmd.Ops,
		Plane: options.Plane{Store: cmd.Store, Region: string(cmd.Region), Authority: cmd.Authority, Bucket: cmd.Bucket, Advertise: cmd.Advertise, NewAuthority: cmd.NewAuthority, ReadyDwell: cmd.ReadyDwell, MaxArtifacts: cmd.bytes(), ReconnectFloor: int(cmd.ReconnectFloor)},
	}))
}

type joinFlags struct {
	Name      string   `name:"name" required:"" help:"Name that it is known by."`
	Control   []string `name:"control" placeholder:"ADDR" default:"127.0.0.1:7700" help:"Addresses of control. Default: ${default}."`
	Token     string   `name:"token" env:"FAIRLEAD_TOKEN" help:"Token to join by, the first time."`
	TokenFile string   `name:"token-file" placeholder:"FILE" help:"File that holds the token; read again at each attempt."`
}

func (j joinFlags) joining() options.Joining {
	return options.Joining(j)
}

type gatewayCmd struct {
	joinFlags
	bodyFlag
	Listen string        `name:"listen" placeholder:"ADDR" default:"127.0.0.1:8080" help:"Where requests come. Default: ${default}."`
	Poll   string        `name:"poll" placeholder:"ADDR" default:"127.0.0.1:7702" help:"Where hosts dial it; the address that they can reach. Default: ${default}."`
	Ops    string        `name:"ops" placeholder:"ADDR" default:"127.0.0.1:7703" help:"Where /healthz, /readyz and /metrics are served. Default: ${default}."`
	Zone   string        `name:"zone" env:"FAIRLEAD_ZONE" placeholder:"ZONE" help:"Zone that it stands in, whose instances are preferred; none prefers none."`
	Drain  time.Duration `name:"drain" default:"30s" help:"How long requests in flight may go on at the end."`
	logFlags
}

func (cmd *gatewayCmd) Run(c *call) error {
	return c.env.Roles.Gateway(c.ctx, options.Gateway{
		Process: c.process(cmd.logFlags), Joining: cmd.joining(), Listen: cmd.Listen, Poll: cmd.Poll, Ops: cmd.Ops, Zone: cmd.Zone, Drain: cmd.Drain, BodyTimeout: cmd.BodyTimeout,
	})
}

type hostCmd struct {
	joinFlags
	Zone          string        `name:"zone" default:"default" help:"Zone that it stands in."`
	Advertise     string        `name:"advertise" placeholder:"IP" default:"127.0.0.1" help:"Address at which gateways reach its instances. Default: ${default}."`
	Ops           string        `name:"ops" placeholder:"ADDR" default:"127.0.0.1:7704" help:"Where /healthz, /readyz and /metrics are served. Default: ${default}."`
	KeepInstances bool          `name:"keep-instances" help:"Leave instances running at the end; the next start adopts them."`
	DrainTimeout  time.Duration `name:"drain-timeout" default:"60s" help:"How long at most the end waits until other hosts serve what runs here; 0 stops it at once. Default: ${default}."`
	logFlags
}

func (cmd *hostCmd) Run(c *call) error {
	return c.env.Roles.Host(c.ctx, options.Host{
		Process: c.process(cmd.logFlags), Joining: cmd.joining(), Zone: cmd.Zone, Advertise: cmd.Advertise, Ops: cmd.Ops, KeepInstances: cmd.KeepInstances, Leave: cmd.DrainTimeout,
	})
}

type proberCmd struct {
	joinFlags
	Zone string `name:"zone" default:"default" help:"Zone that it stands in, and looks at."`
	Ops  string `name:"ops" placeholder:"ADDR" default:"127.0.0.1:7705" help:"Where /healthz, /readyz and /metrics are served. Default: ${default}."`
	logFlags
}

func (cmd *proberCmd) Run(c *call) error {
	return c.env.Roles.Prober(c.ctx, options.Prober{Process: c.process(cmd.logFlags), Joining: cmd.joining(), Zone: cmd.Zone, Ops: cmd.Ops})
}

type relayCmd struct {
	joinFlags
	Listen    string        `name:"listen" placeholder:"ADDR" default:"127.0.0.1:7710" help:"Where callers subscribe and report. Default: ${default}."`
	Advertise string        `name:"advertise" placeholder:"ADDR" help:"Where callers reach it, as they are told. Default: where it listens."`
	Ops       string        `name:"ops" placeholder:"ADDR" default:"127.0.0.1:7707" help:"Where /healthz, /readyz and /metrics are served. Default: ${default}."`
	Drain     time.Duration `name:"drain-timeout" default:"60s" help:"How long at most the end waits until subscribers are with other relays; 0 sends them away at once. Default: ${default}."`
	logFlags
}

func (cmd *relayCmd) Run(c *call) error {
	return c.env.Roles.Relay(c.ctx, options.Relay{
		Process: c.process(cmd.logFlags), Joining: cmd.joining(), Listen: cmd.Listen, Advertise: cmd.Advertise, Ops: cmd.Ops, Drain: cmd.Drain,
	})
}
