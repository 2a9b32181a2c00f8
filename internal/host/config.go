package host

import (
	"cmp"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/host/certs"
	"github.com/fairlead-platform/fairlead/internal/host/container"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
	"github.com/fairlead-platform/fairlead/internal/host/instanceapi"
	"github.com/fairlead-platform/fairlead/internal/host/instancenet"
	"github.com/fairlead-platform/fairlead/internal/host/kube"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Config configures a Host.
type Config struct {
	// Name must match the name in the host's certificate. It is required.
	Name string
	// Zone is the host's availability zone. The default is "default".
	Zone string
	// Dir is the state directory. It is required, created if missing, and locked while the host runs.
	Dir string
	// InstanceDir contains the files of instances that run as another user and so cannot access Dir.
	// Each host uses a subdirectory named after its random ID. Only root may be able to write to it and
	// its ancestors. The default is /var/lib/fairlead-instances.
	InstanceDir string
	// UIDFirst and UIDLast are the range from which each service gets its own user ID, which requires
	// root. If they are zero, instances run as the host's user unless their template names another.
	UIDFirst, UIDLast uint32
	// MemoryBytes is the memory that instances may reserve in total. The default is all of the machine's.
	MemoryBytes int64
	// MilliCPU is the CPU that they may reserve, in thousandths of a core. The default is all of the machine's.
	MilliCPU int64
	// Labels can be required by a template. The host adds the well-known labels of a Kubernetes node.
	Labels map[string]string
	// Volumes holds the existing directories that instances can mount, by volume name.
	Volumes map[string]string

	// Kubernetes, if set, makes the host a runtime that runs its instances as pods. The host sets its Name,
	// PullSecret, Log and Metrics. KeepInstances is then implied.
	Kubernetes *kube.Config
	// InstanceAPI is where instances reach the host. Pods need it; the default is a free loopback port.
	InstanceAPI instanceapi.Address

	// Control lists control-plane addresses, tried in order. If empty, the host only runs its stored
	// assignments.
	Control []string
	// DialControl has the dial options for the control plane, including credentials.
	DialControl []grpc.DialOption
	// DialGateway returns the dial options for each connection to a gateway. If nil, DialControl is
	// used.
	DialGateway func(gateway string) []grpc.DialOption
	// GatewayRevoked reports whether a gateway's identity is revoked. If nil, none is.
	GatewayRevoked func(gateway string) bool
	// Identities issues certificates for the services on this host.
	Identities certs.Issuer
	// ViewServers lists the control-plane addresses from which instances fetch views. It may be empty.
	ViewServers []string
	// AgentSocket is the path at which shims reach the host's agent. Without it, instances can neither call
	// services by name nor use mutual TLS. NoIntercept turns off only the former.
	AgentSocket string
	NoIntercept bool
	// TrustDeployers lets processes run as the host's user although no administrator chose their code.
	TrustDeployers bool
	// IgnoreLimits makes a host that cannot enforce resource limits accept the revisions that have some.
	IgnoreLimits bool
	// OnInstance, if set, is called whenever the host creates or adopts an instance. It must not block.
	OnInstance func()
	// Version is an optional software version, reported to the leader for display.
	Version string

	// Advertise is the IP address at which gateways reach instances. The default is 127.0.0.1.
	Advertise netip.Addr
	// PortFirst and PortLast are the range of instance ports. The default is 20000 to 31999.
	PortFirst, PortLast int
	// SharedPorts are those at which a process's listeners appear on the machine, besides its own port. Other
	// instances' ports never count.
	SharedPorts []instancenet.PortRange
	// SharedNetwork leaves processes in the machine's network, instead of giving each its own.
	SharedNetwork bool
	// PortDir is the port registry shared by the hosts on the machine. The default is
	// [DefaultPortDir].
	PortDir string

	// Path is the PATH for finding commands and for instances. The default is the host's PATH.
	Path   string
	Logs   LogConfig
	Images ImageConfig
	// KeepInstances leaves instances running when Run returns, so that they can be adopted later.
	KeepInstances bool
	// BesideStore means that Dir is on the disk of the control plane's store. No leader can then have ordered a stop
	// that the disk refused to record, so exclusive slots always start without one.
	BesideStore bool
	// LeaveTimeout limits how long shutdown waits for other hosts to take over. Zero disables waiting.
	LeaveTimeout time.Duration
	// Metrics is optional.
	Metrics *prometheus.Registry
	Timing  Timing
	// Logger is optional.
	Logger *slog.Logger
}

// ImageConfig configures how a host downloads and stores container images.
type ImageConfig struct {
	Registry image.Client
	// CacheBytes is the size above which unused images are deleted. The default is 10 GiB.
	CacheBytes int64
}

// Timing holds the host's timeouts and intervals. Zero fields use the defaults in parentheses.
type Timing struct {
	InitialBackoff      time.Duration // first restart delay, doubled on each failure (100ms)
	MaxBackoff          time.Duration // maximum restart delay (30s)
	BackoffReset        time.Duration // uptime while ready that resets the restart delay (10s)
	WithdrawTimeout     time.Duration // wait for gateways to stop routing to an instance (15s)
	CheckInterval       time.Duration // between checks that an instance still listens (1s)
	Redial              time.Duration // maximum delay before reconnecting (1s)
	FirstContactTimeout time.Duration // wait for the leader before starting the slots on disk (5s)
	NotListeningTimeout time.Duration // before replacing an instance that stopped listening (30s)
	CertCheckInterval   time.Duration // between checks for certificates to renew (5s)
	UsageInterval       time.Duration // between measurements of CPU and memory (10s)
}

func (c Config) withDefaults() (Config, error) {
	if !statedir.SafeName().MatchString(c.Name) {
		return c, errcode.New(errcode.Invalid, "", "invalid host name %q: use only letters, digits, dots, dashes and underscores", c.Name)
	}
	if c.Dir == "" {
		return c, errcode.New(errcode.Invalid, "", "cannot create host %q: a state directory is required", c.Name)
	}
	if c.UIDFirst != 0 && os.Geteuid() != 0 {
		return c, errcode.New(errcode.Invalid, "run as root, or omit --isolate", "cannot run services as separate users without root")
	}
	if c.UIDFirst != 0 && c.SharedNetwork {
		return c, errcode.New(errcode.Invalid, "omit --shared-network, or add --no-isolate",
			"cannot isolate services that share the machine's network, where each could reach or take the others' ports")
	}
	if c.UIDFirst != 0 && c.UIDLast-c.UIDFirst < workload.UserNumbers-1 {
		return c, errcode.New(errcode.Invalid, "choose a larger --uid-range",
			"the range of user IDs must have at least %d, one for each workload that a region can have", workload.UserNumbers)
	}
	if c.UIDFirst <= userns.LastBlockID && c.UIDLast >= userns.FirstBlockID {
		return c, errcode.New(errcode.Invalid, "choose another --uid-range",
			"user IDs %d-%d are reserved for containers", userns.FirstBlockID, userns.LastBlockID)
	}
	var err error
	if c.Dir, err = filepath.Abs(c.Dir); err != nil {
		return c, fmt.Errorf("cannot create host %q: %w", c.Name, err)
	}
	if c.InstanceDir, err = filepath.Abs(cmp.Or(c.InstanceDir, "/var/lib/fairlead-instances")); err != nil {
		return c, fmt.Errorf("cannot create host %q: %w", c.Name, err)
	}
	if c.Volumes, err = container.ResolveVolumes(c.Volumes, c.Dir, c.InstanceDir); err != nil {
		return c, err
	}
	if c.Logs.MaxBytes != 0 && c.Logs.MaxBytes < minLogBytes {
		return c, errcode.New(errcode.Invalid, "use a size such as 2Gi", "--log-max-size must be at least %d MiB", minLogBytes>>20)
	}
	c.Zone = cmp.Or(c.Zone, "default")
	if err := naming.CheckLabels(c.Labels); err != nil {
		return c, fmt.Errorf("invalid --host-label: %w", err)
	}
	labels := map[string]string{
		"kubernetes.io/hostname": c.Name, "topology.kubernetes.io/zone": c.Zone,
		"kubernetes.io/os": runtime.GOOS, "kubernetes.io/arch": runtime.GOARCH,
	}
	for key, value := range c.Labels {
		if own, reserved := labels[key]; reserved && own != value {
			return c, errcode.New(errcode.Invalid, "choose another key", "the host sets the label %s itself", key)
		}
		labels[key] = value
	}
	c.Labels, c.MilliCPU = labels, cmp.Or(c.MilliCPU, 1000*int64(runtime.NumCPU()))
	c.Advertise = cmp.Or(c.Advertise, netip.MustParseAddr("127.0.0.1"))
	c.PortFirst = cmp.Or(c.PortFirst, 20000)
	c.PortLast = cmp.Or(c.PortLast, 31999)
	if c.Kubernetes != nil {
		c.KeepInstances, c.AgentSocket, c.PortDir = true, "", filepath.Join(c.Dir, "ports")
	}
	c.InstanceAPI.Protected = c.UIDFirst != 0
	c.PortDir = cmp.Or(c.PortDir, DefaultPortDir())
	c.Path = cmp.Or(c.Path, os.Getenv("PATH"), "/usr/local/bin:/usr/bin:/bin")
	c.Timing = c.Timing.withDefaults()
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	c.Metrics = cmp.Or(c.Metrics, prometheus.NewRegistry())
	if c.DialGateway == nil {
		c.DialGateway = func(string) []grpc.DialOption { return c.DialControl }
	}
	if c.GatewayRevoked == nil {
		c.GatewayRevoked = func(string) bool { return false }
	}
	if c.PortFirst < 1 || c.PortLast > 65535 || c.PortFirst > c.PortLast {
		return c, errcode.New(errcode.Invalid, "", "cannot create host %q: invalid port range %d-%d", c.Name, c.PortFirst, c.PortLast)
	}
	return c, nil
}

func (t Timing) withDefaults() Timing {
	t.InitialBackoff = cmp.Or(t.InitialBackoff, 100*time.Millisecond)
	t.UsageInterval = cmp.Or(t.UsageInterval, 10*time.Second)
	t.MaxBackoff = cmp.Or(t.MaxBackoff, 30*time.Second)
	t.BackoffReset = cmp.Or(t.BackoffReset, 10*time.Second)
	t.WithdrawTimeout = cmp.Or(t.WithdrawTimeout, 15*time.Second)
	t.CheckInterval = cmp.Or(t.CheckInterval, time.Second)
	t.Redial = cmp.Or(t.Redial, time.Second)
	t.FirstContactTimeout = cmp.Or(t.FirstContactTimeout, 5*time.Second)
	t.NotListeningTimeout = cmp.Or(t.NotListeningTimeout, 30*time.Second)
	t.CertCheckInterval = cmp.Or(t.CertCheckInterval, 5*time.Second)
	return t
}
