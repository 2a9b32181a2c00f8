package resolver

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/stream/cachefile"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/view"
)

// Resolution is a snapshot of the resolver's state for one service.
type Resolution struct {
	// View holds the service's endpoints, or is nil if Fallback is in use. It must not be modified.
	View *view.Service
	// Fallback lists the addresses from Config.Fallback while there is no view.
	Fallback []string
	// Source is where View came from: SourceDisk or SourceStream. It is empty if View is nil.
	Source string
	// Connected reports whether the control plane is connected. Age is the time since its last message.
	// Until a message arrives, Age is measured from the last write to the disk cache.
	Connected bool
	Age       time.Duration
	// DegradedZones lists the zones in which health is ignored because too few endpoints are healthy.
	DegradedZones []string
	// NackReason explains why the client did not apply the server's latest view as sent, or which of its
	// routing rules an adapter cannot apply. It is normally empty.
	NackReason string
	// Kept lists the IDs of the endpoints that the server removed, but that View keeps for that reason.
	// Their verdicts are out of date.
	Kept []string
	// RejectReason is set if the server rejected the subscription. LimitExceeded means that the cause
	// was a capacity limit, in which case the subscription is retried automatically.
	RejectReason  string
	LimitExceeded bool
	// Ejected lists the endpoints that this client avoids because their requests failed, sorted by ID.
	Ejected []EjectedEndpoint
	// Penalized lists the endpoints to which this client sends only a trickle of requests, sorted by ID.
	Penalized []PenalizedEndpoint
}

// Resolve returns the cached state of a service without waiting for the control plane. Any error is a
// [*PickError] that wraps [ErrNotSubscribed] or [ErrNoView].
func (r *Resolver) Resolve(service string) (Resolution, error) {
	p := (*r.balancers.Load())[service]
	if p == nil {
		return Resolution{}, &PickError{service, ErrNotSubscribed}
	}
	out := Resolution{Ejected: p.ejectedEndpoints(), Penalized: p.penalizedEndpoints()}
	var status viewclient.ViewStatus
	status, out.Age, out.Connected = r.viewClient.ServiceStatus(service)
	out.RejectReason, out.LimitExceeded = status.RejectReason, status.LimitExceeded
	switch out.View, out.Fallback = p.current(); {
	case out.View != nil:
		out.Source, out.NackReason, out.DegradedZones = status.Source, status.NackReason, degradedZones(out.View)
		if out.NackReason != "" {
			out.Kept = r.viewClient.KeptEndpoints(service)
		}
	case out.Fallback == nil:
		return Resolution{}, p.errs.noView
	}
	return out, nil
}

// Status is a snapshot of a resolver's connection, subscriptions and counters.
type Status struct {
	// Connected reports whether the resolver is connected to the control plane at address Server. Age
	// is the time since the control plane's last message; see [Resolution].
	Connected bool
	Server    string
	Age       time.Duration
	// Identity is the client's SPIFFE ID, such as spiffe://fairlead/caller/batch. It and IdentityExpiry
	// are zero with custom credentials, or until a certificate is available.
	Identity       string
	IdentityExpiry time.Time
	// Revoked is set if a server has refused the identity as revoked. Views are then no longer updated.
	Revoked bool
	// Services is sorted by name.
	Services []ServiceStatus
	// RejectedViews counts updates that were outdated or inconsistent with the cached view.
	RejectedViews uint64
	// Reported and Dropped count the per-endpoint, per-second request summaries sent and lost.
	Reported, Dropped uint64
	// DroppedEvents counts events dropped because Config.Observer was too slow.
	DroppedEvents uint64
	// PersistError is set while views cannot be written to disk.
	PersistError string
	// Panics counts recovered panics. LastPanic describes the latest, with its stack trace.
	Panics    uint64
	LastPanic string
	// Warnings lists recent messages for the operator, oldest first.
	Warnings []string
}

// Where a service's endpoint list came from: nowhere yet, the disk cache, or the control plane.
const (
	SourceNone   = cachefile.SourceNone
	SourceDisk   = cachefile.SourceDisk
	SourceStream = cachefile.SourceStream
)

// ViewStatus describes the resolver's cached copy of one service's view.
type ViewStatus struct {
	Service string
	// Version is the version received from the server, and PersistedVersion the one on disk. Each is
	// zero if there is none.
	Version, PersistedVersion view.Version
	// Source is SourceDisk, SourceStream, or SourceNone if there is no view.
	Source string
	// NackReason explains why the view in use differs from the one received, if it does.
	NackReason string
	// RejectReason is set if the server rejected the subscription.
	RejectReason string
	// LimitExceeded means that the rejection was caused by a capacity limit rather than the service's
	// policy. The subscription is retried automatically.
	LimitExceeded bool
	// Concealed means that the region denies by default, so the rejection does not imply that the
	// service exists.
	Concealed bool
}

// ServiceStatus describes one subscribed service.
type ServiceStatus struct {
	ViewStatus
	// Endpoints is the number of endpoints in rotation, or of fallback addresses if Fallback is set.
	Endpoints     int
	Fallback      bool
	DegradedZones []string
	Ejected       []EjectedEndpoint
	Penalized     []PenalizedEndpoint
	// Ejections and Penalties count those that began since the subscription started.
	Ejections, Penalties uint64
}

// Status returns the resolver's current status.
func (r *Resolver) Status() Status {
	v := r.viewClient.Status()
	s := Status{
		Connected: v.Connected, Revoked: v.Revoked, Server: v.Server, Age: v.Age, RejectedViews: v.RejectedViews, DroppedEvents: r.droppedEvents.Load(),
		PersistError: v.PersistError, Warnings: v.Warnings, Panics: r.viewClient.Panics.Count(), LastPanic: r.viewClient.Panics.Last(),
	}
	s.Reported, s.Dropped = r.outcomes.Counts()
	if r.identity != nil {
		s.Identity, s.IdentityExpiry = r.identity.ID(), r.identity.NotAfter()
	}
	balancers := *r.balancers.Load()
	for _, vs := range v.Views {
		if p := balancers[vs.Service]; p != nil {
			s.Services = append(s.Services, p.status(ViewStatus(vs)))
		}
	}
	return s
}

func (sb *serviceBalancer) status(v ViewStatus) ServiceStatus {
	s := ServiceStatus{ViewStatus: v, Ejected: sb.ejectedEndpoints(), Ejections: sb.ejections.Load()}
	s.Penalized, s.Penalties = sb.penalizedEndpoints(), sb.detector.Penalties()
	if current, fallback := sb.current(); current != nil {
		s.Endpoints, s.DegradedZones = current.InRotation(), degradedZones(current)
	} else {
		s.Endpoints, s.Fallback = len(fallback), fallback != nil
	}
	return s
}

// Changed returns a channel that is closed at the next change to any view or to the control-plane
// connection.
func (r *Resolver) Changed() <-chan struct{} { return r.viewClient.Changed() }

// PersistedServices returns the services whose endpoints are cached on disk, including those that
// only an earlier run subscribed to.
func (r *Resolver) PersistedServices() []string {
	var out []string
	for _, v := range r.viewClient.Status().Views {
		if !v.PersistedVersion.IsZero() {
			out = append(out, v.Service)
		}
	}
	return out
}

// Watch calls f with each subscribed service's current view before it returns, and then with each new
// view until cancel is called. Calls are sequential and may repeat a view. f must not modify it.
//
// A slow f misses intermediate views but does not delay [Resolver.Pick]. It does delay deploys: the
// control plane waits for f to process an instance's removal before it stops the instance.
func (r *Resolver) Watch(f func(*view.Service)) (cancel func()) { return r.viewClient.OnChange(f) }
