package host

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// startInstance launches a slot's next process. A failed launch is reported as an exited instance and retried
// with backoff.
func (sv *supervisor) startInstance(s *slot) {
	sv.table.mu.Lock()
	r, previous := s.rec.nextInstance(sv.cfg.Name, sv.bootID), lastFailedInstance(s)
	sv.table.mu.Unlock()
	inst, err := sv.launch(s, r, nil)
	if err != nil {
		inst.detail, inst.lastLines = inst.redactor.Redact(err.Error()), inst.output.LastLines(reportedLogLines)
	}
	sv.table.mu.Lock()
	defer sv.table.mu.Unlock()
	sv.table.listLocked(s, inst)
	if err != nil {
		sv.log.Error("cannot start an instance", "slot", s.name, "error", inst.detail)
		sv.credits.RecordExit(r.ID, inst.rec.Port, false)
		s.recordExitLocked(inst, 0, sv.cfg.Timing)
		if errors.Is(err, errVolumeInUse) { // a crash loop would move the slot to a host that cannot refuse it
			inst.exitReason, inst.earlyExits, s.earlyExits = fleet.ExitVolumeInUse, 0, 0
		}
		return
	}
	if r.Assignment.Template.HasMainPort() && inst.site().sharesMachine() {
		inst.detail = process.NotListeningMessage(cmp.Or(inst.rec.BackendPort, inst.rec.Port))
	}
	inst.earlyExits = s.earlyExits
	if previous != nil {
		inst.exitReason = previous.failedCheck
		if !previous.running() {
			inst.exitReason = previous.exitReason
		}
		inst.lastLines, inst.previousExit, inst.previousLines = previous.lastLines, previous.detail, previous.lastLines
	}
	sv.log.Info("instance started", "instance", r.ID, "slot", s.name, "revision", r.Assignment.Revision, "pid", inst.rec.Pid, "port", inst.rec.Port)
	sv.startMonitoring(inst)
}

// lastFailedInstance returns the latest instance of the slot's revision that crashed or failed a check, or
// nil if there is none.
func lastFailedInstance(s *slot) *instance {
	for _, inst := range slices.Backward(s.instances) {
		if (inst.failedCheck != "" || !inst.running() && !inst.stopping) && sameRevisionUID(inst.rec.Assignment, s.rec.Assignment) {
			return inst
		}
	}
	return nil
}

// launch records an instance and starts its process. On error it returns an exited instance, so that the
// failure can be reported. attached is nil except for a one-off instance.
func (sv *supervisor) launch(s *slot, r instanceRecord, attached *driver.Command) (*instance, error) {
	err := sv.allocate(s, &r)
	inst := sv.launcher.newInstance(r)
	if inst.attached = attached; err == nil {
		err = sv.launcher.start(sv.ctx, inst)
	}
	sv.launcher.attachLog(inst)
	if statedir.IsDiskFull(err) {
		sv.dir.Ballast.Shrink(err) // free space for the next attempt
	}
	if err != nil {
		inst.state, inst.hostError = fleet.InstanceExited, !errors.Is(err, errcode.Invalid)
		close(inst.done)
	}
	return inst, err
}

// allocate gives a new instance its volumes, user, port and directory, and saves its record.
func (sv *supervisor) allocate(s *slot, r *instanceRecord) (err error) {
	t := r.Assignment.Template
	if err := sv.launcher.checkTemplate(t); err != nil {
		return err
	}
	if err := sv.claimVolumes(*r); err != nil {
		return err
	}
	if sv.launcher.pods != nil {
		if r.Dir = sv.dir.Path(dirWork, r.ID); t.HasPort() {
			r.Port = sv.cfg.podPort(t)
		}
		if t.MTLS {
			r.Port, r.BackendPort = sv.nodePort(), r.Port
		}
		return cmp.Or(sv.written.add(sv.dir, t), sv.dir.Write(instanceFile(r.ID), r)) // the pod provides its volumes
	}
	if err := sv.launcher.volumes.provide(t); err != nil {
		return err
	}
	if err := sv.written.add(sv.dir, t); err != nil {
		return err
	}
	if err := sv.launcher.sandbox.confine(r); err != nil {
		return err
	}
	if r.HostDir = sv.cfg.Dir; t.HasPort() {
		r.IP = sv.cfg.Advertise
		if r.Port, err = sv.claimPort(s, *r); err != nil {
			return err
		}
	}
	if t.MTLS && t.HasMainPort() {
		if r.BackendPort, err = sv.ports.Claim(r.ID); err != nil {
			return err
		}
	}
	if r.TunnelPort, err = sv.claimTunnelPort(s, *r); err != nil {
		return err
	}
	if r.Dir, err = sv.launcher.instanceDir(r.ID, r.User); err != nil {
		return err
	}
	return sv.dir.Write(instanceFile(r.ID), r)
}

// claimPort claims the port for a slot's next process. It reuses the previous port if that is free,
// so that clients' cached endpoints stay valid while the control plane is down.
func (sv *supervisor) claimPort(s *slot, r instanceRecord) (int, error) {
	sv.table.mu.Lock()
	s.releaseReservedPortLocked()
	previous := s.rec.Port
	overlaps := slices.ContainsFunc(s.instances, func(inst *instance) bool {
		return inst.running() && inst.failedCheck != fleet.ExitNotListening && inst.rec.Port == previous
	})
	sv.table.mu.Unlock()
	if previous != 0 && !overlaps {
		err := sv.reclaimPort(r, previous)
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
	return port, sv.files.savePorts(s, r.Assignment, func(rec *slotRecord) { rec.Port = port })
}

// reclaimPort claims a port that an earlier process of r's slot had, or one of a slot that it replaces.
func (sv *supervisor) reclaimPort(r instanceRecord, port int) error {
	var predecessors []string
	for _, st := range r.Assignment.Replaces {
		predecessors = append(predecessors, fleet.InstanceID(r.ID, sv.cfg.Name, st.Slot, st.RevisionUID))
	}
	return sv.ports.Reclaim(netip.AddrPortFrom(sv.cfg.Advertise, uint16(port)), r.ID, predecessors...)
}

// savePorts saves a change of the ports for the slot's later processes to reuse. It ignores the change if the slot no
// longer runs the assignment's revision.
func (sf *slotFiles) savePorts(s *slot, a workload.Assignment, change func(*slotRecord)) error {
	defer sf.lock(a.Slot)()
	sf.table.mu.Lock()
	if sameRevisionUID(a, s.rec.Assignment) {
		change(&s.rec)
	}
	rec := s.rec
	sf.table.mu.Unlock()
	return sf.dir.Write(slotFile(a.Slot), rec)
}

// reservePortLocked keeps other programs off a crashed instance's port until it is restarted.
func (s *slot) reservePortLocked(crashed *instance) {
	if !crashed.hasPort() || !crashed.site().sharesMachine() || crashed.stopping && !crashed.failedProbe() || crashed.rec.Port != s.rec.Port {
		return
	}
	s.releaseReservedPortLocked()
	s.releasePort, _ = ReservePort(crashed.addr) // claimPort logs a port that is unavailable
}

func (s *slot) releaseReservedPortLocked() {
	if s.releasePort != nil {
		s.releasePort()
		s.releasePort = nil
	}
}
