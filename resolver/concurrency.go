package resolver

import (
	"slices"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// sampleLoads returns the requests in flight to each revision of each service, for autoscaling.
func (r *Resolver) sampleLoads() (loads []*pb.RevisionLoad) {
	for _, sb := range *r.balancers.Load() {
		loads = append(loads, sb.sampleLoads()...)
	}
	return loads
}

// sampleLoads returns the requests in flight by revision. A revision that has become idle is listed
// once more, so that the control plane can tell an idle client from one that is cut off. The result
// also names a penalized instance of each revision.
func (sb *serviceBalancer) sampleLoads() (loads []*pb.RevisionLoad) {
	sb.mu.Lock()
	defer sb.mu.Unlock()
	inFlight := map[string]int64{}
	for _, revision := range sb.busyRevisions {
		inFlight[revision] = 0
	}
	count := func(s *endpointStats, revision string) {
		if n := s.inflight.Load(); n > 0 && revision != "" && !s.isActivator() {
			inFlight[revision] += n
		}
	}
	for _, m := range sb.endpoints {
		count(m.endpointStats, m.Revision)
	}
	for _, m := range sb.removedStats { // such a request keeps a service from going to sleep
		count(m.endpointStats, m.revision)
	}
	sb.busyRevisions = sb.busyRevisions[:0]
	for revision, n := range inFlight {
		loads = append(loads, &pb.RevisionLoad{Service: sb.service, Revision: revision, MilliConcurrency: uint32(1000 * min(n, outcome.MaxCount))})
		if n > 0 {
			sb.busyRevisions = append(sb.busyRevisions, revision)
		}
	}
	for _, m := range sb.endpoints {
		if m.id == "" || !m.history.Penalized() {
			continue
		}
		i := slices.IndexFunc(loads, func(l *pb.RevisionLoad) bool { return l.GetRevision() == m.Revision })
		if i < 0 {
			i, loads = len(loads), append(loads, &pb.RevisionLoad{Service: sb.service, Revision: m.Revision})
		}
		loads[i].AvoidedInstance = m.id
	}
	return loads
}
