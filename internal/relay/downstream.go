package relay

import (
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
)

// NewHub returns the hub through which xDS and DNS clients use the relay's views. Unlike other
// subscribers, they get views to which the relay has applied the shrink cap. Call it at most once, before
// Run.
func (r *Relay) NewHub() *downstream.Hub {
	r.hub = downstream.New(downstream.Config{
		Views: &r.client.Watch, Status: r.client.ServiceStatus, Upstream: hubUpstream{r},
		OnUnlisted: r.client.RecordUnlisted, Log: r.cfg.Log,
	})
	return r.hub
}

// syncDownstream passes changes in the hub's clients to the server, which reports them with its own
// subscribers. It returns the number of those clients.
func (r *Relay) syncDownstream() int {
	if r.hub == nil {
		return 0
	}
	r.server.UpdateDownstream(r.hub.TakeUpdates(false, r.client.Epoch().Incarnation))
	return r.hub.NumClients()
}

// hubUpstream implements [downstream.Upstream].
type hubUpstream struct{ relay *Relay }

func (u hubUpstream) Retain(service string) error {
	r := u.relay
	r.mu.Lock()
	r.retained[service] = true
	r.mu.Unlock()
	if err := r.reserveService(service); err != nil {
		u.Release(service)
		return err
	}
	r.client.PublishCached(service)
	return nil
}

func (u hubUpstream) Release(service string) {
	r := u.relay
	r.mu.Lock()
	delete(r.retained, service)
	r.mu.Unlock()
	if !r.client.Has(service) && !r.server.HasSubscribers(service) {
		r.releaseService(service)
	}
}

// ClientsChanged does nothing, because the relay polls the hub before each report to the control plane.
func (hubUpstream) ClientsChanged() {}

func (u hubUpstream) NewReporter(caller authz.Caller) func(*pb.ReportOutcomesRequest) {
	handle := u.relay.outcomes.newReportHandler(caller.String())
	return func(m *pb.ReportOutcomesRequest) {
		u.relay.outcomes.reportBytes.Add(uint64(proto.Size(m)))
		handle(m)
	}
}
