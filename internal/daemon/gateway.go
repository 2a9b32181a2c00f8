package daemon

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/keepalive"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway"
	"github.com/fairlead-platform/fairlead/internal/dataplane/routeclient"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewclient"
	"github.com/fairlead-platform/fairlead/internal/platform/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/identity/enroll"
	"github.com/fairlead-platform/fairlead/internal/platform/telemetry"
	"github.com/fairlead-platform/fairlead/internal/platform/validate"
)

// gatewayRole is one gateway: the proxy, the holder of its route table, and
// its trust.
type gatewayRole struct {
	p       *process
	keys    *identity.Keystore
	gateway *gateway.Gateway
	holder  *routeclient.Client
	member  *enroll.Member
	tables  *tables
	views   *lateViews

	seeing    *running
	following *running
	serving   *running
	trusting  *running
	reporting *running
	reports   gateway.Reports

	revocations revocationWatcher
	watching    *running
}

// gatewayConfig of one gateway.
type gatewayConfig struct {
	enroll.Config
	public, poll string
	drain        time.Duration
	bodyTimeout  time.Duration
	zone         string // empty prefers none
	// stopping is called when nothing is in flight any more.
	stopping func()
}

func openGateway(p *process, cfg gatewayConfig) (*gatewayRole, error) {
	g := &gatewayRole{p: p, tables: &tables{}, views: &lateViews{}}
	folder := p.roleDir(cfg.Role, cfg.Name)
	// 1. The identity that was given to it, if it has one.
	var err error
	if g.keys, err = openKeys(p, folder, identity.Gateway, cfg.Mint != nil); err != nil {
		return nil, err
	}
	revoked, err := p.openRevocations(identity.Gateway, folder)
	if err != nil {
		return nil, err
	}
	// 2. The proxy, which locks the folder and opens the listeners.
	session, guard := newID(), rpcauth.Guard{Socket: rpcauth.SocketGatewayPoll, Revoked: revoked}
	g.gateway, err = gateway.New(gateway.Config{
		Name: cfg.Name, Session: session, Public: cfg.public, Poll: cfg.poll, Dir: folder, Tables: g.tables, Views: g.views,
		ServerCreds: g.keys.RoleCredentials(identity.ServerOptions{Revoked: revoked}),
		ServerOptions: []grpc.ServerOption{
			grpc.ChainUnaryInterceptor(guard.Unary, validate.Unary),
			grpc.ChainStreamInterceptor(guard.Stream, validate.Stream),
		},
		VerifyAssignment: g.keys.VerifyAssignment,
		PeerName:         peerName, Logger: p.log, Metrics: p.ops.Registry(), Zone: cfg.zone, Drain: cfg.drain, BodyTimeout: cfg.bodyTimeout, Stopping: cfg.stopping, Watch: p.ops.Watch,
	})
	if err != nil {
		return nil, errcode.Wrap(errcode.Invalid, "", err)
	}
	p.listeners.Store(g.gateway.PublicAddr().String(), nil)
	p.listeners.Store(g.gateway.PollAddr().String(), nil)
	// 3. The holder, after the proxy, because it tells control the addresses.
	g.holder, err = routeclient.Open(routeclient.Config{
		Name: cfg.Name, Session: session, PublicAddress: g.gateway.PublicAddr().String(), PollAddress: g.gateway.PollAddr().String(),
		Library: "fairlead gateway " + p.Version, Path: filepath.Join(folder, "routes"), Controls: cfg.Servers,
		Dial: toControl(g.keys, cfg.Servers), Polled: g.gateway.Polled, Waiting: g.gateway.Waiting, Refuse: gateway.RefuseRoute, Log: p.log,
	})
	if err != nil {
		return nil, errors.Join(err, g.gateway.Close())
	}
	g.tables.Client = g.holder
	leader := func() string { return g.holder.Status().Control }
	g.views.Client, err = viewclient.Open(viewclient.Config{
		Name: cfg.Name, Session: session, Library: "fairlead gateway " + p.Version, Folder: filepath.Join(folder, "views"),
		Controls: cfg.Servers, Relays: viewclient.RelaysLast, Leader: leader,
		Dial: toControl(g.keys, cfg.Servers, identity.Relay), Calls: g.gateway.Calls, Log: p.log,
	})
	if err != nil {
		return nil, errors.Join(err, g.gateway.Close())
	}
	g.reports = gateway.Reports{Control: leader, Dial: toControl(g.keys, cfg.Servers), Alone: g.alone, Zone: cfg.zone}
	g.member = enroll.New(cfg.Config, g.keys, func() bool { return g.holder.Status().Connected }, p.log, p.ops)
	g.revocations = revocationWatcher{
		list: revoked, keys: g.keys, controls: cfg.Servers, log: p.log, evictHost: g.gateway.EvictHost,
	}
	g.tellAges()
	p.ops.Check("routes of gateway "+cfg.Name, g.ready)
	return g, nil
}

// ready: a table is held, from control or from disk, or control was heard.
func (g *gatewayRole) ready() error {
	switch s := g.holder.Status(); {
	case s.Connected:
		return nil
	case g.holder.Table() == nil:
		return errors.New("no route table is held and no control is heard")
	default:
		words := "though no control is heard: the route table was confirmed %s ago, the views %s ago"
		return telemetry.Remark(fmt.Sprintf(words, s.Age.Round(time.Second), g.views.Status().Age.Round(time.Second)))
	}
}

// tellAges has metrics say how old it is what the gateway routes by.
func (g *gatewayRole) tellAges() {
	for what, age := range map[string]func() time.Duration{
		"table": func() time.Duration { return g.holder.Status().Age },
		"views": func() time.Duration { return g.views.Status().Age },
	} {
		g.p.ops.Registry().MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Namespace: "fairlead", Subsystem: "gateway", Name: what + "_age_seconds",
			Help: "How long ago control last confirmed the " + what + " held; before it ever did, how long ago what is held was written to disk.",
		}, func() float64 { return age().Seconds() }))
	}
}

// alone: nobody has said for a while how instances do.
func (g *gatewayRole) alone() bool {
	s := g.views.Status()
	return !s.Connected && s.Age > aloneAfter
}

const aloneAfter = 5 * time.Second

// toControl are the options of a role that dials one of several controls. A
// stopped process still takes connections: the next address is not to wait for
// it. Where there is no other address, patience is better: many may come at once.
func toControl(keys *identity.Keystore, controls []string, others ...identity.Role) []grpc.DialOption {
	options := dialOptions(keys, append([]identity.Role{identity.Control}, others...)...)
	if len(controls) > 1 {
		options = append(options, grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: nextControl}))
	}
	return options
}

const nextControl = 1500 * time.Millisecond

// dialOptions of a role that dials another.
func dialOptions(keys *identity.Keystore, expect ...identity.Role) []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithTransportCredentials(identity.ClientCredentials(keys, expect...)),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second, PermitWithoutStream: true}),
	}
}

// serve begins to route, by what is held, and to follow control.
func (g *gatewayRole) serve(ctx context.Context) {
	g.watching = start(ctx, g.revocations.run)
	g.serving = start(ctx, g.gateway.Run)
	g.following = start(ctx, g.holder.Run)
	g.seeing = start(ctx, g.views.Run)
	g.trusting = start(ctx, g.member.Run)
	g.reporting = start(ctx, func(ctx context.Context) error { return g.gateway.Report(ctx, g.reports) })
}

// stop drains, and then says goodbye if it is to: the gateway serves no more.
func (g *gatewayRole) stop(goodbye bool) error {
	if g.serving == nil {
		return g.gateway.Close()
	}
	err := g.serving.stop()
	if goodbye && g.holder.Status().Connected {
		ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
		defer cancel()
		if gerr := g.holder.Goodbye(ctx); gerr != nil {
			g.p.log.Warn("goodbye was not taken: retire this gateway if it does not come back", "error", gerr)
		}
	}
	return errors.Join(err, g.reporting.stop(), g.following.stop(), g.seeing.stop(), g.trusting.stop(), g.watching.stop())
}

// lateViews are opened after the gateway, which locks the folder that they are
// kept in.
type lateViews struct{ *viewclient.Client }

// tables is filled in after the gateway is created, because the route client calls the gateway.
type tables struct{ *routeclient.Client }

// Gateway runs a gateway as a process of its own.
func (Roles) Gateway(ctx context.Context, o options.Gateway) (err error) {
	p, err := newProcess(o.Process)
	if err != nil {
		return err
	}
	// Validate the options before creating anything.
	if err := identity.CheckName(o.Name); err != nil {
		return errcode.Wrap(errcode.Invalid, "", err)
	}
	if err := free(port{"--listen", o.Listen}, port{"--poll", o.Poll}, port{"--ops", o.Ops}); err != nil {
		return err
	}
	g, err := openGateway(p, gatewayConfig{
		Config: joinConfig(identity.Gateway, o.Joining),
		public: o.Listen, poll: o.Poll, drain: o.Drain, bodyTimeout: o.BodyTimeout, zone: o.Zone,
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.stop(true)) }()
	return p.runMember(ctx, g.member, o.Ops, func(ops string) *running {
		g.serve(ctx)
		p.say("gateway is up: %s, requests http://%s/, hosts %s, ops http://%s/", o.Name, g.gateway.PublicAddr(), g.gateway.PollAddr(), ops)
		return g.serving
	})
}

// endedIsFine: to be told to end before the beginning is no failure.
func endedIsFine(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}
