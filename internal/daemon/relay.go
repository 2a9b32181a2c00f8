package daemon

import (
	"context"
	"errors"
	"net"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/dataplane/relay"
	"github.com/fairlead-platform/fairlead/internal/dataplane/routestream"
	"github.com/fairlead-platform/fairlead/internal/platform/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/identity/enroll"
	"github.com/fairlead-platform/fairlead/internal/platform/validate"
)

// relayRole is one relay, the port at which it is subscribed to, and its trust.
type relayRole struct {
	p           *process
	lock        *os.File
	keys        *identity.Keystore
	refusals    *identity.Refusals
	revocations revocationWatcher
	watching    *running
	relay       *relay.Relay
	member      *enroll.Member
	listener    net.Listener
	grpc        *grpc.Server
	drain       time.Duration
	following   *running
	serving     *running
	trusting    *running
}

// relayConfig of one relay.
type relayConfig struct {
	enroll.Config
	listen, advertise string
	drain             time.Duration
}

func openRelay(p *process, cfg relayConfig) (*relayRole, error) {
	folder := p.roleDir(cfg.Role, cfg.Name)
	r := &relayRole{p: p, drain: cfg.drain}
	// 1. The identity that was given to it, if it has one, and the folder's lock.
	var err error
	if r.keys, err = openKeys(p, folder, identity.Relay, false); err != nil {
		return nil, err
	}
	if r.lock, err = lockRoleDir(folder); err != nil {
		return nil, err
	}
	if r.refusals, err = p.openRevocations(identity.Relay, folder); err != nil {
		return nil, errors.Join(err, r.lock.Close())
	}
	r.revocations = revocationWatcher{list: r.refusals, keys: r.keys, controls: cfg.Servers, log: p.log}
	// 2. The listener, before what tells control where it is.
	if r.listener, err = net.Listen("tcp", cfg.listen); err != nil {
		return nil, errors.Join(cannotListen("--listen", cfg.listen, err), r.lock.Close())
	}
	// 3. What it serves: from disk, until control is heard.
	r.relay, err = relay.Open(relay.Config{
		Name: cfg.Name, Session: newID(), Library: "fairlead relay " + p.Version, Address: advertised(cfg.advertise, r.listener.Addr().String()),
		Folder: folder, Controls: cfg.Servers, Dial: toControl(r.keys, cfg.Servers), Peer: peerRole, Reporter: reporting, Log: p.log.With("part", "relay"),
	})
	if err != nil {
		return nil, errors.Join(err, r.listener.Close(), r.lock.Close())
	}
	r.member = enroll.New(cfg.Config, r.keys, r.relay.Connected, p.log, p.ops)
	p.ops.Registry().MustRegister(relay.NewMetrics(r.relay))
	p.ops.Check("views of relay "+cfg.Name, r.ready)
	return r, nil
}

// ready: there is something to serve.
func (r *relayRole) ready() error {
	if !r.relay.Serves() {
		return errors.New("no view is held and no control was heard")
	}
	return nil
}

func (r *relayRole) serve(ctx context.Context) {
	guard := rpcauth.Guard{Socket: rpcauth.SocketRelay, Revoked: r.refusals}
	r.grpc = grpc.NewServer(append(routestream.ServerOptions(),
		grpc.Creds(r.keys.RoleCredentials(identity.ServerOptions{Revoked: r.refusals})),
		grpc.ChainUnaryInterceptor(guard.Unary, validate.Unary),
		grpc.ChainStreamInterceptor(guard.Stream, validate.Stream))...)
	r.relay.Register(r.grpc)
	r.watching = start(ctx, r.revocations.run)
	r.following = start(ctx, r.relay.Run)
	r.serving = start(ctx, func(context.Context) error {
		return plain("subscribers", r.grpc.Serve(r.p.ops.Watch(r.listener, "relay")))
	})
	r.trusting = start(ctx, r.member.Run)
}

// stop sends subscribers elsewhere first, while control still hears that this
// relay is about to end.
func (r *relayRole) stop() error {
	if r.following == nil {
		return errors.Join(r.listener.Close(), r.lock.Close())
	}
	ctx, cancel := context.WithTimeout(context.Background(), r.drain)
	defer cancel()
	r.relay.Drain(ctx)
	r.grpc.Stop()
	return errors.Join(r.serving.stop(), r.following.stop(), r.trusting.stop(), r.watching.stop(), r.lock.Close())
}

// Relay runs a relay as a process of its own.
func (Roles) Relay(ctx context.Context, o options.Relay) (err error) {
	p, err := newProcess(o.Process)
	if err != nil {
		return err
	}
	// Validate the options before creating anything.
	if err := identity.CheckName(o.Name); err != nil {
		return errcode.Wrap(errcode.Invalid, "", err)
	}
	if err := validate.Address(strings.ToLower(o.Advertise)); o.Advertise != "" && err != nil {
		return errcode.New(errcode.Invalid, "", "invalid --advertise: %w", err)
	}
	if err := free(port{"--listen", o.Listen}, port{"--ops", o.Ops}); err != nil {
		return err
	}
	r, err := openRelay(p, relayConfig{
		Config: joinConfig(identity.Relay, o.Joining),
		listen: o.Listen, advertise: o.Advertise, drain: o.Drain,
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.stop()) }()
	return p.runMember(ctx, r.member, o.Ops, func(ops string) *running {
		r.serve(ctx)
		p.say("relay is up: %s, subscribers %s, ops http://%s/", o.Name, r.listener.Addr(), ops)
		return r.serving
	})
}
