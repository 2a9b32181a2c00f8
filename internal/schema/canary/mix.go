package canary

const (
	// A mix covers about mixWindows windows, or mixRequests requests to each revision if that is more.
	mixWindows, mixRequests = 20, 300
	// Log-likelihood ratios from which mixes may differ, and do differ. The first only postpones a decision.
	mixHint, mixThreshold = 1, 6
	// minOddsRatio is how many times higher the odds of a status class must be to matter.
	minOddsRatio = 1.25
	// minFixedErrors is how much more the baseline must fail for the revision to count as serving other requests.
	minFixedErrors = 0.05
	// A revision rejects materially more requests if its share of 4xx responses is higher by this much. Against
	// the baseline's past, the margin is wider, because the callers may have changed too.
	rejectionMargin, historicalRejectionMargin = 0.1, 0.25
	// minRejected is the number of requests that a baseline must reject to be known to serve nothing.
	minRejected = 10
	// A revision that serves a lower share of its requests than minServed is no better than any baseline.
	minServed = 0.1
)

// statuses counts one revision's responses by class: 2xx and 3xx, 4xx, and failures.
type statuses struct{ served, rejected, failed float64 }

func (s *statuses) add(x *sample) {
	s.served += float64(x.requests - min(x.errors+x.clientErrors, x.requests))
	s.rejected += float64(x.clientErrors)
	s.failed += float64(x.errors)
}

func (s *statuses) scale(f float64) { *s = statuses{s.served * f, s.rejected * f, s.failed * f} }

func (s statuses) answered() float64 { return s.served + s.rejected }

func (s statuses) total() float64 { return s.answered() + s.failed }

func (s statuses) shares() statuses {
	if n := s.total(); n > 0 {
		s.scale(1 / n)
	}
	return s
}

// mix holds the recent status classes of both revisions. If they differ, the revisions do not serve the same
// requests, as when one of them has an endpoint that the other lacks.
type mix struct {
	revision, baseline statuses
	// hidesRejections is set if the baseline's 4xx responses may be counted as served, as in Envoy's load
	// reports. A client that tells them apart reports either those or the latencies of the others.
	hidesRejections bool
}

// fade discounts the counts so far, after a window with this many requests to each revision.
func (m *mix) fade(requests uint64) {
	keep := 1 - min(1.0/mixWindows, float64(requests)/mixRequests)
	m.revision.scale(keep)
	m.baseline.scale(keep)
}

// rejections compares the 4xx responses of a and b. It leaves out failures, which could have been either.
func rejections(a, b statuses) table {
	return table{a.rejected, a.answered(), b.rejected, b.answered()}
}

// excess returns the strength of the evidence that t's first rate exceeds its second by over margin.
func (t table) excess(margin float64) level {
	a, b := t.rates()
	if !t.repeated() || t.baselineTotal == 0 || a < b+margin || a*(1-b) < minOddsRatio*b*(1-a) {
		return none
	}
	switch evidence := t.separation(); {
	case evidence >= mixThreshold:
		return conclusive
	case evidence >= mixHint:
		return hinted
	}
	return none
}

// differs returns the evidence that the revisions serve different requests, so that their latencies cannot be
// compared.
func (m *mix) differs() level {
	r, b := m.revision, m.baseline
	fixed := table{b.failed, b.total(), r.failed, r.total()}
	return max(rejections(b, r).excess(minDifference), rejections(r, b).excess(minDifference), fixed.excess(minFixedErrors))
}

// baselineUnfit returns the evidence that the baseline rejects requests that the revision accepts. There is
// none if a rollback would help nevertheless: the revision's extra errors far outnumber those requests, or
// the baseline serves over twice as many.
func (m *mix) baselineUnfit() level {
	r, b := m.revision.shares(), m.baseline.shares()
	if b.served > 2*r.served || 2*(b.rejected-r.rejected) < r.failed-b.failed {
		return none
	}
	if b.served > 0 {
		return rejections(m.baseline, m.revision).excess(minDifference)
	}
	// The baseline serves nothing, so it would be no better even if the revision failed every request.
	evidence := table{m.baseline.rejected, m.baseline.total(), m.revision.rejected, m.revision.total()}.excess(minDifference)
	if m.baseline.rejected < minRejected && r.served == 0 {
		return min(evidence, hinted)
	}
	return evidence
}

// baselineRejectsMore reports whether the baseline's 4xx responses so far may be for the requests that the
// revision fails, while the revision is still of use. Unlike baselineUnfit, it needs no evidence.
func (m *mix) baselineRejectsMore() bool {
	baseline, revision := rejections(m.baseline, m.revision).rates()
	return baseline > 2*revision && m.revision.shares().served >= minServed
}

// baselineUnproven reports whether the baseline could be rejecting, unseen, what the revision fails, while
// the revision is still of use.
func (m *mix) baselineUnproven() bool {
	return m.hidesRejections && m.revision.shares().served >= minServed
}

// revisionRejects reports whether the revision's share of 4xx responses exceeds the baseline's by margin.
func (m *mix) revisionRejects(margin, strictness float64) bool {
	t := rejections(m.revision, m.baseline)
	return t.excess(margin) == conclusive && t.separation() >= mixThreshold+strictness
}
