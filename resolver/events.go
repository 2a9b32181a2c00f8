package resolver

import (
	"context"

	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/view"
)

// EventKind is the type of an [Event].
type EventKind string

const (
	// Connected and Disconnected report the state of the connection to Event.Server.
	Connected    EventKind = viewclient.Connected
	Disconnected EventKind = viewclient.Disconnected
	// ViewApplied means that a new view (a service's endpoints, weights and health) is in use.
	ViewApplied EventKind = viewclient.ViewApplied
	// ViewRejected means that an update was rejected for Event.Reason. The cached view stays in use.
	ViewRejected EventKind = viewclient.ViewRejected
	// ViewGuarded means that an update would have left too few endpoints, so the client applied it but
	// kept using some of the previous ones.
	ViewGuarded EventKind = viewclient.ViewGuarded
	// SubscriptionRejected means that the server rejected the subscription to a service for
	// Event.Reason.
	SubscriptionRejected EventKind = viewclient.SubscriptionRejected
	// EndpointEjected and EndpointReturned mark the start and end of an [Ejection].
	EndpointEjected  EventKind = "endpoint ejected"
	EndpointReturned EventKind = "endpoint returned"
	// OutcomesDropped means that Event.Count per-endpoint request summaries could not be sent.
	OutcomesDropped EventKind = "outcomes dropped"
)

// Event is a notification passed to Config.Observer. Fields that do not apply to its Kind are zero.
type Event struct {
	Kind              EventKind
	Service, Instance string
	Route             string // set if an ejection applies only to the requests of this [Route]
	Version           view.Version
	Server            string // control-plane address
	Reason            string
	Count             int // for OutcomesDropped, how many request summaries were lost
}

// eventQueueSize limits the events waiting for the observer. Further events are dropped.
const eventQueueSize = 256

// emit queues e for the observer without blocking.
func (r *Resolver) emit(e Event) {
	if r.cfg.Observer == nil {
		return
	}
	select {
	case r.events <- e:
	default:
		r.droppedEvents.Add(1)
	}
}

// runObserver passes queued events to Config.Observer until ctx is done.
func (r *Resolver) runObserver(ctx context.Context) {
	for {
		select {
		case e := <-r.events:
			r.viewClient.Panics.Catch("calling the observer", func() { r.cfg.Observer(e) })
		case <-ctx.Done():
			return
		}
	}
}

// onClientEvent forwards an event from the control-plane client to Config.Observer.
func (r *Resolver) onClientEvent(e viewclient.Event) {
	r.emit(Event{Kind: EventKind(e.Kind), Service: e.Service, Version: e.Version, Server: e.Server, Reason: e.Reason})
}
