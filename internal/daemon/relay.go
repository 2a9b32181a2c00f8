package daemon

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/agent/xds"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/identity/enroll"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/relay"
	"github.com/fairlead-platform/fairlead/internal/stream/routestream"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
)

// relayGCPercent is the default GOGC value of a relay, whose connections hold much memory and allocate little.
const relayGCPercent = 50

// relayRole runs a relay, which passes the control plane's endpoint updates on to clients.
type relayRole struct {
	p            *process
	lock         *os.File
	keys         *identity.Keystore
	revoked      *identity.RevocationList
	revocations  revocationWatcher
	relay        *relay.Relay
	enroller     *enroll.Enroller
	listener     net.Listener
	grpc         *grpc.Server
	outputs      *outputs      // nil without --xds and --dns
	drainTimeout time.Duration // how long shutdown waits for subscribers to move
	serveTask    *task
	tasks        taskGroup // all others
}

func openRelay(p *process, o options.Relay) (*relayRole, error) {
	cfg := joinConfig(identity.Relay, o.Join, o.Attest)
	dir := p.roleDir(cfg.Role, cfg.Name)
	r := &relayRole{p: p, drainTimeout: o.Drain}
	var err error
	if r.keys, err = openKeys(p, dir, identity.Relay, false); err != nil {
		return nil, err
	}
	if r.lock, err = p.lockRoleDir(identity.Relay, dir); err != nil {
		return nil, err
	}
	if r.revoked, err = p.openRevocations(identity.Relay, dir); err != nil {
		return nil, errors.Join(err, r.lock.Close())
	}
	r.revocations = revocationWatcher{list: r.revoked, dial: dialOptions(r.keys, identity.Control), servers: cfg.Servers, log: p.log}
	// Listen first, because the relay advertises the bound address.
	if r.listener, err = net.Listen("tcp", o.Listen); err != nil {
		return nil, errors.Join(listenError("--listen", o.Listen, err), r.lock.Close())
	}
	// The relay serves persisted views until it connects to the control plane.
	r.relay, err = relay.Open(relay.Config{
		Name: cfg.Name, Session: newSessionID(), Library: "fairlead relay " + p.Version, Address: advertiseAddr(o.Advertise, r.listener.Addr().String()),
		Dir: dir, Servers: cfg.Servers, Dial: controlDialOptions(r.keys, cfg.Servers), Credential: r.keys, Peer: peerRole,
		Log:            p.log.With("component", "relay"),
		OldRootClients: r.keys.OldRootClients,
	})
	if err != nil {
		return nil, errors.Join(err, r.listener.Close(), r.lock.Close())
	}
	if err := r.openOutputs(o); err != nil {
		return nil, errors.Join(err, r.stop())
	}
	if len(o.XDS) > 0 { // gRPC's xDS client verifies the host name
		cfg.HostName, _, _ = net.SplitHostPort(strings.ToLower(advertiseAddr(o.Advertise, r.listener.Addr().String())))
	}
	r.enroller = enroll.New(cfg, r.keys, r.relay.Connected, p.log, p.ops)
	p.ops.Registry().MustRegister(relay.NewMetrics(r.relay))
	p.ops.AddCheck("endpoints of relay "+cfg.Name, r.checkReady)
	return r, nil
}

// openOutputs binds the relay's xDS and DNS listeners, if it has any.
func (r *relayRole) openOutputs(o options.Relay) (err error) {
	if !o.Enabled() {
		return nil
	}
	guard := rpcauth.Guard{Socket: rpcauth.SocketXDS, Revoked: r.revoked}
	r.outputs, err = openOutputs(r.p, r.relay.NewHub(), outputsConfig{
		Outputs:     o.Outputs,
		dnsIdentity: downstream.Identity{Caller: authz.Caller{Role: "dns", Name: o.Name}, Anonymous: true},
		serverOptions: append(guard.ServerOptions(nil),
			grpc.Creds(rpcauth.LimitIncompleteMessages(r.keys.TLSServerCredentials(identity.ServerOptions{Revoked: r.revoked, ThirdParty: true})))),
		xds: xds.Config{
			Remote: true,
			Authenticate: func(ctx context.Context, _ string) (downstream.Identity, error) {
				role, name, err := peerRole(ctx)
				return downstream.Identity{Caller: authz.Caller{Role: role, Name: name}}, err
			},
			Admit: func(id downstream.Identity, cacheEmpty bool) error {
				return r.relay.Server().Admission.Admit(id.Role, cacheEmpty)
			},
		},
	})
	return err
}

// checkReady succeeds if the relay can serve endpoint lists to clients.
func (r *relayRole) checkReady() error {
	if !r.relay.CanServe() {
		return errors.New("no endpoints are cached, and the control plane has not been reached")
	}
	return nil
}

func (r *relayRole) serve(ctx context.Context) {
	guard := rpcauth.Guard{Socket: rpcauth.SocketRelay, Revoked: r.revoked}
	creds := relay.PaceHandshakes(r.keys.TLSServerCredentials(identity.ServerOptions{Revoked: r.revoked}))
	r.grpc = grpc.NewServer(append(slices.Concat(routestream.ServerOptions(), viewstream.ServerOptions(), guard.ServerOptions(viewstream.Codec())),
		grpc.Creds(rpcauth.LimitIncompleteMessages(creds)),
		grpc.ChainUnaryInterceptor(validate.Unary),
		grpc.ChainStreamInterceptor(validate.Stream))...)
	r.relay.Register(r.grpc)
	r.tasks.start(ctx, r.relay.Run, r.enroller.Run, r.revocations.run)
	r.serveTask = startTask(ctx, func(context.Context) error {
		return serveError("subscribers", r.grpc.Serve(r.p.ops.InstrumentListener(r.listener, "relay")))
	})
	r.outputs.serve(ctx)
}

// stop shuts the relay down. It stays connected to the control plane while its clients move
// elsewhere, so that the control plane learns of the shutdown.
func (r *relayRole) stop() error {
	if r.serveTask == nil {
		return errors.Join(r.outputs.stop(), r.listener.Close(), r.lock.Close())
	}
	ctx, cancel := context.WithTimeout(context.Background(), r.drainTimeout)
	defer cancel()
	r.outputs.refuseStreams(ctx)
	r.relay.Drain(ctx)
	r.grpc.Stop()
	return errors.Join(r.outputs.stop(), r.serveTask.stop(), r.tasks.stop(), r.lock.Close())
}

// Relay runs a relay, which passes endpoint updates on to clients, until ctx is done.
func (Roles) Relay(ctx context.Context, o options.Relay) (err error) {
	p, err := newProcess(o.Process)
	if err != nil {
		return err
	}
	setGCPercent(relayGCPercent)
	// Validate the options before creating anything.
	if err := checkName(o.Name); err != nil {
		return err
	}
	if err := validate.Address(strings.ToLower(o.Advertise)); o.Advertise != "" && err != nil {
		return errcode.New(errcode.Invalid, "", "invalid --advertise: %w", err)
	}
	err = cmp.Or(checkListenable(listenFlag{"--listen", o.Listen}, listenFlag{"--ops", o.Ops}), checkOutputs(o.Outputs, xdsMutualTLS))
	if err != nil {
		return err
	}
	r, err := openRelay(p, o)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.stop()) }()
	return p.joinAndServe(ctx, r.enroller, o.Ops, func(ops string) *task {
		r.serve(ctx)
		p.reportUp("relay is up: %s, subscribers %s, ops http://%s/", o.Name, r.listener.Addr(), ops)
		r.outputs.printAddresses()
		return r.serveTask
	})
}
