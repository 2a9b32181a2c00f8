// Package lease is the source of instances that register themselves and renew a lease. They are
// grouped by the identity that registered them.
package lease

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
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

	maxLeases = 5000 // per identity and service
)

var errNotRunning = errcode.New(errcode.Unavailable, "retry in a few seconds",
	"registration is unavailable: this server is not the leader or is still starting")

// Registration is a request to register an instance.
type Registration struct {
	Service, Address, Zone, Revision string
	Registrant                       string // the registering identity; only it may renew the lease
	AllowedService                   string // the only service that the identity may register; empty allows any
}

// Config configures a Source. All fields are optional.
type Config struct {
	// CheckPort opens and closes a TCP connection to the address of an expired lease. If it is
	// nil, expired leases are removed only by age.
	CheckPort func(ctx context.Context, address string) error
	Logger    *slog.Logger
	Metrics   *prometheus.Registry
}

// Source tracks instances that register themselves and renew a lease. It accepts requests while Run
// is active, and is safe for concurrent use.
type Source struct {
	cfg          Config
	removedTotal prometheus.Counter // expired leases removed because their port was closed

	mu     sync.Mutex
	sink   source.Sink       // nil unless this replica leads
	tick   int64             // advances once per second
	leases map[string]*lease // by instance ID
}

// lease is a registration that must be renewed. The instance may still be serving after the lease
// expires, so its port is checked before it is removed.
type lease struct {
	registry.Instance
	renewedTick int64 // when the lease was last renewed
	pending     bool  // not on disk yet
	refusals    int   // consecutive refused port checks since it expired
}

// New returns a Source that rejects registrations until Run is called.
func New(cfg Config) *Source {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	s := &Source{cfg: cfg, removedTotal: prometheus.NewCounter(prometheus.CounterOpts{
		Name: "fairlead_discovery_refused_leases_removed_total",
		Help: "Expired leases removed because their ports refused connections.",
	})}
	if cfg.Metrics != nil {
		cfg.Metrics.MustRegister(s.removedTotal)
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
	s.sink, s.leases = sink, map[string]*lease{}
	for _, x := range sink.Instances() {
		s.leases[x.ID] = &lease{Instance: x.WithGroup(""), renewedTick: s.tick + 1}
	}
	s.mu.Unlock()
	sink.Start(s.expireLeases)
	s.checkPorts(ctx)
	<-ctx.Done()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sink, s.leases = nil, nil
}

// CheckRegistration returns an error if the identity may not register the service or the address.
func (s *Source) CheckRegistration(r Registration) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.authorize(r); err != nil {
		return err
	}
	return s.sink.Conflict(r.Address)
}

func (s *Source) authorize(r Registration) error {
	if s.sink == nil {
		return errNotRunning
	}
	if r.AllowedService == "" || r.AllowedService == r.Service {
		return nil
	}
	s.sink.CountUnauthorized()
	return errcode.New(errcode.Forbidden, "use an operator identity to register other services",
		"%s may register instances of service %s only, not of %s", r.Registrant, r.AllowedService, r.Service)
}

// Resume renews the lease that the registrant holds for the same registration, and returns its instance ID,
// or "" if there is none. It needs no new proof of the address, because [Source.Renew] needs none either.
func (s *Source) Resume(r Registration) (id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.leases {
		if l.isHeldAt(r) && l.Zone == r.Zone && l.Revision == r.Revision {
			s.renew(l)
			return l.ID
		}
	}
	return ""
}

// isHeldAt reports whether l is the registrant's lease on the service and address of r.
func (l *lease) isHeldAt(r Registration) bool {
	return l.Scope == r.Registrant && l.Service == r.Service && l.Address == r.Address && !l.pending && !l.Terminating
}

// Register adds an instance whose address has been verified. On success the instance is on disk, and
// replaces the registrant's earlier one at the address.
func (s *Source) Register(ctx context.Context, r Registration) (id string, err error) {
	l, sink, err := s.reserve(r)
	if err != nil {
		return "", err
	}
	err = sink.Create(ctx, l.Instance)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		if s.leases[l.ID] == l { // a new term may have loaded it despite the error
			delete(s.leases, l.ID)
		}
		return "", err
	}
	for _, old := range s.leases {
		if old.isHeldAt(r) && old.ID != l.ID {
			s.terminate(old)
		}
	}
	l.pending = false
	s.cfg.Logger.Info("registered an instance",
		"service", l.Service, "instance", l.ID, "address", l.Address, "registrant", r.Registrant)
	return l.ID, nil
}

// reserve adds a pending lease, which blocks concurrent registrations of the same address.
func (s *Source) reserve(r Registration) (*lease, source.Sink, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.authorize(r); err != nil {
		return nil, nil, err
	}
	count := 0
	for _, l := range s.leases {
		switch {
		case l.Service != r.Service:
		case l.Address == r.Address && !l.Terminating && !l.Expired && !l.isHeldAt(r):
			return nil, nil, errcode.New(errcode.Exists, "deregister it first, or let its lease expire",
				"address %s is registered as instance %s of service %s", r.Address, l.ID, r.Service)
		case l.Scope == r.Registrant:
			count++
		}
	}
	if count >= maxLeases {
		return nil, nil, errcode.New(errcode.Invalid, "",
			"%s has reached the limit of %d leases for service %s", r.Registrant, maxLeases, r.Service)
	}
	l := &lease{renewedTick: s.tick, pending: true, Instance: registry.Instance{
		ID: ulid.Make().String(), Service: r.Service, Revision: r.Revision, Zone: r.Zone,
		Address: r.Address, Scope: r.Registrant, Listening: true,
	}}
	s.leases[l.ID] = l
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
	s.sink.ReportReadiness(registrant, id, source.Readiness{State: fleet.InstanceLive, SelfReport: report})
	s.renew(l)
	return nil
}

func (s *Source) renew(l *lease) {
	l.renewedTick = s.tick
	if l.Expired {
		l.Expired, l.refusals = false, 0
		s.reportToSink(l)
	}
}

// Deregister starts the planned removal of an instance.
func (s *Source) Deregister(registrant, id string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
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
		delete(s.leases, l.ID)
	}
	s.sink.Update(source.Event{
		Instance: source.Instance{Instance: l.Instance}, Verified: l.refusals >= refusalsToRemove,
	})
}
