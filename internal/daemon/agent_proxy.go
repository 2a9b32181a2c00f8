package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"k8s.io/client-go/rest"

	"github.com/fairlead-platform/fairlead/internal/agent"
	"github.com/fairlead-platform/fairlead/internal/agent/proxy"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/listen"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/view"
)

// This file runs the node proxy of `fairlead agent`. Like that of a host, it is a process of its own, which
// outlives a restart or crash of its supervisor.

// machineConfig holds the settings that a host's agent does not have.
type machineConfig struct {
	Network     netip.Prefix // invalid on a host
	Workloads   map[uint32]string
	IdentityDir string
	// Node is set if the callers are pods. PodDir then holds what the old and new pod of an update do not share.
	Node, PodDir string
	InboundPorts [2]int // see [proxy.MachineConfig]
	Source       string `json:",omitempty"` // see [proxy.MachineConfig]
}

// agentViewsDir returns the cache of the `fairlead agent` that has a data directory.
func agentViewsDir(dir string) string { return filepath.Join(dir, "fairlead", "views") }

// proxyNetwork returns the network of the node proxy, which is invalid if that is off.
func proxyNetwork(o options.NodeProxy) (netip.Prefix, error) {
	forPods, example := o.Pods != "", "127.77.0.0/16"
	if forPods {
		example = "198.19.128.0/17"
	}
	if !o.On && (forPods || o.Network != "") {
		return netip.Prefix{}, errcode.New(errcode.Invalid, "add --proxy", "--proxy-network and --proxy-pods need the proxy")
	} else if !o.On {
		return netip.Prefix{}, nil
	} else if o.Network == "" {
		o.Network = example
	}
	n, err := netip.ParsePrefix(o.Network)
	if err != nil || !n.Addr().Is4() || n != n.Masked() || n.Bits() < 10 || n.Bits() > 18 || n.Addr().IsLoopback() == forPods {
		return n, errcode.New(errcode.Invalid,
			"use an IPv4 network of /10 to /18, such as "+example+"; it must be a loopback network, except with --proxy-pods",
			"invalid --proxy-network %q", o.Network)
	}
	return n, nil
}

// startProxy starts or adopts the node proxy, and waits until it serves. Without a network, it stops any.
func (a *agentRole) startProxy(ctx context.Context, network netip.Prefix) error {
	cfg := hostAgentConfig{Name: a.opts.Name, Zone: a.opts.Zone, Servers: a.opts.Control}
	cfg.Machine = machineConfig{Network: network, Workloads: a.opts.Workloads, Node: a.opts.Proxy.Pods}
	cfg.Machine.InboundPorts = [2]int{int(a.opts.Proxy.Ports.First), int(a.opts.Proxy.Ports.Last)}
	cfg.HostDir, _ = filepath.Abs(a.dir) // the working directory exists
	if a.identityDir != nil {
		cfg.Machine.IdentityDir, _ = filepath.Abs(a.opts.IdentityDir)
	}
	if cfg.Machine.Node != "" {
		cfg.Machine.PodDir, _ = filepath.Abs(a.p.Data)
		_, cfg.Machine.Source, _ = strings.Cut(a.opts.Attest.Method, "kubernetes:")
	}
	if !network.IsValid() {
		if conn, err := listen.DialUnix(ctx, cfg.path(fileAgentControl)); err == nil {
			_, _ = io.WriteString(conn, "GET /watch/none HTTP/1.0\r\n\r\n") // otherwise it stops after maxUnsupervised
			conn.Close()
		}
		return nil
	}
	a.agent.Views().Subscribe(view.DirectoryName) // so that the agent has a cache, and is ready during an outage
	a.proxy = newAgentSupervisor(a.p, cfg)
	a.proxy.need()
	a.tasks.start(ctx, a.proxy.run)
	a.p.ops.AddCheck("node proxy of "+cfg.Name, func() error { return cmp.Or(a.proxy.lastFailure(), a.proxy.serving()) })
	for a.proxy.serving() != nil && retry.Sleep(ctx, 10*time.Millisecond) {
		if err := a.proxy.lastFailure(); err != nil {
			return errcode.Wrap(errcode.Unavailable, "", err)
		}
	}
	nameServer, _ := proxy.SplitNetwork(network)
	a.p.printLine("serving calls by name, with the name server %s", nameServer.Addr())
	return nil
}

// serving returns an error unless an up-to-date proxy of `fairlead agent` takes connections.
func (s *agentSupervisor) serving() error {
	resp, err := s.client.Get("http://agent/serving/" + s.cfg.fingerprint())
	if err == nil && resp.Body.Close() == nil && resp.StatusCode != http.StatusOK {
		return errors.New("it is being replaced")
	}
	return err
}

// stopProxy stops the node proxy, unless the agent is restarting.
func (a *agentRole) stopProxy() {
	if a.proxy == nil || a.p.restarting.Load() {
		return
	}
	serving, pid := a.proxy.serving() == nil, a.proxy.pid()
	if a.proxy.stopAgent(); !serving {
		return
	}
	if a.opts.Proxy.Pods != "" { // the container would end with this process
		a.proxy.children.Wait()
		return
	}
	// The proxy need not be a child of this process, but must not outlive a stop of its systemd unit.
	for deadline := time.Now().Add(2 * closeTimeout); pid > 0 && syscall.Kill(pid, 0) == nil && time.Now().Before(deadline); {
		time.Sleep(10 * time.Millisecond)
	}
}

const (
	// maxUnsupervised is how long a proxy continues if its agent does not come back.
	maxUnsupervised = time.Hour
	// maxHandover is how long a retired proxy takes connections while it waits for its successor.
	maxHandover = time.Minute
)

// openAgentAs implements [proxy.MachineConfig.OpenAgent].
func (a *hostAgent) openAgentAs(workload, dir string, own credential.Source) (*agent.Agent, error) {
	return agent.New(agent.Config{Role: authz.RoleService, Name: workload, Views: viewclient.Config{
		Name: workload, Library: proxy.Library + " " + a.cfg.Version, Dir: dir, Servers: a.cfg.Servers, Dial: dialAs(own),
		Credential: own, Log: a.log.With("caller", workload),
	}})
}

// serveMachine is the part of run that is specific to `fairlead agent`. release makes way for a successor.
func (a *hostAgent) serveMachine(ctx context.Context, shared *agent.Agent, serve func(http.Handler) (release func())) (err error) {
	c, p := a.cfg.Machine, a.host.Proxy
	cfg := proxy.MachineConfig{
		Network: c.Network, NamesDir: a.cfg.path("names"), Workloads: c.Workloads, Credential: a.cfg, NewReporter: shared.NewReporter,
		Revoked: a.host.Revoked, ViewsDir: a.cfg.path("workloads"), OpenAgent: a.openAgentAs, InboundPorts: c.InboundPorts, Source: c.Source,
	}
	cfg.Certificates = newWorkloadCertificates(a.cfg.path("certificates"), a.cfg, a.cfg.Servers, a.log)
	new(taskGroup).start(ctx, cfg.Certificates.Run)
	if _, err := os.Stat(proxy.KubeletPodsDir); err == nil && c.Node != "" { // it serves a runtime's pods
		if cfg.Revoked, err = loadRevocations(a.cfg.path("")); err != nil {
			return err
		}
		watcher := revocationWatcher{list: cfg.Revoked, dial: dialAs(a.cfg), servers: a.cfg.Servers, log: a.log, quiet: true}
		new(taskGroup).start(ctx, watcher.run)
	}
	if c.Node != "" {
		cluster, err := rest.InClusterConfig()
		if err == nil {
			cfg.Pods, err = proxy.FollowPods(ctx, cluster, c.Node, a.cfg.path("pods.json"), a.log)
		}
		if err != nil {
			return err
		}
	}
	accepting, stopAccepting := context.WithCancel(ctx)
	defer stopAccepting()
	m, err := p.ServeMachine(ctx, accepting, cfg)
	if err != nil {
		return fmt.Errorf("%w; %s", err, errcode.HintOf(err))
	}
	var stopped atomic.Bool // as opposed to replaced
	mux, common := http.NewServeMux(), a.handler()
	mux.HandleFunc("GET /serving/"+a.cfg.fingerprint(), func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		stopped.CompareAndSwap(false, r.URL.Path == "/watch/none")
		common.ServeHTTP(w, r)
	})
	release := serve(mux)
	for watched := time.Now(); retry.Sleep(a.active, time.Second) && time.Since(watched) < maxUnsupervised; {
		if a.watched.Load() > 0 {
			watched = time.Now()
		}
	}
	if stopped.Load() && !m.Superseded() { // a replacement, such as that of a deleted pod, waits for this process to end
		stopAccepting()
		time.AfterFunc(closeTimeout, a.abort)
	}
	release()
	for deadline := time.Now().Add(maxHandover); !stopped.Load() && !m.Superseded() && time.Now().Before(deadline); {
		time.Sleep(20 * time.Millisecond)
	}
	time.Sleep(100 * time.Millisecond) // for the connections that the kernel has already queued
	stopAccepting()
	p.Drain(ctx)
	return nil
}
