package outcome

import "math/bits"

// Outcomes sums the request results for one instance over Span seconds. Each reporter's results are
// capped first, so that a high-volume reporter cannot dominate.
type Outcomes struct {
	Span   uint8 // seconds that the row covers, at most 10; above one only without failures
	OK     uint32
	Failed uint32
	// Unanswered counts the failures in which the client gave up on an unresponsive instance. It is
	// used only in explanations.
	Unanswered uint32
	// Compared counts the results from reporters that also called the instance's peers. Expected is how
	// many of those would have failed at the same reporters' peer failure rate, in thousandths.
	// Failures caused by a faulty reporter or a shared outage are thus expected, and do not count
	// against the instance.
	Compared uint32
	Expected uint64
	Reporters,
	// Failing contains the reporters with clearly more failures here than on peers, or with failures
	// and no peer results.
	Failing,
	// Refused contains the reporters whose connection was refused.
	Refused Sketch
	// PeerResults and PeerFailed count results at the service's other instances since this instance's
	// previous results. They are set when the second ends.
	PeerResults, PeerFailed uint32
	// Sources names the reporters of the failures.
	Sources Sources
}

// Sketch is an approximate set of clients that reported results, each hashed to one of 64 bits.
type Sketch uint64

// With returns s with the reporter that has the given identity hash added.
func (s Sketch) With(hash uint64) Sketch { return s | 1<<(hash%64) }

// Count estimates the size of the set. Hash collisions make it too low for large sets.
func (s Sketch) Count() int { return bits.OnesCount64(uint64(s)) }

// Sample returns the request and failure counts of x, without the sets of reporters.
func (x Outcomes) Sample() Sample {
	return Sample{uint64(x.OK) + uint64(x.Failed), uint64(x.Failed), uint64(x.Compared), x.Expected}
}

// Limits on the request results that one client reports.
const (
	// Cap is the most results that count from one client, per instance and second.
	Cap = 20
	// MaxCount is the largest plausible count in a row.
	MaxCount = 1 << 20
	// MaxRows limits the rows in a batch. A larger batch is rejected entirely.
	MaxRows = 20_000
	// failingMargin is the excess failure rate over the peers, in thousandths, above which a reporter
	// is added to [Outcomes.Failing].
	failingMargin = 100
)

// Row counts the results of one client's requests to one instance in one second.
type Row struct {
	Instance uint32 // the number that the server's registry assigned to it
	OK       uint32
	Failed   uint32 // includes Refused and Unanswered
	Refused  uint32
	// Unanswered counts requests that clients abandoned while the instance was unresponsive.
	Unanswered uint32
	Timing     *Timing // nil if not measured
}

// Counts totals request results across a service's instances.
type Counts struct{ Results, Failed uint64 }

// mostlyFailed reports whether at least half of the results are failures.
func (f Counts) mostlyFailed() bool { return f.Results > 0 && 2*f.Failed >= f.Results }

// AddRow adds the row's results to f.
func (f *Counts) AddRow(row Outcomes) {
	f.Results, f.Failed = f.Results+uint64(row.OK+row.Failed), f.Failed+uint64(row.Failed)
}

func (f *Counts) Sub(x Counts) { f.Results, f.Failed = f.Results-x.Results, f.Failed-x.Failed }

func (f *Counts) Add(x Counts) { f.Results, f.Failed = f.Results+x.Results, f.Failed+x.Failed }

// Valid reports whether the counts are consistent and plausible.
func (row *Row) Valid() bool {
	return row.OK <= MaxCount && row.Failed <= MaxCount && row.Refused <= row.Failed && row.Unanswered <= row.Failed
}

// Capped returns the row's results and failures, scaled down to at most [Cap] results.
func (row *Row) Capped() (n, failed uint32) {
	n, failed = row.OK+row.Failed, row.Failed
	if n > Cap {
		failed = (failed*Cap + n - 1) / n // round up so that a rare failure is not lost
		n = Cap
	}
	return n, failed
}

// Join adds the request results in x to *to. Both must be for the same instance and second.
func Join(to *Outcomes, x Outcomes) {
	to.OK += x.OK
	to.Failed += x.Failed
	to.Unanswered += x.Unanswered
	to.Compared += x.Compared
	to.Expected += x.Expected
	to.Reporters |= x.Reporters
	to.Failing |= x.Failing
	to.Refused |= x.Refused
	to.Sources = to.Sources.Merge(x.Sources)
}
