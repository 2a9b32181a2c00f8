package dispatch

// Verb is the action that a Command requests.
type Verb uint8

const (
	// Grant assigns Request to Instance. It uses one credit (capacity for one concurrent request).
	Grant Verb = iota + 1
	// Reject fails Request for Reason.
	Reject
	// Displace hands Request back because the route table no longer sends it to this queue. The caller
	// selects another queue and calls Rejoin.
	Displace
	// Return gives N credits of Instance back to its host.
	Return
	// Refuse notifies the host that Instance refused a connection and that N credits were discarded.
	Refuse
	// Withdraw confirms to the host that Instance gets no new requests.
	Withdraw
	// Close closes all connections to Instance, whose process has exited.
	Close
	// Demand tells hosts that N requests are queued because no instance has spare capacity.
	Demand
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
)

func (r Reason) String() string { return [...]string{"none", "full", "deadline"}[r] }

// Command is an action that a Queue asks its caller to perform. Fields unused by Verb are zero.
type Command struct {
	Verb     Verb
	Reason   Reason
	N        int // request capacity given up or, for Demand, the queue's length
	Request  *Request
	Instance *Instance
	// Rules are the rules under which a Grant was issued.
	Rules *Rules
}
