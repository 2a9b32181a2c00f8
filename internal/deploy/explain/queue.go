package explain

import (
	"slices"
	"strconv"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// describeRequestQueues reports how many of the service's requests gateways have queued, and why.
func (e *explainer) describeRequestQueues() (out alert.List) {
	if !e.stored.Routes.Value.Queueing() {
		return nil
	}
	total, counts := 0, []string{}
	for _, g := range e.cluster.Gateways {
		count := "unknown"
		if g.Reachable() {
			total += g.State.Waiting[e.stored.Service]
			count = strconv.Itoa(g.State.Waiting[e.stored.Service])
		}
		counts = append(counts, g.Name+"="+count)
	}
	out.Add("RequestsQueued", "Requests queued since {since}: {requests} ({gateways}).", e.stored.Routes.Value.QueuedAt, total, counts)
	return append(out, e.queueCauses()...)
}

// queueCauses lists what must happen before gateways release the service's queued requests.
func (e *explainer) queueCauses() (out alert.List) {
	to := service.Primary(e.stored.Catalog.Value.Traffic)
	if splits := e.stored.Routes.Value.Current.Splits; len(splits) > 0 {
		to = slices.MaxFunc(splits, func(a, b routing.Split) int { return a.Percent - b.Percent }).Revision
	}
	r := e.stored.Revision(to).Value
	deadline, err := time.Parse(time.RFC3339, e.current.Effects[service.EffectQueueUntil])
	for _, p := range append(e.stored.OtherProcesses(to, e.cluster), e.displacedProcesses(r)...) {
		a := alert.New("AwaitingExit", "Waiting for instance {slot} ({state}) on host {host} to exit.", p.Slot, p.State, p.Host)
		switch h := e.cluster.Hosts[p.Host]; {
		case e.cluster.Revoked[p.Host]:
			a = a.Append(" " + service.RevokedHostAdvice("{host}"))
		case !h.Reachable():
			a = withLastSeen(a, h.SinceLastSeen).Append(" If the host will not return, run `fairlead cluster hosts retire {host}`.")
		case err == nil && !deadline.Before(e.Now):
			a = a.Append(" Otherwise the handover rolls back at {deadline}.", deadline)
		}
		out = append(out, a)
	}
	if len(out) > 0 {
		return out
	}
	for _, slot := range r.Slots {
		live := slices.ContainsFunc(r.Processes(slot, e.cluster), func(i fleet.Instance) bool { return i.State == fleet.InstanceLive })
		if h := e.cluster.Hosts[slot.Host]; !h.Reachable() {
			awaiting := alert.New("AwaitingHost", "Waiting for instance {slot} on unreachable host {host}.", slot.ID, slot.Host)
			out = append(out, withLastSeen(awaiting, h.SinceLastSeen))
		} else if !live {
			out.Add("AwaitingStart", "Waiting for instance {slot} on host {host} to start.", slot.ID, slot.Host)
		}
	}
	if len(out) == 0 {
		out.Add("AwaitingReady", "Waiting for {revision} to be ready and for gateways to apply its routes.", to)
	}
	return out
}

// displacedProcesses returns r's processes that still run after their slot was moved or removed.
func (e *explainer) displacedProcesses(r service.Revision) []service.Process {
	var out []service.Process
	slots := service.NewSlotFinder(r)
	for _, i := range e.cluster.InstancesOf(e.stored.Service) {
		if r.Owns(i) && i.State != fleet.InstanceExited && !e.cluster.IsRetired(i.Host) && !slots.IsCurrent(i) {
			out = append(out, service.Process{Instance: i, RevisionLabel: r.Name})
		}
	}
	return out
}
