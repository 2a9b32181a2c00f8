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
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/deploy/jobcontroller"
	"github.com/fairlead-platform/fairlead/internal/deploy/secret"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/deploy/taskqueue"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/overrides"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/discovery/sinks"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

// Logs reads the output of instances.
type Logs interface {
	// Logs passes log lines to emit until none remain or, if q.Follow is set, until ctx is done. It
	// stops at the first error from emit.
	Logs(ctx context.Context, q service.LogQuery, emit func(service.LogBatch) error) error
}

// Leader provides this replica's leadership status and the leader-only operations.
type Leader interface {
	Leading() bool
	Epoch() view.Epoch
	// Alerts returns the alerts that concern the whole cluster.
	Alerts() []alert.Alert
	// RetryAt returns when a saga will next be retried, or zero if no retry is scheduled. Retry timers
	// restart when the leader changes.
	RetryAt(saga string) time.Time
	// ClusterState returns the planner's view of the cluster, or nil unless this replica leads.
	ClusterState() *service.ClusterState
	// PendingStops lists the instances that cannot stop until clients confirm their removal.
	PendingStops(service string) []service.PendingStop
	// ScalingReasons explains the instance count of each autoscaled revision.
	ScalingReasons(service string) []alert.Alert
	// Rollout returns the live status of a service's rollout, or false if there is none.
	Rollout(service string) (service.RolloutStatus, bool)
	// RetireGateway removes a gateway and commits writes in the same transaction.
	RetireGateway(ctx context.Context, name string, writes ...store.Write) error
	// RetireHost removes a host and commits writes in the same transaction.
	RetireHost(ctx context.Context, name string, writes ...store.Write) error
	// DrainHost starts or cancels the draining of a host.
	DrainHost(ctx context.Context, name string, drain bool) error
}

// Config holds the dependencies of the API. They are required unless noted otherwise.
type Config struct {
	Store     *table.DB
	Bucket    bucket.Bucket
	Keyring   *keyring.Keyring
	Secrets   *secret.Store
	Queues    *taskqueue.Manager
	Hosts     state.HostLister
	Gateways  state.GatewayLister
	Logs      Logs
	Jobs      *jobcontroller.Controller
	Leader    Leader
	CA        enrollment.CA
	Discovery Discovery
	Views     Views
	Drills    Drills
	// Audit, if set, records calls. Store must then wrap an [audit.Store].
	Audit *audit.Recorder
	// AuditLog is optional. The default reads Store and Bucket.
	AuditLog *auditlog.Log
	// Backups makes backups. If it is nil, BackupAPIService is not served.
	Backups *backup.Source
	// Revocations lists the revoked identities. If it is nil, an in-memory list is used.
	Revocations *identity.RevocationList
	// OnDenied, if set, is called for each request that a service's policy denies.
	OnDenied func(err error)
	// Unlisted, if set, holds the lookups that default deny affects.
	Unlisted *defaultaccess.Observer
	// AllowedCallers, if set, returns the list of callers that applies to a name without a view.
	AllowedCallers func(service string) (list []string, loaded bool)
	Diagnostics    Diagnostics
	Registry       Registry
	Sources        *orchestrator.Manager
	Sinks          *sinks.Manager
	Alerts         *alerting.Manager
	// SourceSpec reads the sources whose clusters verify service-account tokens.
	SourceSpec enrollment.SourceFunc
	// AllowLoopback lets callers other than operators register loopback addresses. Set it only if the
	// API is unreachable from other machines.
	AllowLoopback bool
	// IsOwnAddress reports whether this process listens on an address. It may be nil.
	IsOwnAddress func(netip.AddrPort) bool
	// IsControlPlaneHost, if set, reports whether clients verify the control plane by this host name.
	IsControlPlaneHost func(host string) bool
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
	// ConsoleLink, if set, returns a link that signs in to the web console as the sender of a request.
	ConsoleLink func(identity.Peer, http.Header) string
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
	// OverridesChanged applies the stored overrides without waiting for the next tick.
	OverridesChanged()
	// SignalMismatches compares the health signals that a service declares with those received.
	SignalMismatches(service string) []engine.SignalMismatch
	// SourceSettings returns what the sources of a service's instances declare about it.
	SourceSettings(service string) engine.SourceSettings
	// Traffic returns the recent traffic of a service's revisions.
	Traffic(service string) []engine.RevisionTraffic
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
}

// API holds one handler per RPC service, and the components that the daemon also calls directly.
type API struct {
	// Queues must be run on the leader.
	Queues        *taskqueue.Handler
	Artifacts     *artifact.Store
	Enrollment    *enrollment.Service
	Registry      *RegistryAPI
	Resolver      *ResolveAPI
	Attestation   *enrollment.Attestor
	Workloads     *WorkloadAPI
	Users         *users.Service
	DefaultAccess *defaultaccess.Manager
	Overrides     *overrides.Manager
	// Kinds has the kinds that this package assembles. Register the others before serving.
	Kinds *resource.Registry

	services   *serviceAPI
	resources  *resourceAPI
	jobs       *jobAPI
	secrets    *secretAPI
	queues     *queueAPI
	alerts     alerting.API
	admin      *adminAPI
	discovery  *discoveryAPI
	identity   *identityAPI
	users      users.API
	log        *slog.Logger
	db         *table.DB
	authorizer authorizer
	auditor    Auditor
	audit      *auditAPI
	backups    *backup.Source
}

// New builds the handlers.
func New(c Config) *API {
	c.Revocations = cmp.Or(c.Revocations, &identity.RevocationList{})
	if c.OnDenied == nil {
		c.OnDenied = func(error) {}
	}
	a := &API{db: c.Store, authorizer: authorizer{c.Store, c.ImageRegistry}, log: cmp.Or(c.Log, slog.New(slog.DiscardHandler))}
	reader := &state.Reader{
		Store: c.Store, Hosts: c.Hosts, Gateways: c.Gateways, Revocations: c.Revocations,
		Leader:  c.Leader,
		Standby: func() bool { return !c.Leader.Leading() },
	}
	a.Artifacts = &artifact.Store{
		Records: c.Store, Bucket: c.Bucket, Now: time.Now,
		MaxSize: cmp.Or(c.MaxArtifactSize, 4<<30), MaxTotalSize: c.MaxArtifactsTotal,
	}
	a.Enrollment = &enrollment.Service{
		Store: c.Store, CA: c.CA, Revocations: c.Revocations, Now: time.Now, Log: a.log,
		CheckAssigned: reader.CheckAssigned, IsControlPlaneHost: c.IsControlPlaneHost,
		Subscribed: func(role identity.Role, name string) bool {
			_, ok := subscribersByName(c.Views, role)[name]
			return ok
		},
	}
	writer := &desired.Writer{Store: c.Store, State: reader, Artifacts: a.Artifacts, MinReady: c.MinReady, Secrets: c.Secrets, Registry: c.ImageRegistry}
	a.Queues = &taskqueue.Handler{Queues: c.Queues, DB: c.Store, IfUnused: writer.IfQueueUnused}
	writer.EnsureQueue = a.Queues.Ensure
	challenges := &lease.Verifier{AllowLoopback: c.AllowLoopback, IsOwnAddress: c.IsOwnAddress, Log: a.log}
	health := &healthReader{state: reader, leader: c.Leader, discovery: c.Discovery}

	stored := &settingsStore{Records: c.Store, Bucket: c.Bucket}
	failover := failoverPolicies{region: c.Region, settings: stored, describe: c.DescribeFailover}
	access := &accessReader{state: reader, gateways: c.Gateways}
	c.Unlisted = cmp.Or(c.Unlisted, &defaultaccess.Observer{})
	a.DefaultAccess = &defaultaccess.Manager{
		Store: c.Store, Observer: c.Unlisted, Access: reader.Access, Exists: health.checkServiceExists,
		Sinks: func() ([]authz.Use, error) { return sinkUses(c.Sinks) },
	}
	a.Overrides = overrides.New(c.Store, reader, c.Discovery)
	a.alerts = alerting.API{Manager: c.Alerts, CheckService: health.checkServiceExists}
	if c.AuditLog == nil {
		c.AuditLog = auditlog.New(auditlog.Config{Store: c.Store, Bucket: c.Bucket, Recorder: c.Audit})
	}
	a.auditor, a.audit = Auditor{c.Audit, c.Store}, &auditAPI{log: c.AuditLog}
	a.services = &serviceAPI{
		store: c.Store, state: reader, writer: writer, artifacts: a.Artifacts, secrets: c.Secrets,
		gateways: c.Gateways, logs: c.Logs, leader: c.Leader, discovery: c.Discovery,
		views: c.Views, health: health, access: access, sinks: c.Sinks, defaults: a.DefaultAccess,
		alerts: c.Alerts, failover: failover, diagnostics: c.Diagnostics, cachedServices: c.CachedServices,
	}
	a.jobs = &jobAPI{jobs: c.Jobs, writer: writer, secrets: c.Secrets, logs: c.Logs}
	a.secrets = &secretAPI{secrets: c.Secrets, log: a.log}
	a.queues = &queueAPI{queues: c.Queues, log: a.log}
	a.admin = &adminAPI{
		store: c.Store, state: reader, gateways: c.Gateways, leader: c.Leader,
		views: c.Views, enrollment: a.Enrollment, version: c.Version, region: c.Region, loadBalancerURL: c.GatewayURL,
	}
	a.discovery = &discoveryAPI{
		store: c.Store, state: reader, gateways: c.Gateways, leader: c.Leader,
		discovery: c.Discovery, views: c.Views, health: health,
		settings: stored, bucket: c.Bucket,
		diagnostics: c.Diagnostics, drills: c.Drills,
	}
	a.Kinds = &resource.Registry{DB: c.Store, Keyring: c.Keyring}
	a.resources = &resourceAPI{
		registry: a.Kinds, db: c.Store, authorizer: a.authorizer, auditor: a.auditor, services: a.services, jobs: a.jobs, secrets: a.secrets,
	}
	resource.Register(a.Kinds, ownership.KindSettings, &serviceSettings{
		db: c.Store, state: reader, writer: writer, settings: stored, sources: c.Sources,
		discovery: c.Discovery, views: c.Views, access: access, failover: failover,
	})
	resource.Register(a.Kinds, taskqueue.KindResource, a.Queues)
	resource.Register(a.Kinds, defaultaccess.Kind, a.DefaultAccess)
	a.backups = c.Backups
	a.identity = &identityAPI{enrollment: a.Enrollment}
	a.Attestation = enrollment.NewAttestor(a.Enrollment, c.SourceSpec)
	a.Users = users.New(c.Store, c.CA, a.log)
	a.users = users.API{Users: a.Users, URL: "https://" + c.Address, ConsoleLink: c.ConsoleLink}
	a.Users.Register(a.Kinds, a.users.URL)
	resource.Register(a.Kinds, enrollment.KindBinding, a.Attestation)
	a.Workloads = &WorkloadAPI{sources: c.Sources}
	a.Registry = &RegistryAPI{store: c.Store, registry: c.Registry, challenges: challenges}
	a.Resolver = &ResolveAPI{views: c.Views, health: health, onDenied: c.OnDenied, unlisted: c.Unlisted, allowedCallers: c.AllowedCallers}
	return a
}

// Handler serves the services that [New] assembles and those of features, all behind the same gate and
// interceptors. The caller must wrap it in an rpcauth.Limiter and an rpcauth.Guard.
func (a *API) Handler(features ...leader.RPCServer) http.Handler {
	mux := http.NewServeMux()
	opts := []connect.HandlerOption{newGate(a.auditor).options(), connect.WithInterceptors(a.auditor, interceptor{log: a.log, db: a.db, leader: a.admin.leader}, a.authorizer)}
	mux.Handle(fairleadv1connect.NewServiceAPIServiceHandler(a.services, opts...))
	mux.Handle(fairleadv1connect.NewResourceServiceHandler(a.resources, opts...))
	mux.Handle(fairleadv1connect.NewJobAPIServiceHandler(a.jobs, opts...))
	mux.Handle(fairleadv1connect.NewSecretAPIServiceHandler(a.secrets, opts...))
	mux.Handle(fairleadv1connect.NewQueueAPIServiceHandler(a.queues, opts...))
	mux.Handle(fairleadv1connect.NewAdminAPIServiceHandler(a.admin, opts...))
	mux.Handle(fairleadv1connect.NewDiscoveryAPIServiceHandler(a.discovery, opts...))
	mux.Handle(fairleadv1connect.NewOverrideAPIServiceHandler(a.Overrides, opts...))
	mux.Handle(fairleadv1connect.NewAuditAPIServiceHandler(a.audit, opts...))
	mux.Handle(fairleadv1connect.NewAlertAPIServiceHandler(a.alerts, opts...))
	mux.Handle(fairleadv1connect.NewRegistryServiceHandler(a.Registry, opts...))
	mux.Handle(fairleadv1connect.NewResolveServiceHandler(a.Resolver, opts...))
	mux.Handle(fairleadv1connect.NewIdentityServiceHandler(identityConnect{a.identity}, opts...))
	if a.backups != nil {
		mux.Handle(fairleadv1connect.NewBackupAPIServiceHandler(backupAPI{a.backups}, append(opts, connect.WithCompressMinBytes(2*backupMessageBytes))...))
	}
	mux.Handle(fairleadv1connect.NewAttestationServiceHandler(a.Attestation, opts...))
	mux.Handle(fairleadv1connect.NewUserAPIServiceHandler(a.users, opts...))
	mux.Handle(fairleadv1connect.NewLoginServiceHandler(a.users, opts...))
	mux.Handle(fairleadv1connect.NewWorkloadServiceHandler(a.Workloads, opts...))
	for _, f := range features {
		mux.Handle(f.Routes(opts...))
	}
	return rejectUnknownMethods(mux)
}

// Register adds the services that nodes and applications call over gRPC. s must use [ConvertErrors].
func (a *API) Register(s grpc.ServiceRegistrar) {
	fairleadv1.RegisterIdentityServiceServer(s, a.identity)
	fairleadv1.RegisterRegistryServiceServer(s, a.Registry)
	fairleadv1.RegisterResolveServiceServer(s, a.Resolver)
	fairleadv1.RegisterWorkloadServiceServer(s, a.Workloads)
}
