package outcome

// MaxMerged rows of a relay's batch; a longer one is refused whole.
const MaxMerged = 100_000

// SumsTo says whether the parts, if there are any, are all of the row: by zones
// and by revisions.
func (a *Apart) SumsTo(x *Outcomes) bool {
	if len(a.Zones)+len(a.Revisions) == 0 {
		return true
	}
	return a.wholly(x, a.Zones) && a.wholly(x, a.Revisions)
}

func (a *Apart) wholly(x *Outcomes, told []Part) bool {
	if len(told) == 0 || len(told) > MostCallers+1 || !validSources(&a.Well) {
		return false
	}
	sum := a.Well
	ok, failed, compared, expected := uint64(sum.OK), uint64(sum.Failed), uint64(sum.Compared), min(sum.Expected, x.Expected+1)
	for _, p := range told {
		if !validSources(&p.Outcomes) {
			return false
		}
		ok, failed, compared, expected = ok+uint64(p.OK), failed+uint64(p.Failed), compared+uint64(p.Compared), expected+min(p.Expected, x.Expected+1)
		Join(&sum, p.Outcomes)
	}
	return ok == uint64(x.OK) && failed == uint64(x.Failed) && compared == uint64(x.Compared) && expected == x.Expected &&
		sum.Reporters == x.Reporters && sum.Hurt == x.Hurt && sum.Refusing == x.Refusing
}

// Plausible says whether so many reports, each capped, can say it.
func Plausible(x *Outcomes, reports uint32) bool {
	all := uint64(x.OK) + uint64(x.Failed)
	return all <= Cap*uint64(reports) && uint64(x.Reporters.Count()) <= uint64(reports) && (all == 0) == (x.Reporters == 0) &&
		uint64(x.Compared) <= all && x.Expected <= uint64(x.Compared)*1000 &&
		x.Hurt&^x.Reporters == 0 && x.Refusing&^x.Reporters == 0 && (x.Failed > 0 || x.Hurt|x.Refusing == 0) &&
		validSources(x)
}

// maxIdentity limits the length of an identity in a relay's report, in bytes.
const maxIdentity = 512

// validSources reports whether the sources that a relay sent are consistent with their row.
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

// Reason is why evidence was discarded.
type Reason string

// Reasons for discarding a report. Each is a metric label.
const (
	UnknownInstance Reason = "unknown-instance" // no such handle: gone, or never was
	OutOfRange      Reason = "out-of-range"     // a count or a value that cannot be honest
	Repeated        Reason = "repeated"         // a batch that was taken already
	TooLarge        Reason = "too-large"        // more rows than a batch may have
	TooMany         Reason = "too-many"         // more of one witness about one instance in a second than it can have seen
	NotAllowed      Reason = "not-allowed"      // an outcome by whom the service's policy does not allow
	Misnamed        Reason = "misnamed-caller"  // a zone or a revision of a caller that cannot be one: what he saw counts, as of no zone or revision
	Undeclared      Reason = "undeclared"       // a class that the service's profile does not name
)
