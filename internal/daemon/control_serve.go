package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"time"

	"google.golang.org/grpc"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/access/enrollment"
	"github.com/fairlead-platform/fairlead/internal/api"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/listen"
	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
	"github.com/fairlead-platform/fairlead/internal/console"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/deploy/hostrpc"
	"github.com/fairlead-platform/fairlead/internal/deploy/taskqueue"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/stream/routestream"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
)

// serve starts the API servers and joins the leader election.
func (c *controlRole) serve(ctx context.Context, apiAddr string) error {
	ln, err := net.Listen("tcp", apiAddr)
	if err != nil {
		return listenError("--api", apiAddr, err)
	}
	c.listenAddr = ln.Addr().String()
	c.p.listenAddrs.Store(c.listenAddr, nil)
	c.dialAddr = api.DialableAddress(c.listenAddr)
	if c.socket, err = listen.Unix(filepath.Join(c.p.Data, options.SocketName)); err != nil {
		return errors.Join(err, ln.Close())
	}
	if err := fsutil.RewriteFile(filepath.Join(c.p.Data, options.AddressFile), []byte(c.dialAddr+"\n")); err != nil {
		c.p.log.Warn("cannot record the API address; commands that use a caller identity may need --api", "error", err)
	}
	// The components need the bound address, which they advertise.
	c.wireComponents()
	c.closers = append(c.closers, startTask(ctx, c.db.Run).stop)
	// Load revocations before serving. Failed writes are retried by syncRevocations.
	err = c.api.Enrollment.SyncRevocations(ctx)
	if err != nil && !errors.Is(err, enrollment.ErrRevocationsNotSaved) {
		return errors.Join(fmt.Errorf("cannot load the revocation list: %w", err), ln.Close(), c.socket.Close())
	}
	if c.endedTokens, err = c.api.Users.OpenEndedTokens(endedTokensFile(c.p.Data)); err != nil {
		return errors.Join(err, ln.Close(), c.socket.Close())
	}
	_ = c.endedTokens.Sync(ctx) // syncRevocations reports and retries a failure
	if err := c.api.Users.ReserveOperatorName(ctx, operatorName()); err != nil {
		c.p.log.Warn("cannot reserve the name of the operator credential", "error", err)
	}
	// A replica that has resigned still serves requests, so this task stops only when it closes.
	c.closers = append(c.closers, startTask(ctx, c.api.Users.Authenticator.Run).stop)
	roles, others := c.splitAPIPort(ctx, ln)
	auditor := api.Auditor{Recorder: c.audit}
	guard := rpcauth.Guard{Socket: rpcauth.SocketControl, Revoked: c.revoked, OnDenied: func(p identity.Peer, procedure string, err error) {
		c.clockRefusals.Observe(p)
		auditor.OnRejected(p, procedure, err)
	}}
	guard.Authenticate = c.api.Users.Authenticator.Authenticate
	codec := hostrpc.Codec(viewstream.Codec())
	c.grpc = grpc.NewServer(append(slices.Concat(routestream.ServerOptions(), viewstream.ServerOptions(), guard.ServerOptions(codec)),
		grpc.Creds(rpcauth.LimitIncompleteMessages(c.keys.ServerCredentials(c.revoked))),
		grpc.ChainUnaryInterceptor(auditor.Unary, validate.Unary, api.ConvertErrors, c.leaderProxy.Unary),
		grpc.ChainStreamInterceptor(auditor.Stream, validate.Stream))...)
	c.hosts.Register(c.grpc)
	c.gateways.Register(c.grpc)
	c.views.Register(c.grpc)
	c.ingest.Register(c.grpc)
	fairleadv1.RegisterACMEStorageServiceServer(c.grpc, enrollment.NewACMEStore(c.store, c.keyring))
	fairleadv1.RegisterQueueWorkerServiceServer(c.grpc, &taskqueue.WorkerServer{
		Queues: c.queues, PeerName: peerName, Verify: c.ca.VerifyAssignment, PoolWorker: c.deploy.PoolWorker,
		SpansHosts: c.deploy.PoolSpansHosts, RecordTask: c.deploy.RecordPoolTask, InPreview: c.api.Previews.HasWorkload,
		CheckAssigned: func(ctx context.Context, p fleet.Placement) error {
			if ok, err := c.deploy.MayStillRun(p); ok || err != nil {
				return err
			}
			return c.api.Enrollment.CheckAssigned(ctx, p.Host, p.Service, p.RevisionUID) // a one-off or very new instance
		},
	})
	c.api.Register(c.grpc)
	handler := new(rpcauth.Limiter).HTTP(c.leaderProxy.Wrap(c.api.Handler(c.components.RPCServers()...)))
	c.actAs = func(p identity.Peer, h http.Header) http.Handler { return guard.OnBehalfOf(p, h, handler) }
	c.tlsServer = c.newAPIServer(guard.HTTP(handler))
	c.tlsServer.ConnState = c.keys.HTTPConnState()
	c.wireRotation()
	c.socketServer = c.newAPIServer(rpcauth.LocalMiddleware(c.ca.TrustDomain(), operatorName(), handler))
	c.socketServer.Protocols = new(http.Protocols)
	c.socketServer.Protocols.SetHTTP1(true)
	c.socketServer.Protocols.SetUnencryptedHTTP2(true) // for PortForward
	local := c.p.ops.InstrumentListener(c.socket, "socket")
	c.serveTasks.start(ctx,
		func(context.Context) error { return serveError("streams", c.grpc.Serve(roles)) },
		func(context.Context) error { return serveError("the API", c.tlsServer.Serve(others)) },
		func(context.Context) error { return serveError("the local API", c.socketServer.Serve(local)) },
		c.audit.Run)
	// Start the election last, so that everything is ready when hosts and gateways connect.
	maintain := func(ctx context.Context) error { return c.runMaintenance(ctx, apiAddr) }
	c.leaderTasks.start(ctx, maintain, c.syncRevocations, c.rotation.Run, func(ctx context.Context) error {
		c.elector.Run(ctx, c.components.Leaders()...)
		return nil
	})
	if c.hasSharedStore() {
		c.leaderTasks.start(ctx, func(ctx context.Context) error {
			c.discovery.RunStandby(ctx, c.db)
			return nil
		})
	}
	return nil
}

func (c *controlRole) newAPIServer(handler http.Handler) *http.Server {
	return &http.Server{
		Handler: handler, ErrorLog: slog.NewLogLogger(c.p.log.Handler(), slog.LevelDebug), MaxHeaderBytes: 64 << 10,
		ReadHeaderTimeout: 10 * time.Second, ReadTimeout: rpcauth.ReadTimeout, IdleTimeout: 2 * time.Minute,
	}
}

// serveOps starts the health and metrics server, which also serves the web console. It returns the bound address.
func (c *controlRole) serveOps(ctx context.Context, address string) (string, error) {
	c.p.ops.Registry().MustRegister(c.console.Collector())
	c.p.ops.Handle(console.Path, c.console)
	c.p.ops.Handle("GET /{$}", http.RedirectHandler(console.Path, http.StatusFound))
	bound, err := c.p.serveOps(address)
	c.console.SetListenAddress(bound)
	context.AfterFunc(ctx, c.console.Close) // ends log streams, which would delay the shutdown
	return bound, err
}

func (c *controlRole) consoleLink(p identity.Peer, h http.Header) string {
	return c.console.NewLink(p.ID.String(), c.actAs(p, h))
}

func (c *controlRole) printConsoleAddress() {
	if url := c.console.URL(); url != "" {
		c.p.printLine("console %s (to sign in, run: fairlead cluster console)", url)
	}
}

// revocationSyncInterval is the delay between attempts to refresh the revocation list.
const revocationSyncInterval = time.Second

// syncRevocations polls the store for revocations made through other replicas.
func (c *controlRole) syncRevocations(ctx context.Context) error {
	var throttle logthrottle.Throttle
	for retry.Sleep(ctx, revocationSyncInterval) {
		switch err := errors.Join(c.api.Enrollment.SyncRevocations(ctx), c.endedTokens.Sync(ctx)); {
		case err == nil:
			throttle.RecordSuccess(time.Now())
		case ctx.Err() == nil && throttle.RecordFailure(time.Now()):
			c.p.log.Warn("cannot synchronize the list of revoked identities with the store; those already known are still denied", "error", err)
		}
	}
	return nil
}

// runMaintenance periodically renews credentials and checks the secret key.
func (c *controlRole) runMaintenance(ctx context.Context, apiAddr string) error {
	tick := time.NewTicker(5 * time.Minute)
	defer tick.Stop()
	recheck := time.NewTicker(credential.ClockCheckInterval) // the clock may have been corrected
	defer recheck.Stop()
	caVersion := c.ca.Roots().Version
	for {
		if own, err := c.keys.Current(); err == nil && !own.ValidAt(time.Now()) {
			c.leaderProxy.Close() // its connections use the certificate that is about to be replaced
		}
		_, revoked := c.revoked.List()
		rotated := c.ca.Changed()
		if err := c.refreshCredentials(apiAddr); err != nil {
			c.p.log.Error("cannot renew the control plane's credentials", "error", err)
		}
		if current := c.ca.Roots().Version; current != caVersion {
			caVersion = current
			c.leaderProxy.Close()  // its connections use the previous certificate
			c.console.SignOutAll() // a session may come from a certificate that is no longer trusted
		}
		select {
		case <-ctx.Done():
			return nil
		case <-revoked:
			continue // the operator credential may need replacing
		case <-rotated:
			continue
		case <-recheck.C:
			continue
		case <-tick.C:
		}
		c.logKeyError(ctx) // another replica may have created the key since startup
	}
}

// serveError wraps an error from a Serve method. It returns nil for a normal shutdown.
func serveError(name string, err error) error {
	if err == nil || errors.Is(err, http.ErrServerClosed) || errors.Is(err, grpc.ErrServerStopped) || errors.Is(err, net.ErrClosed) {
		return nil
	}
	return fmt.Errorf("cannot serve %s: %w", name, err)
}

// pollUntil blocks until cond returns true or ctx is done.
func pollUntil(ctx context.Context, cond func() bool) error {
	if !retry.Until(ctx, 2*time.Millisecond, cond) {
		return ctx.Err()
	}
	return nil
}
