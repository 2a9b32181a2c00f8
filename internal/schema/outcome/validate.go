package outcome

import (
	"maps"
	"sync"
)

// maxReports caps ServiceReport.Reports, so that totals cannot overflow.
const maxReports = 1 << 20

// Plausible reports whether the counts in a row are consistent, and achievable with the given number of reports.
func (r *Row) Plausible(numReports uint32) bool {
	if numReports = min(numReports, maxReports); !plausible(&r.Healthy, numReports) {
		return false
	} else if r.Failing == nil {
		return true
	}
	sums := [NumDimensions]Outcomes{r.Healthy, r.Healthy}
	for dim, breakdown := range r.Failing {
		for i := range breakdown {
			if !plausible(&breakdown[i].Outcomes, numReports) {
				return false
			}
			Accumulate(&sums[dim], &breakdown[i].Outcomes)
		}
	}
	a, b := &sums[ByZone], &sums[ByRevision]
	return len(r.Failing[ByZone]) > 0 && plausible(a, numReports) && a.Sample() == b.Sample() && a.Unanswered == b.Unanswered &&
		a.Reporters == b.Reporters && a.Failing == b.Failing && a.Refused == b.Refused
}

// Plausible is like [Row.Plausible].
func (t *Tally) Plausible(numReports uint32) bool {
	return t.Failed <= t.Results && t.Results <= MaxResultsPerClient*MaxBatchInstances*uint64(min(numReports, maxReports)) &&
		t.Failing&^t.Reporters == 0 && uint64(t.Reporters.Count()) <= uint64(numReports)
}

// plausible reports whether the request counts in x are consistent. They must also be achievable with
// numReports client reports of at most [MaxResultsPerClient] results each.
func plausible(x *Outcomes, numReports uint32) bool {
	return plausibleCounts(uint64(x.OK)+uint64(x.Failed), x.Compared, x.ExpectedMilliFailures, x.Reporters, numReports) &&
		x.Unanswered <= x.Failed && x.PeerResults|x.PeerFailed == 0 &&
		x.Failing&^x.Reporters == 0 && x.Refused&^x.Reporters == 0 && (x.Failed > 0 || x.Failing|x.Refused == 0) &&
		(len(x.TopFailingClients) == 0 || validClientCounts(x))
}

func plausibleCounts(results uint64, compared uint32, expectedMilliFailures uint64, reporters ClientSet, numReports uint32) bool {
	return results <= MaxResultsPerClient*uint64(numReports) && uint64(reporters.Count()) <= uint64(numReports) &&
		(results == 0) == (reporters == 0) && uint64(compared) <= results && expectedMilliFailures <= uint64(compared)*1000
}

// validClientCounts reports whether the per-client request counts in x fit within its totals.
func validClientCounts(x *Outcomes) bool {
	row := x.Sample()
	for _, s := range x.TopFailingClients {
		if s.Results > row.Results ||
			s.Failed > min(s.Results, row.Failed) || s.Compared > s.Results || s.ExpectedMilliFailures > row.ExpectedMilliFailures {
			return false
		}
	}
	return len(x.TopFailingClients) <= MaxFailureReporters
}

// DiscardReason is why a report about an instance's health was discarded.
type DiscardReason string

// Reasons for discarding a report. Each is a metric label.
const (
	UnknownInstance DiscardReason = "unknown-instance" // the instance is not registered
	UnknownRevision DiscardReason = "unknown-revision" // a load names no routed revision of a known service
	OutOfRange      DiscardReason = "out-of-range"     // an impossible count or value
	Repeated        DiscardReason = "repeated"         // duplicate batch
	TooLarge        DiscardReason = "too-large"        // the batch has too many rows
	TooMany         DiscardReason = "too-many"         // the reporter exceeded a per-second limit
	NotAllowed      DiscardReason = "not-allowed"      // the service's policy does not allow the caller
	Misnamed        DiscardReason = "misnamed-caller"  // invalid zone or revision; the results count as unlabeled
	Undeclared      DiscardReason = "undeclared"       // the health contract does not list this kind of evidence
	Overloaded      DiscardReason = "overloaded"       // the leader is too far behind, or a relay exceeded its share
)

// Discards counts discarded reports by reason. The zero value is empty. It is safe for concurrent use.
type Discards struct {
	mu     sync.Mutex
	counts map[DiscardReason]uint64
}

// Add counts n reports.
func (d *Discards) Add(reason DiscardReason, n int) {
	if n <= 0 {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.counts == nil {
		d.counts = map[DiscardReason]uint64{}
	}
	d.counts[reason] += uint64(n)
}

// Counts returns a copy of the totals.
func (d *Discards) Counts() map[DiscardReason]uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.counts)
}
