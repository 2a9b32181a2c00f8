package outcome

// MaxRelayBatchInstances limits the instances in a relay's batch. A larger batch is rejected entirely.
const MaxRelayBatchInstances = 100_000

// SumsTo reports whether the request counts, split by zone and split by revision, both add up to
// total. It returns true if the counts are not split at all.
func (pt *Partition) SumsTo(total *Outcomes) bool {
	if len(pt.Zones)+len(pt.Revisions) == 0 {
		return true
	}
	return pt.subtotalsSumTo(total, pt.Zones) && pt.subtotalsSumTo(total, pt.Revisions)
}

// subtotalsSumTo reports whether the request counts are valid and add up: pt.Healthy plus all
// subtotals must equal total. subtotals is either pt.Zones or pt.Revisions.
func (pt *Partition) subtotalsSumTo(total *Outcomes, subtotals []Subtotal) bool {
	if len(subtotals) == 0 || len(subtotals) > MaxLabels+1 || !validClientCounts(&pt.Healthy) {
		return false
	}
	sum := pt.Healthy
	ok, failed, compared, expected := uint64(sum.OK), uint64(sum.Failed), uint64(sum.Compared), min(sum.ExpectedMilliFailures, total.ExpectedMilliFailures+1)
	for _, p := range subtotals {
		if !validClientCounts(&p.Outcomes) {
			return false
		}
		ok, failed, compared, expected = ok+uint64(p.OK), failed+uint64(p.Failed), compared+uint64(p.Compared), expected+min(p.ExpectedMilliFailures, total.ExpectedMilliFailures+1)
		Accumulate(&sum, p.Outcomes)
	}
	return ok == uint64(total.OK) && failed == uint64(total.Failed) && compared == uint64(total.Compared) && expected == total.ExpectedMilliFailures &&
		sum.Reporters == total.Reporters && sum.Failing == total.Failing && sum.Refused == total.Refused &&
		sum.Unanswered == total.Unanswered
}

// Plausible reports whether the request counts in x are consistent. They must also be achievable with
// numReports client reports of at most [MaxResultsPerClient] results each.
func Plausible(x *Outcomes, numReports uint32) bool {
	all := uint64(x.OK) + uint64(x.Failed)
	return all <= MaxResultsPerClient*uint64(numReports) && uint64(x.Reporters.Count()) <= uint64(numReports) && (all == 0) == (x.Reporters == 0) &&
		uint64(x.Compared) <= all && x.ExpectedMilliFailures <= uint64(x.Compared)*1000 &&
		x.Unanswered <= x.Failed &&
		x.Failing&^x.Reporters == 0 && x.Refused&^x.Reporters == 0 && (x.Failed > 0 || x.Failing|x.Refused == 0) &&
		validClientCounts(x)
}

// maxIdentityBytes limits the length of an identity in a relay's report, in bytes.
const maxIdentityBytes = 512

// validClientCounts reports whether the per-client request counts in x fit within its totals.
func validClientCounts(x *Outcomes) bool {
	row := x.Sample()
	for _, s := range x.TopFailingClients {
		if len(s.Identity) > maxIdentityBytes || s.Results > row.Results ||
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
)
