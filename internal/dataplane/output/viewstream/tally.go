package viewstream

import (
	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/acks"
	"github.com/fairlead-platform/fairlead/internal/model/slo"
)

// Limits on the distinct view versions and the subscribers that a relay can report per service.
const (
	maxTallyVersions    = 64
	maxRelaySubscribers = 1 << 24
)

// applyTallyLocked passes a relay's report on its subscribers to the tracker.
func (sub *subscriber) applyTallyLocked(tracker *acks.Tracker, m *pb.RelayTally) {
	if d := m.GetDeferredFor(); d != nil {
		tracker.Defer(d.AsDuration())
	}
	reports := map[*acks.Subscription]acks.Report{}
	for _, x := range m.GetServices() {
		if h := sub.subscriptions[x.GetService()]; h != nil { // relays are never denied
			h.deniedAtRelay = int32(min(x.GetDenied(), maxRelaySubscribers))
			reports[&h.progress] = acks.Report{Tally: tallyFromProto(x), Joined: x.GetJoined(), Closed: x.GetClosed(), Lost: x.GetLost()}
		}
	}
	tracker.ApplyReports(reports)
}

func tallyFromProto(x *pb.ServiceTally) acks.Tally {
	left := int(min(x.GetSubscribers(), maxRelaySubscribers))
	out := acks.Tally{Subscribers: left, Versions: map[slo.Number]int{}}
	for _, v := range x.GetVersions()[:min(len(x.GetVersions()), maxTallyVersions)] {
		n := min(int(min(v.GetSubscribers(), maxRelaySubscribers)), left)
		left -= n
		out.Versions[slo.Number{Epoch: v.GetEpoch(), Counter: v.GetCounter()}] += n
	}
	return out
}

// Tallies returns a relay's subscriber counts and acknowledged view versions for each service. Each
// client connect or disconnect is included in only one call's result.
func (in *Inspector) Tallies() (out []*pb.ServiceTally) {
	for _, r := range in.acks.TakeReports() {
		m := &pb.ServiceTally{
			Service: r.Service, Subscribers: uint32(r.Subscribers), Denied: uint32(in.DeniedCount(r.Service)),
			Joined: r.Joined, Closed: r.Closed, Lost: r.Lost,
		}
		for i, n := range r.NewestFirst() {
			if i < maxTallyVersions {
				m.Versions = append(m.Versions, &pb.VersionTally{Epoch: n.Epoch, Counter: n.Counter})
			}
			m.Versions[len(m.Versions)-1].Subscribers += uint32(r.Versions[n])
		}
		out = append(out, m)
	}
	return out
}
