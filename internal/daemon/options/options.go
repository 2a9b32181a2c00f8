// Package options holds the settings that the command line passes to each daemon role, so that
// neither package has to import the other. A field with a help tag is itself a flag.
package options

import (
	"io"
	"path/filepath"
	"runtime"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/shiftback"
)

// SystemDataDir is root's default data directory. The packaged `up` and `control` services use it.
const SystemDataDir = "/var/lib/fairlead"

// DefaultDataDir returns the default data directory for a user.
func DefaultDataDir(getenv func(string) string, uid int) string {
	if uid == 0 {
		return SystemDataDir
	}
	if dir := getenv("XDG_DATA_HOME"); filepath.IsAbs(dir) {
		return filepath.Join(dir, "fairlead")
	}
	if runtime.GOOS == "windows" {
		return filepath.Join(getenv("LOCALAPPDATA"), "fairlead")
	}
	return filepath.Join(getenv("HOME"), ".local", "share", "fairlead")
}

// Process contains the options common to all roles.
type Process struct {
	Data           string    `kong:"-"` // data directory
	Stdout, Stderr io.Writer `kong:"-"`
	Version        string    `kong:"-"`

	LogLevel         string `name:"log-level" enum:"debug,info,warn,error" default:"info" help:"Minimum log level: ${enum}."`
	LogFormat        string `name:"log-format" enum:"text,json" default:"text" help:"Format of logs on standard error: ${enum}."`
	Pprof            bool   `name:"pprof" help:"Serve /debug/pprof/ to anyone who can reach --ops, including local instances."`
	MetricsTokenFile string `name:"metrics-token-file" placeholder:"FILE" help:"Require the bearer token in this file for /metrics, which names services."`
}

// Tracing selects the trace collector of a gateway or the control plane.
type Tracing struct {
	OTLPEndpoint string `name:"otlp-endpoint" placeholder:"URL" help:"Send OpenTelemetry traces to this collector, such as http://127.0.0.1:4318. Default: OTEL_EXPORTER_OTLP_ENDPOINT, or no tracing."`
}

// SecretKey selects the key that encrypts secrets in the store.
type SecretKey struct {
	File    string // empty selects a file in the data directory
	Replace bool   // use File even if the store records another key
}

// Retention limits the history and evidence in the bucket.
type Retention struct {
	History          time.Duration // zero means five years
	Evidence         time.Duration // zero means seven days
	MaxEvidenceBytes int64         // zero means no limit
}

// ControlPlane contains the options shared by `fairlead up` and `fairlead control`.
type ControlPlane struct {
	// ConsoleURL is the https:// address of a reverse proxy in front of the web console. It may be empty.
	ConsoleURL string
	// GatewayURL is the address of a load balancer in front of the gateways. It may be empty.
	GatewayURL string

	Store  string // PostgreSQL URL; empty selects SQLite
	CADir  string // empty selects a subdirectory of the data directory
	Bucket string // a directory or an s3:// URL; empty selects a subdirectory of the data directory
	// ReplaceBucket allows Bucket to differ from the recorded one, or to be another cluster's.
	ReplaceBucket bool
	// HistoryLock is the S3 Object Lock mode: auto (the default), off, governance or compliance.
	HistoryLock string
	Retention   Retention
	// Advertise is the API address given to other processes. It defaults to the listen address.
	Advertise string
	// ReplaceCA allows this replica's CA to replace the one recorded in the store.
	ReplaceCA bool
	SecretKey SecretKey
	// MinReady is how long an instance must stay live to count as ready; zero means 3 s.
	MinReady time.Duration
	// RollbackWindow is how long a replaced revision keeps running; zero means 10 minutes.
	RollbackWindow time.Duration
	// MaxArtifactBytes is the total size above which unreferenced artifacts are deleted early. Zero
	// means no limit.
	MaxArtifactBytes int64
	// InsecureRegistries lists the image registries that may use plain HTTP.
	InsecureRegistries []string
	// SharedLogins lists the image registries for which every deployer may use this user's login.
	SharedLogins []string
	// Region names the region of a new cluster. Empty accepts the stored region.
	Region string
	// ShiftBack overrides parts of the default schedule by which traffic returns after a failover.
	ShiftBack shiftback.Schedule
	// ReconnectFloor is how many clients may connect per 10 s; zero means 500. The limit rises to 5% of
	// all clients if that is more.
	ReconnectFloor int
}

// Instances contains the options shared by `fairlead up` and `fairlead host`.
type Instances struct {
	UIDs            Range  // user IDs to give to services; if zero, they run as the host's user
	InstanceDir     string // for the files of instances that run as other users; empty selects the default
	Ports           Range  // zero selects the default
	MemoryBytes     int64  // the total that instances may reserve; zero means all of the machine's memory
	ImageCacheBytes int64  // disk space for container images; zero means 10 GiB
	// Volumes holds the directories that containers can mount, by volume name.
	Volumes map[string]string
}

// Range is an inclusive range of IDs or ports.
type Range struct{ First, Last uint32 }

// Outputs holds the addresses on which an agent, a relay or `fairlead up` serves other protocols.
type Outputs struct {
	XDS []string `name:"xds" placeholder:"ADDR" help:"Serve xDS to Envoy and gRPC clients. A relay uses mutual TLS on HOST:PORT; other roles take a loopback address or unix:PATH. May be repeated."`
	DNS string   `name:"dns" placeholder:"ADDR" help:"Serve the DNS zone fairlead.internal on this UDP and TCP address."`
}

// Enabled reports whether any address is set.
func (o Outputs) Enabled() bool { return len(o.XDS) > 0 || o.DNS != "" }

// Up configures `fairlead up`. Port 0 in an address selects a free port.
type Up struct {
	Process
	Tracing
	Instances
	Listeners
	ControlPlane
	Outputs
	API, Ops, Gateway, HostListen string   // listen addresses: API, metrics, traffic, hosts
	Zones                         []string // one host per zone; empty means a single host
	KeepInstances                 bool
	Drain                         time.Duration // shutdown grace period for requests; zero means 30 s
	Proxy                         Proxy
}

// Control configures `fairlead control`.
type Control struct {
	Process
	Tracing
	ControlPlane
	API, Ops string // listen addresses for the API and for health checks and metrics
}

// Join contains the options that a process needs to join the cluster.
type Join struct {
	Name      string   `name:"name" placeholder:"NAME" help:"Name that identifies this process in the cluster. Required, except with --attest, where it defaults to the pod name or AWS session name."`
	Control   []string `name:"control" placeholder:"ADDR" default:"127.0.0.1:7700" help:"Addresses of the control-plane replicas. Default: ${default}."`
	Token     string   `name:"token" env:"FAIRLEAD_TOKEN" placeholder:"TOKEN" help:"Join token. Needed only on first start."`
	TokenFile string   `name:"token-file" placeholder:"FILE" help:"File containing the join token. It is reread on each attempt."`
}

// Attest selects joining through a binding instead of with a token.
type Attest struct {
	Method    string `name:"attest" env:"FAIRLEAD_ATTEST" placeholder:"METHOD" help:"Obtain the identity from a binding, with kubernetes:SOURCE or aws. See 'fairlead get bindings'."`
	TokenFile string `name:"attest-token-file" env:"FAIRLEAD_ATTEST_TOKEN_FILE" placeholder:"FILE" default:"/var/run/secrets/fairlead/token" help:"Service-account token with the audience fairlead. It is reread on each attempt. Default: ${default}."`
	CABundle  string `name:"ca-bundle" env:"FAIRLEAD_CA_BUNDLE" placeholder:"FILE" help:"The control plane's CA certificate (ca.crt in its data directory). Required with --attest."`
}

// Gateway configures `fairlead gateway`.
type Gateway struct {
	Join
	Attest Attest `embed:""`
	Listeners
	Proxy
	Tracing
	Listen     string        `name:"listen" placeholder:"ADDR" default:"127.0.0.1:8080" help:"Listen address for application traffic. Default: ${default}."`
	HostListen string        `name:"host-listen" placeholder:"ADDR" default:"127.0.0.1:7702" help:"Listen address for connections from hosts. Every host must be able to reach it. Default: ${default}."`
	Ops        string        `name:"ops" placeholder:"ADDR" default:"127.0.0.1:7703" help:"Listen address for /healthz, /readyz and /metrics. Default: ${default}."`
	Zone       string        `name:"zone" env:"FAIRLEAD_ZONE" placeholder:"ZONE" help:"Zone of the gateway. If set, instances in the same zone are preferred."`
	Drain      time.Duration `name:"drain" default:"30s" help:"How long shutdown waits for in-flight requests."`
	Process
}

// Host configures `fairlead host`.
type Host struct {
	Process
	Instances
	Join
	Zone          string
	Ops           string // listen address for health checks and metrics
	Advertise     string // IP address at which gateways reach the instances
	KeepInstances bool   // leave instances running on shutdown
	// DrainTimeout limits how long shutdown waits for instances to move to other hosts.
	DrainTimeout time.Duration
	// InsecureRegistries lists the image registries that may use plain HTTP.
	InsecureRegistries []string
	// SharedLogins lists the image registries for which every deployer may use this user's login.
	SharedLogins []string
}

// Prober configures `fairlead prober`.
type Prober struct {
	Join
	Attest Attest `embed:""`
	Zone   string `name:"zone" env:"FAIRLEAD_ZONE" placeholder:"ZONE" help:"Zone whose instances this prober checks. Default: the zone named default."`
	Ops    string `name:"ops" placeholder:"ADDR" default:"127.0.0.1:7705" help:"Listen address for /healthz, /readyz and /metrics. Default: ${default}."`
	Process
}

// Agent configures `fairlead agent`.
type Agent struct {
	Process
	XDSPlaintext bool // serve xDS without TLS on any address, not only to local clients
	Join
	Attest Attest
	Outputs
	// IdentityDir holds an existing certificate and key, which are used instead of a join token.
	IdentityDir string
	// Socket and Listen are the Unix and TCP addresses of the agent's API. Listen is used only if
	// AccessTokensFile is set, and Socket may be empty. Ops is the listen address for health checks and metrics.
	Socket, Listen, Ops string
	Zone                string
	// Workloads maps the Unix user IDs that may use Socket to program names. Nil allows every user.
	Workloads map[uint32]string
	// AccessTokensFile is an optional file of "WORKLOAD TOKEN" lines that authenticate TCP clients.
	AccessTokensFile string
}

// Relay configures `fairlead relay`.
type Relay struct {
	Join
	Attest Attest `embed:""`
	Outputs
	Listen    string        `name:"listen" placeholder:"ADDR" default:"127.0.0.1:7710" help:"Listen address for clients, which fetch endpoints and report request results. Default: ${default}."`
	Advertise string        `name:"advertise" placeholder:"ADDR" help:"Address to advertise to clients. Default: the listen address."`
	Ops       string        `name:"ops" placeholder:"ADDR" default:"127.0.0.1:7707" help:"Listen address for /healthz, /readyz and /metrics. Default: ${default}."`
	Drain     time.Duration `name:"drain-timeout" default:"60s" help:"How long shutdown waits for clients to move to other relays. 0 disconnects them immediately. Default: ${default}."`
	Process
}

// SocketName is the name of the API socket in the data directory.
const SocketName = "api.sock"

// XDSTokensFile is the file in the data directory that holds the tokens from `fairlead discovery bootstrap`.
const XDSTokensFile = "xds-tokens"

// AddressFile is the file in the data directory that records the control plane's TLS address.
const AddressFile = "api.address"
