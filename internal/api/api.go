// Package api serves the operator, registry and identity APIs over Connect, gRPC and JSON. It
// authorizes and audits every call. A service that belongs to one feature is implemented in that feature's
// package. Each of the others has a handler type here, in the files named after it, which only converts
// messages and calls the packages that [New] connects it to.
package api

import (
	"cmp"
	"context"
	"log/slog"
	"net/http"
	"net/netip"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/grpc"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/access/defaultaccess"
	"github.com/fairlead-platform/fairlead/internal/access/enrollment"
	"github.com/fairlead-platform/fairlead/internal/access/users"
	"github.com/fairlead-platform/fairlead/internal/backup"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/control/alerting"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/auditlog"
	"github.com/fairlead-platform/fairlead/internal/control/keyring"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/artifact"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/hostrpc"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/deploy/jobcontroller"
	"github.com/fairlead-platform/fairlead/internal/deploy/rollout"
	"github.com/fairlead-platform/fairlead/internal/deploy/secret"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/deploy/taskqueue"
	"github.com/fairlead-platform/fairlead/internal/deploy/volumedata"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/overrides"
	"github.com/fairlead-platform/fairlead/internal/discovery/requestlog"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/discovery/sinks"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/static"
	"github.com/fairlead-platform/fairlead/internal/discovery/timeline"
	"github.com/fairlead-platform/fairlead/internal/external/sourcelist"
	"github.com/fairlead-platform/fairlead/internal/external/transport"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

// Logs reads the output of instances.
type Logs interface {
	// Logs passes log lines to emit until none remain or, if q.Follow is set, until ctx is done. It
	// stops at the first error from emit.
	Logs(ctx context.Context, q workload.LogQuery, emit func(workload.LogBatch) error) error
}

// Sessions performs actions on hosts; see [hostrpc.Server].
type Sessions interface {
	OpenSession(ctx context.Context, host string, start *fairleadv1.SessionStart) (*hostrpc.Session, error)
	Prepare(ctx context.Context, e view.Epoch, host, revision string, t workload.Template) error
	AssignCommand(host string, a workload.Assignment) (*fairleadv1.AssignCommand, error)
	RunsOneOff(host, workload, revisionUID string) bool
	OneOffWithVolume(host, volume string) (workload string)
}

// Leader provides this replica's leadership status and the leader-only operations.
type Leader interface {
	Leading() bool
	Epoch() view.Epoch
	// Alerts returns the alerts that concern the whole cluster.
	Alerts() condition.Alerts
	// RetryAt returns when a saga will next be retried, or zero if no retry is scheduled. Retry timers
	// restart when the leader changes.
	RetryAt(saga string) time.Time
	// ClusterState returns the planner's view of the cluster, or nil unless this replica leads.
	ClusterState() *service.ClusterState
	// Snapshot returns the leader's copy of a service's records, or nil unless this replica leads.
	Snapshot(service string) *service.Snapshot
	// PendingStops lists the instances that cannot stop until clients confirm their removal.
	PendingStops(service string) []service.PendingStop
	// ScalingReasons explains the instance count of each autoscaled revision.
	ScalingReasons(service string) []alert.Alert
	// Rollout returns the live status of a service's rollout, or false if there is none.
	Rollout(service string) (service.RolloutStatus, bool)
	// Move returns the live status of the move between a service's sources, if the leader has judged that version.
	Move(service string, version uint64) (rollout.MoveDecision, bool)
	// TemplateRollout returns the latest rollout of a Kubernetes Deployment behind a service, or zero.
	TemplateRollout(service string) rollout.TemplateDecision
	// RetireGateway removes a gateway and commits writes in the same transaction.
	RetireGateway(ctx context.Context, name string, writes ...store.Write) error
	// RetireHost removes a host and commits writes in the same transaction.
	RetireHost(ctx context.Context, name string, writes ...store.Write) error
	// DrainHost starts or cancels the draining of a host.
	DrainHost(ctx context.Context, name string, drain bool) error
}

// Config holds the dependencies of the API. They are required unless noted otherwise.
type Config struct {
	Store *table.DB
	// StoreOutage returns how long the leader has been unable to write. It is nil if no other replica can write.
	StoreOutage func() time.Duration
	Bucket      bucket.Bucket
	Keyring     *keyring.Keyring
	Secrets     *secret.Store
	Queues      *taskqueue.Manager
	Hosts       state.HostLister
	Gateways    state.GatewayLister
	Logs        Logs
	Sessions    Sessions
	Jobs        *jobcontroller.Controller
	Leader      Leader
	CA          enrollment.CA
	Discovery   Discovery
	Views       Views
	Drills      Drills
	// BindVolumes is [controller.Controller.BindOneOffVolumes].
	BindVolumes func(ctx context.Context, r service.Revision, readOnly []string, host string) error
	// Audit, if set, records calls. Store must then wrap an [audit.Store].
	Audit *audit.Recorder
	// Usage is optional.
	Usage Usage
	// AuditLog is optional. The default reads Store and Bucket.
	AuditLog *auditlog.Log
	// Backups makes backups. If it is nil, BackupAPIService is not served.
	Backups *backup.Source
	// Revocations lists the revoked identities. If it is nil, an in-memory list is used.
	Revocations *identity.RevocationList
	// Credential identifies this replica to the instances that PortForward reaches with mutual TLS.
	Credential credential.Source
	// OnDenied, if set, is called for each request that a service's policy denies.
	OnDenied func(err error)
	// Unlisted, if set, holds the lookups that default deny affects.
	Unlisted *defaultaccess.Observer
	// AllowedCallers, if set, returns the list of callers that applies to a name without a view.
	AllowedCallers func(service string) (list []string, loaded bool)
	Diagnostics    Diagnostics
	Registry       Registry
	Sources        *orchestrator.Manager
	Static         *static.Source
	Sinks          *sinks.Manager
	Alerts         *alerting.Manager
	// SourceSpec reads the sources whose clusters verify service-account tokens.
	SourceSpec enrollment.SourceFunc
	// AllowLoopback lets callers other than operators register loopback addresses. Set it only if the
	// API is unreachable from other machines.
	AllowLoopback bool
	// IsOwnAddress reports whether this process listens on an address. It may be nil.
	IsOwnAddress func(netip.AddrPort) bool
	// IsRelayHost, if set, reports whether relays may have this host name in their certificates.
	IsRelayHost func(host string) bool
	// IsControlPlaneHost, if set, reports whether clients verify the control plane by this host name.
	IsControlPlaneHost func(ctx context.Context, host string) (bool, error)
	// Version is the program's version and Region is the cluster's region. GetInfo reports both.
	Version, Region string
	// GatewayURL is where clients reach the gateways. If it is empty, GetInfo reports one gateway's address.
	GatewayURL string
	// Address is the HOST:PORT that this replica advertises, which users are told to log in to.
	Address string
	// MinReady is the lower bound for the ready timeout of a deploy. It is optional.
	MinReady time.Duration
	// MaxArtifactSize limits an upload, in bytes. The default is 4 GiB.
	MaxArtifactSize int64
	// MaxArtifactsTotal is the total size in bytes above which unreferenced artifacts are deleted
	// early. Zero means no limit.
	MaxArtifactsTotal int64
	// ImageRegistry resolves image tags.
	ImageRegistry image.Client
	Log           *slog.Logger // optional
	// CachedServices, if set, returns the leader's copy of all services' records, or nil on other replicas.
	CachedServices func() map[string]*service.Snapshot
	// Published and CachedServices are needed only if the region requires mutual TLS.
	Published defaultaccess.Views
	// ConsoleLink, if set, returns a link that signs in to the web console as the sender of a request.
	ConsoleLink func(identity.Peer, http.Header) string
	// Requests is optional. TakeTraffic is [engine.Engine.TakeTraffic], and is needed only to run [API.Timeline].
	Requests    *requestlog.Log
	TakeTraffic func() map[string]outcome.Stats
	// DescribeFailover explains how a policy divides requests between regions. It may be nil.
	DescribeFailover func(service string, p policy.Policy) []alert.Alert
}

func authenticatedName(ctx context.Context) string { return identity.PeerFromContext(ctx).ID.Name }

// Discovery reports the health of instances and the state of the probers that check them.
type Discovery interface {
	// InstanceStatuses returns a service's instances, or false if there is no health data yet.
	InstanceStatuses(service string) ([]engine.InstanceStatus, bool)
	// InstanceVerdicts is like InstanceStatuses, without explanations and request statistics.
	InstanceVerdicts(service string) ([]engine.InstanceStatus, bool)
	// VisitVerdicts is like InstanceVerdicts, without copies; see [engine.Engine.VisitVerdicts].
	VisitVerdicts(service string, visit func(*engine.InstanceStatus)) bool
	// OverridesChanged applies the stored overrides without waiting for the next tick.
	OverridesChanged()
	// SignalMismatches compares the health signals that a service declares with those received.
	SignalMismatches(service string) []engine.SignalMismatch
	// SourceSettings returns what the sources of a service's instances declare about it.
	SourceSettings(service string) engine.SourceSettings
	// SourceHealth returns the health of a service's sources by name, or nil if it is not known.
	SourceHealth(service string) map[string]policy.SourceHealth
	// AwaitSources waits briefly until SourceHealth reflects the last change of the service's sources.
	AwaitSources(service string)
	// Traffic returns the recent traffic of a service's revisions.
	Traffic(service string) []engine.RevisionTraffic
	// Routes returns the health and traffic of the named routing rules that lead to a service.
	Routes(service string) []engine.RouteStatus
	// Probers returns all probers, and the number of instances that no prober checks. observing is
	// false if the control plane has no health data yet.
	Probers() (probers []scheduler.ProberState, unprobed int, observing bool)
	// FractionGuards lists a service's request groups and zones in which the fraction guard is active.
	FractionGuards(service string) []engine.FractionGuardStatus
	// DecideEjections records whether an operator allows the ejections that the fraction guard is
	// blocking. It returns the status of each affected guard.
	DecideEjections(ctx context.Context, service string, d engine.EjectionDecision) ([]engine.FractionGuardStatus, error)
}

// Views reports on the published views and on the clients that subscribe to them.
type Views interface {
	// PublishedVersion returns the version of a service's latest view, or zero if there is none.
	PublishedVersion(service string) view.Version
	// NewestView returns a service's latest view and its age, or nil if there is none.
	NewestView(service string) (v *view.Service, age time.Duration)
	ServiceSubscribers(service string) []routing.Subscription
	Subscribers() []routing.Subscriber

	// Subscriptions returns up to limit subscribers to a service, including those at relays.
	Subscriptions(ctx context.Context, service string, limit int) routing.Subscriptions
	// DeniedCount returns the number of clients that the service's policy denies but that may still use
	// a cached view.
	DeniedCount(service string) int
	// Propagation reports how quickly clients acknowledge a service's views. It returns false if this
	// replica has published none.
	Propagation(service string) (slo.Report, bool)
	// ShedDelay returns how long non-urgent updates are being delayed because of overload, and the
	// reason. The delay is zero when there is no overload.
	ShedDelay() (delay time.Duration, reason string)
}

// Diagnostics provides read-only troubleshooting of service discovery.
type Diagnostics interface {
	// DiffSources compares the instances that each source reports with those that discovery has
	// registered. observing is false if discovery has no data yet.
	DiffSources() (sources []inventory.ScopeStatus, differences []inventory.Difference, observing bool)
	// ReplayContract evaluates a proposed health contract against a service's recorded evidence.
	// lookback is how much recent history to replay, such as 6 hours.
	ReplayContract(ctx context.Context, service string, c eligibility.Contract, lookback time.Duration) (engine.ReplayResult, error)
	// EvidenceHistory returns samples of an instance's evidence for a period that ends now.
	EvidenceHistory(ctx context.Context, service, instance string, period time.Duration) ([]engine.EvidenceSample, error)
	// TrafficHistory returns samples of a service's recent requests, oldest first.
	TrafficHistory(service string) []engine.TrafficSample
	// RequestRates returns the current requests of all services, by name.
	RequestRates() map[string]engine.RequestRates
	// Calls returns the recent calls to and from a service, pool or job.
	Calls(workload string) (incoming, outgoing []outcome.RecentCalls)
}

// API holds the handlers, and the components that the daemon also calls directly.
type API struct {
	// Queues must be run on the leader.
	Queues        *taskqueue.Handler
	Artifacts     *artifact.Store
	Enrollment    *enrollment.Service
	Registry      *RegistryAPI
	Attestation   *enrollment.Attestor
	Users         *users.Service
	DefaultAccess *defaultaccess.Manager
	Overrides     *overrides.Manager
	// ReleaseUploads is for the collector of Artifacts.
	ReleaseUploads artifact.DeleteRevision
	// Previews must be run on the leader, once its functions are set.
	Previews *Previews
	// Timeline records history on the leader.
	Timeline leader.Component
	// Kinds has the kinds that this package assembles. Register the others before serving.
	Kinds *resource.Registry

	deps      *deps
	resources *resourceAPI
	identity  *identityAPI
	users     users.API
}

// deps is what the handlers share: the configuration, and the components that [New] builds from it.
type deps struct {
	Config
	registry   *resource.Registry
	authorizer authorizer
	auditor    Auditor
	state      *state.Reader
	writer     *desired.Writer
	artifacts  *artifact.Store
	enrollment *enrollment.Service
	defaults   *defaultaccess.Manager
	health     *healthReader
	access     *accessReader
	settings   *settingsStore
	volumes    *volumedata.Manager
	lists      *sourcelist.Lists
	transport  *transport.Checker
	failover   failoverPolicies
	timeline   *timeline.Recorder
	previews   *Previews
	forwards   callCounts
	execs      callCounts
	// hostNameCommit is held during a commit that changes host names, so that only other replicas can conflict with it.
	hostNameCommit chan struct{}
}

// newDeps applies the defaults of c, and builds the shared components.
func newDeps(c Config) *deps {
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	c.Revocations = cmp.Or(c.Revocations, &identity.RevocationList{})
	c.Usage = cmp.Or[Usage](c.Usage, noUsage{})
	c.Unlisted = cmp.Or(c.Unlisted, &defaultaccess.Observer{})
	c.Requests = cmp.Or(c.Requests, &requestlog.Log{})
	if c.AuditLog == nil {
		c.AuditLog = auditlog.New(auditlog.Config{Store: c.Store, Bucket: c.Bucket, Recorder: c.Audit})
	}
	d := &deps{Config: c, authorizer: authorizer{store: c.Store, registry: c.ImageRegistry}, auditor: Auditor{c.Audit, c.Store}}
	d.timeline = &timeline.Recorder{Bucket: c.Bucket, Log: c.Log}
	d.previews = &Previews{api: d}
	d.hostNameCommit = make(chan struct{}, 1)
	d.state = &state.Reader{
		Store: c.Store, Hosts: c.Hosts, Gateways: c.Gateways, Revocations: c.Revocations, Leader: c.Leader,
		Standby: func() bool { return !c.Leader.Leading() },
		Decoded: func(name string) *service.Snapshot { return c.Leader.Snapshot(name) },
	}
	d.authorizer.state = d.state
	d.artifacts = &artifact.Store{
		Records: c.Store, Bucket: c.Bucket, Now: time.Now,
		MaxSize: cmp.Or(c.MaxArtifactSize, 4<<30), MaxTotalSize: c.MaxArtifactsTotal,
	}
	d.authorizer.artifacts = d.artifacts
	d.enrollment = &enrollment.Service{
		Store: c.Store, CA: c.CA, Revocations: c.Revocations, Now: time.Now, Log: c.Log,
		IsRelayHost: c.IsRelayHost, IsControlPlaneHost: c.IsControlPlaneHost,
		CheckAssigned: func(ctx context.Context, host, workload, revisionUID string) error {
			err := d.state.CheckAssigned(ctx, host, workload, revisionUID)
			if err != nil && c.Sessions != nil && c.Sessions.RunsOneOff(host, workload, revisionUID) {
				_, err = (&execAPI{d}).workload(ctx, workload) // it must not be deleted
			}
			return err
		},
		ApplicationOf: d.state.ApplicationOf,
		Subscribed: func(role identity.Role, name string) bool {
			_, ok := subscribersByName(c.Views, role)[name]
			return ok
		},
	}
	d.writer = &desired.Writer{Store: c.Store, State: d.state, Artifacts: d.artifacts, MinReady: c.MinReady, Secrets: c.Secrets, Registry: c.ImageRegistry}
	d.writer.Diff, d.writer.BeforeCommit = settingsDiff, auditChange
	d.health = &healthReader{state: d.state, leader: c.Leader, discovery: c.Discovery, tables: c.Store, sources: c.Sources}
	d.access = &accessReader{state: d.state, gateways: c.Gateways}
	d.settings = &settingsStore{Records: c.Store, Bucket: c.Bucket}
	d.volumes = &volumedata.Manager{Store: c.Store, Sessions: c.Sessions, Cluster: c.Leader.ClusterState}
	d.volumes.Prepare = func(ctx context.Context, host string, r service.Revision) error {
		return c.Sessions.Prepare(ctx, c.Leader.Epoch(), host, r.Name, r.Template)
	}
	d.lists = &sourcelist.Lists{
		Store: c.Store, Discovery: c.Discovery, Clients: c.Views, Orchestrators: c.Sources, Static: c.Static,
		LiveMove: c.Leader.Move, CheckDeployedClients: d.checkDeployedClients,
	}
	d.transport = &transport.Checker{
		Discovery: c.Discovery, GroupsSelectedBy: d.lists.GroupsSelectedBy, Dial: d.dialPlaintext,
		Client: identity.ServiceClient{Credential: c.Credential, Revoked: c.Revocations},
	}
	d.failover = failoverPolicies{region: c.Region, settings: d.settings, describe: c.DescribeFailover}
	d.defaults = &defaultaccess.Manager{
		Store: c.Store, Observer: c.Unlisted, Access: d.state.Access, Exists: d.health.checkServiceExists,
		Sinks: func() ([]authz.Use, error) { return sinkUses(c.Sinks) },
		MTLS:  &defaultaccess.MTLS{Writer: d.writer, Deployed: c.CachedServices, Views: c.Published, Clients: c.Views, Log: c.Log},
	}
	return d
}

// New builds the handlers.
func New(c Config) *API {
	d := newDeps(c)
	a := &API{
		Queues:         &taskqueue.Handler{Queues: c.Queues, DB: c.Store, IfUnused: d.writer.IfQueueUnused},
		Artifacts:      d.artifacts,
		ReleaseUploads: d.writer.ReleaseUploads,
		Enrollment:     d.enrollment,
		Attestation:    enrollment.NewAttestor(d.enrollment, c.SourceSpec),
		Users:          users.New(c.Store, c.CA, d.Log),
		DefaultAccess:  d.defaults,
		Overrides:      overrides.New(c.Store, d.state, c.Discovery),
		Kinds:          &resource.Registry{DB: c.Store, Keyring: c.Keyring},
		Previews:       d.previews,
		deps:           d,
	}
	d.writer.EnsureQueue, d.writer.IsShared = a.Queues.Ensure, d.isShared
	d.registry = a.Kinds
	a.resources = &resourceAPI{deps: d, services: &serviceAPI{deps: d}}
	meter := &timelineMeter{deps: d}
	a.Timeline, d.timeline.Measure = meter, meter.measure
	a.identity = &identityAPI{enrollment: d.enrollment}
	a.users = users.API{Users: a.Users, URL: "https://" + c.Address, ConsoleLink: c.ConsoleLink}
	a.Registry = &RegistryAPI{deps: d, challenges: &lease.Verifier{AllowLoopback: c.AllowLoopback, IsOwnAddress: c.IsOwnAddress, Log: d.Log}}

	resource.Register(a.Kinds, ownership.KindSettings, &serviceSettings{d})
	resource.Register(a.Kinds, kindHTTPRoute, routeHandler[*fairleadv1.HTTPRouteSpec]{d})
	resource.Register(a.Kinds, kindGRPCRoute, routeHandler[*fairleadv1.GRPCRouteSpec]{d})
	resource.Register(a.Kinds, taskqueue.KindResource, a.Queues)
	resource.Register(a.Kinds, defaultaccess.Kind, d.defaults)
	resource.Register(a.Kinds, desired.KindDefaultRuntime, desired.DefaultRuntime{State: d.state})
	resource.Register(a.Kinds, enrollment.KindBinding, a.Attestation)
	a.Users.Register(a.Kinds, a.users.URL)
	return a
}

// Handler serves the services that [New] assembles and those of features, all behind the same gate and
// interceptors. The caller must wrap it in an rpcauth.Limiter and an rpcauth.Guard.
func (a *API) Handler(features ...leader.RPCServer) http.Handler {
	d, mux := a.deps, http.NewServeMux()
	owners := connect.UnaryInterceptorFunc(a.resources.ownerInterceptor)
	opts := []connect.HandlerOption{newGate(d.auditor).options(), connect.WithInterceptors(d.auditor, interceptor{d}, d.authorizer, owners)}
	mux.Handle(fairleadv1connect.NewServiceAPIServiceHandler(a.resources.services, opts...))
	mux.Handle(fairleadv1connect.NewResourceServiceHandler(a.resources, opts...))
	mux.Handle(fairleadv1connect.NewJobAPIServiceHandler(&jobAPI{d}, opts...))
	mux.Handle(fairleadv1connect.NewExecAPIServiceHandler(&execAPI{d}, opts...))
	mux.Handle(fairleadv1connect.NewApplicationAPIServiceHandler(&applicationAPI{d}, opts...))
	mux.Handle(fairleadv1connect.NewPreviewAPIServiceHandler(previewAPI{d}, opts...))
	mux.Handle(fairleadv1connect.NewSecretAPIServiceHandler(&secretAPI{d}, opts...))
	mux.Handle(fairleadv1connect.NewVolumeAPIServiceHandler(volumeAPI{d.volumes, d.authorizer}, opts...))
	mux.Handle(fairleadv1connect.NewQueueAPIServiceHandler(&queueAPI{d}, opts...))
	mux.Handle(fairleadv1connect.NewAdminAPIServiceHandler(&adminAPI{d}, opts...))
	mux.Handle(fairleadv1connect.NewOverviewAPIServiceHandler(overviewAPI{d}, opts...))
	mux.Handle(fairleadv1connect.NewDiscoveryAPIServiceHandler(&discoveryAPI{d}, opts...))
	mux.Handle(fairleadv1connect.NewRequestAPIServiceHandler(requestAPI{d}, opts...))
	mux.Handle(fairleadv1connect.NewTimelineAPIServiceHandler(timelineAPI{d.timeline}, opts...))
	mux.Handle(fairleadv1connect.NewOverrideAPIServiceHandler(a.Overrides, opts...))
	mux.Handle(fairleadv1connect.NewAuditAPIServiceHandler(&auditAPI{d.AuditLog, d.state}, opts...))
	mux.Handle(fairleadv1connect.NewAlertAPIServiceHandler(alerting.API{Manager: d.Alerts, CheckService: d.health.checkServiceExists, ReadsCluster: d.readsCluster}, opts...))
	mux.Handle(fairleadv1connect.NewRegistryServiceHandler(a.Registry, opts...))
	mux.Handle(fairleadv1connect.NewResolveServiceHandler(&ResolveAPI{deps: d}, opts...))
	mux.Handle(fairleadv1connect.NewIdentityServiceHandler(identityConnect{a.identity}, opts...))
	if d.Backups != nil {
		mux.Handle(fairleadv1connect.NewBackupAPIServiceHandler(backupAPI{d.Backups, d}, opts...))
	}
	mux.Handle(fairleadv1connect.NewAttestationServiceHandler(a.Attestation, opts...))
	mux.Handle(fairleadv1connect.NewUserAPIServiceHandler(a.users, opts...))
	mux.Handle(fairleadv1connect.NewLoginServiceHandler(a.users, opts...))
	mux.Handle(fairleadv1connect.NewWorkloadServiceHandler(&WorkloadAPI{deps: d}, opts...))
	for _, f := range features {
		mux.Handle(f.Routes(opts...))
	}
	return rejectUnknownMethods(mux)
}

// Register adds the services that nodes and applications call over gRPC. s must use [ConvertErrors].
func (a *API) Register(s grpc.ServiceRegistrar) {
	fairleadv1.RegisterIdentityServiceServer(s, a.identity)
	fairleadv1.RegisterRegistryServiceServer(s, a.Registry)
	fairleadv1.RegisterResolveServiceServer(s, &ResolveAPI{deps: a.deps})
	fairleadv1.RegisterWorkloadServiceServer(s, &WorkloadAPI{deps: a.deps})
}
