package daemon

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/pprof"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/protobuf/encoding/protodelim"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/agent"
	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/agent/proxy"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/listen"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/host/instancenet"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
)

// hostAgentName is the program name with which this executable runs as a host's agent.
const hostAgentName = "fairlead-agent"

// Files in the agent's directory, besides fileLock. One agent at a time has the lock, and with it the rest.
const (
	fileAgentShims   = "shims.sock"
	fileAgentControl = "control.sock"
	fileAgentOutput  = "stderr"
)

// hostAgentConfig is the argument of a host's agent.
type hostAgentConfig struct {
	Name, Zone, HostDir string
	Servers             []string
	Version, Build      string
	LogLevel, LogFormat string
	Pprof               bool
	Machine             machineConfig
}

func (c hostAgentConfig) path(name string) string {
	if c.Machine.PodDir != "" && (name == fileLock || name == fileAgentControl || name == fileAgentOutput) {
		return filepath.Join(c.Machine.PodDir, "proxy-"+name)
	}
	return filepath.Join(c.HostDir, "agent", name)
}

// Current returns the host's credential, which the host renews.
func (c hostAgentConfig) Current() (*credential.Credential, error) {
	if c.Machine.IdentityDir == "" {
		return identity.ReadKeystore(c.HostDir)
	}
	dir, err := credential.Open(c.Machine.IdentityDir)
	if err != nil {
		return nil, err
	}
	return dir.Current()
}

// Like a shim, the agent takes over during initialization, so that any program that can run a host has it.
func init() {
	if len(os.Args) != 2 || os.Args[0] != hostAgentName {
		return
	}
	a := &hostAgent{lines: make(chan []byte, 256)}
	err := json.Unmarshal([]byte(os.Args[1]), &a.cfg)
	if err == nil {
		err = a.run()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		syscall.Exit(1)
	}
	syscall.Exit(0)
}

// hostAgent is the process that carries the calls of a host's instances.
type hostAgent struct {
	cfg     hostAgentConfig
	log     *slog.Logger
	lines   chan []byte // of the log, for the host
	views   *viewclient.Client
	host    proxy.Host
	metrics *prometheus.Registry
	watched atomic.Int32 // connections from the host
	// active is done once the agent must make way for a successor.
	active context.Context
	retire context.CancelFunc
	abort  context.CancelFunc // ends all calls
}

// Write queues a line of the log, or drops it if no host has been reading them.
func (a *hostAgent) Write(line []byte) (int, error) {
	select {
	case a.lines <- slices.Clone(line):
	default:
	}
	return len(line), nil
}

// proxyGCPercent is the default GOGC value of an agent that proxies requests.
const proxyGCPercent = 200

// run serves until the agent is retired, and then until its connections have ended.
func (a *hostAgent) run() (err error) {
	setGCPercent(proxyGCPercent)
	_ = os.WriteFile("/proc/self/comm", []byte(hostAgentName), 0) // for ps and top
	if a.log, err = telemetry.NewLogger(a, a.cfg.LogFormat, a.cfg.LogLevel); err != nil {
		return err
	}
	self, network, nameServers := authz.Caller{Role: authz.RoleHost, Name: a.cfg.Name}, instancenet.ServiceNetwork, proxy.MachineNameServers
	var siblingViews string
	if a.cfg.Machine.Network.IsValid() {
		siblingViews = agentViewsDir(a.cfg.HostDir)
		own, names := proxy.SplitNetwork(a.cfg.Machine.Network)
		self.Role, network, nameServers = authz.RoleAgent, names, func() []string { return proxy.OtherNameServers(own) }
	}
	a.log, a.metrics = a.log.With("component", "agent", self.Role, a.cfg.Name), prometheus.NewRegistry()
	// The signals remain caught, because a second one must not break the open connections.
	signaled, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	a.active, a.retire = context.WithCancel(signaled)
	lock, err := fsutil.LockPIDFile(a.cfg.path(fileLock))
	for deadline := time.Now().Add(maxMissedBeats * time.Second); err != nil && time.Now().Before(deadline) && retry.Sleep(a.active, 2*time.Millisecond); {
		lock, err = fsutil.LockPIDFile(a.cfg.path(fileLock))
	}
	if err != nil {
		return err
	}
	control, err := listen.Unix(a.cfg.path(fileAgentControl))
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	a.abort = stop
	var totals proxy.Totals
	shared, err := agent.New(agent.Config{Role: self.Role, Name: self.Name, SiblingViews: siblingViews, Log: a.log, Views: viewclient.Config{
		Name: self.Name, Library: "fairlead " + self.Role + " " + a.cfg.Version, Dir: a.cfg.path("views"), Servers: a.cfg.Servers,
		Dial: dialAs(a.cfg), Credential: a.cfg, RequestCounts: totals.Get, Log: a.log,
	}})
	if err != nil {
		return err
	}
	defer shared.Close()
	hub := shared.NewHub()
	a.views, a.host.Revoked, a.host.RunCaller = shared.Views(), new(identity.RevocationList), a.runCaller
	a.host.Proxy, err = proxy.New(proxy.Config{
		Hub: hub, Self: downstream.Identity{Caller: self}, Network: network, AddressFile: a.cfg.path("addresses.json"),
		NameServers: nameServers, Zone: a.cfg.Zone, OnRefused: a.views.ReportRefused, Totals: &totals,
		Metrics: prometheus.WrapRegistererWith(prometheus.Labels{self.Role: a.cfg.Name}, a.metrics), Log: a.log,
	})
	if err != nil {
		return err
	}
	new(taskGroup).start(ctx, hub.Run, a.host.Proxy.Run)
	serve := func(h http.Handler) (release func()) {
		server := &http.Server{Handler: h}
		go func() { _ = server.Serve(control) }() // it ends with Close
		releaseStartupMemory()
		return func() {
			a.host.Proxy.StopAssigning()
			a.views.StopPersisting()
			_, _ = server.Close(), lock.Close()
		}
	}
	if self.Role == authz.RoleAgent {
		return a.serveMachine(ctx, shared, serve)
	}
	shims, err := listen.UnixPackets(a.cfg.path(fileAgentShims))
	if err != nil {
		return err
	}
	revocations := a.loadRevocations(nil)
	go func() {
		for idle := 0; retry.Sleep(ctx, time.Second); {
			revocations = a.loadRevocations(revocations)
			if idle++; a.watched.Load() > 0 || a.host.Attached() > 0 {
				idle = 0
			} else if idle > 3 { // there is neither a host nor an instance
				a.retire()
			}
		}
	}()
	release := serve(a.handler())
	a.host.Serve(ctx, a.active, shims)
	release()
	a.host.Proxy.Drain(ctx)
	stop()
	a.host.Wait()
	return nil
}

func dialAs(own credential.Source) []grpc.DialOption {
	return append(keepaliveOptions(), grpc.WithTransportCredentials(credentials.NewTLS(credential.ClientTLS(own, time.Now, "control", "relay"))))
}

// loadRevocations applies the host's list of revoked identities, unless its file is the same as before.
func (a *hostAgent) loadRevocations(before os.FileInfo) os.FileInfo {
	info, err := os.Stat(filepath.Join(a.cfg.HostDir, revocationsFile))
	if err != nil || before != nil && os.SameFile(before, info) && before.ModTime().Equal(info.ModTime()) {
		return before
	}
	list, err := loadRevocations(a.cfg.HostDir)
	if err != nil {
		return before // the host refuses to start with such a file
	}
	revoked, _ := list.List()
	_ = a.host.Revoked.Add(revoked) // it has no file
	return info
}

// runCaller implements [proxy.Host.RunCaller]. Outcomes are sent with the workload's own certificate, so that
// the control plane need not believe a host about who observed them.
func (a *hostAgent) runCaller(ctx context.Context, at fleet.Attachment, own credential.Source) (*proxy.Caller, func()) {
	batches := make(chan *pb.ReportOutcomesRequest, 3)
	c := a.host.Proxy.NewCaller(proxy.CallerConfig{
		Identity: downstream.Identity{Caller: authz.Caller{Role: authz.RoleService, Name: at.Workload}}, Revision: at.Revision,
		Application: at.Application, Aliases: at.Aliases, BlockOutbound: at.BlockOutbound, Preview: at.Preview,
		MTLS:    identity.ServiceClient{Credential: own, Revoked: a.host.Revoked},
		Revoked: func() bool { return a.host.Revoked.Contains(identity.ID{Role: identity.Service, Name: at.Workload}) },
		Report: func(m *pb.ReportOutcomesRequest) {
			select {
			case batches <- m:
			default:
			}
		},
	})
	return c, func() {
		sending, cancel := context.WithCancel(context.Background())
		defer cancel()
		go func() {
			c.Run(ctx)
			close(batches)
			time.AfterFunc(closeTimeout, cancel)
		}()
		cfg := gateway.ReportConfig{Server: func() string { return a.views.Status().Server }, Dial: dialAs(own)}
		gateway.SendReports(sending, cfg, batches, func(_ *pb.ReportOutcomesRequest, err error) {
			a.log.Debug("cannot send the results of calls to the control plane", "caller", at.Workload, "error", err)
		})
	}
}

// handler serves the host.
func (a *hostAgent) handler() http.Handler {
	mux := http.NewServeMux()
	// The response is the log, with an empty line twice a second. It ends when the agent has retired, as it does
	// if the host wants another.
	mux.HandleFunc("GET /watch/{fingerprint}", func(w http.ResponseWriter, r *http.Request) {
		a.watched.Add(1)
		defer a.watched.Add(-1)
		if r.PathValue("fingerprint") != a.cfg.fingerprint() {
			a.retire()
		}
		for beat := time.Tick(time.Second / 2); http.NewResponseController(w).Flush() == nil; {
			select {
			case line := <-a.lines:
				_, _ = w.Write(line)
			case <-beat:
				_, _ = io.WriteString(w, "\n")
			case <-r.Context().Done():
				return
			}
		}
	})
	mux.HandleFunc("GET /metrics", func(w http.ResponseWriter, _ *http.Request) {
		families, _ := a.metrics.Gather() // its collectors cannot fail
		for _, family := range families {
			_, _ = protodelim.MarshalTo(w, family)
		}
	})
	if a.cfg.Pprof {
		mux.HandleFunc("GET /debug/pprof/", pprof.Index)
		mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
	}
	return mux
}
