package outcome

import "math/bits"

// Outcomes are what callers saw of one instance in Span seconds. Each
// reporter's results are capped before they are added, so volume buys no
// weight.
type Outcomes struct {
	Span   uint8 // seconds that the row covers, at most 10; above one only without failures
	OK     uint32
	Failed uint32
	// Unanswered of the failed: their callers gave up, while the instance sent
	// nobody a byte and its siblings answered. It is told to people; what decides is
	// that they failed.
	Unanswered uint32
	// Compared of the results came from reporters that also called siblings;
	// Expected, in thousandths, are the failures that the same reporters
	// would have had if this instance were as its siblings are. A reporter
	// that fails everywhere expects all of its failures, and so charges
	// himself; a fault that all share is expected of all.
	Compared uint32
	Expected uint64
	Reporters,
	// Hurt are the reporters that fared clearly worse here than elsewhere, or
	// failed here and called no sibling.
	Hurt,
	// Refusing are the reporters whose connection was refused.
	Refusing Sketch
	// PeerResults and PeerFailed count results at the service's other instances since this
	// instance's previous results. They are set when the row is sealed.
	PeerResults, PeerFailed uint32
	// Sources names the reporters of the failures.
	Sources Sources
}

// Sketch is a set of reporters, each by one bit of 64: it tells none from one
// from several, and gives an estimate beyond.
type Sketch uint64

// With adds a reporter by a hash of its identity.
func (s Sketch) With(hash uint64) Sketch { return s | 1<<(hash%64) }

// Count is how many are in it, by the bits set: exact for few, low for many.
func (s Sketch) Count() int { return bits.OnesCount64(uint64(s)) }

// Sample returns the row's counts.
func (x Outcomes) Sample() Sample {
	return Sample{uint64(x.OK) + uint64(x.Failed), uint64(x.Failed), uint64(x.Compared), x.Expected}
}

// Bounds on what one witness may say in one batch.
const (
	// Cap is how many of a reporter's results about one instance count in a
	// second: volume buys no weight beyond it.
	Cap = 20
	// MaxCount is the most results of a row that can be honest.
	MaxCount = 1 << 20
	// MaxRows of a batch; a longer one is refused whole.
	MaxRows = 20_000
	// hurtBy is by how much a reporter must fare worse at an instance than at
	// its siblings to be counted among the hurt, in thousandths.
	hurtBy = 100
)

// Row is what one reporter saw of one instance in one second.
type Row struct {
	Instance uint32 // its handle
	OK       uint32
	Failed   uint32 // refused ones included
	Refused  uint32
	// Unanswered are those whose callers gave up on an instance that sent nobody a
	// byte meanwhile; failed ones too.
	Unanswered uint32
	Timing     *Timing // nil if not measured
}

// fare is how many results there were of a service's instances.
type Counts struct{ Results, Failed uint64 }

// fails says that most of the results failed.
func (f Counts) fails() bool { return f.Results > 0 && 2*f.Failed >= f.Results }

// AddRow puts a row of outcomes to it.
func (f *Counts) AddRow(row Outcomes) {
	f.Results, f.Failed = f.Results+uint64(row.OK+row.Failed), f.Failed+uint64(row.Failed)
}

func (f *Counts) Sub(x Counts) { f.Results, f.Failed = f.Results-x.Results, f.Failed-x.Failed }

func (f *Counts) Add(x Counts) { f.Results, f.Failed = f.Results+x.Results, f.Failed+x.Failed }

// Valid says whether the counts can be true.
func (row *Row) Valid() bool {
	return row.OK <= MaxCount && row.Failed <= MaxCount && row.Refused <= row.Failed && row.Unanswered <= row.Failed
}

// Capped is what of a row counts.
func (row *Row) Capped() (n, failed uint32) {
	n, failed = row.OK+row.Failed, row.Failed
	if n > Cap {
		failed = (failed*Cap + n - 1) / n // a failure among many is still one
		n = Cap
	}
	return n, failed
}

// Join puts what was seen to what others saw in the same second.
func Join(to *Outcomes, x Outcomes) {
	to.OK += x.OK
	to.Failed += x.Failed
	to.Unanswered += x.Unanswered
	to.Compared += x.Compared
	to.Expected += x.Expected
	to.Reporters |= x.Reporters
	to.Hurt |= x.Hurt
	to.Refusing |= x.Refusing
	to.Sources = to.Sources.Merge(x.Sources)
}
