package host

import (
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/credits"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/logs"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
)

// instance is one process, from before its start until it is forgotten:
//
//	starting ⇄ live → draining → exited
//	starting or live → exited           by itself
//
// One that was live and listens no longer is starting again, and draining once
// it has been deaf for too long.
//
// Fields below mu of the supervisor are read and written under it; the others do not
// change once the instance is known.
type instance struct {
	rec     record
	addr    netip.AddrPort
	output  *logs.File
	adopted bool
	proc    *process.Tree // nil if it never started
	poke    chan struct{}
	gone    chan struct{} // closed when the process and its whole session have ended

	renewedToken atomic.Pointer[string] // replaces the token in rec

	// Under supervisor.mu:
	state  workload.InstanceState
	status string // how it ended
	before string // how the process before it in its slot ended; empty when there was none
	// linesBefore are the last ones that it said.
	linesBefore []string
	detail      string
	lastLines   []string
	word        workload.Word // what it says about itself
	liveSince   time.Time     // zero means not live
	lived       time.Duration // how long it was live the last time
	heard       time.Time     // when it was last seen to listen at its address
	deaf        bool          // it no longer listens, and is to be replaced
	hostError   bool          // the host, rather than the release, caused the launch to fail
	wasLive     bool
	retiring    bool
	retired     uint64 // in which order it was withdrawn; 0 is not yet
}

func (in *instance) slot() string { return in.rec.Assignment.Slot }

func (in *instance) runs() bool { return in.state != workload.InstanceExited }

// tend starts what an instance needs as long as it runs: one goroutine waits
// for its end, one looks whether it is live.
func (sv *supervisor) tend(in *instance) {
	sv.credits.Add(credits.Instance{
		ID: in.rec.ID, Assignment: in.rec.Assignment, Addr: in.addr, Drain: drainOf(in),
		Token: in.token, Recheck: func() { notify.Signal(in.poke) },
	}, in.wasLive)
	sv.workers.Go(func() { sv.awaitEnd(in) })
	sv.workers.Go(func() { sv.look(in) })
}

// awaitEnd waits for the process to end, ends what is left of its session, and
// says how it ended. When the host closes first, the process is left alone.
func (sv *supervisor) awaitEnd(in *instance) {
	if !in.proc.Wait(sv.ctx) {
		return
	}
	sv.mu.Lock()
	expected := in.retiring
	sv.mu.Unlock()
	var left string
	if !expected {
		left = in.proc.Daemonized()
	}
	status, err := in.proc.Reap(sv.cfg.Timing.Kill)
	if err != nil {
		sv.log.Error("processes of an ended instance are left", "instance", in.rec.ID, "error", err)
	}
	sv.exited(in, status, left)
}

// exited notes the end, tells gateways and leader, and has the slot go on.
func (sv *supervisor) exited(in *instance, status, left string) {
	lines := in.output.LastLines(20)
	sv.mu.Lock()
	defer sv.mu.Unlock()
	in.state, in.status, in.lastLines = workload.InstanceExited, status, lines
	switch {
	case left != "":
		in.detail = left
	case !in.deaf: // the reason of a deaf one's end is why it was ended
		in.detail = status
	}
	lived := in.liveFor()
	in.liveSince = time.Time{}
	sv.credits.Exited(in.rec.ID, in.rec.Port, in.wasLive)
	close(in.gone)
	sv.outgoing.touchLocked(in)
	if s := sv.slots[in.slot()]; s != nil {
		if sv.ctx.Err() == nil {
			s.reservePortLocked(in)
		}
		s.endedLocked(in, lived, sv.cfg.Timing)
	}
	sv.log.Info("instance ended", "instance", in.rec.ID, "slot", in.slot(), "status", status, "live_for", lived)
}

// liveFor is without a break, until now.
func (in *instance) liveFor() time.Duration {
	if in.liveSince.IsZero() {
		return 0
	}
	return time.Since(in.liveSince)
}

// clean removes what is kept of an ended instance. Its record goes last, after
// its ending is on disk: until then a restart finds it again.
func (sv *supervisor) clean(in *instance) {
	if err := sv.credits.SaveExits(); err != nil {
		sv.log.Error("cannot keep the end of an instance", "instance", in.rec.ID, "error", err)
		return
	}
	if err := in.output.Remove(); err != nil {
		sv.log.Error("cannot remove an instance's output", "instance", in.rec.ID, "error", err)
	}
	if err := removeTree(in.rec.Folder); err != nil {
		sv.log.Error("cannot remove an instance's folder", "instance", in.rec.ID, "error", err)
	}
	if err := sv.dir.Remove(instanceFile(in.rec.ID)); err != nil {
		sv.log.Error("cannot forget an instance", "instance", in.rec.ID, "error", err)
	}
}

// token returns the instance's proof of assignment. It is safe for concurrent use.
func (in *instance) token() string {
	if token := in.renewedToken.Load(); token != nil {
		return *token
	}
	return in.rec.Assignment.Token
}

// renewTokenLocked gives a running instance the token of its slot's latest assignment. The token
// changes when the host's address or the authority does.
func (sv *supervisor) renewTokenLocked(in *instance, a service.Assignment) {
	if a.Token != in.token() && sameLife(a, in.rec.Assignment) {
		in.renewedToken.Store(&a.Token)
		sv.outgoing.touchLocked(in)
	}
}

func (in *instance) logSource() logs.Source {
	a := &in.rec.Assignment
	return logs.Source{
		ID: in.rec.ID, Service: a.Service, Revision: a.Revision, RevisionUID: a.Minted,
		Token: in.token(), File: in.output,
	}
}
