package dispatch

// Verb is the action that a Command requests.
type Verb uint8

const (
	// Grant gives Request a permit that uses one credit of Instance.
	Grant Verb = iota + 1
	// Reject fails Request for Reason.
	Reject
	// Displace returns Request because the route table no longer sends it to this group. The caller
	// selects another group and calls Rejoin.
	Displace
	// Return gives N credits of Instance back to its host.
	Return
	// Refuse notifies the host that Instance refused a connection and that N credits were discarded.
	Refuse
	// Withdraw confirms to the host that Instance gets no new requests.
	Withdraw
	// Close closes all connections to Instance, whose process has exited.
	Close
	// Demand reports that N requests wait in this group and no credit is free.
	Demand
)

func (v Verb) String() string {
	return [...]string{"none", "grant", "reject", "displace", "return", "refuse", "withdraw", "close", "demand"}[v]
}

// Reason is the cause of a rejection.
type Reason uint8

const (
	// Full means that the queue is at its limit.
	Full Reason = iota + 1
	// DeadlineExceeded means that the first-byte deadline passed while the request was queued.
	DeadlineExceeded
)

func (r Reason) String() string { return [...]string{"none", "full", "deadline"}[r] }

// Command is an action that the caller must perform. Fields that its verb does not use are zero.
type Command struct {
	Verb     Verb
	Reason   Reason
	N        int // number of credits or, for Demand, of queued requests
	Request  *Request
	Instance *Instance
	// Rules are the rules under which a Grant was issued.
	Rules *Rules
}
