package outcome

// Load counts one second of requests to a revision from clients that do not report which instances
// served them, such as proxyless gRPC clients. It is never evidence about an instance.
type Load struct {
	Service, Revision    string
	OK, Failed, InFlight uint32
}

// Valid reports whether the counts are plausible for a single client.
func (l *Load) Valid() bool { return max(l.OK, l.Failed, l.InFlight) <= MaxCount }

// Add adds the counts of o to l. Sums saturate instead of overflowing.
func (l *Load) Add(o Load) {
	saturatingAdd(&l.OK, o.OK)
	saturatingAdd(&l.Failed, o.Failed)
	saturatingAdd(&l.InFlight, o.InFlight)
}
