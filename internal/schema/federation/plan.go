package federation

import (
	"cmp"
	"math"
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

// SpillThresholdPercent is the percentage of healthy instances below which a region passes some of its
// requests to the next one. Healthy instances then carry at most 100/70 of their usual load.
const SpillThresholdPercent = 70

// Split is the division of a service's requests between regions. Its shares add up to 1.
type Split struct {
	Local float64
	// Peers lists the other regions that have healthy instances and accept traffic, in order of
	// preference. One with a zero share is used only if another region fails a request.
	Peers []PeerShare
}

// PeerShare is the fraction of requests for one peer region.
type PeerShare struct {
	Region string
	Share  float64
}

// Plan divides a service's requests between the regions in f. Each region in turn takes as many of the
// remaining requests as its health and evacuation state allow.
//
// An evacuation is a preference. Requests that no region takes stay local if any local instance is
// healthy, and otherwise go to the best peer, even an evacuated one.
func Plan(f *view.Failover, signal Signal) Split {
	if !f.Enabled() {
		return Split{Local: 1}
	}
	local, peers := f.Regions[0], f.Regions[1:]
	minLocal := 1 - float64(f.MaxSpillPercent)/100
	split := Split{Local: admitted(local, signal) * max(capacity(local), minLocal)}
	rest := 1 - split.Local
	for _, r := range peers {
		if fraction := admitted(r, signal) * capacity(r); fraction > 0 {
			split.Peers = append(split.Peers, PeerShare{r.Name, rest * fraction})
			rest -= rest * fraction
		}
	}
	if signal.Regions[local.Name].Off {
		rest = split.failBack(peers, signal, rest)
	}
	usable := slices.DeleteFunc(slices.Clone(peers), func(r view.RegionStatus) bool { return r.HealthyPercent == 0 })
	switch {
	case rest == 0:
	case len(split.Peers) > 0 && local.HealthyPercent == 0:
		best := slices.MaxFunc(split.Peers, func(a, b PeerShare) int { return cmp.Compare(a.Share, b.Share) })
		split.Peers[slices.Index(split.Peers, best)].Share += rest
	case local.HealthyPercent == 0 && len(usable) > 0:
		split.Peers = []PeerShare{{usable[0].Name, rest}}
	default:
		split.Local += rest
	}
	return split
}

// failBack gives the remaining requests of a region that is off to the peers that the signal has turned
// on again, although their shift-back is incomplete. It returns the fraction that they cannot take.
func (s *Split) failBack(peers []view.RegionStatus, signal Signal, rest float64) float64 {
	for _, r := range peers {
		entry := signal.Regions[r.Name]
		if entry.Off || entry.OffSequence == 0 || r.HealthyPercent == 0 {
			continue
		}
		i := slices.IndexFunc(s.Peers, func(p PeerShare) bool { return p.Region == r.Name })
		if i < 0 && rest > 0 {
			i, s.Peers = len(s.Peers), append(s.Peers, PeerShare{Region: r.Name})
		}
		if i >= 0 {
			extra := min(rest, capacity(r)-s.Peers[i].Share)
			s.Peers[i].Share, rest = s.Peers[i].Share+extra, rest-extra
		}
	}
	return rest
}

// capacity returns the fraction of its usual traffic that a region's healthy instances can serve.
func capacity(r view.RegionStatus) float64 {
	return min(1, float64(r.HealthyPercent)/SpillThresholdPercent)
}

// admitted returns the fraction of its usual traffic that a region accepts.
func admitted(r view.RegionStatus, signal Signal) float64 {
	entry := signal.Regions[r.Name]
	if entry.Off {
		return 0
	}
	if entry.LimitPercent > 0 {
		return float64(min(entry.LimitPercent, r.AdmitPercent)) / 100
	}
	if signal.Observed || entry.OffSequence <= r.SignalSequence {
		return float64(r.AdmitPercent) / 100
	}
	// The region was turned off and on, and its control plane has not begun the shift-back. It stays
	// evacuated, unless the signal has since turned off another region whose traffic it must take.
	for _, other := range signal.Regions {
		if other.Off && other.OffSequence > entry.OffSequence {
			return float64(r.AdmitPercent) / 100
		}
	}
	return 0
}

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
