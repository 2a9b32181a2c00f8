// Package options holds the settings that the command line passes to each daemon role, so that
// neither package has to import the other.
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
	Data           string // data directory
	Stdout, Stderr io.Writer
	Version        string
	LogLevel       string // debug, info, warn or error
	LogFormat      string // text or json
	Pprof          bool   // serve pprof on the metrics address
	// MetricsTokenFile, if set, holds the bearer token that metrics and profiles require.
	MetricsTokenFile string
	// OTLPEndpoint is the URL of a trace collector. Only gateways and the control plane use it.
	OTLPEndpoint string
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
	XDS []string // HOST:PORT or unix:PATH
	DNS string   // HOST:PORT, for both UDP and TCP
}

// Enabled reports whether any address is set.
func (o Outputs) Enabled() bool { return len(o.XDS) > 0 || o.DNS != "" }

// Up configures `fairlead up`. Port 0 in an address selects a free port.
type Up struct {
	Process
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
	ControlPlane
	API, Ops string // listen addresses for the API and for health checks and metrics
}

// Join contains the options that a process needs to join the cluster.
type Join struct {
	Name      string
	Control   []string // addresses of the control-plane replicas
	Token     string   // single-use join token
	TokenFile string   // file that holds the token; reread on each attempt
	Attest    Attest
}

// Attest selects joining through a binding instead of with a token.
type Attest struct {
	Method    string // "kubernetes:SOURCE" or "aws"; empty selects a join token
	TokenFile string // the service-account token
	CABundle  string // file with the control plane's CA certificate
}

// Gateway configures `fairlead gateway`.
type Gateway struct {
	Process
	Listeners
	Join
	Listen, HostListen, Ops string        // listen addresses for traffic, hosts and metrics
	Zone                    string        // empty means no zone preference
	Drain                   time.Duration // shutdown grace period for requests
	Proxy                   Proxy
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
	Process
	Join
	Zone string
	Ops  string // listen address for health checks and metrics
}

// Agent configures `fairlead agent`.
type Agent struct {
	Process
	XDSPlaintext bool // serve xDS without TLS on any address, not only to local clients
	Join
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
	Process
	Join
	Outputs
	Listen, Advertise, Ops string        // addresses: to bind, to give to clients, and for metrics
	Drain                  time.Duration // how long shutdown waits for subscribers to move
}

// SocketName is the name of the API socket in the data directory.
const SocketName = "api.sock"

// XDSTokensFile is the file in the data directory that holds the tokens from `fairlead discovery bootstrap`.
const XDSTokensFile = "xds-tokens"

// AddressFile is the file in the data directory that records the control plane's TLS address.
const AddressFile = "api.address"
