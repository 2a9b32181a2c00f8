package daemon

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"path/filepath"
	"syscall"
	"time"

	"google.golang.org/grpc"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/identity/enroll"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/host/certs"
	"github.com/fairlead-platform/fairlead/internal/host/instancenet"
	"github.com/fairlead-platform/fairlead/internal/host/kube"
	"github.com/fairlead-platform/fairlead/internal/host/logs/otlp"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// hostRole runs a host and renews its certificate.
type hostRole struct {
	p           *process
	name        string
	keys        *identity.Keystore
	host        *host.Host
	enroller    *enroll.Enroller
	runTask     *task
	tasks       taskGroup // all others
	revocations revocationWatcher
	agent       *agentSupervisor
	keep        bool // instances outlive the process
}

// openHost creates a host that joins with cfg, without starting it. Gateways reach its instances at advertise.
// lease is nil unless it is a Kubernetes runtime with a standby.
func openHost(p *process, cfg enroll.Config, advertise netip.Addr, o options.Host, lease *kube.Lease) (*hostRole, error) {
	h := &hostRole{p: p, name: cfg.Name, keep: o.KeepInstances}
	dir := p.roleDir(cfg.Role, cfg.Name)
	var err error
	if h.keys, err = openKeys(p, dir, identity.Host, cfg.CreateToken != nil); err != nil {
		return nil, err
	}
	issuer := certs.RemoteIssuer(h.keys, cfg.Servers)
	revoked, err := loadRevocations(dir)
	if err != nil {
		return nil, err
	}
	h.revocations = revocationWatcher{list: revoked, dial: dialOptions(h.keys, identity.Control), servers: cfg.Servers, log: p.log, quiet: true}
	absolute, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	h.agent = newAgentSupervisor(p, hostAgentConfig{Name: cfg.Name, Zone: o.Zone, HostDir: absolute, Servers: cfg.Servers})
	runtime, instanceAPI, err := runtimeConfig(o.Runtime, dir, advertise)
	if err != nil {
		return nil, err
	}
	logs := host.LogConfig{Retention: time.Duration(o.LogRetention), MaxBytes: int64(o.LogMaxSize)}
	if o.OTLPLogsEndpoint != "" {
		if logs.Collector, err = otlp.New(o.OTLPLogsEndpoint, cfg.Name, o.Zone); err != nil {
			return nil, err
		}
	}
	onInstance := h.agent.need
	if runtime != nil { // pods use the proxies on their nodes
		h.keep, onInstance, runtime.Lease = true, nil, lease
	}
	h.host, err = host.New(host.Config{
		Kubernetes: runtime, InstanceAPI: instanceAPI, Logs: logs,
		AgentSocket: h.agent.cfg.path(fileAgentShims), OnInstance: onInstance, NoIntercept: o.NoIntercept,
		Name: cfg.Name, Zone: o.Zone, Dir: dir, Control: cfg.Servers, DialControl: dialOptions(h.keys, identity.Control),
		Identities: issuer, ViewServers: cfg.Servers,
		Images:   host.ImageConfig{Registry: image.Client{Insecure: o.InsecureRegistries, SharedLogins: o.SharedLogins}, CacheBytes: int64(o.ImageCache)},
		MilliCPU: int64(o.CPU), Labels: o.Labels, TrustDeployers: o.TrustDeployers, IgnoreLimits: o.IgnoreLimits,
		UIDFirst: o.UIDs().First, UIDLast: o.UIDs().Last, MemoryBytes: int64(o.Memory), InstanceDir: o.InstanceDir,
		PortFirst: int(o.PortRange.First), PortLast: int(o.PortRange.Last), Volumes: o.Volumes,
		SharedPorts: wire.MapSlice(o.SharedPorts, func(r options.Range) instancenet.PortRange {
			return instancenet.PortRange{First: uint16(r.First), Last: uint16(r.Last)}
		}),
		SharedNetwork: o.SharedNetwork,
		DialGateway: func(name string) []grpc.DialOption {
			named := identity.NamedClientCredentials(h.keys, identity.Gateway, name)
			return append(dialOptions(h.keys, identity.Gateway), grpc.WithTransportCredentials(named))
		},
		GatewayRevoked: func(name string) bool {
			return revoked.Contains(identity.ID{Role: identity.Gateway, Name: name})
		},
		Version: "fairlead host " + p.Version, Metrics: p.ops.Registry(), Advertise: advertise,
		KeepInstances: o.KeepInstances, BesideStore: o.BesideStore, LeaveTimeout: o.DrainTimeout, Logger: p.log,
	})
	if err != nil {
		return nil, err
	}
	p.ops.AddCheck("disk of host "+cfg.Name, h.host.Health)
	h.enroller = enroll.New(cfg, h.keys, h.host.Connected, p.log, p.ops)
	return h, nil
}

// serve starts the host, which takes over any instances that its previous process left running.
func (h *hostRole) serve(ctx context.Context) {
	h.runTask = startTask(ctx, h.host.Run)
	h.tasks.start(ctx, h.enroller.Run, h.revocations.run, h.agent.run)
}

// stop shuts down the host and, unless keepInstances is set or the process is restarting, its instances.
func (h *hostRole) stop() error {
	if h.p.restarting.Load() {
		h.host.KeepInstances()
	}
	err := errors.Join(h.runTask.stop(), h.tasks.stop())
	if h.runTask != nil && !h.keep && !h.p.restarting.Load() {
		h.agent.stopAgent()
	}
	return err
}

// parseInstanceIP parses the --advertise flag of a host, which may be empty.
func parseInstanceIP(text string) (netip.Addr, error) {
	ip, err := netip.ParseAddr(cmp.Or(text, "127.0.0.1"))
	if err != nil || ip.IsUnspecified() || ip.IsMulticast() {
		return ip, errcode.New(errcode.Invalid, "use the IP address at which gateways reach this machine", "invalid --advertise address %q", text)
	}
	// Instances listen on it. Any other error has nothing to do with the address.
	if l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: ip.AsSlice(), Zone: ip.Zone()}); err == nil {
		_ = l.Close()
	} else if errors.Is(err, syscall.EADDRNOTAVAIL) {
		return ip, errcode.New(errcode.Invalid, "choose one that `ip address` lists", "--advertise %s is not an address of this machine", ip)
	}
	return ip, nil
}

// checkControlIsLocal returns an error if the control plane is known to be on another machine. Instances on a
// loopback address would then be unreachable, and their callers would connect to their own machines.
func checkControlIsLocal(servers []string) error {
	for _, server := range servers {
		conn, err := (&net.Dialer{Timeout: time.Second}).Dial("udp", server) // selects a route, and sends nothing
		if err != nil {
			continue
		}
		own, other := conn.LocalAddr().(*net.UDPAddr).IP, conn.RemoteAddr().(*net.UDPAddr).IP
		if _ = conn.Close(); !other.IsLoopback() && !own.Equal(other) {
			return errcode.New(errcode.Invalid, "if "+own.String()+" is on a private network, add --advertise "+own.String(),
				"--advertise is required, because the control plane at %s is on another machine", server)
		}
	}
	return nil
}

// Host runs a host until ctx is done.
func (Roles) Host(ctx context.Context, o options.Host) (err error) {
	p, err := newProcess(o.Process)
	if err != nil {
		return err
	}
	ctx, cancel := p.cancelOnRestartSignal(ctx)
	defer cancel()
	// Validate the options before creating anything.
	advertise, err := parseInstanceIP(o.Advertise)
	if o.Advertise == "" {
		err = checkControlIsLocal(o.Control)
	}
	if err := cmp.Or(checkName(o.Name), err, checkZone(o.Zone), checkListenable(listenFlag{"--ops", o.Ops})); err != nil {
		return err
	}
	var lease *kube.Lease
	if o.Runtime.Standby {
		if lease, err = standBy(ctx, o, advertise); err != nil {
			return ignoreIfCanceled(ctx, err)
		}
		keeper := startTask(ctx, func(ctx context.Context) error {
			defer cancel() // a process that has lost the Lease exits, and stands by once it is restarted
			return lease.Keep(ctx)
		})
		defer func() { err = errors.Join(err, keeper.stop()) }() // after the host has stopped
	}
	h, err := openHost(p, joinConfig(identity.Host, o.Join, o.Attest), advertise, o, lease)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, h.stop()) }()
	err = p.joinAndServe(ctx, h.enroller, o.Ops, func(ops string) *task {
		h.serve(ctx)
		p.reportUp("host is up: %s in zone %s, ops http://%s/", o.Name, o.Zone, ops)
		return h.runTask
	})
	if ctx.Err() != nil && h.runTask != nil && !h.keep && !p.restarting.Load() && o.DrainTimeout > 0 {
		p.printLine("shutting down: waiting up to %s for instances to move to other hosts; press Ctrl-C again to exit now", o.DrainTimeout)
	}
	return err
}
