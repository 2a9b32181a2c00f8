package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strings"

	"google.golang.org/grpc"

	"github.com/fairlead-platform/fairlead/internal/access/carotation"
	"github.com/fairlead-platform/fairlead/internal/access/defaultaccess"
	"github.com/fairlead-platform/fairlead/internal/access/users"
	"github.com/fairlead-platform/fairlead/internal/api"
	"github.com/fairlead-platform/fairlead/internal/backup"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/identity/enroll"
	"github.com/fairlead-platform/fairlead/internal/base/listen"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/console"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/auditlog"
	"github.com/fairlead-platform/fairlead/internal/control/keyring"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/standby"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/hostrpc"
	"github.com/fairlead-platform/fairlead/internal/deploy/jobcontroller"
	"github.com/fairlead-platform/fairlead/internal/deploy/taskqueue"
	"github.com/fairlead-platform/fairlead/internal/discovery/drill"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/requestlog"
	"github.com/fairlead-platform/fairlead/internal/region/peering"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/stream/ingest"
	"github.com/fairlead-platform/fairlead/internal/stream/routestream"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
)

// controlRole runs a control-plane replica.
type controlRole struct {
	console *console.Server
	// actAs returns the API for the console session of a request's sender.
	actAs func(identity.Peer, http.Header) http.Handler

	unlisted defaultaccess.Observer

	p          *process
	opts       options.ControlPlane
	region     string // from the store, once that is open
	ca         *identity.CA
	rotation   *carotation.Manager
	keys       *identity.Keystore
	keyring    *keyring.Keyring
	store      store.Store
	db         *table.DB   // the same value as store, except during a restore
	rawStore   store.Store // for the state of its disk or server, and for backups
	components leader.Components
	bucket     bucket.Bucket
	audit      *audit.Recorder
	auditLog   *auditlog.Log
	hosts      *hostrpc.Server
	gateways   *routestream.Server
	elector    *leader.Elector
	deploy     *controller.Controller
	queues     *taskqueue.Manager
	jobs       *jobcontroller.Controller
	discovery  *engine.Engine
	views      *viewstream.Server
	peering    *peering.Manager
	peerDiff   *peering.Reconciler
	ingest     *ingest.Server
	requests   *requestlog.Log
	api        *api.API
	drills     *drill.Runner

	leaderProxy *standby.Proxy
	revoked     *identity.RevocationList
	endedTokens *users.EndedTokens
	federation  federation.Holder

	// listenAddr is the API's bound address. dialAddr reaches the API from this machine.
	listenAddr, dialAddr string
	socket               *listen.UnixListener
	grpc                 *grpc.Server
	tlsServer            *http.Server
	socketServer         *http.Server
	leaderTasks          taskGroup      // stop when the replica resigns
	serveTasks           taskGroup      // the servers, and then the audit recorder
	closers              []func() error // run in reverse order

	clockRefusals clockRefusals
}

// openControl opens a replica's store, CA and artifact storage. It does not start serving.
func openControl(ctx context.Context, p *process, opts options.ControlPlane, apiAddr string) (*controlRole, error) {
	if err := opts.ShiftBack().Validate(); err != nil {
		return nil, err
	}
	consoleURL, err := console.ParseURL(opts.ConsoleURL)
	if err != nil {
		return nil, err
	}
	c := &controlRole{p: p, opts: opts, region: string(opts.Region), console: console.New(consoleURL)}
	if err := c.open(ctx, apiAddr); err != nil {
		return nil, errors.Join(err, c.runClosers())
	}
	return c, nil
}

// open locks the replica's directory and opens its store, CA, identity and artifact storage.
func (c *controlRole) open(ctx context.Context, apiAddr string) error {
	if err := c.openS3Bucket(ctx); err != nil {
		return err
	}
	if err := c.migrateStoreAndCA(ctx); err != nil {
		return err
	}
	// The lock protects everything opened below.
	lock, err := c.p.lockRoleDir(identity.Control, filepath.Join(c.p.Data, dirControl))
	if err != nil {
		return err
	}
	c.closers = append(c.closers, lock.Close)
	if err := backup.CheckFinished(restoreMarker(c.p.Data)); err != nil {
		return err
	}
	// Open the store first, because it records which CA the cluster uses.
	if c.store, err = openStore(ctx, c.p, c.opts.Store); err != nil {
		return err
	}
	c.closers = append(c.closers, c.store.Close)
	c.rawStore, c.db = c.store, table.New(audit.Store{Store: c.store}, c.p.log)
	c.store = c.db
	// The CA has its own directory so that it survives the loss of the store.
	if err := c.openCA(ctx); err != nil {
		return err
	}
	c.closers = append(c.closers, c.ca.Close)
	if c.region, err = peering.EnsureRegion(ctx, c.store, c.region); err != nil {
		return err
	}
	if err := c.claimBucket(ctx, c.ca.Origin()); err != nil {
		return err
	}
	if err := c.openKeyring(ctx); err != nil {
		return err
	}
	if err := c.loadRotatedCA(ctx); err != nil {
		return err
	}
	if err := c.openIdentity(apiAddr); err != nil {
		return err
	}
	return c.openDirBucket()
}

// hasSharedStore reports whether the store is PostgreSQL, which other replicas may also be using.
func (c *controlRole) hasSharedStore() bool { return c.opts.Store != "" }

func (c *controlRole) caDir() string { return cmp.Or(c.opts.CADir, filepath.Join(c.p.Data, dirCA)) }

func (c *controlRole) secretKeyFile() string {
	return cmp.Or(c.opts.SecretKeyFile, filepath.Join(c.p.Data, fileSecretKey))
}

// openKeyring only logs a missing or different key, because services without secrets do not need it.
func (c *controlRole) openKeyring(ctx context.Context) error {
	c.keyring = &keyring.Keyring{Path: c.secretKeyFile(), Store: c.store}
	if c.opts.NewSecretKey {
		return c.keyring.Replace(ctx)
	}
	if c.hasSharedStore() { // the operator copies it from the first replica, with the CA
		_, _ = c.keyring.Ensure(ctx) // its first use tries again, and reports the error
	}
	c.logKeyError(ctx)
	return nil
}

func (c *controlRole) logKeyError(ctx context.Context) {
	if err := c.keyring.Check(ctx); errors.Is(err, errcode.NeedsOperator) {
		c.p.log.Error("secrets and ACME are unavailable on this replica", "error", err, "hint", errcode.HintOf(err))
	}
}

// resign gives up leadership but keeps serving. The next leader resumes unfinished operations. It is
// idempotent.
func (c *controlRole) resign() error { return c.leaderTasks.stop() }

// close gives up leadership, stops the servers and releases all resources, in that order.
func (c *controlRole) close() error {
	errs := []error{c.resign()}
	if c.drills != nil {
		c.drills.Close()
	}
	if c.serveTasks != nil {
		c.grpc.Stop()
		errs = append(errs, c.tlsServer.Close(), c.socketServer.Close(), c.serveTasks.stop())
		c.leaderProxy.Close()
	}
	return errors.Join(append(errs, c.runClosers())...)
}

func (c *controlRole) runClosers() error {
	var errs []error
	for _, closer := range slices.Backward(c.closers) {
		errs = append(errs, closer())
	}
	c.closers = nil
	return errors.Join(errs...)
}

// Control runs a control-plane replica until ctx is done.
func (Roles) Control(ctx context.Context, o options.Control) (err error) {
	p, err := newProcess(o.Process)
	if err != nil {
		return err
	}
	if err := p.openTraces("fairlead-control", o.Tracing); err != nil {
		return err
	}
	defer p.traces.Close()
	setGCPercent(controlGCPercent)
	// Validate the options before creating anything.
	if err := checkControlData(o.Data, o.Store); err != nil {
		return err
	}
	if err := checkListenable(listenFlag{"--api", o.API}, listenFlag{"--ops", o.Ops}); err != nil {
		return err
	}
	c, err := openControl(ctx, p, o.ControlPlane, o.API)
	if err != nil {
		return ignoreIfCanceled(ctx, err)
	}
	defer func() { err = errors.Join(err, c.close()) }()
	if err := c.serve(ctx, o.API); err != nil {
		return err
	}
	ops, err := c.serveOps(ctx, o.Ops)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, p.closeOpsServer()) }()
	// Print the banner once a leader is known.
	if err := pollUntil(ctx, func() bool { return c.elector.Leading() || c.hasSharedStore() && c.elector.Leader().Holder != "" }); err != nil {
		return nil // interrupted during startup
	}
	p.reportUp("control is up: API %s and %s, ops http://%s/", c.dialAddr, c.socket.Path, ops)
	c.printConsoleAddress()
	c.printStoreInfo()
	releaseStartupMemory()
	<-ctx.Done()
	return nil
}

// onLeadershipChange starts accepting hosts and gateways when this replica becomes the leader. When
// it loses leadership, it disconnects them so that they find the new leader.
func (c *controlRole) onLeadershipChange(isLeader bool) {
	if isLeader {
		c.hosts.BecomeLeader()
		c.gateways.BecomeLeader()
	} else {
		const reason = "this replica is no longer the leader"
		c.hosts.StepDown(reason)
		c.gateways.StepDown(reason, "") // the next leader is not known yet
		c.printLeadership("no longer")
	}
}

func (c *controlRole) printLeadership(change string) {
	if c.hasSharedStore() {
		c.p.printLine("this replica is %s the leader", change)
	}
}

// isStandby reports whether another replica must answer the requests that need the leader.
func (c *controlRole) isStandby(ctx context.Context) bool {
	if !c.hasSharedStore() {
		return false
	}
	c.elector.AwaitTerm(ctx)
	return !c.elector.Leading()
}

func (c *controlRole) openCA(ctx context.Context) error {
	dir := c.caDir()
	trustDomain, err := peering.TrustDomain(ctx, c.store, c.region)
	if err != nil {
		return err
	}
	if c.hasSharedStore() {
		c.ca, err = carotation.OpenCA(ctx, c.store, dir, trustDomain, c.opts.ReplaceCA)
	} else {
		c.ca, err = identity.OpenCA(dir, identity.CAOptions{TrustDomain: trustDomain})
	}
	return err
}

// loadRotatedCA applies the rotations in the store. A failure prevents startup, because the replica
// would otherwise trust a retired root.
func (c *controlRole) loadRotatedCA(ctx context.Context) error {
	c.rotation = &carotation.Manager{Store: c.db, Keyring: c.keyring, CA: c.ca, Log: c.p.log.With("component", "ca")}
	if c.opts.ReplaceCA {
		return c.rotation.Discard(ctx)
	}
	return c.rotation.Sync(ctx)
}

// wireRotation lets this replica follow and advance CA rotations, and exports the expiry metrics.
func (c *controlRole) wireRotation() {
	host, _, _ := strings.Cut(processName(), "/")
	_, port, _ := net.SplitHostPort(c.listenAddr)
	c.rotation.Replica = host + ":" + port // unlike the process name, it survives a restart
	c.rotation.Bound = c.api.Attestation.BoundIdentities
	c.rotation.OldRootClients = c.views.Admission.OldRootClients
	c.rotation.OwnVersion = func() uint64 {
		own, _ := c.keys.Current() // issued at startup
		return credential.CAVersion(own.Leaf)
	}
	c.p.ops.Registry().MustRegister(enroll.ExpiryCollector(string(identity.Control), "control", c.keys))
}

// openIdentity loads the replica's keystore and revocation list, and refreshes its credentials.
func (c *controlRole) openIdentity(apiAddr string) error {
	var err error
	if c.keys, err = openKeys(c.p, filepath.Join(c.p.Data, dirControl), identity.Control, true); err != nil {
		return err
	}
	// The list is outside the store's directory, so restoring that directory does not roll it back.
	c.revoked, err = c.p.openRevocations(identity.Control, c.p.Data)
	if err != nil {
		return err
	}
	return c.refreshCredentials(apiAddr)
}

// refreshCredentials issues the replica's certificate and the local operator credential if they are
// missing or due for renewal.
func (c *controlRole) refreshCredentials(apiAddr string) error {
	host, _, err := net.SplitHostPort(apiAddr)
	if err != nil {
		return errcode.New(errcode.Invalid, "set --api to HOST:PORT", "invalid listen address %q: %w", apiAddr, err)
	}
	for _, own := range []string{host, "localhost", "127.0.0.1", "::1"} {
		if c.opts.RelayHosts.Contains(own) {
			return errcode.New(errcode.Invalid, "list only names that no replica will have; for a relay on this machine, use 127.0.0.2",
				"--relay-host includes %s, which is a name of this replica", own)
		}
	}
	if err := c.ca.EnsureControlPlaneCert(c.keys, host); err != nil {
		return err
	}
	// A revoked operator credential is replaced, so operators cannot be locked out.
	name := c.revoked.UnrevokedName(identity.Operator, operatorName())
	return identity.WriteOperatorCredential(c.ca, c.p.Data, name)
}

// operatorName returns the identity name for the user running this process.
func operatorName() string {
	if u, err := user.Current(); err == nil && identity.CheckName(u.Username) == nil {
		return u.Username
	}
	return fmt.Sprintf("uid-%d", os.Getuid())
}
