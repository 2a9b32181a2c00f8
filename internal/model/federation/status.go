package federation

import (
	"math"

	"github.com/fairlead-platform/fairlead/view"
)

// RegionStatuses returns the entries of [view.Failover] for a service that fails over from the local
// region to the given peers. The caller sets the local region's HealthyPercent.
func (s *State) RegionStatuses(service, local string, peers []string) []view.RegionStatus {
	out := []view.RegionStatus{{Name: local, AdmitPercent: s.AdmitPercent(local), SignalSequence: s.SignalSequence}}
	for _, name := range peers {
		r := view.RegionStatus{Name: name, AdmitPercent: s.AdmitPercent(name)}
		if peer, ok := s.Peers[name]; ok {
			r.AdmitPercent, r.SignalSequence = min(r.AdmitPercent, peer.AdmitPercent), peer.SignalSequence
			if len(peer.Gateways) > 0 {
				r.HealthyPercent = peer.Services[service].HealthyPercent
			}
		}
		out = append(out, r)
	}
	applySignal(out, s.Signal)
	return out
}

// applySignal lowers each region's AdmitPercent to what the signal allows.
func applySignal(regions []view.RegionStatus, signal Signal) {
	for i, r := range regions {
		regions[i].AdmitPercent = int(math.Round(100 * admitted(r, signal)))
	}
}

// Shares returns the fraction of requests for each of f.Regions, in the same order. It relies on f to
// reflect the signal.
func Shares(f *view.Failover) []float64 {
	split := Plan(f, Signal{})
	out := make([]float64, len(f.Regions))
	for i, r := range f.Regions {
		if i == 0 {
			out[i] = split.Local
		}
		for _, p := range split.Peers {
			if p.Region == r.Name {
				out[i] = p.Share
			}
		}
	}
	return out
}
