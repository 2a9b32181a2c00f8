package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"time"

	"google.golang.org/grpc"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/dataplane/routestream"
	"github.com/fairlead-platform/fairlead/internal/platform/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/internal/platform/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/internal/platform/tlssplit"
	"github.com/fairlead-platform/fairlead/internal/platform/unixsocket"
	"github.com/fairlead-platform/fairlead/internal/platform/validate"
	"github.com/fairlead-platform/fairlead/internal/server/api"
	"github.com/fairlead-platform/fairlead/internal/server/enrollment"
)

// serve opens the sockets and begins to lead.
func (c *controlRole) serve(ctx context.Context, apiAddr string) error {
	// 1. The listeners.
	ln, err := net.Listen("tcp", apiAddr)
	if err != nil {
		return cannotListen("--api", apiAddr, err)
	}
	c.listening = ln.Addr().String()
	c.p.listeners.Store(c.listening, nil)
	c.address = api.Dialable(c.listening)
	if c.socket, err = unixsocket.Listen(filepath.Join(c.p.Data, options.SocketName)); err != nil {
		return errors.Join(err, ln.Close())
	}
	if err := fsutil.RewriteFile(filepath.Join(c.p.Data, options.AddressFile), []byte(c.address+"\n")); err != nil {
		c.p.log.Warn("cannot record the API address; commands that use a caller identity may need --api", "error", err)
	}
	// 2. The leader and its ports, which tell others where this control listens.
	c.assemble()
	// Load revocations before serving. Failed writes are retried by followRefusals.
	err = c.api.Enrollment.SyncRevocations(ctx)
	if err != nil && !errors.Is(err, enrollment.ErrRevocationsNotSaved) {
		return errors.Join(fmt.Errorf("cannot read who is refused: %w", err), ln.Close(), c.socket.Close())
	}
	// 3. One TLS port: streams for roles, the API for operators.
	roles, others := tlssplit.Splitter{Match: identity.IsRole, Log: c.p.log}.Split(c.p.ops.Watch(ln, "control"), c.keys.ServerTLS(identity.ServerOptions{}))
	guard := rpcauth.Guard{Socket: rpcauth.SocketControl, Revoked: c.refusals}
	c.grpc = grpc.NewServer(append(routestream.ServerOptions(),
		grpc.Creds(identity.ServerCredentials(c.refusals)),
		grpc.ChainUnaryInterceptor(guard.Unary, validate.Unary),
		grpc.ChainStreamInterceptor(guard.Stream, validate.Stream))...)
	c.hosts.Register(c.grpc)
	c.gateways.Register(c.grpc)
	c.views.Register(c.grpc)
	c.witness.Register(c.grpc)
	fairleadv1.RegisterIdentityServiceServer(c.grpc, c.api.IdentityServer())
	c.proxy.Register(c.grpc, c.api.Registry, c.api.Resolver)
	handler := c.proxy.Wrap(c.api.Handler())
	quiet := slog.NewLogLogger(c.p.log.Handler(), slog.LevelDebug)
	c.web = &http.Server{Handler: guard.HTTP(handler), ReadHeaderTimeout: 10 * time.Second, ErrorLog: quiet}
	c.local = &http.Server{Handler: rpcauth.LocalMiddleware(operatorName(), handler), ReadHeaderTimeout: 10 * time.Second, ErrorLog: quiet}
	c.serving = start(ctx, func(context.Context) error { return serveAll(c, roles, others) })
	// 4. The leader, last: whoever it admits must find everything in place.
	c.leading = start(ctx, func(ctx context.Context) error {
		c.leader.Run(ctx, c.deploy.Task(), leader.Task{Run: c.runDiscovery})
		return nil
	})
	c.chores = start(ctx, func(ctx context.Context) error { return c.doChores(ctx, apiAddr) })
	c.refusing = start(ctx, c.followRefusals)
	return nil
}

// refusalsEvery is how old what this control knows of revocations may be.
const refusalsEvery = time.Second

// followRefusals takes in what other controls revoked.
func (c *controlRole) followRefusals(ctx context.Context) error {
	var away logthrottle.Outage
	for retry.Sleep(ctx, refusalsEvery) {
		switch err := c.api.Enrollment.SyncRevocations(ctx); {
		case err == nil:
			away.Back(time.Now())
		case ctx.Err() == nil && away.Failed(time.Now()):
			c.p.log.Warn("cannot synchronize revocations; known ones are still enforced", "error", err)
		}
	}
	return nil
}

// doChores renews identities and, while leading, collects what nothing names
// any more.
func (c *controlRole) doChores(ctx context.Context, apiAddr string) error {
	tick := time.NewTicker(5 * time.Minute)
	defer tick.Stop()
	for {
		_, revoked := c.refusals.List()
		if err := c.issue(apiAddr); err != nil {
			c.p.log.Error("cannot renew the identity of control", "error", err)
		}
		select { // the end, or time for a round
		case <-ctx.Done():
			return nil
		case <-revoked:
			continue // the operator credential may need replacing
		case <-tick.C:
		}
		if !c.leader.Leading() {
			continue
		}
		c.artifacts.Collect(ctx)
		if err := c.api.Enrollment.CollectTokens(ctx); err != nil {
			c.p.log.Warn("cannot collect tokens", "error", err)
		}
	}
}

// serveAll serves the three listeners until they are closed.
func serveAll(c *controlRole, roles, others net.Listener) error {
	ended := make(chan error, 3)
	go func() { ended <- plain("streams", c.grpc.Serve(roles)) }()
	go func() { ended <- plain("the API", c.web.Serve(others)) }()
	go func() { ended <- plain("the local API", c.local.Serve(c.p.ops.Watch(c.socket, "socket"))) }()
	return errors.Join(<-ended, <-ended, <-ended)
}

// plain leaves out the error that says that a server was closed.
func plain(what string, err error) error {
	if err == nil || errors.Is(err, http.ErrServerClosed) || errors.Is(err, grpc.ErrServerStopped) || errors.Is(err, net.ErrClosed) {
		return nil
	}
	return fmt.Errorf("cannot serve %s: %w", what, err)
}

// until waits for a condition of this process's own parts, which give no
// signal, or for ctx.
func until(ctx context.Context, cond func() bool) error {
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for !cond() {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
	}
	return nil
}
