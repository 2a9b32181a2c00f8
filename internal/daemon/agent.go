package daemon

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/dataplane/agent"
	"github.com/fairlead-platform/fairlead/internal/platform/credential"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/identity/enroll"
	"github.com/fairlead-platform/fairlead/internal/platform/unixsocket"
	"github.com/fairlead-platform/fairlead/resolver"
)

// agentRole is one agent: a resolver, its local API, and its trust.
type agentRole struct {
	p        *process
	o        options.Agent
	folder   string
	lock     *os.File
	keys     *identity.Keystore // where it joins by token
	own      *credential.Folder // where it was given an identity
	resolver *resolver.Resolver
	agent    *agent.Agent
	member   *enroll.Member
	socket   *unixsocket.Listener
	port     net.Listener // nil without tokens
	runs     []*running
	webs     []*http.Server
}

func openAgent(p *process, o options.Agent) (*agentRole, error) {
	a := &agentRole{p: p, o: o, folder: p.roleDir(identity.Agent, o.Name)}
	if err := a.open(); err != nil {
		return nil, errors.Join(err, a.stop())
	}
	return a, nil
}

func (a *agentRole) open() error {
	// 1. Who may ask by a token, because what cannot be read is refused before anything is made.
	tokens, err := agent.ReadTokens(a.o.Tokens)
	if err != nil {
		return err
	}
	// 2. The identity, and the lock of the folder: two agents would write the same views.
	role, dial, err := a.identify()
	if err != nil {
		return err
	}
	if a.lock, err = lockRoleDir(a.folder); err != nil {
		return err
	}
	// 3. What is on disk: it is picked by before any connection is made.
	a.resolver, err = resolver.Open(context.Background(), resolver.Config{
		StateDir: a.folder, Plane: a.o.Control, Name: a.o.Name, TLS: dial, Zone: a.o.Zone, FirstView: -1, Log: a.p.log.With("part", "resolver"),
	})
	if err != nil {
		return err
	}
	a.agent, err = agent.New(agent.Config{
		Resolver: a.resolver, Role: string(role), Name: a.o.Name, Identity: a.identity,
		Workloads: a.o.Workloads, Tokens: tokens, Metrics: a.p.ops.Registry(), Log: a.p.log,
	})
	if err != nil {
		return err
	}
	a.p.ops.Check("views of agent "+a.o.Name, a.ready)
	// 4. Where it is asked.
	if err := unixsocket.CheckUnused(a.o.Socket); err != nil {
		return err
	}
	if a.socket, err = unixsocket.Listen(a.o.Socket); err != nil {
		return err
	}
	// Each is known by his user: the folder of the socket says who reaches it.
	if err := os.Chmod(a.o.Socket, 0o666); err != nil {
		return fmt.Errorf("cannot open the socket to workloads: %w", err)
	}
	if len(tokens) == 0 {
		return nil
	}
	if a.port, err = net.Listen("tcp", a.o.Listen); err != nil {
		return cannotListen("--listen", a.o.Listen, err)
	}
	return nil
}

// ready: it holds something to answer by, or hears the plane.
func (a *agentRole) ready() error {
	if s := a.resolver.Status(); !s.Connected && len(a.resolver.OnDisk()) == 0 {
		return errors.New("no view is held and the plane is not heard")
	}
	return nil
}

// identify is what the agent is, and how it dials the plane.
func (a *agentRole) identify() (identity.Role, *tls.Config, error) {
	if a.o.Identity != "" {
		f, err := credential.Open(a.o.Identity)
		if err != nil {
			return "", nil, errcode.Wrap(errcode.Invalid, "", err)
		}
		if f.Name() != a.o.Name {
			return "", nil, errcode.New(errcode.Invalid, "leave --name out, or name the folder of its identity", "the identity in %s is %s, not one named %q", a.o.Identity, f.ID(), a.o.Name)
		}
		a.own = f
		return identity.Role(f.Role()), f.TLS(), nil
	}
	keys, err := openKeys(a.p, a.folder, identity.Agent, false)
	if err != nil {
		return "", nil, err
	}
	a.keys = keys
	connected := func() bool { return a.resolver.Status().Connected }
	a.member = enroll.New(joinConfig(identity.Agent, a.o.Joining), keys, connected, a.p.log, a.p.ops)
	return identity.Agent, keys.ClientTLS(identity.Control, identity.Relay), nil
}

// identity that the agent has now; empty before it has joined.
func (a *agentRole) identity() string {
	if a.own != nil {
		return a.own.ID()
	}
	id, err := a.keys.ID()
	if err != nil {
		return ""
	}
	return id.String()
}

// serve answers, by what is held, and follows the plane.
func (a *agentRole) serve(ctx context.Context) {
	quiet := slog.NewLogLogger(a.p.log.Handler(), slog.LevelDebug)
	web := func(s *http.Server, l net.Listener) {
		s.ReadHeaderTimeout, s.ErrorLog = 10*time.Second, quiet
		a.webs = append(a.webs, s)
		a.runs = append(a.runs, start(ctx, func(context.Context) error { return plain("the agent", s.Serve(l)) }))
	}
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true) // gRPC without TLS
	web(&http.Server{Handler: a.agent.OnSocket(), ConnContext: a.agent.SocketContext, Protocols: protocols}, a.socket)
	if a.port != nil {
		web(&http.Server{Handler: a.agent.OnPort(), Protocols: protocols}, a.port)
	}
	a.runs = append(a.runs, start(ctx, a.agent.Run))
	if a.member != nil {
		a.runs = append(a.runs, start(ctx, a.member.Run))
		return
	}
	a.runs = append(a.runs, start(ctx, func(ctx context.Context) error {
		renew := credential.RenewVia(a.o.Control, grpc.WithTransportCredentials(credentials.NewTLS(a.own.TLS("control"))))
		a.own.Run(ctx, renew, func(err error) { a.p.log.Warn("cannot renew the identity, will try again", "error", err) })
		return nil
	}))
}

// stop ends what was begun.
func (a *agentRole) stop() error {
	var errs []error
	for _, s := range a.webs {
		errs = append(errs, s.Close())
	}
	for _, r := range a.runs {
		errs = append(errs, r.stop())
	}
	if len(a.webs) == 0 && a.socket != nil {
		errs = append(errs, a.socket.Close())
	}
	if len(a.webs) == 0 && a.port != nil {
		errs = append(errs, a.port.Close())
	}
	if a.resolver != nil {
		errs = append(errs, a.resolver.Close())
	}
	if a.lock != nil {
		errs = append(errs, a.lock.Close())
	}
	return errors.Join(errs...)
}

// Agent runs an agent as a process of its own.
func (Roles) Agent(ctx context.Context, o options.Agent) (err error) {
	p, err := newProcess(o.Process)
	if err != nil {
		return err
	}
	// 1. What can be refused is refused before anything is made.
	if o.Name == "" && o.Identity != "" {
		f, err := credential.Open(o.Identity)
		if err != nil {
			return errcode.Wrap(errcode.Invalid, "", err)
		}
		o.Name = f.Name()
	}
	if err := identity.CheckName(o.Name); err != nil {
		return errcode.Wrap(errcode.Invalid, "name the agent by --name", err)
	}
	if err := free(port{"--ops", o.Ops}, port{"--listen", o.Listen}); err != nil {
		return err
	}
	a, err := openAgent(p, o)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, a.stop()) }()
	ops, err := p.serveOps(o.Ops)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, p.closeOps()) }()
	// 2. It answers by what is on disk, whether or not it has joined yet.
	a.serve(ctx)
	where := o.Socket
	if a.port != nil {
		where += " and http://" + a.port.Addr().String() + "/"
	}
	p.say("agent is up: %s on %s, ops http://%s/", o.Name, where, ops)
	if a.keys != nil && !a.keys.Have() {
		if err := a.member.Join(ctx); err != nil {
			return endedIsFine(ctx, err)
		}
	}
	releaseMemory()
	<-ctx.Done()
	return nil
}
