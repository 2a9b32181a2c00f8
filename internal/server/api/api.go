// Package api serves the operator, registry and identity APIs over Connect, gRPC and JSON. Each
// service has one handler type, in the files named after it. Handlers translate and authorize; the
// rules are in the packages that [New] connects them to.
package api

import (
	"cmp"
	"context"
	"log/slog"
	"net/http"
	"net/netip"
	"time"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/deploy/artifact"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/probe/scheduler"
	"github.com/fairlead-platform/fairlead/internal/discovery/settings"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease/challenge"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/slo"
	"github.com/fairlead-platform/fairlead/internal/platform/bucket"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/server/enrollment"
	"github.com/fairlead-platform/fairlead/view"
)

// Logs tells what instances wrote.
type Logs interface {
	// Logs hands lines to emit until they end, or, when followed, until ctx
	// does. It returns emit's error, or why the lines cannot be had.
	Logs(ctx context.Context, q service.LogQuery, emit func([]service.LogLine) error) error
}

// Leader tells of the control role, and takes what only it may do.
type Leader interface {
	Leading() bool
	Epoch() view.Epoch
	// Alerts returns the alerts that concern the whole cluster.
	Alerts() []alert.Alert
	ServiceAlerts(service string) []alert.Alert
	// RetryAt is when a saga that waits is tried again, by the leader's own
	// clock, which began anew with it; zero where it waits for nothing.
	RetryAt(saga string) time.Time
	// AssessHosts sets Gone, Load and Poor to the values that the controller uses for placement.
	AssessHosts(*service.World)
	// Stops of a service that wait for callers.
	Stops(service string) []service.StopWait
	// RetireGateway ends the membership of a gateway and commits the writes atomically with that.
	RetireGateway(ctx context.Context, name string, with ...store.Write) error
	// RetireHost ends the membership of a host and commits the writes atomically with that.
	RetireHost(ctx context.Context, name string, with ...store.Write) error
	// DrainHost says whether anything is to run on a host.
	DrainHost(ctx context.Context, name string, drain bool) error
}

// Config holds the dependencies of the API. They are required unless noted otherwise.
type Config struct {
	Store     store.Store
	Bucket    bucket.Bucket
	Hosts     state.Hosts
	Gateways  state.Gateways
	Logs      Logs
	Leader    Leader
	Authority enrollment.Authority
	// Discovery tells what is believed of instances.
	Discovery Discovery
	// Views tells who picks by which view.
	Views Views
	// Refusals is this server's copy of the revocation list. The default is not persisted.
	Refusals *identity.Refusals
	// Drills exercises what is claimed; nil makes none.
	Drills Drills
	// Refused is told of each question that a service's policy forbids; nil
	// need not know.
	Refused func(err error)
	// Runtime compares authorities and registry.
	Runtime Runtime
	// Registry takes registrations.
	Registry Registry
	// AllowLoopback lets workloads register loopback addresses, which operators always may. Set it
	// only if the API is unreachable from other machines.
	AllowLoopback bool
	// IsOwnAddress reports whether this process listens on an address. It may be nil.
	IsOwnAddress func(netip.AddrPort) bool
	// Version of the program, for GetInfo.
	Version string
	// MaxArtifact bounds an uploaded file, in bytes; zero means 4 GiB.
	MaxArtifact int64
	// MaxArtifacts is how many bytes all artifacts may take before those that
	// nothing names are collected early; zero means without a bound.
	MaxArtifacts int64
	Log          *slog.Logger // discarded when nil
}

// principal returns the authenticated name to record as the author of a change.
func principal(ctx context.Context) string { return identity.PeerFromContext(ctx).ID.Name }

// Discovery tells what is believed of instances; *discovery.Plane is one.
type Discovery interface {
	// Standings are a service's instances; false says that nothing is known yet.
	Standings(service string) ([]engine.Standing, bool)
	// Misfits of a service's capability profile: what is found, and what to do.
	Misfits(service string) []engine.Misfit
	// Probers are those who look at instances, and how many instances nobody
	// looks at; false says that nothing is known yet.
	Probers() (all []scheduler.ProberState, unlooked int, observing bool)
	// Guards of a service that have tripped.
	Guards(service string) []engine.GuardState
	// Decide takes a person's decision about a guard that waits for one, of one
	// group and zone or of all, and says what was decided.
	Decide(ctx context.Context, service string, d engine.GuardDecision) ([]engine.GuardState, error)
}

// Views tells who picks by which view.
type Views interface {
	// Published is the version of a service's newest view; zero is none.
	Published(service string) view.Version
	// Newest is a service's newest view, and since when it is; nil is none.
	Newest(service string) (v *view.Service, age time.Duration)
	Holders(service string) []routing.ViewHolder
	Subscribers() []routing.Subscriber
	// MayPick are the callers who may still pick an instance.
	MayPick(service string, instances []string) routing.Pickers
	// Holding says who holds a service's view, relays' subscribers included.
	Holding(ctx context.Context, service string, most int) routing.Holding
	// Refused are how many callers its policy refuses that may still pick by the view
	// that they held before.
	Refused(service string) int
	// Propagation says how soon its versions were acknowledged; false: none are
	// published here.
	Propagation(service string) (slo.Report, bool)
	// Sheds says for how long what takes no traffic from trouble waits, where
	// that is longer than it should, and why.
	Sheds() (window time.Duration, why string)
}

// Runtime tells what the authorities on instances say beside the registry;
// *discovery.Plane is one.
type Runtime interface {
	Runtime() (sources []inventory.SourceState, differences []inventory.Difference, observing bool)
	// Try folds a proposed contract over what is retained of a service's evidence.
	Try(ctx context.Context, service string, c eligibility.Contract, since time.Duration) (engine.Trial, error)
}

// API holds one handler per service, and the components that the daemon also calls directly.
type API struct {
	Artifacts  *artifact.Store
	Enrollment *enrollment.Service
	Registry   *RegistryAPI
	Resolver   *ResolveAPI

	services  *serviceAPI
	admin     *adminAPI
	discovery *discoveryAPI
	identity  *identityAPI
	log       *slog.Logger
}

// New builds the handlers.
func New(c Config) *API {
	c.Refusals = cmp.Or(c.Refusals, &identity.Refusals{})
	if c.Refused == nil {
		c.Refused = func(error) {}
	}
	a := &API{log: cmp.Or(c.Log, slog.New(slog.DiscardHandler))}
	reader := &state.Reader{
		Store: c.Store, Hosts: c.Hosts, Gateways: c.Gateways, Refusals: c.Refusals,
		MayPick: c.Views.MayPick, AssessHosts: c.Leader.AssessHosts,
	}
	a.Artifacts = &artifact.Store{
		Records: c.Store, Bucket: c.Bucket, Now: time.Now,
		MaxSize: cmp.Or(c.MaxArtifact, 4<<30), MaxTotal: c.MaxArtifacts,
	}
	a.Enrollment = &enrollment.Service{
		Store: c.Store, Authority: c.Authority, Refusals: c.Refusals, Now: time.Now, Log: a.log,
		CheckAssigned: reader.CheckAssigned,
		Subscribed: func(role identity.Role, name string) bool {
			_, ok := subscribers(c.Views, role)[name]
			return ok
		},
	}
	writer := &desired.Writer{Store: c.Store, State: reader, Artifacts: a.Artifacts}
	challenges := &challenge.Verifier{AllowLoopback: c.AllowLoopback, IsOwnAddress: c.IsOwnAddress, Log: a.log}
	health := &healthReader{state: reader, leader: c.Leader, discovery: c.Discovery}

	a.services = &serviceAPI{
		store: c.Store, state: reader, writer: writer, artifacts: a.Artifacts,
		gateways: c.Gateways, logs: c.Logs, leader: c.Leader, discovery: c.Discovery,
		views: c.Views, health: health,
	}
	a.admin = &adminAPI{
		store: c.Store, state: reader, gateways: c.Gateways, leader: c.Leader,
		views: c.Views, enrollment: a.Enrollment, version: c.Version,
	}
	a.discovery = &discoveryAPI{
		store: c.Store, state: reader, gateways: c.Gateways, leader: c.Leader,
		discovery: c.Discovery, views: c.Views, health: health,
		settings: &settings.Store{Records: c.Store, Bucket: c.Bucket}, bucket: c.Bucket,
		runtime: c.Runtime, drills: c.Drills,
	}
	a.identity = &identityAPI{enrollment: a.Enrollment}
	a.Registry = &RegistryAPI{store: c.Store, registry: c.Registry, challenges: challenges}
	a.Resolver = &ResolveAPI{views: c.Views, health: health, refused: c.Refused}
	return a
}

// Handler serves all services. The caller must wrap it in authentication and access control.
func (a *API) Handler() http.Handler {
	mux := http.NewServeMux()
	opts := []connect.HandlerOption{
		connect.WithInterceptors(faults{log: a.log}),
		connect.WithReadMaxBytes(8 << 20),
		connect.WithCodec(strictJSON{"json"}),
		connect.WithCodec(strictJSON{"json; charset=utf-8"}),
	}
	mux.Handle(fairleadv1connect.NewServiceAPIServiceHandler(a.services, opts...))
	mux.Handle(fairleadv1connect.NewAdminAPIServiceHandler(a.admin, opts...))
	mux.Handle(fairleadv1connect.NewDiscoveryAPIServiceHandler(a.discovery, opts...))
	mux.Handle(fairleadv1connect.NewRegistryServiceHandler(a.Registry, opts...))
	mux.Handle(fairleadv1connect.NewResolveServiceHandler(a.Resolver, opts...))
	mux.Handle(fairleadv1connect.NewIdentityServiceHandler(identityConnect{api: a.identity}, opts...))
	return onlyMethods(mux)
}

// IdentityServer returns the identity service for a grpc-go server.
func (a *API) IdentityServer() fairleadv1.IdentityServiceServer {
	return identityGRPC{api: a.identity}
}
