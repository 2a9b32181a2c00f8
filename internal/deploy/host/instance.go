package host

import (
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/credits"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/logs"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
)

// instance tracks one process from launch until cleanup. Its state transitions are:
//
//	starting ⇄ live → draining → exited
//	starting or live → exited (unexpected exit)
//
// A live instance that stops listening returns to starting, and is drained after NotListeningTimeout.
type instance struct {
	rec     instanceRecord
	addr    netip.AddrPort
	output  *logs.File
	adopted bool          // started by an earlier host process
	proc    *process.Tree // nil if it never started
	recheck chan struct{} // requests an immediate readiness check
	done    chan struct{} // closed when the process and its descendants have exited

	renewedToken atomic.Pointer[string] // replaces the token in rec

	// The fields below are guarded by supervisor.mu. Those above are set before the instance is shared.
	state        fleet.InstanceState
	exitStatus   string
	previousExit string // how the slot's previous process failed, if it did
	// previousLines is the end of the previous process's log.
	previousLines []string
	detail        string // explains state, for display
	lastLines     []string
	selfReport    fleet.SelfReport
	liveSince     time.Time     // zero means not live
	lastLiveFor   time.Duration // length of the last live period
	lastListening time.Time     // when it was last seen listening on addr
	listenerLost  bool          // it stopped listening and must be replaced
	hostError     bool          // the launch failed because of the host, not the program
	wasLive       bool
	retiring      bool   // the host is draining or stopping it
	retireSeq     uint64 // order in which instances began to stop; 0 if not stopping
}

func (in *instance) slot() string { return in.rec.Assignment.Slot }

func (in *instance) running() bool { return in.state != fleet.InstanceExited }

// monitor registers a running instance with the broker that shares its capacity among gateways, and
// starts the goroutines that wait for its exit and check its readiness.
func (sv *supervisor) monitor(in *instance) {
	sv.credits.Add(credits.Instance{
		ID: in.rec.ID, Assignment: in.rec.Assignment, Addr: in.addr, Drain: drainTimeout(in),
		Token: in.token, Recheck: func() { notify.Signal(in.recheck) },
	}, in.wasLive)
	sv.workers.Go(func() { sv.awaitExit(in) })
	sv.workers.Go(func() { sv.runReadinessChecks(in) })
}

// awaitExit waits for the main process to exit, kills its descendants and records the exit. If the
// host stops first, the process is left running.
func (sv *supervisor) awaitExit(in *instance) {
	if !in.proc.Wait(sv.ctx) {
		return
	}
	sv.mu.Lock()
	expected := in.retiring
	sv.mu.Unlock()
	var daemonized string
	if !expected {
		daemonized = in.proc.Daemonized()
	}
	status, err := in.proc.Reap(sv.cfg.Timing.KillTimeout)
	if err != nil {
		sv.log.Error("cannot kill the remaining processes of an exited instance", "instance", in.rec.ID, "error", err)
	}
	sv.handleExit(in, status, daemonized)
}

// handleExit records an exit and notifies the gateways, the leader and the slot. daemonized describes
// a process that the instance left running in the background, if any.
func (sv *supervisor) handleExit(in *instance, status, daemonized string) {
	lines := in.output.LastLines(20)
	sv.mu.Lock()
	defer sv.mu.Unlock()
	in.state, in.exitStatus, in.lastLines = fleet.InstanceExited, status, lines
	switch {
	case daemonized != "":
		in.detail = daemonized
	case !in.listenerLost: // otherwise, keep the reason why the host stopped it
		in.detail = status
	}
	liveFor := in.liveFor()
	in.liveSince = time.Time{}
	sv.credits.Exited(in.rec.ID, in.rec.Port, in.wasLive)
	close(in.done)
	sv.pending.markChangedLocked(in)
	if s := sv.slots[in.slot()]; s != nil {
		if sv.ctx.Err() == nil {
			s.reservePortLocked(in)
		}
		s.recordExitLocked(in, liveFor, sv.cfg.Timing)
	}
	sv.log.Info("instance exited", "instance", in.rec.ID, "slot", in.slot(), "status", status, "live_for", liveFor)
}

// liveFor returns how long the instance has been ready without interruption, or 0 if it is not.
func (in *instance) liveFor() time.Duration {
	if in.liveSince.IsZero() {
		return 0
	}
	return time.Since(in.liveSince)
}

// removeInstanceFiles deletes an exited instance's files. The record is deleted last, after the exit
// is persisted, so that a restarted host can finish the cleanup.
func (sv *supervisor) removeInstanceFiles(in *instance) {
	if err := sv.credits.SaveExits(); err != nil {
		sv.log.Error("cannot save an instance's exit", "instance", in.rec.ID, "error", err)
		return
	}
	if err := in.output.Remove(); err != nil {
		sv.log.Error("cannot remove an instance's log", "instance", in.rec.ID, "error", err)
	}
	if err := removeTree(in.rec.Dir); err != nil {
		sv.log.Error("cannot remove an instance's directory", "instance", in.rec.ID, "error", err)
	}
	if err := sv.dir.Remove(instanceFile(in.rec.ID)); err != nil {
		sv.log.Error("cannot remove an instance's record", "instance", in.rec.ID, "error", err)
	}
}

// token returns signed proof that this host may run the instance. It is safe for concurrent use.
func (in *instance) token() string {
	if token := in.renewedToken.Load(); token != nil {
		return *token
	}
	return in.rec.Assignment.Token
}

// renewTokenLocked copies a's token, the signed proof that this host may run the instance, to the
// running instance. The token changes when the host's address or the CA does.
func (sv *supervisor) renewTokenLocked(in *instance, a service.Assignment) {
	if a.Token != in.token() && sameRevisionUID(a, in.rec.Assignment) {
		in.renewedToken.Store(&a.Token)
		sv.pending.markChangedLocked(in)
	}
}

func (in *instance) logSource() logs.Source {
	a := &in.rec.Assignment
	return logs.Source{
		ID: in.rec.ID, Service: a.Service, Revision: a.Revision, RevisionUID: a.RevisionUID,
		Token: in.token(), File: in.output,
	}
}
