package outcome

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
		len(l.Busy) <= MaxBusy
}

// Add adds the counts of o to l. Sums saturate instead of overflowing.
func (l *Load) Add(o Load) {
	saturatingAdd(&l.OK, o.OK)
	saturatingAdd(&l.Failed, o.Failed)
	saturatingAdd(&l.InFlight, o.InFlight)
	saturatingAdd(&l.MilliConcurrency, o.MilliConcurrency)
	l.AvoidedInstance = max(l.AvoidedInstance, o.AvoidedInstance)
}

// RevisionSample counts one second of requests from one group of reporters to one revision. Relays send
// it, because the comparison of revisions limits the influence of each group.
type RevisionSample struct {
	Service, Revision, Group string
	Requests, Errors         uint64
	ClientErrors             uint64
	Latency                  Histogram
}
