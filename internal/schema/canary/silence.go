package canary

import (
	"slices"
	"time"
)

const (
	// A revision hangs once minUnanswered requests are overdue, and none has succeeded for hangTicks.
	minUnanswered, hangTicks = 5, 7
	// silenceThreshold is the negative logarithm of the chance below which a silence is conclusive.
	silenceThreshold = 11
)

// firstLateBucket is the bucket of one second, the least age at which a request is reported as overdue.
var firstLateBucket = slices.IndexFunc(lowerBounds[:], func(d time.Duration) bool { return d > time.Second }) - 1

// atLeast returns the number of latencies from a bucket on.
func (s *sample) atLeast(bucket int) (n uint64) {
	for _, count := range s.latency[bucket:] {
		n += count
	}
	return n
}

// silence holds a group's requests since the revision's last success. It needs no windows, so it judges
// a dead revision at the lowest traffic, and a hung one whose concurrency limit admits no more requests.
type silence struct {
	pair
	ticks  int
	worked bool // the revision has had a success
}

func (s *silence) addRevision(c Counts) {
	if c.Requests > c.Errors {
		*s = silence{worked: true}
	} else {
		s.revision.add(c)
	}
}

func (s *silence) addBaseline(c Counts) {
	if s.revision.size() > 0 {
		s.baseline.add(c)
	}
}

func (s *silence) tick() {
	if s.revision.size() > 0 {
		s.ticks++
	}
}

// hangs reports whether the revision has left several requests unanswered for some time.
func (s *silence) hangs(firstSlow int) bool {
	return s.ticks >= hangTicks && s.revision.atLeast(firstSlow) >= minUnanswered
}

// regression returns the kind of regression that the silence establishes, or "".
func (s *silence) regression(firstSlow int) Regression {
	r, b := &s.revision, &s.baseline
	switch {
	case !s.worked && r.errors >= minTotalFailure && improbable(r.errors, b.errors, b.size()):
		return ErrorRate
	case s.hangs(firstSlow) && improbable(r.timed, b.errors+b.atLeast(firstLateBucket-1), b.size()):
		return Unresponsive
	}
	return ""
}

// improbable reports whether chance cannot explain that all of the revision's requests were bad, by
// Fisher's exact test. The baseline must be mostly good.
func improbable(bad, baselineBad, baselineTotal uint64) bool {
	r, b, n := float64(bad), float64(baselineBad), float64(baselineTotal)
	return 2*b < n && logFactorial(r+n)-logFactorial(n)-logFactorial(r+b)+logFactorial(b) >= silenceThreshold
}
