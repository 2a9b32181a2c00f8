package host

import (
	"cmp"
	"context"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/host/cgroup"
	"github.com/fairlead-platform/fairlead/internal/host/credits"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/instanceapi"
	"github.com/fairlead-platform/fairlead/internal/host/kube"
	"github.com/fairlead-platform/fairlead/internal/host/logs"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/redact"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// exitLogLines is the number of lines of its log that are reported when an instance exits.
const exitLogLines = 20

// instance tracks one process from launch until cleanup. Its state transitions are:
//
//	starting → live ⇄ unhealthy
//	any of those → draining → exited
//	any of those → exited (unexpected exit)
//	exited → dormant (the slot sleeps)
type instance struct {
	rec      instanceRecord
	addr     netip.AddrPort // a pod gets its IP address later, with slotTable.mu held, and before its probes begin
	output   logs.File
	log      *logs.Log       // nil if the output is not kept
	redactor redact.Redactor // applied to all output that is reported
	adopted  bool            // started by an earlier host process
	proc     driver.Instance // nil if it never started
	recheck  chan struct{}   // requests an immediate readiness check
	done     chan struct{}   // closed when the process and its descendants have exited

	// attached has the variables and streams of the user's command, if this host process started a one-off instance.
	attached *driver.Command

	renewedToken atomic.Pointer[string] // if set, supersedes rec.Assignment.Token

	// The fields below are guarded by slotTable.mu. Those above are set before the instance is shared.
	awaitsReadiness  bool // see [fleet.Instance.AwaitsReadiness]; meaningful only while it is unready
	redirectsToHTTPS bool
	wildcardListener string // see [fleet.Instance.WildcardListener]
	state            fleet.InstanceState
	exit             driver.Exit
	exitStatus       string
	previousExit     string // how the slot's previous process failed, if it did
	// previousLines is the end of the previous process's log.
	previousLines []string
	detail        string // explains state, for display
	probeWarning  string // reported as part of the detail while the instance is live
	lastLines     []string
	selfReport    fleet.SelfReport
	liveSince     time.Time             // zero means not live
	lastLiveFor   time.Duration         // length of the last live period
	failedCheck   fleet.ExitReason      // why it must be replaced, if it must
	exitReason    fleet.ExitReason      // of this process once it has exited, and until then of the previous one
	earlyExits    int                   // copied from the slot
	hostError     bool                  // the launch failed because of the host, not the program
	sleep         fleet.SleepGeneration // copied from the slot
	podStatus     kube.Status
	disruption    string // why it must be replaced through no fault of its own, if it must
	unreachable   error  // why it was adopted but cannot be reached at the host's new address, or nil
	overdue       bool   // it cannot wait for a successor, as when its pod is about to be stopped
	wasLive       bool
	stopping      bool   // the host is draining or stopping it
	drainSeq      uint64 // order in which instances began to stop; 0 if not stopping
}

func (inst *instance) slotID() string { return inst.rec.Assignment.Slot }

func (inst *instance) running() bool { return inst.state.HasProcess() }

// hasPort reports whether the instance receives requests. Gateways never learn of the others.
func (inst *instance) hasPort() bool { return inst.rec.Assignment.Template.HasPort() }

// startMonitoring starts the goroutines that check a running instance's readiness and wait for its exit. It
// needs table.mu.
func (sv *supervisor) startMonitoring(inst *instance) {
	ctx, cancel := context.WithCancel(sv.ctx)
	inst.site().monitorLocked(ctx, sv)
	sv.workers.Go(func() {
		defer cancel()
		if exit, err := inst.proc.Wait(sv.ctx); err == nil { // if the host stops first, the instance is left running
			sv.handleExit(inst, exit)
		}
	})
}

// startServingLocked registers an instance that has its address with the credit broker, and starts its probes.
func (sv *supervisor) startServingLocked(ctx context.Context, inst *instance) {
	if inst.hasPort() {
		sv.credits.Add(credits.Instance{
			ID: inst.rec.ID, Assignment: inst.rec.Assignment, Addr: inst.addr, Drain: drainTimeout(inst),
			Abandoned: inst.hasAbandonedRequest,
			Token:     inst.assignmentToken, Recheck: func() { notify.Signal(inst.recheck) },
		}, inst.wasLive)
	}
	inst.site().startChecksLocked(ctx, sv)
}

// handleExit records an instance's exit and notifies the gateways, the leader and the slot.
func (sv *supervisor) handleExit(inst *instance, exit driver.Exit) {
	exit = sv.launcher.sandbox.checkOOM(&inst.rec, exit)
	if err := inst.rec.eachCgroup(cgroup.Group.Kill); err != nil { // processes can outlive a killed shim
		sv.log.Error("cannot kill an instance's remaining processes", "instance", inst.rec.ID, "error", err)
	}
	status := exit.String()
	lines := inst.lastLinesOf(exit.Container, exitLogLines)
	sv.table.mu.Lock()
	defer sv.table.mu.Unlock()
	inst.state, inst.exitStatus, inst.lastLines = fleet.InstanceExited, status, lines
	switch {
	case exit.Detail != "":
		inst.detail = exit.Detail
	case inst.failedCheck == "": // otherwise, keep the reason why the host stopped it
		inst.detail = status
	}
	inst.exitReason = cmp.Or(inst.failedCheck, exit.Reason)
	if exit.Disrupted {
		sv.disruptLocked(inst, exit.Detail)
	}
	if inst.disruption != "" && inst.failedCheck == "" {
		inst.stopping, inst.exitReason, inst.detail = true, fleet.ExitDisrupted, inst.disruption
	} else if exit.OutOfMemory {
		inst.exitReason = fleet.ExitOOMKilled
	}
	inst.exit = exit
	liveFor := inst.liveFor()
	inst.liveSince = time.Time{}
	sv.credits.RecordExit(inst.rec.ID, inst.rec.Port, inst.wasLive)
	planned := inst.stopping && (inst.exitReason == "" || inst.exitReason == fleet.ExitDisrupted)
	sv.launcher.queues.Exited(inst.rec.ID, planned, "the worker exited: "+inst.redactor.Redact(inst.detail))
	inst.recordExitInLogLocked()
	close(inst.done)
	sv.table.pending.markChangedLocked(inst)
	if inst.rec.Assignment.RunsTasks() {
		return // its worker reports the result
	}
	if s := sv.table.slots[inst.slotID()]; s != nil {
		if sv.ctx.Err() == nil {
			s.reservePortLocked(inst)
		}
		s.recordExitLocked(inst, liveFor, sv.cfg.Timing)
		sv.updateSleepLocked(s)
	}
	sv.log.Info("instance exited", "instance", inst.rec.ID, "slot", inst.slotID(), "status", status, "live_for", liveFor)
}

// liveFor returns the time since the instance last entered the live state, or 0 if it is not live.
func (inst *instance) liveFor() time.Duration {
	if inst.liveSince.IsZero() {
		return 0
	}
	return time.Since(inst.liveSince)
}

// removeInstanceFiles deletes an exited instance's files. The record is deleted last, after the exit
// is persisted, so that a restarted host can finish the cleanup.
func (sv *supervisor) removeInstanceFiles(inst *instance) {
	if inst.hasPort() {
		if err := sv.credits.SaveExits(); err != nil {
			sv.log.Error("cannot save an instance's exit", "instance", inst.rec.ID, "error", err)
			return
		}
	}
	if port := inst.rec.BackendPort; port != 0 && sv.launcher.pods == nil {
		if err := sv.ports.Release(port, inst.rec.ID, time.Now().Add(-portReuseDelay)); err != nil { // no client has cached it
			sv.log.Error("cannot release an instance's port", "instance", inst.rec.ID, "error", err)
		}
	}
	sv.releaseTunnelPort(inst.rec)
	if err := inst.closeLog(); err != nil {
		sv.log.Error("cannot keep all of an instance's log", "instance", inst.rec.ID, "error", err)
	}
	if err := sv.launcher.cleanup(inst.rec); err != nil {
		sv.log.Error("cannot clean up after an instance", "instance", inst.rec.ID, "error", err)
		return // only the record identifies its container and cgroup
	}
	defer sv.files.lock(inst.slotID())() // waits for recordAnnounced
	if err := sv.dir.Remove(instanceFile(inst.rec.ID)); err != nil {
		sv.log.Error("cannot remove an instance's record", "instance", inst.rec.ID, "error", err)
	}
}

// assignmentToken returns signed proof that this host may run the instance. It needs no lock.
func (inst *instance) assignmentToken() string {
	if token := inst.renewedToken.Load(); token != nil {
		return *token
	}
	return inst.rec.Assignment.Token
}

// renewTokenLocked gives a running instance the assignment's signed token. The leader issues a new
// token when the host's address or the CA changes.
func (t *slotTable) renewTokenLocked(inst *instance, a workload.Assignment) {
	if a.Token != inst.assignmentToken() && sameRevisionUID(a, inst.rec.Assignment) {
		inst.renewedToken.Store(&a.Token)
		t.pending.markChangedLocked(inst)
	}
}

func (inst *instance) queueCaller() instanceapi.QueueInstance {
	a := &inst.rec.Assignment
	return instanceapi.QueueInstance{
		ID: inst.rec.ID, Workload: a.Service, Queue: a.Template.Queue,
		Token: inst.assignmentToken, Redact: inst.redactor.Redact, Adopted: inst.adopted,
	}
}
