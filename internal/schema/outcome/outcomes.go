// Package outcome defines the request outcomes that clients report about instances, and the rules
// for capping and merging them. Relays and the leader both use a [Merger], so a report has the same
// effect whether or not it passes through a relay.
package outcome

import (
	"math/bits"
)

// Outcomes sums the request results for one instance. Each client's counts are capped first, so that
// a busy client cannot dominate. Peers are the other instances of the same service.
type Outcomes struct {
	Span   uint8 // seconds covered, at most 10; more than 1 only if nothing failed
	OK     uint32
	Failed uint32
	// Unanswered counts the failures in which the client gave up waiting. It is for display only.
	Unanswered uint32
	// Compared counts the results from clients that also called peers.
	Compared uint32
	// ExpectedMilliFailures is how many of the Compared results would have failed at the peers' failure
	// rate, times 1000. That many failures do not count against the instance.
	ExpectedMilliFailures uint64
	Reporters             ClientSet // all clients that reported results
	Failing               ClientSet // clients that failed clearly more here than at peers, or failed and called no peer
	Refused               ClientSet // clients whose connection was refused
	// PeerResults and PeerFailed count requests to peers since this instance's previous Outcomes.
	PeerResults, PeerFailed uint32
	// TopFailingClients has the names and counts of the clients that reported the most failures.
	TopFailingClients FailuresByClient
}

// ClientSet is an approximate set of clients. Each client's identity is hashed to one of 64 bits.
type ClientSet uint64

// With returns a copy of the set that includes the client with the given identity hash.
func (s ClientSet) With(hash uint64) ClientSet { return s | 1<<(hash%64) }

// Count estimates the size of the set. Hash collisions make it too low for large sets.
func (s ClientSet) Count() int { return bits.OnesCount64(uint64(s)) }

// Sample returns only the request and failure counts of o.
func (o Outcomes) Sample() Sample {
	return Sample{uint64(o.OK) + uint64(o.Failed), uint64(o.Failed), uint64(o.Compared), o.ExpectedMilliFailures}
}

// Limits on the request results that one client reports.
const (
	// MaxResultsPerClient is the most results that count from one client, per instance and second.
	MaxResultsPerClient = 20
	// MaxCount is the largest plausible number of successes or failures per instance and second.
	MaxCount = 1 << 20
	// MaxBatchInstances limits the instances in a batch. A larger batch is rejected entirely.
	MaxBatchInstances = 20_000
	// failingMargin is 10 percentage points, in thousandths. A client counts an instance as failing if
	// its failure rate exceeds that of the other instances by more than this.
	failingMargin = 100
)

// Observation counts the results of one client's requests to one instance in one second.
type Observation struct {
	Instance string // ID
	OK       uint32
	Failed   uint32 // includes Refused and Unanswered
	Refused  uint32
	// Unanswered counts requests that clients abandoned while the instance was unresponsive.
	Unanswered uint32
	Timing     *Timing // nil if not measured
	// Routes has the parts of the counts that belong to named routing rules.
	Routes []RouteCounts
}

// Counts totals request results across a service's instances.
type Counts struct{ Results, Failed uint64 }

// mostlyFailed reports whether at least half of the results are failures.
func (c Counts) mostlyFailed() bool { return c.Results > 0 && 2*c.Failed >= c.Results }

// AddOutcomes adds one instance's request and failure counts to the totals.
func (c *Counts) AddOutcomes(outcomes *Outcomes) {
	c.Results, c.Failed = c.Results+uint64(outcomes.OK+outcomes.Failed), c.Failed+uint64(outcomes.Failed)
}

func (c *Counts) Sub(x Counts) { c.Results, c.Failed = c.Results-x.Results, c.Failed-x.Failed }

func (c *Counts) Add(x Counts) { c.Results, c.Failed = c.Results+x.Results, c.Failed+x.Failed }

// valid reports whether the counts are consistent and plausible.
func (c *Observation) valid() bool {
	return c.OK <= MaxCount && c.Failed <= MaxCount && c.Refused <= c.Failed && c.Unanswered <= c.Failed
}

// capped returns the request and failure counts, scaled down to at most [MaxResultsPerClient].
func (c *Observation) capped() (requests, failed uint32) {
	requests, failed = c.OK+c.Failed, c.Failed
	if requests > MaxResultsPerClient {
		failed = (failed*MaxResultsPerClient + requests - 1) / requests // round up so that a rare failure is not lost
		requests = MaxResultsPerClient
	}
	return requests, failed
}

// Accumulate adds the request results in x to total. Both must cover the same instance and second.
func Accumulate(total, x *Outcomes) {
	total.OK += x.OK
	total.Failed += x.Failed
	total.Unanswered += x.Unanswered
	total.Compared += x.Compared
	total.ExpectedMilliFailures += x.ExpectedMilliFailures
	total.Reporters |= x.Reporters
	total.Failing |= x.Failing
	total.Refused |= x.Refused
	if len(x.TopFailingClients) > 0 {
		total.TopFailingClients = total.TopFailingClients.Merge(x.TopFailingClients)
	}
}

// Load counts one second of requests to a revision. It is never evidence about an instance.
type Load struct {
	Service, Revision string
	// OK, Failed and InFlight are from clients that do not report which instances served them, such as
	// proxyless gRPC clients.
	OK, Failed, InFlight uint32
	// MilliConcurrency is the number of queued and in-flight requests at gateways and resolvers, times 1000.
	MilliConcurrency uint32
	// AvoidedInstance is the ID of an instance that a client has penalized, or empty.
	AvoidedInstance string
	// Busy lists instances to which a gateway has requests in flight. Add ignores it.
	Busy []string
}

// MaxBusy limits the length of [Load.Busy].
const MaxBusy = 100

const maxInstanceIDBytes = 128

// Concurrency returns the number of concurrent requests from all kinds of client.
func (l *Load) Concurrency() float64 { return float64(l.InFlight) + float64(l.MilliConcurrency)/1000 }

// Valid reports whether the counts are plausible for a single client.
func (l *Load) Valid() bool {
	return max(l.OK, l.Failed, l.InFlight, l.MilliConcurrency/1000) <= MaxCount && len(l.AvoidedInstance) <= maxInstanceIDBytes &&
		len(l.Busy) <= MaxBusy && isIdentifier(l.AvoidedInstance)
}

// Add adds the counts of o to l. Sums saturate instead of overflowing.
func (l *Load) Add(o Load) {
	saturatingAdd(&l.OK, o.OK)
	saturatingAdd(&l.Failed, o.Failed)
	saturatingAdd(&l.InFlight, o.InFlight)
	saturatingAdd(&l.MilliConcurrency, o.MilliConcurrency)
	l.AvoidedInstance = max(l.AvoidedInstance, o.AvoidedInstance)
}
