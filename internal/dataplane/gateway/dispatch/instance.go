package dispatch

// State of an instance, as this gateway sees it.
//
//	Live ──terminating──► Terminating ──gone──► Gone
//	 │ ▲                                         ▲
//	 │ └──offered──┐                             │
//	 └──refused──► Refused ──────────gone────────┘
type State uint8

const (
	// Live instances receive requests if their revision is allowed.
	Live State = iota
	// Refused instances refused a connection and are unused until their host announces them again.
	Refused
	// Terminating instances never receive another request.
	Terminating
	// Gone instances have exited. Their request capacity is discarded.
	Gone
)

func (s State) String() string { return [...]string{"live", "refused", "terminating", "gone"}[s] }

// Instance is a process that can serve requests. Only the queue modifies it.
type Instance struct {
	ID, Revision string
	// RevisionUID distinguishes revisions that reuse a name.
	RevisionUID string
	// Slot names the replica position that the instance fills. Set it before [Queue.Register].
	Slot string
	// Owner is opaque data for the caller.
	Owner any

	state State
	// owned is how many concurrent requests the host lets this gateway send. inUse counts requests in
	// flight, and exceeds owned only in state Gone.
	owned, inUse int
	// owed is capacity that the host has asked back but that requests still use. Returning it takes
	// priority over queued requests.
	owed int
	// selectable is set if the instance is live, allowed by the route, and in rotation or failing open.
	selectable bool
	// weight and rank are the effective values after local ejection and fail-open.
	weight int
	rank   rank
}

// State returns the instance's lifecycle state.
func (in *Instance) State() State { return in.state }

// Owned returns how many concurrent requests (credits) this gateway may send to the instance.
func (in *Instance) Owned() int { return in.owned }

// InUse returns the number of requests in flight to the instance.
func (in *Instance) InUse() int { return in.inUse }

// Selectable reports whether the instance may receive requests.
func (in *Instance) Selectable() bool { return in.selectable }

// idleCredits returns how many more concurrent requests the instance has capacity for.
func (in *Instance) idleCredits() int { return max(0, in.owned-in.inUse) }

// lessBusy reports whether in has fewer requests in flight than o, relative to weighted capacity.
func (in *Instance) lessBusy(o *Instance) bool {
	return uint64(in.inUse)*o.share() < uint64(o.inUse)*in.share()
}
