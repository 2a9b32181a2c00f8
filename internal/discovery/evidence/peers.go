package evidence

import "github.com/fairlead-platform/fairlead/internal/model/outcome"

// maxPeerRatio limits a row's peer results, per own result and instance of the service. Without
// it, an instance that was idle for long would be compared mostly with its peers' past.
const maxPeerRatio = 4

// countPeers records in the open row what the other instances served since this instance last had
// results. At low traffic, two instances are rarely called in the same second. The service's total
// must already include the open second.
func (o *entry) countPeers() {
	var own outcome.Counts
	if own.AddRow(o.row); own.Results == 0 {
		return
	}
	peers := o.service.total
	peers.Sub(o.counted)
	peers.Sub(own)
	o.counted = o.service.total
	if limit := min(maxPeerRatio*own.Results*uint64(o.service.instances), outcome.MaxCount); peers.Results > limit {
		peers = outcome.Counts{Results: limit, Failed: (peers.Failed*limit + peers.Results/2) / peers.Results}
	}
	o.row.PeerResults, o.row.PeerFailed = uint32(peers.Results), uint32(peers.Failed)
}
