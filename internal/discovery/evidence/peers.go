package evidence

import "github.com/fairlead-platform/fairlead/internal/discovery/eligibility"

// maxPeerRatio limits a row's peer results, per own result and instance of the service. Without
// it, an instance that was idle for long would be compared mostly with its peers' past.
const maxPeerRatio = 4

// countPeers records in the open row what the other instances served since this instance last had
// results. At low traffic, two instances are rarely called in the same second. The service's total
// must already include the open second.
func (o *open) countPeers() {
	var own fare
	if own.add(o.row); own.n == 0 {
		return
	}
	peers := o.service.total
	peers.take(o.counted)
	peers.take(own)
	o.counted = o.service.total
	if limit := min(maxPeerRatio*own.n*uint64(o.service.instances), maxCount); peers.n > limit {
		peers = fare{limit, (peers.failed*limit + peers.n/2) / peers.n}
	}
	o.row.PeerResults, o.row.PeerFailed = uint32(peers.n), uint32(peers.failed)
}

// attribute names the reporter as the source of the failures in x, if there are any.
func (t *Teller) attribute(x *eligibility.Outcomes) {
	if x.Failed > 0 {
		x.Sources = eligibility.Sources{{Identity: t.identity, Sample: x.Sample()}}
	}
}

// maxIdentity limits the length of an identity in a relay's report, in bytes.
const maxIdentity = 512

// validSources reports whether the sources that a relay sent are consistent with their row.
func validSources(x *eligibility.Outcomes) bool {
	row := x.Sample()
	for _, s := range x.Sources {
		if len(s.Identity) > maxIdentity || s.Results > row.Results ||
			s.Failed > min(s.Results, row.Failed) || s.Compared > s.Results || s.Expected > row.Expected {
			return false
		}
	}
	return len(x.Sources) <= eligibility.MaxSources
}
