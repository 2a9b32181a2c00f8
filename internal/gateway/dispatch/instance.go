package dispatch

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
)

// State is an instance's lifecycle state at this gateway. A Live instance becomes Refused when it
// refuses a connection, and Live again when its host grants new credits. It becomes Terminating when
// its host starts to stop it, and Gone when it exits.
type State uint8

const (
	// Live instances receive requests if their revision is allowed.
	Live State = iota
	// Refused instances refused a connection and are unused until their host announces them again.
	Refused
	// Terminating instances never receive another request.
	Terminating
	// Gone instances have exited. Their credits are discarded.
	Gone
)

func (s State) String() string { return [...]string{"live", "refused", "terminating", "gone"}[s] }

// Instance is a process that can serve requests. Only the queue modifies it, except for History.
type Instance struct {
	ID, Revision string
	// RevisionUID distinguishes revisions that reuse a name.
	RevisionUID string
	// Slot is the name of the instance's slot. Set it before [Queue.Register].
	Slot string
	// UserData is for the caller's use. The queue ignores it.
	UserData any
	// History holds the latest results, which the caller may record without the queue's lock. The queue
	// creates it before the instance's first request.
	History *outlier.History
	// FromView marks an instance that has no host. It gets its credits from [Queue.SetLimit].
	FromView bool

	state State
	// routed is set if the rules allow the instance's revision and slot.
	routed bool
	// selectable is set if the instance may receive requests.
	selectable bool
	priority   priority // instances with lower values receive requests first
	// wasEjected is set if the last view that listed the instance gave it no weight.
	wasEjected bool
	unready    bool // see [Queue.SetUnready]
	// listed is set if the view has the instance, which makes status valid.
	listed bool
	status EndpointStatus
	weight int // effective load-balancing weight, in thousandths
	entry  tierEntry
	// failingRoutes has the names that the view or a local ejection says it fails. It is valid while selectable is set.
	failingRoutes []string
	// credits is how many concurrent requests the host lets this gateway send. inFlight is the current
	// number, which exceeds credits only in state Gone.
	credits, inFlight int
	// creditsToReturn counts the credits in use that go back to the host when their requests finish.
	creditsToReturn int
	// upgrades counts upgraded connections. See [Queue.BeginUpgrade].
	upgrades int
	token    uint64 // see [Token]; zero until it is needed
}

// State returns the instance's lifecycle state.
func (inst *Instance) State() State { return inst.state }

// Credits returns how many concurrent requests this gateway may send to the instance.
func (inst *Instance) Credits() int { return inst.credits }

// InFlight returns the number of requests in flight to the instance.
func (inst *Instance) InFlight() int { return inst.inFlight }

func (inst *Instance) failsRoute(name string) bool { return slices.Contains(inst.failingRoutes, name) }

// idleCredits returns the number of the instance's credits that can go back to its host.
func (inst *Instance) idleCredits() int {
	if inst.state == Terminating && inst.upgrades > 0 { // see [Queue.BeginUpgrade]
		return max(0, inst.credits-max(inst.inFlight, 1))
	}
	return max(0, inst.credits-inst.inFlight)
}

// lessBusy reports whether inst has fewer requests in flight than other, relative to capacity.
func (inst *Instance) lessBusy(other *Instance) bool {
	return uint64(inst.inFlight)*other.weightedCredits() < uint64(other.inFlight)*inst.weightedCredits()
}
