// Package lease is the source of instances that register themselves, or that an agent registers, under a
// lease. They are grouped by the identity that registered them.
package lease

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/view"
)

// Leases age in ticks, which the leader counts once per second, so they do not expire while there is
// no leader or the leader is stalled.
const (
	// TTLTicks is how long a lease lasts without renewal.
	TTLTicks = 30
	// TTL is TTLTicks as clients see it.
	TTL = TTLTicks * time.Second
	// GraceTicks is how long an expired lease can be renewed before its instance is removed.
	GraceTicks = 60
	// massGraceTicks applies when most leases of a service have expired, which suggests a network
	// fault and not stopped instances.
	massGraceTicks = 3600
	drainTicks     = 2 // from deregistration to removal
	// maxExtensionTicks is how long an instance that keeps serving outlasts the agent that registered it.
	maxExtensionTicks = 24 * 3600
)

var errNotRunning = errcode.New(errcode.Unavailable, "retry in a few seconds",
	"registration is unavailable: this server is not the leader or is still starting")

// Registration is a request to register an instance.
type Registration struct {
	Service, Address, Zone, Revision string
	Registrant                       string // the registering identity; only it may renew the lease
	AllowedService                   string // the only service that the identity may register; empty allows any
	Protocol                         view.Protocol
	Metadata                         view.EncodedMetadata
	FollowReadiness                  bool
	// Listed is set if the service lists sources. The caller must then have applied [CheckSources].
	Listed bool
}

// Config configures a Source. All fields are optional.
type Config struct {
	// CheckPort opens and closes a TCP connection to the address of an expired lease. If it is
	// nil, expired leases are removed only by age.
	CheckPort func(ctx context.Context, address string) error
	// Revoked reports whether a registrant's identity is revoked. It must not block.
	Revoked func(registrant string) bool
	// HasOtherOwner reports whether a name belongs to a deployed or discovered service. It must not block.
	HasOtherOwner func(service string) bool
	Logger        *slog.Logger
	Metrics       *prometheus.Registry
}

// Source tracks instances that register themselves and renew a lease. It accepts requests while Run
// is active, and is safe for concurrent use.
type Source struct {
	cfg          Config
	removedTotal prometheus.Counter // expired leases removed because their port was closed
	extended     prometheus.Gauge

	mu        sync.Mutex
	sink      source.Sink       // nil unless this replica leads
	tick      int64             // advances once per second
	leases    map[string]*lease // by instance ID
	byAddress map[string][]*lease
}

// lease is a registration that must be renewed. The instance may still be serving after the lease
// expires, so its port is checked before it is removed.
type lease struct {
	registry.Instance
	renewedTick int64 // when the lease was last renewed
	pending     bool  // not on disk yet
	refusals    int   // consecutive refused port checks since it expired

	admittedTick int64                // when it was created or last changed
	checked      *source.Declarations // the latest that admit it

	byAgent bool
	// extendedTicks counts the ticks by which it has outlasted its TTL because its instance serves, and
	// ignoredTicks those of them in which its agent was renewing other leases.
	extendedTicks, ignoredTicks int
}

// lapsed reports whether the registrant has stopped renewing the lease.
func (l *lease) lapsed() bool { return l.Expired || l.extendedTicks > 0 }

// New returns a Source that rejects registrations until Run is called.
func New(cfg Config) *Source {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	s := &Source{cfg: cfg, removedTotal: prometheus.NewCounter(prometheus.CounterOpts{
		Name: "fairlead_discovery_refused_leases_removed_total",
		Help: "Expired leases removed because their ports refused connections.",
	}), extended: prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "fairlead_discovery_extended_leases",
		Help: "Instances that stay in rotation because they serve, although their agents have stopped renewing their leases.",
	})}
	if cfg.Revoked == nil {
		s.cfg.Revoked = func(string) bool { return false }
	}
	if cfg.HasOtherOwner == nil {
		s.cfg.HasOtherOwner = func(string) bool { return false }
	}
	if cfg.Metrics != nil {
		cfg.Metrics.MustRegister(s.removedTotal, s.extended)
	}
	return s
}

func (*Source) Name() registry.Source { return registry.Lease }

// Traits declares that this source's instances register themselves and renew a lease.
func (*Source) Traits() source.Traits {
	return source.Traits{LeaseBased: true, MaxLag: TTL + time.Second}
}

// Run accepts registrations and renewals until ctx ends. Existing leases start with a full TTL.
func (s *Source) Run(ctx context.Context, sink source.Sink) {
	s.mu.Lock()
	s.sink, s.leases, s.byAddress = sink, map[string]*lease{}, map[string][]*lease{}
	for _, x := range sink.Instances() {
		s.add(&lease{Instance: x.WithGroup(""), renewedTick: s.tick + 1, admittedTick: s.tick - 1})
	}
	s.mu.Unlock()
	sink.Start(s.expireLeases)
	s.checkPorts(ctx)
	<-ctx.Done()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sink, s.leases, s.byAddress = nil, nil, nil
	s.extended.Set(0)
}

func (s *Source) add(l *lease) {
	l.byAgent = agentName(l.Scope) != ""
	s.leases[l.ID], s.byAddress[l.Address] = l, append(s.byAddress[l.Address], l)
}

func (s *Source) remove(l *lease) {
	if s.leases[l.ID] != l { // it is from an earlier term
		return
	}
	delete(s.leases, l.ID)
	s.byAddress[l.Address] = slices.DeleteFunc(s.byAddress[l.Address], func(x *lease) bool { return x == l })
	if len(s.byAddress[l.Address]) == 0 {
		delete(s.byAddress, l.Address)
	}
}

// Resume renews the lease that the registrant holds for the same registration, and returns its instance ID,
// or "" if there is none. It needs no new proof of the address, because [Source.Renew] needs none either.
func (s *Source) Resume(r Registration) (id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := s.heldAt(r)
	if l == nil || l.Zone != r.Zone || l.Revision != r.Revision || l.Protocol != r.Protocol || l.Metadata != r.Metadata ||
		l.FollowReadiness != r.FollowReadiness {
		return ""
	}
	s.renew(l)
	return l.ID
}

// isHeldAt reports whether l is the registrant's lease on the service and address of r.
func (l *lease) isHeldAt(r Registration) bool {
	return l.Scope == r.Registrant && l.Service == r.Service && l.Address == r.Address && !l.pending && !l.Terminating
}

func (s *Source) heldAt(r Registration) *lease {
	for _, l := range s.byAddress[r.Address] {
		if l.isHeldAt(r) {
			return l
		}
	}
	return nil
}

// Register adds an instance whose address has been verified. On success the instance is on disk, and
// replaces the registrant's earlier one at the address, and any there whose lease has lapsed.
//
// If only the earlier instance's description changes, it keeps its ID and its place in rotation. For an
// agent that includes the zone and revision. Such a change is stored in the background.
func (s *Source) Register(ctx context.Context, r Registration) (id string, err error) {
	l, sink, err := s.reserve(r)
	if err != nil {
		return "", err
	} else if sink == nil {
		return l.ID, nil
	}
	err = sink.Create(ctx, l.Instance)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		s.remove(l)
		return "", err
	}
	for _, old := range s.byAddress[r.Address] {
		if old.ID != l.ID && (old.isHeldAt(r) || old.Scope != r.Registrant && old.lapsed() && !old.Terminating) {
			s.terminate(old)
		}
	}
	l.pending = false
	s.cfg.Logger.Info("registered an instance",
		"service", r.Service, "instance", l.ID, "address", r.Address, "registrant", r.Registrant)
	return l.ID, nil
}

// reserve adds a pending lease, which blocks concurrent registrations of the same address. If it changes an
// existing lease instead, the sink is nil.
func (s *Source) reserve(r Registration) (*lease, source.Sink, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.admit(r); err != nil {
		return nil, nil, err
	}
	if l := s.heldAt(r); l != nil && (l.byAgent || l.Zone == r.Zone && l.Revision == r.Revision) {
		l.Zone, l.Revision, l.Protocol, l.Metadata, l.FollowReadiness = r.Zone, r.Revision, r.Protocol, r.Metadata, r.FollowReadiness
		l.admittedTick, l.checked = s.tick, nil
		s.renew(l)
		s.reportToSink(l)
		return l, nil, nil
	}
	l := &lease{renewedTick: s.tick, admittedTick: s.tick, pending: true, Instance: registry.Instance{
		ID: ulid.Make().String(), Service: r.Service, Revision: r.Revision, Zone: r.Zone,
		Address: r.Address, Scope: r.Registrant, Listening: true, Protocol: r.Protocol, Metadata: r.Metadata, FollowReadiness: r.FollowReadiness,
	}}
	s.add(l)
	return l, s.sink, nil
}

// ownedLease returns an instance's lease, or an error if registrant does not hold it.
func (s *Source) ownedLease(registrant, id string) (*lease, error) {
	l := s.leases[id]
	switch {
	case s.sink == nil:
		return nil, errNotRunning
	case l == nil || l.pending:
		return nil, errcode.New(errcode.NotFound, "register it again", "instance %q has no lease", id)
	case l.Scope != registrant:
		s.sink.CountUnauthorized()
		return nil, errcode.New(errcode.Forbidden, "", "instance %s was registered by another identity", id)
	}
	return l, nil
}

// ServiceOf returns the service of an instance's lease, or "" if there is no such lease.
func (s *Source) ServiceOf(id string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if l := s.leases[id]; l != nil {
		return l.Service
	}
	return ""
}

// Renew restarts a lease's TTL and submits the instance's self-report.
func (s *Source) Renew(registrant, id string, report fleet.SelfReport) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	l, err := s.ownedLease(registrant, id)
	if err != nil {
		return err
	}
	if l.Terminating {
		return errcode.New(errcode.NotFound, "register it again", "the lease of instance %s has ended", id)
	}
	s.sink.ReportReadiness(registrant, id, source.Readiness{State: fleet.InstanceLive, SelfReport: report})
	s.renew(l)
	return nil
}

func (s *Source) renew(l *lease) {
	l.renewedTick, l.extendedTicks, l.ignoredTicks = s.tick, 0, 0
	if l.Expired {
		l.Expired, l.refusals = false, 0
		s.reportToSink(l)
	}
}

// Deregister starts the planned removal of an instance. id may also be SERVICE/ADDRESS, for a registrant
// that has not received the response to its registration.
func (s *Source) Deregister(registrant, id string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	service, address, _ := strings.Cut(id, "/")
	if l := s.heldAt(Registration{Service: service, Address: address, Registrant: registrant}); l != nil {
		id = l.ID
	}
	l, err := s.ownedLease(registrant, id)
	if err != nil {
		return err
	}
	s.terminate(l)
	return nil
}

func (s *Source) terminate(l *lease) {
	l.Terminating, l.renewedTick = true, s.tick
	s.reportToSink(l)
}

// reportToSink sends the lease's instance to discovery. It drops the lease if the instance is gone.
func (s *Source) reportToSink(l *lease) {
	if l.Gone {
		s.remove(l)
	}
	s.sink.Update(source.Event{
		Instance: source.Instance{Instance: l.Instance}, Verified: l.refusals >= refusalsToRemove,
	})
}
