package outcome

// MaxMergedRows limits the rows in a relay's batch. A larger batch is rejected entirely.
const MaxMergedRows = 100_000

// SumsTo reports whether the per-zone and per-revision request counts, each together with a.Healthy,
// add up to the instance's total x. An empty partition always passes.
func (a *Partition) SumsTo(x *Outcomes) bool {
	if len(a.Zones)+len(a.Revisions) == 0 {
		return true
	}
	return a.partsSumTo(x, a.Zones) && a.partsSumTo(x, a.Revisions)
}

// partsSumTo reports whether parts are valid and, together with a.Healthy, add up to x.
func (a *Partition) partsSumTo(x *Outcomes, parts []Part) bool {
	if len(parts) == 0 || len(parts) > MaxLabels+1 || !validSources(&a.Healthy) {
		return false
	}
	sum := a.Healthy
	ok, failed, compared, expected := uint64(sum.OK), uint64(sum.Failed), uint64(sum.Compared), min(sum.Expected, x.Expected+1)
	for _, p := range parts {
		if !validSources(&p.Outcomes) {
			return false
		}
		ok, failed, compared, expected = ok+uint64(p.OK), failed+uint64(p.Failed), compared+uint64(p.Compared), expected+min(p.Expected, x.Expected+1)
		Join(&sum, p.Outcomes)
	}
	return ok == uint64(x.OK) && failed == uint64(x.Failed) && compared == uint64(x.Compared) && expected == x.Expected &&
		sum.Reporters == x.Reporters && sum.Failing == x.Failing && sum.Refused == x.Refused &&
		sum.Unanswered == x.Unanswered
}

// Plausible reports whether the counts in x are consistent, and could be the sum of the given number
// of client reports with at most [Cap] results each.
func Plausible(x *Outcomes, reports uint32) bool {
	all := uint64(x.OK) + uint64(x.Failed)
	return all <= Cap*uint64(reports) && uint64(x.Reporters.Count()) <= uint64(reports) && (all == 0) == (x.Reporters == 0) &&
		uint64(x.Compared) <= all && x.Expected <= uint64(x.Compared)*1000 &&
		x.Unanswered <= x.Failed &&
		x.Failing&^x.Reporters == 0 && x.Refused&^x.Reporters == 0 && (x.Failed > 0 || x.Failing|x.Refused == 0) &&
		validSources(x)
}

// maxIdentity limits the length of an identity in a relay's report, in bytes.
const maxIdentity = 512

// validSources reports whether the per-client counts in x.Sources are consistent with x's totals.
func validSources(x *Outcomes) bool {
	row := x.Sample()
	for _, s := range x.Sources {
		if len(s.Identity) > maxIdentity || s.Results > row.Results ||
			s.Failed > min(s.Results, row.Failed) || s.Compared > s.Results || s.Expected > row.Expected {
			return false
		}
	}
	return len(x.Sources) <= MaxSources
}

// Reason is why a report about an instance's health was discarded.
type Reason string

// Reasons for discarding a report. Each is a metric label.
const (
	UnknownInstance Reason = "unknown-instance" // the instance is not registered
	OutOfRange      Reason = "out-of-range"     // an impossible count or value
	Repeated        Reason = "repeated"         // duplicate batch
	TooLarge        Reason = "too-large"        // the batch has too many rows
	TooMany         Reason = "too-many"         // the reporter exceeded a per-second limit
	NotAllowed      Reason = "not-allowed"      // the service's policy does not allow the caller
	Misnamed        Reason = "misnamed-caller"  // invalid zone or revision; the results count as unlabeled
	Undeclared      Reason = "undeclared"       // the signal is not in the service's profile
)
