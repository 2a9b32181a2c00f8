// Package options holds the settings that the command line passes to each daemon role, so that
// neither package has to import the other. A field with a help tag is itself a flag.
package options

import (
	"errors"
	"io"
	"net/netip"
	"net/url"
	"path/filepath"
	"runtime"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/image"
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

	LogLevel         string `enum:"debug,info,warn,error" default:"info" help:"Minimum log level: ${enum}."`
	LogFormat        string `enum:"text,json" default:"text" help:"Format of logs on standard error: ${enum}."`
	Pprof            bool   `help:"Serve /debug/pprof/ to anyone who can reach --ops, including local instances."`
	MetricsTokenFile string `placeholder:"FILE" help:"Require the bearer token in this file for /metrics, which names services."`
}

// Tracing selects the trace collector of a gateway or the control plane.
type Tracing struct {
	OTLPEndpoint string `name:"otlp-endpoint" placeholder:"URL" help:"OpenTelemetry trace collector. Default: OTEL_EXPORTER_OTLP_ENDPOINT, or no tracing."`
}

// ControlPlane contains the options shared by `fairlead up` and `fairlead control`.
type ControlPlane struct {
	Store         string `env:"FAIRLEAD_STORE" placeholder:"URL" help:"PostgreSQL URL: postgres://USER@HOST/DATABASE. Default: SQLite in the data directory."`
	Bucket        string `placeholder:"DIR|URL" help:"Directory or s3://NAME[/PREFIX] for all replicas' artifacts and history. Default: bucket/ in the data directory."`
	ReplaceBucket bool   `name:"new-bucket" help:"Use --bucket although the store records another S3 bucket, or another cluster has used this one. That cluster's artifacts are deleted. Pass it for one start only."`
	HistoryLock   string `enum:"auto,off,governance,compliance" default:"auto" help:"S3 Object Lock mode for history and the audit log: ${enum}. auto selects governance if the bucket has Object Lock. Nobody can remove a compliance lock."`

	HistoryRetention  Period `placeholder:"5y" default:"5y" help:"How long newly archived history is kept and locked, and new audit segments are locked."`
	EvidenceRetention Period `placeholder:"7d" default:"7d" help:"How long health evidence is kept."`
	MaxEvidence       MiB    `placeholder:"MIB" default:"16384" help:"Evidence limit in MiB, or 0 for none. Above it, the oldest is deleted, with an alert."`

	MinReady       time.Duration `placeholder:"3s" default:"3s" help:"How long an instance must stay ready to count. Lower values miss early crashes."`
	RollbackWindow time.Duration `placeholder:"10m" default:"10m" help:"How long a replaced revision keeps running while the new one is watched."`

	PrometheusURL       string `name:"prometheus-url" env:"FAIRLEAD_PROMETHEUS_URL" placeholder:"URL" help:"Prometheus server that evaluates the gates of rollouts. Anyone who may deploy can read the value of any query on it."`
	PrometheusTokenFile string `placeholder:"FILE" help:"File with the bearer token for --prometheus-url."`

	MaxArtifacts MiB `placeholder:"MIB" default:"10240" help:"Artifact limit in MiB, or 0 for none. Above it, unused ones and the oldest revisions are deleted."`

	Registries

	SecretKeyFile  string `placeholder:"FILE" help:"Encrypts secrets; created on first use, and the same on all replicas. Default: secret.key in the data directory."`
	NewSecretKey   bool   `help:"Replace a lost secret key. Every secret must then be set again."`
	ReconnectFloor uint32 `placeholder:"N" default:"500" help:"New clients to accept per 10 seconds, or 5% of all clients if more. 0 selects the default."`

	ShiftBackSteps []int `placeholder:"10,25,50" help:"Percentages in which traffic returns, unless 'failover restore' sets them. Default: 10,25,50."`

	ShiftBackInterval time.Duration `placeholder:"60s" help:"How long each of those steps must be healthy. Default: 60s."`

	Region     RegionName `placeholder:"NAME" help:"Region of this cluster, such as eu-west. It is stored at the first start and cannot be changed."`
	ConsoleURL string     `name:"console-url" placeholder:"URL" help:"HTTPS proxy that forwards /console/ to --ops. Default: a loopback-only console."`

	RelayHosts HostList `name:"relay-host" placeholder:"NAME|CIDR" help:"Host name, *.DOMAIN, IP address or network that relays may have in their certificates, as gRPC's xDS clients need. Use the same on all replicas. Repeatable."`

	// Only `fairlead control` has flags for these.
	CADir, Advertise, GatewayURL string `kong:"-"`
	ReplaceCA                    bool   `kong:"-"`
	// OwnHosts is set by `fairlead up` to the names of its hosts.
	OwnHosts []string `kong:"-"`
}

// Validate rejects durations that are not positive, and a Prometheus server that could never be queried.
func (o ControlPlane) Validate() error {
	if o.MinReady <= 0 {
		return errors.New("--min-ready must be positive")
	}
	if o.RollbackWindow <= 0 {
		return errors.New("--rollback-window must be positive")
	}
	return o.checkPrometheus()
}

func (o ControlPlane) checkPrometheus() error {
	if o.PrometheusURL == "" && o.PrometheusTokenFile == "" {
		return nil
	}
	if u, err := url.Parse(o.PrometheusURL); err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return errors.New("--prometheus-url must be an http:// or https:// URL")
	}
	return nil
}

// ShiftBack returns the parts of the default shift-back schedule that the flags override.
func (o ControlPlane) ShiftBack() shiftback.Schedule {
	return shiftback.Schedule{Steps: o.ShiftBackSteps, Interval: o.ShiftBackInterval}
}

// Registries configures access to image registries.
type Registries struct {
	InsecureRegistries []string `name:"insecure-registry" placeholder:"HOST[:PORT]" help:"Allow plain HTTP to these registries, besides loopback ones."`

	SharedLogins registryList `name:"share-registry-login" placeholder:"HOST[:PORT]" help:"Let all deployers pull from these with this user's Docker login."`
}

type registryList []string

func (l registryList) Validate() error {
	for _, server := range l {
		if err := image.CheckRegistry(server); err != nil {
			return err
		}
	}
	return nil
}

// Instances contains the options shared by `fairlead up` and `fairlead host`.
type Instances struct {
	Isolate  *bool `negatable:"" help:"Run each service as its own unprivileged user. Needs root. Default: on as root, otherwise off."`
	UIDRange Range `name:"uid-range" placeholder:"FIRST-LAST" default:"1900000000-1999999999" help:"User IDs for --isolate."`

	TrustDeployers bool `help:"Without --isolate, let deployers run processes too, and so read this user's files and keys. Default: only administrators may."`
	IgnoreLimits   bool `help:"If cgroups are unavailable, run workloads without their resource limits. Default: refuse those that have any."`

	SharedPorts   []Range `placeholder:"FIRST-LAST" help:"Ports or ranges that are open on the machine when a process listens on them, besides its own port. Default: none."`
	SharedNetwork bool    `help:"Leave processes in the machine's network, on a machine that forbids namespaces. All their ports are then open, and they cannot call services by name or use mutual TLS."`

	InstanceDir string   `placeholder:"DIR" help:"Directory for the source copies and secret files of services that run as other users. Only root may be able to write to it and its parents. Default: /var/lib/fairlead-instances."`
	PortRange   Range    `placeholder:"FIRST-LAST" default:"20000-31999" help:"Ports to give to instances. A released port is not reused for 10 minutes, because callers may have cached it, so allow for every instance started in that time."`
	Memory      Bytes    `name:"allocatable-memory" placeholder:"SIZE" help:"Total memory that instances may reserve, such as 14Gi. Default: the machine's."`
	CPU         MilliCPU `name:"allocatable-cpu" placeholder:"CORES" help:"Total CPU that instances may reserve, such as 6 or 3500m. Default: all cores."`
	ImageCache  Bytes    `name:"image-cache-size" placeholder:"SIZE" default:"10Gi" help:"Disk space for container images on each host. Above it, the least recently used images that no instance needs are deleted. 0 selects the default."`
	NoIntercept bool     `help:"Leave instances with the machine's name servers. They then cannot call services by name."`

	LogRetention     Period `placeholder:"PERIOD" default:"7d" help:"How long each host keeps the output of its instances."`
	LogMaxSize       Bytes  `placeholder:"SIZE" help:"Disk space for that output on each host. Above it, the workload that has the most loses its oldest. Default: a tenth of the disk."`
	OTLPLogsEndpoint string `name:"otlp-logs-endpoint" placeholder:"URL" help:"OpenTelemetry collector that receives a copy of that output, over OTLP/HTTP. Default: none."`

	Labels  map[string]string `name:"host-label" mapsep:"none" placeholder:"K=V" help:"Label that a workload's --host-selector can require. May be repeated."`
	Volumes map[string]string `name:"volume" mapsep:"none" placeholder:"NAME=DIR" help:"Let instances mount an existing directory as the volume NAME. Other volumes are created in the data directory. May be repeated."`
}

// UIDs returns the user IDs to give to services. If it is zero, they run as the host's user.
func (o Instances) UIDs() Range {
	if o.Isolate == nil || !*o.Isolate {
		return Range{}
	}
	return o.UIDRange
}

// Outputs holds the addresses on which an agent, a relay or `fairlead up` serves other protocols.
type Outputs struct {
	XDS []string `placeholder:"ADDR" help:"Serve xDS to Envoy and gRPC: mutual TLS on a relay's HOST:PORT, otherwise loopback or unix:PATH. Repeatable."`
	DNS string   `placeholder:"ADDR" help:"Serve fairlead.internal, service.consul and aliases by DNS on this UDP and TCP address."`

	XDSUpstreams string `name:"xds-upstreams" placeholder:"FILE" help:"File of 'WORKLOAD SERVICE=IP:PORT' lines that add upstreams to running Envoys. Default: xds-upstreams in the data directory."`
}

// Enabled reports whether any address is set.
func (o Outputs) Enabled() bool { return len(o.XDS) > 0 || o.DNS != "" }

// Consul holds the address on which an agent or `fairlead up` serves Consul's API.
type Consul struct {
	ConsulAPI string `name:"consul-api" placeholder:"ADDR" help:"Serve Consul's catalog, health and registration API on this address, such as 127.0.0.1:8500."`
}

// Up configures `fairlead up`. Port 0 in an address selects a free port.
type Up struct {
	Process `kong:"-"` // its flags have other defaults here
	Instances
	ControlPlane
	Listeners
	Proxy
	Tracing
	Outputs
	Consul
	Register string `placeholder:"FILE" help:"Register the programs that this YAML file lists, and follow its changes."`

	API        string `kong:"-"` // listen address
	Gateway    string `placeholder:"ADDR" default:"127.0.0.1:8080" help:"Listen address for application traffic."`
	HostListen string `placeholder:"ADDR" default:"127.0.0.1:7702" help:"Address on which the gateway accepts connections from hosts."`
	InstanceIP string `name:"advertise" placeholder:"IP" help:"Private IP address at which other servers reach the instances on this one. Default: 127.0.0.1."`
	Ops        string `placeholder:"ADDR" default:"127.0.0.1:7701" help:"Listen address for /healthz, /readyz and /metrics."`

	Zones         []string      `placeholder:"a,b,c" help:"Run a host and a prober in each of these zones."`
	KeepInstances bool          `help:"Leave instances running on shutdown. They are adopted on the next start."`
	Drain         time.Duration `default:"30s" help:"How long shutdown waits for in-flight requests."`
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
	Name      string   `placeholder:"NAME" help:"Name of this process in the cluster. Required, but --attest defaults it to the pod or AWS session name."`
	Control   []string `placeholder:"ADDR" default:"127.0.0.1:7700" help:"Addresses of the control-plane replicas."`
	Token     string   `env:"FAIRLEAD_TOKEN" placeholder:"TOKEN" help:"Join token. Needed only on first start."`
	TokenFile string   `placeholder:"FILE" help:"File containing the join token. It is reread on each attempt."`
}

// Attest selects joining through a binding instead of with a token.
type Attest struct {
	Method    string `name:"attest" env:"FAIRLEAD_ATTEST" placeholder:"METHOD" help:"Get the identity from a binding: kubernetes:SOURCE or aws."`
	TokenFile string `name:"attest-token-file" env:"FAIRLEAD_ATTEST_TOKEN_FILE" placeholder:"FILE" default:"/var/run/secrets/fairlead/token" help:"Service-account token with the audience fairlead. It is reread on each attempt."`
	CABundle  string `name:"ca-bundle" env:"FAIRLEAD_CA_BUNDLE" placeholder:"FILE" help:"For --attest: ca.crt from the control plane's data directory."`
}

// Gateway configures `fairlead gateway`.
type Gateway struct {
	Join
	Attest Attest `embed:""`
	Listeners
	Proxy
	Tracing
	Listen     string `placeholder:"ADDR" default:"127.0.0.1:8080" help:"Listen address for application traffic."`
	HostListen string `placeholder:"ADDR" default:"127.0.0.1:7702" help:"Listen address for connections from hosts. Every host must be able to reach it."`
	Ops        string `placeholder:"ADDR" default:"127.0.0.1:7703" help:"Listen address for /healthz, /readyz and /metrics."`
	Zone       string `env:"FAIRLEAD_ZONE" placeholder:"ZONE" help:"Zone of the gateway. If set, instances in the same zone are preferred."`
	Dedicated  string `placeholder:"NAME" help:"Serve only the routes with this dedicatedGateway, and no service's own host names. The pods of a Kubernetes Gateway have it."`

	Advertise netip.Addr    `placeholder:"IP" help:"IP address at which clients reach --listen and --internal-listen. Set it behind NAT."`
	Drain     time.Duration `default:"30s" help:"How long shutdown waits for in-flight requests."`
	Process
}

// Host configures `fairlead host`.
type Host struct {
	Registries
	Instances
	Join
	Attest        Attest `embed:""`
	Zone          string `default:"default" help:"Zone of the host."`
	Advertise     string `placeholder:"IP" help:"Where gateways and hosts reach this host's instances. Required unless --control is local. Default: 127.0.0.1."`
	Ops           string `placeholder:"ADDR" default:"127.0.0.1:7704" help:"Listen address for /healthz, /readyz and /metrics."`
	KeepInstances bool   `help:"Leave instances running on shutdown. They are adopted on the next start."`
	BesideStore   bool   `kong:"-"` // the embedded store is in the same data directory

	DrainTimeout time.Duration `default:"60s" help:"How long shutdown waits for instances to move to other hosts. 0 stops them immediately."`
	Runtime      Runtime       `embed:"" group:"Kubernetes runtime"`
	Process
}

// Runtime makes a host a Kubernetes runtime.
type Runtime struct {
	Enabled    bool     `name:"kubernetes" help:"Run instances as the pods of a Kubernetes cluster. Workloads select it with --runtime and this host's name."`
	Kubeconfig string   `placeholder:"FILE" help:"Credentials for the cluster. Default: the pod's service account."`
	ClusterID  string   `name:"cluster-id" placeholder:"ID" help:"Labels this runtime's objects; never change it. Default: random, kept in the data directory."`
	Standby    bool     `help:"Share the runtime with other processes of the same --name and --cluster-id. A Lease selects one, and the others wait to take over."`
	Replica    uint     `placeholder:"N" help:"With --standby, this process's number. Only 0 creates the Lease, so it must replace a runtime that has had no standby."`
	Namespaces []string `placeholder:"NAME[=WORKLOAD]" default:"default" help:"Namespaces that workloads may use. The first is the default. In this and the --allow flags, =WORKLOAD limits an entry to the workloads that match a pattern."`

	ServiceAccounts []string `name:"allow-service-accounts" placeholder:"NAME[=WORKLOAD]" help:"Service accounts that workloads may use."`

	NodeLabels []string `name:"allow-node-labels" placeholder:"KEY[=WORKLOAD]" help:"Node selector keys, besides kubernetes.io/* and topology.kubernetes.io/*."`
	Taints     []string `name:"allow-taints" placeholder:"KEY[=WORKLOAD]" help:"Taints that workloads may tolerate."`

	ExtendedResources []string `name:"allow-extended-resources" placeholder:"NAME[=WORKLOAD]" help:"Allowed extended resources, such as nvidia.com/gpu."`

	Claims []string `name:"allow-claims" placeholder:"[NAMESPACE/]NAME[=WORKLOAD]" help:"Existing PersistentVolumeClaims that workloads may mount as volumes."`

	StorageClass string `placeholder:"NAME" help:"Storage class of the claims for new volumes. Default: that of the cluster."`
	VolumeSize   Bytes  `placeholder:"SIZE" default:"10Gi" help:"Size of the claims for new volumes."`
	APIPort      uint16 `name:"instance-api-port" placeholder:"PORT" default:"7707" help:"Port at --advertise on which pods reach the instance API and queues."`
	APIURL       string `name:"instance-api-url" placeholder:"URL" help:"URL of that port for pods, if the address can change."`

	NameServer    netip.Addr `placeholder:"IP" help:"The node proxies' name server, such as 198.19.128.53. Pods need it for calls by name and mutual TLS."`
	ClusterDomain string     `placeholder:"DOMAIN" default:"cluster.local" help:"The cluster's DNS domain."`
}

// Prober configures `fairlead prober`.
type Prober struct {
	Join
	Attest Attest `embed:""`
	Zone   string `env:"FAIRLEAD_ZONE" placeholder:"ZONE" help:"Zone whose instances this prober checks. Default: the zone named default."`
	Ops    string `placeholder:"ADDR" default:"127.0.0.1:7705" help:"Listen address for /healthz, /readyz and /metrics."`
	Process
}

// Agent configures `fairlead agent`.
type Agent struct {
	Process
	XDSPlaintext bool // serve xDS without TLS on any address, not only to local clients
	Join
	Attest Attest
	Outputs
	Consul
	Proxy NodeProxy
	// Register is an optional file of programs to register. Advertise, if set, is their default IP address.
	Register, Advertise string
	// Isolated is set if the machine's programs do not trust each other, so that only those with a token may register.
	Isolated bool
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

// NodeProxy configures the node proxy of `fairlead agent`.
type NodeProxy struct {
	On      bool   `name:"proxy" help:"Let this machine's programs call services by name. Their name server must be 127.77.0.53."`
	Network string `name:"proxy-network" placeholder:"CIDR" help:"The proxy's addresses. Default: 127.77.0.0/16, or for pods 198.19.128.0/17."`
	Pods    string `name:"proxy-pods" placeholder:"NODE" help:"Make the proxy serve the pods of this Kubernetes node, not local users."`
	Ports   Range  `name:"proxy-port-range" placeholder:"FIRST-LAST" default:"20000-29999" help:"The node's ports on which a runtime's pods may accept mutual TLS."`
}

// Relay configures `fairlead relay`.
type Relay struct {
	Join
	Attest Attest `embed:""`
	Outputs
	Listen    string        `placeholder:"ADDR" default:"127.0.0.1:7710" help:"Listen address for clients, which fetch endpoints and report request results."`
	Advertise string        `placeholder:"ADDR" help:"Address to advertise to clients. Default: the listen address."`
	Ops       string        `placeholder:"ADDR" default:"127.0.0.1:7707" help:"Listen address for /healthz, /readyz and /metrics."`
	Drain     time.Duration `name:"drain-timeout" default:"60s" help:"How long shutdown waits for clients to move to other relays. 0 disconnects them at once."`
	Process
}

// SocketName is the name of the API socket in the data directory.
const SocketName = "api.sock"

// XDSTokensFile is the file in the data directory that holds the tokens from `fairlead discovery bootstrap`.
const XDSTokensFile = "xds-tokens"

// XDSUpstreamsFile is the default of --xds-upstreams, in the data directory.
const XDSUpstreamsFile = "xds-upstreams"

// AddressFile is the file in the data directory that records the control plane's TLS address.
const AddressFile = "api.address"
