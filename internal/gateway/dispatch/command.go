package dispatch

// Verb is the action that a Command requests.
type Verb uint8

const (
	// Grant assigns Request to Instance, using one credit.
	Grant Verb = iota + 1
	// Reject fails Request for Reason.
	Reject
	// Reroute means that the route table no longer sends Request to this queue. The caller selects
	// another queue and calls Resubmit.
	Reroute
	// ReturnCredits gives N credits of Instance back to its host.
	ReturnCredits
	// ReportRefused tells the host that Instance refused a connection and N credits were discarded.
	ReportRefused
	// Withdraw confirms to the host that Instance gets no new requests.
	Withdraw
	// Close closes all connections to Instance, whose process has exited.
	Close
	// ReportDemand tells hosts that N requests are waiting for credits.
	ReportDemand
)

func (v Verb) String() string {
	return [...]string{"none", "grant", "reject", "displace", "return", "refuse", "withdraw", "close", "demand"}[v]
}

// Reason is why a Queue rejected a request.
type Reason uint8

const (
	// Full means that the queue is at its limit.
	Full Reason = iota + 1
	// DeadlineExceeded means that the first-byte deadline passed while the request was queued.
	DeadlineExceeded
	// NoInstances means that the queue dispatches from a view, which lists no usable instance.
	NoInstances
)

func (r Reason) String() string { return [...]string{"none", "full", "deadline", "no-instances"}[r] }

// Command is an action that a Queue asks its caller to perform. Fields unused by Verb are zero.
type Command struct {
	Verb     Verb
	Reason   Reason
	N        int // number of credits; for ReportDemand, number of queued requests
	Request  *Request
	Instance *Instance
	// Rules are the routing rules that were in effect when Request was assigned to Instance.
	Rules *Rules
}
