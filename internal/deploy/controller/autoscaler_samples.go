package controller

import (
	"math"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/autoscale"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// measure returns a sample of rev's demand in the unit of its metric, and names the sources that it lacks. requests is
// the service's concurrent requests or unfinished tasks, by which it sleeps and wakes whatever the metric is.
func (a *autoscaler) measure(
	st *scalingStatus, rev service.Revision, requests service.Demand, cluster func() *service.ClusterState,
) (s autoscale.Sample, missing []string) {
	inFlight, unconfirmed := requests.ByRevision[rev.Name], requests.Unconfirmed[rev.Name]
	missing = requests.Missing
	switch st.spec.Metric {
	case autoscale.CPU:
		if s = autoscale.CPUSample(a.usageOf(rev, cluster())); s.Incomplete {
			missing = append(slices.Clip(missing), "instances that are starting, or whose CPU is not measured (a Kubernetes runtime needs the metrics API)")
		}
	case autoscale.RequestRate:
		if s.Demand = a.cfg.RequestRate(rev.Service, rev.Name); unconfirmed > 0 {
			missing = append(slices.Clip(missing), silentClients)
		}
	default:
		starting := inFlight > st.spec.Capacity(st.current) && rev.In(cluster()).AwaitsFirstInstance()
		return autoscale.Sample{Demand: inFlight, Unconfirmed: unconfirmed, Incomplete: len(missing) > 0, Starting: starting}, missing
	}
	s.Incomplete = len(missing) > 0
	s.Occupied = int(math.Ceil(inFlight / float64(rev.Template.MaxConcurrency())))
	return s, missing
}

const silentClients = "clients that had requests in flight"

// usageOf returns an entry for each of rev's slots.
func (a *autoscaler) usageOf(rev service.Revision, cs *service.ClusterState) []autoscale.Usage {
	usage := make([]autoscale.Usage, len(rev.Slots))
	for i, slot := range rev.Slots {
		for _, instance := range rev.Processes(slot, cs) {
			if instance.State == fleet.InstanceLive {
				usage[i].Ready = cs.LiveFor(instance)
				usage[i].MilliCPU, usage[i].Measured = a.cfg.InstanceCPU(instance.Host, instance.ID)
			}
		}
	}
	return usage
}
