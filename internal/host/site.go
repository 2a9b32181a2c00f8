package host

import (
	"context"
	"net/netip"
	"time"

	"github.com/fairlead-platform/fairlead/internal/host/kube"
	"github.com/fairlead-platform/fairlead/internal/host/probes"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// site is where an instance runs: [onMachine] or [inPod]. It has all that the supervision of the two does not share.
// Methods that end in Locked need slotTable.mu.
type site interface {
	// sharesMachine reports whether the instance uses the machine's ports and volumes, which its successor may need.
	sharesMachine() bool
	// mayRejectLater reports whether the instance may be refused a place to run after its driver has started it.
	mayRejectLater() bool
	// location returns what the instance's record must hold for it to be found again.
	location() kube.Location
	// logFetcher returns the function that copies the instance's output to its log, or nil if it writes there itself.
	logFetcher() func(ctx context.Context, follow bool) error

	// monitorLocked follows the instance until ctx is done, and calls startServingLocked once it has its address.
	monitorLocked(context.Context, *supervisor)
	// startChecksLocked starts whatever decides when the instance is live.
	startChecksLocked(context.Context, *supervisor)
	// probeTarget returns the address at which the instance accepts plaintext, and a template with the host's probes.
	probeTarget(*supervisor) (netip.AddrPort, workload.Template)
	// verdictLocked returns the result of those probes, amended by what else is known of the instance's health.
	verdictLocked(*supervisor, probes.Status) probes.Status
	// taskTimeLeft returns how much of its timeout an attempt has left once that has passed since its launch.
	taskTimeLeft(*launcher) time.Duration

	// withdraw takes the instance out of any routing that is not Fairlead's.
	withdraw()
	// hasConnection reports whether a client is known to be connected.
	hasConnection() bool
	// hidesClients reports whether clients may still use the instance although it has no known connection, so that a view
	// needs time to reach them. handover says whether a successor waits for its exit.
	hidesClients(handover bool) bool
	// holdsBeforeTerminating reports whether the program goes on serving for a while after it is told to terminate.
	holdsBeforeTerminating() bool
}

func (inst *instance) site() site {
	if pod, ok := inst.proc.(*kube.Pod); ok {
		return inPod{inst, pod}
	}
	return onMachine{inst}
}
