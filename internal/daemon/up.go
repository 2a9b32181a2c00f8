package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/identity/enroll"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store/sqlite"
)

const (
	localGatewayName = "gw"
	localAgentName   = "local"
)

// localCluster is the single-process cluster run by `fairlead up`.
type localCluster struct {
	p       *process
	opts    options.Up
	control *controlRole // nil if the store is corrupt or missing
	gateway *gatewayRole
	hosts   []*hostRole
	probers []*proberRole
	agent   *agentRole // serves xDS, DNS and the Consul API; nil if none is enabled
	opsAddr string     // address of the health and metrics server

	instanceIP netip.Addr
	apiAddr    string // reaches the API from this machine
	revoked    *identity.RevocationList
	// restartsInPlace makes close leave the instances and the gateway's sockets to the next localCluster in this process.
	restartsInPlace bool
}

// Up runs a control plane, a gateway, hosts and probers until ctx is done.
func (Roles) Up(ctx context.Context, o options.Up) error {
	for {
		err := runLocalCluster(ctx, o, (*localCluster).run)
		if cause := err; storeIsUnusable(cause, o) && ctx.Err() == nil {
			err = runLocalCluster(ctx, o, func(lc *localCluster, ctx context.Context) error { return lc.runWithoutControl(ctx, cause) })
		}
		if !errors.Is(err, errStoreReplaced) {
			return err
		}
	}
}

// runLocalCluster checks the options, and calls run with a cluster that shares nothing with an earlier one but its sockets.
func runLocalCluster(ctx context.Context, o options.Up, run func(*localCluster, context.Context) error) error {
	p, err := newProcess(o.Process)
	if err != nil {
		return err
	}
	if err := p.openTraces("fairlead", o.Tracing); err != nil {
		return err
	}
	defer p.traces.Close()
	keptSockets.inherit()
	ctx, cancel := p.cancelOnRestartSignal(ctx)
	defer cancel()
	if len(o.Zones) == 0 {
		o.Zones = []string{"default"}
	}
	o.ControlPlane.OwnHosts = wire.MapSlice(o.Zones, hostNameForZone)
	lc := &localCluster{p: p, opts: o}
	lc.opts.Isolate = cmp.Or(o.Isolate, new(isolatesByDefault(p.Data)))
	// Validate the options before creating anything.
	if err := lc.checkOptions(); err != nil {
		return err
	}
	if isWildcard(o.API) && !lc.instanceIP.IsLoopback() {
		lc.opts.ControlPlane.Advertise = o.InstanceIP
	}
	return run(lc, ctx)
}

// run runs all roles.
func (lc *localCluster) run(ctx context.Context) (err error) {
	p, o := lc.p, lc.opts
	// Start the control plane first, so that the other roles can join it.
	if lc.control, err = openControl(ctx, p, o.ControlPlane, o.API); err != nil {
		return ignoreIfCanceled(ctx, err)
	}
	defer func() { err = errors.Join(err, lc.control.close()) }()
	if err := lc.control.serve(ctx, o.API); err != nil {
		return err
	}
	lc.apiAddr, lc.revoked = lc.control.dialAddr, lc.control.revoked
	if lc.opsAddr, err = lc.control.serveOps(ctx, o.Ops); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, p.closeOpsServer()) }()
	// Under another leader, the gateway and hosts would wait forever, and their names might be taken.
	if err := lc.awaitLeadership(ctx); err != nil {
		return ignoreIfCanceled(ctx, err)
	}
	if err := lc.open(); err != nil {
		return errors.Join(err, lc.close())
	}
	defer func() { err = errors.Join(err, lc.close()) }()
	if err := lc.join(ctx); err != nil {
		return ignoreIfCanceled(ctx, err)
	}
	if err := lc.serve(ctx); err != nil {
		return ignoreIfCanceled(ctx, err)
	}
	if !lc.control.elector.Leading() {
		p.reportUp("fairlead is serving from cached routes until it can write to its store; check the disk of %s", p.Data)
	}
	if err := pollUntil(ctx, func() bool { return lc.isReady() || lc.storeCorruption() != nil }); err != nil {
		return nil // interrupted during startup
	} else if err := lc.storeCorruption(); err != nil {
		lc.restartsInPlace = true
		return err
	}
	keptSockets.closeUnclaimed()
	lc.printBanner()
	releaseStartupMemory()
	return lc.wait(ctx)
}

// storeCorruption returns an error once a read has found that the embedded store is corrupt.
func (lc *localCluster) storeCorruption() error {
	if st, ok := lc.control.rawStore.(*sqlite.Store); ok {
		if err := st.Health(); sqlite.IsCorrupt(err) {
			return err
		}
	}
	return nil
}

// serve starts the roles that open has created, and the agent.
func (lc *localCluster) serve(ctx context.Context) error {
	if err := lc.openAgent(ctx); err != nil {
		return err
	}
	lc.gateway.serve(ctx)
	for _, h := range lc.hosts {
		h.serve(ctx)
	}
	for _, r := range lc.probers {
		r.serve(ctx)
	}
	if lc.agent != nil {
		lc.agent.serve(ctx)
	}
	return nil
}

// checkOptions validates the zone names, data directory and listen addresses before startup.
func (lc *localCluster) checkOptions() error {
	seen := map[string]bool{}
	for _, z := range lc.opts.Zones {
		if err := identity.CheckName(hostNameForZone(z)); err != nil || z == "" {
			return errcode.New(errcode.Invalid, "use comma-separated alphanumeric names, such as --zones a,b,c", "invalid zone name %q", z)
		}
		if seen[z] {
			return errcode.New(errcode.Invalid, "list each zone once in --zones", "duplicate zone %q", z)
		}
		seen[z] = true
	}
	// Check the directory before the ports, so that a second `up` reports the running process.
	o := lc.opts
	if err := checkControlData(o.Data, o.Store); err != nil {
		return err
	}
	return cmp.Or(lc.checkInstanceIP(), checkListeners(o.Listeners, o.Proxy), checkOutputs(o.Outputs, xdsLocal), checkConsulAPI(o.ConsulAPI),
		checkListenable(listenFlag{"--api", o.API}, listenFlag{"--ops", o.Ops},
			listenFlag{"--gateway", o.Gateway}, listenFlag{"--host-listen", o.HostListen}))
}

// checkInstanceIP parses --advertise, and requires that other servers can then also join and serve.
func (lc *localCluster) checkInstanceIP() (err error) {
	o := lc.opts
	if lc.instanceIP, err = parseInstanceIP(o.InstanceIP); err != nil || lc.instanceIP.IsLoopback() {
		return err
	}
	var flags []string
	for _, f := range [][2]string{{"--api", o.API}, {"--host-listen", o.HostListen}} {
		host, port, _ := net.SplitHostPort(f[1])
		// Hosts dial --host-listen as it is written, and confirm their address by connecting from it.
		if host == "localhost" || net.ParseIP(host).IsLoopback() || f[0] == "--host-listen" && isWildcard(f[1]) {
			flags = append(flags, f[0]+" "+net.JoinHostPort(o.InstanceIP, port))
		}
	}
	if len(flags) > 0 {
		return errcode.New(errcode.Invalid, "add "+strings.Join(flags, " "),
			"with --advertise, --api and --host-listen need an address that other servers can dial")
	}
	return nil
}

// isWildcard reports whether a listen address stands for all of the machine's addresses.
func isWildcard(address string) bool {
	host, _, err := net.SplitHostPort(address)
	return err == nil && (host == "" || net.ParseIP(host).IsUnspecified())
}

func hostNameForZone(zone string) string { return "host-" + zone }

// leadershipTimeout limits the wait to become leader. It allows a crashed leader's lease to expire.
const leadershipTimeout = 12 * time.Second

// awaitLeadership waits up to leadershipTimeout for the local replica to become the leader. The embedded store can have
// no other, so it is no error if that cannot be written: the other roles then serve from their caches.
func (lc *localCluster) awaitLeadership(ctx context.Context) error {
	limited, cancel := context.WithTimeout(ctx, leadershipTimeout)
	defer cancel()
	st, embedded := lc.control.rawStore.(*sqlite.Store)
	err := pollUntil(limited, func() bool {
		return lc.control.elector.Leading() || lc.storeCorruption() != nil || embedded && st.ReserveUsedUp()
	})
	if embedded {
		return cmp.Or(lc.storeCorruption(), ctx.Err())
	}
	if other := lc.control.elector.Leader(); err != nil && ctx.Err() == nil && other.Holder != "" {
		return errcode.New(errcode.Conflict, "use a different --store, or run `fairlead control`, `gateway` and `host` separately for a multi-replica cluster",
			"another replica is already the leader for this store: %s at %s", other.Holder, other.Address)
	}
	if err != nil && ctx.Err() == nil {
		return errcode.New(errcode.Unavailable, "check the logs and the availability of the store", "cannot acquire leadership within %s", leadershipTimeout)
	}
	return err
}

// open creates the gateway, hosts and probers without starting them.
func (lc *localCluster) open() error {
	lc.recordIsolation()
	o := lc.opts
	gateway := options.Gateway{Listen: o.Gateway, HostListen: o.HostListen, Drain: o.Drain, Listeners: o.Listeners, Proxy: o.Proxy}
	isLoopback := func(address string) bool {
		a, err := netip.ParseAddrPort(address)
		return err == nil && a.Addr().IsLoopback()
	}
	if o.TCPPorts == nil && isLoopback(o.Gateway) && isLoopback(cmp.Or(o.InternalListen, o.Gateway)) {
		gateway.TCPPorts = []options.Range{{First: 1024, Last: 19999}} // a deployed process could take them too
	}
	// Stop the hosts after requests have drained but while the gateway is still connected, because
	// hosts wait for it to release their instances.
	var err error
	lc.gateway, err = openGateway(lc.p, lc.member(identity.Gateway, localGatewayName), gateway, func() { lc.stopHosts() })
	if err != nil {
		return err
	}
	for _, zone := range lc.opts.Zones {
		h, err := openHost(lc.p, lc.member(identity.Host, hostNameForZone(zone)), lc.instanceIP, options.Host{
			Instances: o.Instances, Registries: o.Registries, Zone: zone, KeepInstances: o.KeepInstances, BesideStore: o.Store == "",
		}, nil)
		if err != nil {
			return err
		}
		lc.hosts = append(lc.hosts, h)
		r, err := openProber(lc.p, lc.member(identity.Prober, "prober-"+zone), zone)
		if err != nil {
			return err
		}
		lc.probers = append(lc.probers, r)
	}
	return nil
}

// member returns the join settings of a role in this process.
func (lc *localCluster) member(role identity.Role, name string) enroll.Config {
	createToken := func(ctx context.Context, role identity.Role, name string) (string, error) {
		if lc.control == nil {
			return "", errors.New("the control plane is down")
		}
		token, _, err := lc.control.api.Enrollment.CreateToken(ctx, role, name, 0)
		return token, err
	}
	// The user cannot choose these names, so a revoked one is replaced automatically.
	name = lc.revoked.UnrevokedName(role, name)
	server := lc.apiAddr
	if ip := lc.opts.ControlPlane.Advertise; ip != "" { // a host proves its address by connecting from it
		server = advertiseAddr(ip, server)
	}
	return enroll.Config{Role: role, Name: name, Servers: []string{server}, CreateToken: createToken}
}

// openAgent creates the agent that serves xDS, DNS and the Consul API and registers programs, if it is needed.
func (lc *localCluster) openAgent(ctx context.Context) (err error) {
	if lc.opts.Enabled() || lc.opts.ConsulAPI != "" || lc.opts.Register != "" {
		m := lc.member(identity.Agent, localAgentName)
		o := options.Agent{Join: options.Join{Name: m.Name, Control: m.Servers}, Outputs: lc.opts.Outputs, Consul: lc.opts.Consul}
		o.Register, o.Isolated = lc.opts.Register, lc.opts.UIDs().First != 0
		lc.agent, err = openAgent(lc.p, m, o, func(e *enroll.Enroller) error { return lc.joinIfNeeded(ctx, e) })
	}
	return err
}

// joinIfNeeded obtains a certificate for a role that has none from the current CA.
func (lc *localCluster) joinIfNeeded(ctx context.Context, e *enroll.Enroller) error {
	if c, err := e.Keys.Current(); err == nil && (lc.control == nil || lc.control.ca.Issued(c)) {
		return nil
	}
	if lc.control == nil {
		return errors.New("a role has no certificate")
	}
	return e.Join(ctx)
}

// join obtains a certificate for each gateway, host and prober that has none from the current CA.
func (lc *localCluster) join(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	members := []*enroll.Enroller{lc.gateway.enroller}
	for _, h := range lc.hosts {
		members = append(members, h.enroller)
	}
	for _, r := range lc.probers {
		members = append(members, r.enroller)
	}
	for _, m := range members {
		group.Go(func() error { return lc.joinIfNeeded(ctx, m) })
	}
	return group.Wait()
}

// isReady reports whether the replica is the leader and the gateway and all hosts are connected.
func (lc *localCluster) isReady() bool {
	if !lc.control.elector.Leading() || !lc.gateway.routes.Status().Connected || lc.gateway.checkReady() != nil {
		return false
	}
	if lc.agent != nil && !lc.agent.agent.Views().Connected() {
		return false
	}
	attached := 0
	for _, h := range lc.control.hosts.States() {
		if h.Connected && h.Reported && slices.ContainsFunc(lc.hosts, func(r *hostRole) bool { return r.name == h.Name }) {
			attached++
		}
	}
	return attached == len(lc.hosts)
}

func (lc *localCluster) printBanner() {
	lc.p.reportUp("fairlead is up: gateway http://%s/, API %s and %s, ops http://%s/, data %s",
		lc.gateway.gateway.PublicAddr(), lc.control.dialAddr, lc.control.socket.Path, lc.opsAddr, lc.p.Data)
	lc.control.printConsoleAddress()
	lc.gateway.printListeners()
	if lc.agent != nil {
		lc.agent.outputs.printAddresses()
	}
	if len(lc.opts.Zones) > 1 {
		lc.p.printLine("zones %s", strings.Join(lc.opts.Zones, ", "))
	}
	if lc.p.Data != options.DefaultDataDir(os.Getenv, os.Geteuid()) {
		lc.p.printLine("to use the CLI in another terminal, run:\n  export FAIRLEAD_DATA=%s", lc.p.Data)
	}
	lc.printIsolation()
	lc.control.printStoreInfo()
	lc.p.printLine("deploy a service: fairlead deploy hello -- python3 -m http.server '$(PORT)'")
}

// wait blocks until ctx is done. It returns an error if the gateway or a host exits first.
func (lc *localCluster) wait(ctx context.Context) error {
	failed := make(chan error, 1+len(lc.hosts))
	watch := func(name string, r *task) {
		<-r.done
		failed <- fmt.Errorf("%s exited unexpectedly: %w", name, errors.Join(r.err, errors.New("shutting down all other roles")))
	}
	go watch("the gateway", lc.gateway.serveTask) // each goroutine exits with its role
	for _, h := range lc.hosts {
		go watch(h.name, h.runTask)
	}
	select {
	case <-ctx.Done():
		if err := context.Cause(ctx); errors.Is(err, errStoreReplaced) {
			lc.restartsInPlace = true
			return err
		}
		lc.p.printLine("shutting down: waiting up to %s for in-flight requests; press Ctrl-C again to exit now", lc.opts.Drain)
		return nil
	case err := <-failed:
		return err
	}
}

// stopHosts stops all hosts concurrently. It is idempotent.
func (lc *localCluster) stopHosts() error {
	var group errgroup.Group
	for _, h := range lc.hosts {
		group.Go(h.stop)
	}
	return group.Wait()
}

// close shuts the cluster down. It gives up leadership first, so that stopping the hosts does not
// fail a running deploy. It then stops the probers, drains the gateway, and stops the hosts.
func (lc *localCluster) close() error {
	handOver := keptSockets.handOver
	if lc.restartsInPlace {
		handOver = keptSockets.retain
		lc.p.restarting.Store(true)
	}
	if lc.gateway != nil && lc.p.restarting.Load() {
		if lc.restartsInPlace && lc.control == nil {
			lc.gateway.gateway.RejectStalled()
		}
		lc.gateway.gateway.AwaitLull()
		if err := handOver(); err != nil {
			lc.p.log.Warn("cannot keep the gateway's sockets open; it refuses connections until it has restarted", "error", err)
		}
	}
	var errs []error
	if lc.control != nil {
		errs = append(errs, lc.control.resign())
	}
	for _, r := range lc.probers {
		errs = append(errs, r.stop())
	}
	if lc.gateway != nil {
		errs = append(errs, lc.gateway.stop(false))
	}
	errs = append(errs, lc.stopHosts())
	if lc.agent != nil {
		errs = append(errs, lc.agent.stop())
	}
	return errors.Join(errs...)
}
