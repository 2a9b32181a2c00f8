package daemon

import (
	"cmp"
	"context"
	"crypto/tls"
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
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/fairlead-platform/fairlead/internal/agent"
	"github.com/fairlead-platform/fairlead/internal/agent/consul"
	"github.com/fairlead-platform/fairlead/internal/agent/xds"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/identity/enroll"
	"github.com/fairlead-platform/fairlead/internal/base/listen"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
)

// agentRole runs an agent, which looks up service endpoints for programs on the same machine.
type agentRole struct {
	p           *process
	opts        options.Agent
	dir         string
	lock        *os.File
	keys        *identity.Keystore // set when joining with a token
	identityDir *credential.Dir    // set when started with --identity
	agent       *agent.Agent
	registrar   *agent.Registrar    // nil unless the identity is an agent's
	certs       *agent.Certificates // nil unless the identity is an agent's, and it serves xDS
	enroller    *enroll.Enroller    // nil when started with --identity
	socket      *listen.UnixListener
	tcpListener net.Listener     // nil unless access tokens are configured
	outputs     *outputs         // nil without --xds, --dns and --consul-api
	proxy       *agentSupervisor // nil without --proxy
	join        enroll.Config
	tasks       taskGroup
	servers     []*http.Server
}

// openAgent creates an agent that joins with cfg, without starting it. joinLocally is nil unless the control
// plane runs in this process.
func openAgent(p *process, cfg enroll.Config, o options.Agent, joinLocally func(*enroll.Enroller) error) (*agentRole, error) {
	a := &agentRole{p: p, opts: o, dir: p.roleDir(identity.Agent, o.Name), join: cfg}
	if err := a.open(joinLocally); err != nil {
		return nil, errors.Join(err, a.stop())
	}
	return a, nil
}

func (a *agentRole) open(joinLocally func(*enroll.Enroller) error) error {
	// Read the tokens first, so that a bad file is rejected before anything is created.
	tokens, err := agent.ReadTokens(a.opts.AccessTokensFile)
	if err != nil {
		return err
	}
	role, tlsConfig, err := a.loadIdentity()
	if err != nil {
		return err
	}
	if a.opts.Proxy.On && role != identity.Agent {
		return errcode.New(errcode.Invalid, agent.JoinHint, "cannot use --proxy: this agent has the identity of a %s", role)
	}
	if joinLocally != nil { // join first, because the agent starts connecting at once
		if err := joinLocally(a.enroller); err != nil {
			return err
		}
	}
	// The lock reveals two agents that share a directory by mistake. A pod that replaces another on its node
	// does so on purpose. It can: they have the same key, and the view cache admits one writer at a time.
	a.lock, err = a.p.lockRoleDir(identity.Agent, a.dir)
	if err != nil && (!errors.Is(err, fsutil.ErrLocked) || !strings.HasPrefix(a.opts.Attest.Method, "kubernetes:")) {
		return err
	}
	if err := a.openRegistrar(role); err != nil {
		return err
	}
	cfg := agent.Config{
		Views: viewclient.Config{
			Name: a.opts.Name, Library: "fairlead agent " + a.p.Version, Dir: agentViewsDir(a.dir), Servers: a.opts.Control,
			Dial: []grpc.DialOption{grpc.WithTransportCredentials(credentials.NewTLS(tlsConfig))}, Log: a.p.log.With("component", "views"),
			Credential: a.credential(),
		},
		Role: string(role), Name: a.opts.Name, Identity: a.identity,
		Workloads: a.opts.Workloads, Tokens: tokens, GeneratedTokensFile: a.generatedTokensFile(), Registrar: a.registrar, Log: a.p.log,
	}
	if a.opts.Proxy.On {
		cfg.SiblingViews = hostAgentConfig{HostDir: a.dir}.path("views")
	}
	if a.opts.Socket != "" { // the metrics describe the API, which `fairlead up` does not serve
		cfg.Metrics = a.p.ops.Registry()
	}
	if a.agent, err = agent.New(cfg); err != nil {
		return err
	}
	a.p.ops.AddCheck("endpoints of agent "+a.opts.Name, a.checkReady)
	if err := a.openOutputs(role); err != nil || a.opts.Socket == "" {
		return err
	}
	if err := listen.CheckSocketUnused(a.opts.Socket); err != nil {
		return err
	}
	if a.socket, err = listen.Unix(a.opts.Socket); err != nil {
		return err
	}
	// Clients are identified by user ID; the parent directory's permissions control access.
	if err := os.Chmod(a.opts.Socket, 0o666); err != nil {
		return fmt.Errorf("cannot set permissions on the agent socket: %w", err)
	}
	if len(tokens) == 0 {
		return nil
	}
	if a.tcpListener, err = net.Listen("tcp", a.opts.Listen); err != nil {
		return listenError("--listen", a.opts.Listen, err)
	}
	return nil
}

func (a *agentRole) openRegistrar(role identity.Role) (err error) {
	if role != identity.Agent && a.opts.Register != "" {
		return errcode.New(errcode.Invalid, agent.JoinHint, "cannot use --register: this agent has the identity of a %s", role)
	} else if role != identity.Agent {
		return nil
	}
	cfg := agent.RegistrarConfig{
		Dir: a.dir, File: a.opts.Register, Zone: a.opts.Zone, Metrics: a.p.ops.Registry(), Log: a.p.log.With("component", "registrar"),
	}
	if err := cfg.Advertise.UnmarshalText([]byte(a.opts.Advertise)); err != nil || cfg.Advertise.IsUnspecified() {
		return errcode.New(errcode.Invalid, "use an IP address of this machine, without a port", "invalid --advertise %q", a.opts.Advertise)
	}
	if a.identityDir != nil {
		cfg.Registry = agent.NewRegistry(a.opts.Control, a.identityDir.TLS("control"))
	} else {
		cfg.Registry = agent.NewRegistry(a.opts.Control, a.keys.ClientTLS(identity.Control))
	}
	a.registrar, err = agent.NewRegistrar(context.Background(), cfg)
	return err
}

func (a *agentRole) credential() credential.Source {
	if a.identityDir != nil {
		return a.identityDir
	}
	return a.keys
}

func (a *agentRole) generatedTokensFile() string {
	return filepath.Join(a.p.Data, options.XDSTokensFile)
}

// maxStreamsPerWorkload allows for gRPC libraries that open two xDS streams for each service.
const maxStreamsPerWorkload = 2000

// openOutputs binds the agent's xDS, DNS and Consul listeners, if it has any.
func (a *agentRole) openOutputs(role identity.Role) (err error) {
	if !a.opts.Enabled() && a.opts.ConsulAPI == "" {
		return nil
	}
	if _, err := os.Stat(a.generatedTokensFile()); len(a.opts.XDS) > 0 && errors.Is(err, fs.ErrNotExist) {
		const header = "# WORKLOAD TOKEN pairs from `fairlead discovery bootstrap`. Delete a line to refuse new streams with that token.\n"
		if err := fsutil.WriteFile(a.generatedTokensFile(), []byte(header)); err != nil {
			return fmt.Errorf("cannot create the file for xDS tokens: %w", err)
		}
	}
	xdsConfig := xds.Config{Authenticate: a.agent.Authenticate, Zone: a.opts.Zone, MaxStreamsPerIdentity: maxStreamsPerWorkload}
	if role == identity.Agent && len(a.opts.XDS) > 0 {
		a.certs = newWorkloadCertificates(filepath.Join(a.dir, "workloads"), a.credential(), a.opts.Control, a.p.log)
		xdsConfig.Certificate = a.certs.Get
	}
	a.outputs, err = openOutputs(a.p, a.agent.NewHub(), outputsConfig{
		Outputs: a.opts.Outputs, wrapSocket: a.agent.IdentifyPeers, dnsIdentity: a.agent.Anonymous(agent.DNSWorkload), xds: xdsConfig,

		consulAddress: a.opts.ConsulAPI,
		consul: consul.Config{
			Authenticate: a.agent.AuthenticateToken, Node: a.opts.Name, Zone: a.opts.Zone, Registration: a.agent.ConsulHandler(!a.opts.Isolated),
		},
	})
	return err
}

// checkReady succeeds if the agent is connected to a server, or has endpoints cached on disk and is not
// revoked.
func (a *agentRole) checkReady() error {
	s := a.agent.Views().Status()
	if s.Revoked {
		return errors.New("the agent's identity is revoked, so its endpoints and policies are out of date; join again under a new name")
	}
	if !s.Connected && !slices.ContainsFunc(s.Views, func(v viewclient.ViewStatus) bool { return !v.PersistedVersion.IsZero() }) {
		return errors.New("no endpoints are cached, and the control plane is unreachable")
	}
	return nil
}

// loadIdentity returns the agent's role and its TLS configuration for dialing the control plane.
func (a *agentRole) loadIdentity() (identity.Role, *tls.Config, error) {
	if a.opts.IdentityDir != "" {
		f, err := credential.Open(a.opts.IdentityDir)
		if err != nil {
			return "", nil, errcode.Wrap(errcode.Invalid, "", err)
		}
		if f.Name() != a.opts.Name {
			return "", nil, errcode.New(errcode.Invalid, "omit --name, or set --identity to the matching directory",
				"the identity in %s is %s, which does not match --name %q", a.opts.IdentityDir, f.ID(), a.opts.Name)
		}
		a.identityDir = f
		a.p.ops.Registry().MustRegister(enroll.ExpiryCollector(f.Role(), f.Name(), f))
		return identity.Role(f.Role()), f.TLS(), nil
	}
	keys, err := openKeys(a.p, a.dir, identity.Agent, a.join.CreateToken != nil)
	if err != nil {
		return "", nil, err
	}
	a.keys = keys
	connected := func() bool { return a.agent.Views().Connected() }
	a.enroller = enroll.New(a.join, keys, connected, a.p.log, a.p.ops)
	return identity.Agent, keys.ClientTLS(identity.Control, identity.Relay), nil
}

// identity returns the agent's current identity, or "" if it has not joined yet.
func (a *agentRole) identity() string {
	if a.identityDir != nil {
		return a.identityDir.ID()
	}
	id, err := a.keys.ID()
	if err != nil {
		return ""
	}
	return id.String()
}

// serve starts the local API and the background tasks.
func (a *agentRole) serve(ctx context.Context) {
	errorLog := slog.NewLogLogger(a.p.log.Handler(), slog.LevelDebug)
	serveHTTP := func(s *http.Server, l net.Listener) {
		s.ReadHeaderTimeout, s.ReadTimeout, s.ErrorLog = 10*time.Second, rpcauth.ReadTimeout, errorLog
		s.IdleTimeout = -1 // local clients keep their connections
		a.servers = append(a.servers, s)
		a.tasks.start(ctx, func(context.Context) error { return serveError("the agent", s.Serve(l)) })
	}
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true) // gRPC without TLS
	if a.socket != nil {
		serveHTTP(&http.Server{Handler: a.agent.SocketHandler(), ConnContext: a.agent.SocketContext, Protocols: protocols}, a.socket)
	}
	if a.tcpListener != nil {
		serveHTTP(&http.Server{Handler: a.agent.TokenHandler(), Protocols: protocols}, a.tcpListener)
	}
	if a.outputs.serve(ctx); a.certs != nil {
		a.tasks.start(ctx, a.certs.Run)
	}
	if a.registrar != nil {
		a.tasks.start(ctx, func(ctx context.Context) error {
			for a.keys != nil && !a.keys.Joined() && retry.Sleep(ctx, 50*time.Millisecond) { // calls need a certificate
			}
			return a.registrar.Run(ctx)
		})
	}
	if a.enroller != nil {
		a.tasks.start(ctx, a.enroller.Run)
		return
	}
	a.tasks.start(ctx, func(ctx context.Context) error {
		renew := credential.RenewVia(a.opts.Control, grpc.WithTransportCredentials(credentials.NewTLS(a.identityDir.TLS("control"))))
		a.identityDir.Run(ctx, renew, func(err error) { a.p.log.Warn("cannot renew the agent's certificate; will retry", "error", err) })
		return nil
	})
}

// stop releases all resources. It is safe to call after open has failed.
func (a *agentRole) stop() error {
	var errs []error
	for _, s := range a.servers {
		errs = append(errs, s.Close())
	}
	errs = append(errs, a.tasks.stop())
	if len(a.servers) == 0 && a.socket != nil {
		errs = append(errs, a.socket.Close())
	}
	if len(a.servers) == 0 && a.tcpListener != nil {
		errs = append(errs, a.tcpListener.Close())
	}
	if a.agent != nil {
		a.agent.Close()
	}
	// xDS clients are disconnected after the view stream, so that the control plane keeps waiting for them.
	errs = append(errs, a.outputs.stop())
	if a.stopProxy(); a.lock != nil {
		errs = append(errs, a.lock.Close())
	}
	return errors.Join(errs...)
}

// Agent runs an agent until ctx is done.
func (Roles) Agent(ctx context.Context, o options.Agent) (err error) {
	p, err := newProcess(o.Process)
	if err != nil {
		return err
	}
	setGCPercent(agentGCPercent)
	ctx, cancel := p.cancelOnRestartSignal(ctx)
	defer cancel()
	// Validate the options before creating anything.
	if o.Name == "" && o.IdentityDir != "" {
		f, err := credential.Open(o.IdentityDir)
		if err != nil {
			return errcode.Wrap(errcode.Invalid, "", err)
		}
		o.Name = f.Name()
	}
	if err := identity.CheckName(o.Name); err != nil {
		return errcode.Wrap(errcode.Invalid, "set the agent's name with --name", err)
	}
	network, err := proxyNetwork(o.Proxy)
	if err != nil {
		return err
	}
	ports := []listenFlag{{"--listen", o.Listen}, {"--ops", o.Ops}}
	if p.sharesOps = o.Proxy.Pods != ""; p.sharesOps {
		ports = ports[:1]
	}
	if err := checkListenable(ports...); err != nil {
		return err
	}
	transport := xdsLocal
	if o.XDSPlaintext {
		transport = xdsPlaintext
	}
	if err := cmp.Or(checkOutputs(o.Outputs, transport), checkConsulAPI(o.ConsulAPI)); err != nil {
		return err
	}
	a, err := openAgent(p, joinConfig(identity.Agent, o.Join, o.Attest), o, nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, a.stop()) }()
	ops, err := p.serveOps(o.Ops)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, p.closeOpsServer()) }()
	// Serve persisted views even before joining.
	a.serve(ctx)
	if err := a.startProxy(ctx, network); err != nil {
		return err
	}
	addrs := o.Socket
	if a.tcpListener != nil {
		addrs += " and http://" + a.tcpListener.Addr().String() + "/"
	}
	p.reportUp("agent is up: %s on %s, ops http://%s/", o.Name, addrs, ops)
	a.outputs.printAddresses()
	if a.keys != nil && !a.keys.Joined() {
		if err := a.enroller.Join(ctx); err != nil {
			return ignoreIfCanceled(ctx, err)
		}
	}
	releaseStartupMemory()
	<-ctx.Done()
	return nil
}

// newWorkloadCertificates returns a cache of the certificates that an agent, whose credential is own, gets for its workloads.
func newWorkloadCertificates(dir string, own credential.Source, servers []string, log *slog.Logger) *agent.Certificates {
	dial := grpc.WithTransportCredentials(credentials.NewTLS(credential.ClientTLS(own, time.Now, string(identity.Control))))
	sign := func(workload string) credential.SignFunc { return credential.IssueWorkloadVia(workload, servers, dial) }
	return &agent.Certificates{Dir: dir, Agent: own, Sign: sign, Log: log}
}
