package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/gateway/crossregion"
	"github.com/fairlead-platform/fairlead/internal/gateway/httpserver"
	"github.com/fairlead-platform/fairlead/internal/gateway/spool"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// Gateway is an HTTP reverse proxy. Create it with [New] and start it with [Gateway.Run].
type Gateway struct {
	cfg          Config
	log          *slog.Logger
	start        time.Time // origin of the queues' monotonic clock
	router       *requestRouter
	metrics      *metrics
	handshakes   handshakeFailures
	unserved     unservedCalls
	dirLock      *os.File
	public       *Listeners
	hostListener net.Listener
	httpServer   *httpserver.Server
	grpc         *grpc.Server
	regions      *crossregion.Regions
	peerServer   *httpserver.Server
	buffers      *spool.Store
	workloads    workloadServer
	traceLimit   *rate.Limiter
	passwords    *passwordChecker
	tunnels      tunnels
	tcpPorts     tcpPorts
	// forCaller is set in a Dispatcher, whose clients are trusted as if they called the instances directly.
	forCaller bool

	draining     atomic.Bool
	calledByName atomic.Bool // a request has named a service as DNS clients do

	// byCohort counts the requests in flight. New ones join the current cohort, which AwaitLull alternates.
	byCohort [2]atomic.Int32
	cohort   atomic.Uint32
	hurried  atomic.Bool // AwaitLull has already waited

	inflight      sync.RWMutex   // read-locked by each request, and locked for good by drain
	closing       sync.WaitGroup // goroutines waiting for upstream connections to close
	stopping      chan struct{}
	rejectStalled chan struct{}   // closed by RejectStalled
	aborted       context.Context // done once the drain timeout has expired
	abort         context.CancelFunc
	serving       context.Context // done once the drain begins, which does not wait for copies
	stopServing   context.CancelFunc
}

// New locks the data directory and opens the listeners, but does not start serving.
func New(cfg Config) (*Gateway, error) {
	if err := cfg.validateAndSetDefaults(); err != nil {
		return nil, err
	}
	g := &Gateway{
		cfg: cfg, log: cfg.Logger.With("gateway", cfg.Name), start: time.Now(),
		metrics: newMetrics(cfg.Metrics), router: newRequestRouter(cfg.Views, cfg.Zone), stopping: make(chan struct{}),
		traceLimit: rate.NewLimiter(rate.Limit(cfg.TraceLimit), cfg.TraceLimit), tcpPorts: tcpPorts{byService: map[string]*tcpPort{}},
	}
	g.router.index.dedicate(cfg.Dedicated)
	g.regions, g.passwords, g.rejectStalled = crossregion.New(cfg.Regions), newPasswordChecker(), make(chan struct{})
	g.buffers = spool.NewStore(cfg.Dir, gatewayBuffers)
	g.router.handshaker, g.router.start, g.router.setFailover = cfg.MTLS, g.start, g.regions.SetFailover
	g.router.rehearse = g.rehearse
	if cfg.Metrics != nil {
		cfg.Metrics.MustRegister(append(g.regions.Collectors(), newGauges(g.router, g.buffers), g.metrics.byRule.collector())...)
	}
	var err error
	if g.dirLock, err = lockDir(cfg.Dir); err != nil {
		return nil, err
	}
	if g.public, err = OpenListeners(cfg.Public, cfg.Listeners, cfg.TrustedProxies); err != nil {
		return nil, errors.Join(err, g.dirLock.Close())
	}
	if g.hostListener, err = listenForHosts(cfg.HostListen, cfg.Dir, g.log); err != nil {
		return nil, errors.Join(fmt.Errorf("cannot listen for hosts: %w", err), g.public.Close(), g.dirLock.Close())
	}
	g.aborted, g.abort = context.WithCancel(context.Background())
	g.serving, g.stopServing = context.WithCancel(g.aborted)
	g.httpServer = httpserver.New(serverConfig(g.log, g.public.Intercept(g)))
	g.peerServer, g.grpc = g.newPeerServer(), g.newCreditGRPCServer()
	g.workloads.g, g.workloads.http = g, httpserver.New(serverConfig(g.log, &g.workloads))
	return g, nil
}

// PublicAddr returns the address that accepts client requests.
func (g *Gateway) PublicAddr() net.Addr { return g.public.Addr(HTTPListener) }

// Addr returns the address of a request listener, or nil if it is not enabled.
func (g *Gateway) Addr(kind ListenerKind) net.Addr { return g.public.Addr(kind) }

// HostAddr returns the address to which hosts connect to announce instances and grant credits.
func (g *Gateway) HostAddr() net.Addr { return g.hostListener.Addr() }

// Close releases the resources of a gateway on which Run was never called.
func (g *Gateway) Close() error {
	return errors.Join(g.public.Close(), g.hostListener.Close(), g.dirLock.Close())
}

// serverConfig returns the settings that all listeners for requests share.
func serverConfig(log *slog.Logger, handler http.Handler) httpserver.Config {
	return httpserver.Config{
		Handler:        handler,
		HeaderTimeout:  headerTimeout,
		IdleTimeout:    clientIdleTimeout,
		MaxHeaderBytes: maxHeaderBytes,
		Log:            log,
		ConnContext:    withClientConn,
		Refuse: func(w http.ResponseWriter, r *http.Request, status int, text string) {
			WriteError(w, r, status, "header-too-large", text)
		},
		HTTP2: http.HTTP2Config{
			MaxConcurrentStreams:      maxStreams,
			MaxReceiveBufferPerStream: streamWindow,
			// Queued uploads are not read. If they could fill the connection's window, they would
			// block the dispatched uploads that they are waiting for. Queue and concurrency limits
			// bound the memory instead. net/http accepts this value although it documents a maximum
			// of 4 MiB; TestHTTP2_QueuedUploadsDoNotBlockTheirConnection detects a change.
			MaxReceiveBufferPerConnection: (maxStreams + 1) * streamWindow,
			MaxReadFrameSize:              64 << 10, // the default exceeds the stream window
			WriteByteTimeout:              routing.DefaultFirstByteTimeout,
		},
	}
}

func (g *Gateway) newCreditGRPCServer() *grpc.Server {
	opts := []grpc.ServerOption{
		grpc.WaitForHandlers(true), // so that nothing is added to g.closing after Stop
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second, PermitWithoutStream: true}),
		// With dynamic windows, gRPC answers each host's heartbeat with a ping to measure the bandwidth.
		grpc.StaticStreamWindowSize(creditStreamWindow), grpc.StaticConnWindowSize(creditStreamWindow), grpc.ReadBufferSize(2 << 10),
		grpc.WriteBufferSize(4 << 10), // every host has a connection, and all may be written to at once
	}
	if g.cfg.ServerCreds != nil {
		opts = append(opts, grpc.Creds(g.cfg.ServerCreds))
	}
	s := grpc.NewServer(append(opts, g.cfg.ServerOptions...)...)
	pb.RegisterCreditServiceServer(s, &creditServer{g: g})
	return s
}

// Run serves until ctx is done, then drains and releases all resources. It starts with the cached
// route table, regardless of its age.
func (g *Gateway) Run(ctx context.Context) error {
	g.regions.Start()
	defer g.regions.Close()
	// Load views first, so that no request reaches an ejected instance.
	defer g.cfg.Views.OnChange(g.router.applyView)()
	// Subscribe before reading the table, so that no update is missed.
	defer g.cfg.Tables.OnChange(func(t *routing.Table) {
		g.router.applyTable(t)
		g.syncTCPPorts()
	})()
	g.router.applyInitialTable(g.cfg.Tables.Table())
	g.syncTCPPorts()
	failed := make(chan error, 4)
	var serving sync.WaitGroup
	serve := func(clients string, run func() error) {
		serving.Go(func() {
			if err := run(); err != nil && !errors.Is(err, http.ErrServerClosed) && !errors.Is(err, grpc.ErrServerStopped) {
				failed <- fmt.Errorf("cannot serve %s: %w", clients, err)
			}
		})
	}
	serve("other regions", g.servePeers)
	serve("requests", func() error { return g.public.Serve(g.httpServer, g.wrapClientListener) })
	hosts := g.cfg.WrapListener(g.hostListener, "hosts")
	if g.cfg.HostTLS != nil {
		hosts = g.workloads.share(hosts)
		serve("workloads", func() error { return g.workloads.http.Serve(context.Background(), &g.workloads) })
	}
	serve("hosts", func() error { return g.grpc.Serve(hosts) })
	background, stopBackground := context.WithCancel(context.Background())
	serving.Go(func() { g.runMaintenance(background) })
	serving.Go(func() { g.router.broadcastDemand(background) })
	var err error
	select {
	case err = <-failed:
	case <-ctx.Done():
		g.withdraw()
	}
	g.drain()
	stopBackground()
	serving.Wait()
	return errors.Join(err, g.dirLock.Close())
}

// withdrawalTime allows a second each for the gateway's heartbeat and the next views, and five for the TTL of DNS answers.
const withdrawalTime = 7 * time.Second

// withdraw takes the gateway out of DNS answers. If clients use those, and have another gateway to go to, it keeps
// accepting connections until their answers have expired.
func (g *Gateway) withdraw() {
	if g.cfg.AnnounceStop == nil {
		return
	}
	hasOthers := slices.ContainsFunc(g.router.currentViews(), func(v *view.Service) bool { return len(v.Gateways) > 1 })
	if g.cfg.AnnounceStop() && hasOthers && g.calledByName.Load() {
		time.Sleep(min(withdrawalTime, g.cfg.Drain))
	}
}

// hurriedDrain limits the drain that follows [Gateway.AwaitLull].
const hurriedDrain = 5 * time.Second

// AwaitLull prepares the restart of a gateway whose clients have no other. It keeps serving until only short requests
// are in flight, for at most the drain time, so that one stream does not keep all new connections waiting.
func (g *Gateway) AwaitLull() {
	defer g.hurried.Store(true)
	for deadline := time.Now().Add(g.cfg.Drain); time.Now().Before(deadline); {
		earlier, start := &g.byCohort[(g.cohort.Add(1)+1)%2], time.Now()
		for earlier.Load() > 0 && time.Now().Before(deadline) {
			time.Sleep(10 * time.Millisecond)
		}
		if time.Since(start) < time.Second {
			return
		}
	}
}

// RejectStalled makes requests fail with 503 instead of waiting for an instance to be deployed. It prepares a restart that
// brings the control plane back, which such requests would otherwise delay. It may be called only once.
func (g *Gateway) RejectStalled() { close(g.rejectStalled) }

// joinCohort counts a request. The caller decrements the result when the request ends.
func (g *Gateway) joinCohort() *atomic.Int32 {
	count := &g.byCohort[g.cohort.Load()%2]
	count.Add(1)
	return count
}

// drain stops accepting requests, waits for those in flight, and aborts any that exceed the drain
// timeout.
func (g *Gateway) drain() {
	timeout := g.cfg.Drain
	if g.hurried.Load() {
		timeout = min(timeout, hurriedDrain)
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	g.regions.Drain()
	g.draining.Store(true)
	g.stopServing()
	g.syncTCPPorts()
	g.tcpPorts.accepting.Wait()
	defer context.AfterFunc(g.aborted, g.tunnels.resetAll)()
	drained := make(chan error, 2)
	go func() { drained <- g.peerServer.Shutdown(ctx) }()
	g.awaitReconnects()
	go func() { drained <- g.workloads.http.Shutdown(ctx) }()
	if err := cmp.Or(g.httpServer.Shutdown(ctx), <-drained, <-drained); err != nil {
		g.abort()
		g.log.Warn("drain timed out; aborting in-flight requests", "timeout", timeout, "error", err)
		g.httpServer.Close()
		g.peerServer.Close()
		g.workloads.http.Close()
	}
	defer context.AfterFunc(ctx, g.abort)() // Shutdown does not wait for tunnels
	g.inflight.Lock()
	if g.cfg.OnDrained != nil {
		g.cfg.OnDrained()
	}
	close(g.stopping)
	g.grpc.Stop()
	g.router.closeUpstreamConns()
	g.closing.Wait()
}

// awaitReconnects gives busy clients time to receive "Connection: close". HTTP/1 has no other way to
// announce a close, and a request that crosses it fails: the client cannot know whether it was processed.
func (g *Gateway) awaitReconnects() {
	deadline := time.Now().Add(min(g.cfg.ReconnectPeriod, g.cfg.Drain/2))
	for g.httpServer.Connections()+g.peerServer.Connections()+g.workloads.http.Connections() > 0 && time.Now().Before(deadline) {
		time.Sleep(10 * time.Millisecond)
	}
}

func (g *Gateway) runMaintenance(ctx context.Context) {
	tick, prune := time.Tick(time.Second), time.Tick(metricsPruneInterval)
	for {
		select {
		case <-ctx.Done():
			return
		case <-prune:
			g.pruneMetrics()
		case <-tick:
			g.router.updateHolds(g.cfg.Tables.Connected())
			g.maintain()
			g.syncTCPPorts()
			g.workloads.enforcePolicies()
			for _, v := range g.router.currentViews() {
				if v.Deleted {
					g.cfg.Tables.ConfirmDeleted(v.Name, v.Version.Incarnation)
				}
			}
		}
	}
}

// maintain does the work on queues and connections that is due every second.
func (g *Gateway) maintain() {
	g.router.closeIdleConns()
	g.router.maintainViewBackends()
	g.router.failOpen(time.Since(g.start))
	g.router.updatePenalties(time.Now())
	g.router.refillRetryBudgets()
	g.tunnels.drain(g.router.currentView, time.Now())
}

// lockDir creates dir and locks it until the returned file is closed.
func lockDir(dir string) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("cannot create the gateway directory: %w", err)
	}
	f, err := fsutil.OpenLocked(filepath.Join(dir, "gateway.lock"), fsutil.TryLock)
	if err != nil {
		return nil, fmt.Errorf("cannot lock the gateway directory %s: %w", dir, err)
	}
	return f, nil
}

// listenForHosts opens the host listener. An automatically chosen port is persisted in dir and reused
// if it is still free. Hosts learn of a new port from the control plane.
func listenForHosts(addr, dir string, log *slog.Logger) (net.Listener, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	if port != "0" && port != "" {
		return net.Listen("tcp", addr)
	}
	file := filepath.Join(dir, "host-listen.port")
	if saved, err := os.ReadFile(file); err == nil {
		l, err := net.Listen("tcp", net.JoinHostPort(host, strings.TrimSpace(string(saved))))
		if err == nil {
			return l, nil
		}
		log.Warn("cannot reuse the saved host listener port; choosing another", "error", err)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cannot read the saved host listener port: %w", err)
	}
	l, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		return nil, err
	}
	if err := fsutil.RewriteFile(file, fmt.Appendln(nil, l.Addr().(*net.TCPAddr).Port)); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}
