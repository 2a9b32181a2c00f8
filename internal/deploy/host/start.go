package host

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/ports"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// start launches a slot's next process. A failed launch is reported as an exited instance and retried
// with backoff.
func (sv *supervisor) start(s *slot) {
	sv.mu.Lock()
	id := fleet.InstanceID(newID(sv.cfg.Now()), sv.cfg.Name, s.id(), s.rec.Assignment.RevisionUID)
	r := instanceRecord{ID: id, Assignment: s.rec.Assignment, Restarts: s.rec.Restarts, Boot: sv.boot}
	previous := lastFailed(s)
	sv.mu.Unlock()
	in, err := sv.launch(s, r)
	if statedir.IsDiskFull(err) {
		sv.dir.Ballast.Shrink(err) // free space for the next attempt
	}
	if err == nil && previous != nil {
		if err := in.output.Inherit(previous.output, previous.detail); err != nil {
			sv.log.Warn("cannot preserve the previous process's log", "slot", s.id(), "error", err)
		}
	}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	sv.instances[r.ID] = in
	s.instances = append(s.instances, in)
	sv.renewTokenLocked(in, s.rec.Assignment)
	sv.pending.markChangedLocked(in)
	if err != nil {
		sv.log.Error("cannot start an instance", "slot", s.id(), "error", err)
		in.state, in.detail = fleet.InstanceExited, err.Error()
		in.hostError = !errors.Is(err, errcode.Invalid) || process.IsResourceShortage(err)
		close(in.done)
		sv.credits.Exited(r.ID, in.rec.Port, false)
		s.recordExitLocked(in, 0, sv.cfg.Timing)
		return
	}
	in.detail = process.NotListening(in.rec.Port)
	if previous != nil {
		in.lastLines, in.previousExit, in.previousLines = previous.lastLines, previous.detail, previous.lastLines
	}
	sv.log.Info("instance started", "instance", r.ID, "slot", s.id(), "revision", r.Assignment.Revision, "pid", in.rec.Pid, "port", in.rec.Port)
	sv.monitor(in)
}

// lastFailed returns the latest instance of the slot's revision that crashed or stopped listening, or
// nil if there is none.
func lastFailed(s *slot) *instance {
	for _, in := range slices.Backward(s.instances) {
		if (in.listenerLost || !in.running() && !in.retiring) && sameRevisionUID(in.rec.Assignment, s.rec.Assignment) {
			return in
		}
	}
	return nil
}

// launch allocates a port, records the instance and starts its process. It returns an instance even
// on error, so that the failure can be reported.
func (sv *supervisor) launch(s *slot, r instanceRecord) (*instance, error) {
	t := r.Assignment.Template
	failed := func(err error) (*instance, error) { return sv.launcher.newInstance(r), err }
	if err := sv.launcher.checkTemplate(t); err != nil {
		return failed(err)
	}
	user, err := process.LookupUser(t.User)
	if err != nil {
		return failed(err)
	}
	if r.Port, err = sv.portFor(s, r); err != nil {
		return failed(err)
	}
	if r.Dir, err = sv.launcher.instanceDir(r.ID, user); err != nil {
		return failed(err)
	}
	if err := sv.dir.Write(instanceFile(r.ID), r); err != nil {
		return failed(err)
	}
	in := sv.launcher.newInstance(r)
	return in, sv.launcher.start(sv.ctx, in, user)
}

// portFor claims the port for a slot's next process. The port normally survives restarts, so that
// clients' cached endpoints stay valid while the control plane is down. A new port is chosen only if
// the old one is still in use, by the process being replaced or by another program.
func (sv *supervisor) portFor(s *slot, r instanceRecord) (int, error) {
	sv.mu.Lock()
	s.releaseReservedPortLocked()
	previous := s.rec.Port
	overlaps := slices.ContainsFunc(s.instances, func(in *instance) bool {
		return in.running() && !in.listenerLost && in.rec.Port == previous
	})
	sv.mu.Unlock()
	if previous != 0 && !overlaps {
		err := sv.ports.Reclaim(netip.AddrPortFrom(sv.cfg.Advertise, uint16(previous)), r.ID)
		if err == nil {
			return previous, nil
		}
		sv.log.Warn("cannot reuse the previous instance's port; choosing a new one",
			"slot", r.Assignment.Slot, "port", previous, "error", err)
	}
	port, err := sv.ports.Claim(r.ID)
	if err != nil {
		return 0, err
	}
	return port, sv.savePort(s, r.Assignment, port)
}

// savePort records the slot's port, unless the slot now belongs to another revision.
func (sv *supervisor) savePort(s *slot, a service.Assignment, port int) error {
	lock := sv.recordLock(a.Slot)
	lock.Lock()
	defer lock.Unlock()
	sv.mu.Lock()
	if sameRevisionUID(a, s.rec.Assignment) {
		s.rec.Port = port
	}
	rec := s.rec
	sv.mu.Unlock()
	return sv.dir.Write(slotFile(a.Slot), rec)
}

// reservePortLocked keeps other programs off a crashed instance's port until it is restarted.
func (s *slot) reservePortLocked(crashed *instance) {
	if crashed.retiring || crashed.rec.Port != s.rec.Port {
		return
	}
	s.releaseReservedPortLocked()
	s.releasePort, _ = ports.Reserve(crashed.addr) // portFor logs a port that is unavailable
}

func (s *slot) releaseReservedPortLocked() {
	if s.releasePort != nil {
		s.releasePort()
		s.releasePort = nil
	}
}
