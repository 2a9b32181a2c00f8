package host

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// pendingReport tracks the instance changes and removals that the leader has not been sent yet.
type pendingReport struct {
	changed map[string]bool // instance IDs
	removed map[string]bool // instance IDs
	// killed has, by slot, the final report of a removed instance that outlasted its grace period.
	killed map[string]*pb.InstanceReport
	ready  chan struct{}
}

func newPendingReport() pendingReport {
	return pendingReport{
		changed: map[string]bool{}, removed: map[string]bool{}, killed: map[string]*pb.InstanceReport{},
		ready: make(chan struct{}, 1),
	}
}

func (r *pendingReport) markChangedLocked(inst *instance) {
	if !inst.rec.OneOff {
		r.changed[inst.rec.ID] = true
		notify.Signal(r.ready)
	}
}

func (r *pendingReport) markRemovedLocked(inst *instance) {
	if inst.rec.OneOff {
		return
	}
	delete(r.changed, inst.rec.ID)
	r.removed[inst.rec.ID] = true
	if inst.exit.GraceExpired {
		final := instanceReport(inst, nil)
		final.GraceExpired = true
		r.killed[inst.slotID()] = final
	}
	notify.Signal(r.ready)
}

// takeReport returns the changes since the last report, or nil if there are none. With full, it returns
// the state of all slots and instances instead.
func (t *slotTable) takeReport(full bool) *pb.HostReport {
	t.mu.Lock()
	defer t.mu.Unlock()
	r, ids := &pb.HostReport{Full: full}, maps.Keys(t.pending.changed)
	switch {
	case full:
		r.Slots, ids = slices.Sorted(maps.Keys(t.slots)), maps.Keys(t.instances)
	case len(t.pending.changed)+len(t.pending.removed)+len(t.pending.killed) == 0:
		return nil
	default:
		r.Removed, r.Instances = slices.Sorted(maps.Keys(t.pending.removed)), slices.Collect(maps.Values(t.pending.killed))
		clear(t.pending.killed)
	}
	for _, id := range slices.Sorted(ids) {
		if inst := t.instances[id]; inst != nil && !inst.rec.OneOff {
			r.Instances = append(r.Instances, instanceReport(inst, t.strandedCredits(id)))
		}
	}
	clear(t.pending.changed)
	clear(t.pending.removed)
	return r
}

// instanceReport encodes an instance's state for the leader. strandedCredits counts the credits that
// each disconnected gateway may hold.
func instanceReport(inst *instance, strandedCredits map[string]int) *pb.InstanceReport {
	a := inst.rec.Assignment
	r := &pb.InstanceReport{
		Id: inst.rec.ID, Slot: a.Slot, Service: a.Service, Revision: a.Revision, RevisionUid: a.RevisionUID, State: string(inst.state),
		Pid: int32(inst.rec.Pid), Restarts: int32(inst.rec.Restarts), RestartGeneration: a.RestartGeneration,
		Detail: inst.detail, ExitStatus: inst.exitStatus, Adopted: inst.adopted, HostError: inst.hostError,
		ExitReason: string(inst.exitReason), EarlyExits: int32(inst.earlyExits), SleepGeneration: uint64(inst.sleep), Task: a.RunsTasks(),
		Mtls: a.Template.ServesMTLS(), WildcardListener: inst.wildcardListener, AwaitsReadiness: inst.awaitsReadiness && inst.state.Unready(),
		RestoredFrom: a.RestoredFrom(), RedirectsToHttps: inst.redirectsToHTTPS, FailedLaunches: int32(inst.rec.FailedLaunches),
	}
	for _, gateway := range slices.Sorted(maps.Keys(strandedCredits)) {
		r.StrandedCredits = append(r.StrandedCredits, &pb.InstanceStrandedCredits{Gateway: gateway, Credits: int32(strandedCredits[gateway])})
	}
	r.TunnelPort = uint32(inst.rec.TunnelPort)
	r.AssignmentToken = inst.assignmentToken()
	r.SelfReport = wire.SelfReportProto(inst.selfReport)
	if inst.previousExit != "" {
		r.PreviousExit = workload.ExitText(inst.redactor.Redact(inst.previousExit), inst.redactor.RedactLines(inst.previousLines))
	}
	if inst.running() {
		r.Detail = workload.DetailWithPreviousExit(inst.detail, inst.previousExit)
	}
	if inst.state == fleet.InstanceLive && inst.probeWarning != "" {
		r.Detail = strings.TrimSuffix(inst.probeWarning+"; "+r.Detail, "; ")
	}
	// The detail can quote a status line or process name. Invalid UTF-8 would fail the whole report.
	r.Detail = strings.ToValidUTF8(inst.redactor.Redact(r.Detail), "?")
	if p := inst.podStatus; inst.state != fleet.InstanceDormant {
		if r.Pod, r.Node, r.Zone = p.Name, p.Node, p.Zone; inst.state == fleet.InstanceStarting {
			r.WaitReason = string(p.Wait)
		}
	}
	if inst.rec.Port != 0 && (inst.rec.Boot != podBootID || inst.podStatus.IP.IsValid()) {
		if r.Address = inst.addr.String(); inst.rec.Boot == podBootID && inst.rec.BackendPort != 0 {
			r.PodAddress = netip.AddrPortFrom(inst.podStatus.IP, uint16(inst.rec.BackendPort)).String()
		}
	}
	if inst.state == fleet.InstanceDormant {
		r.Pid, r.Detail, r.ExitStatus, r.PreviousExit, r.EarlyExits = 0, "starts with the next request", "", "", 0
	} else if inst.state == fleet.InstanceLive {
		r.LiveFor = durationpb.New(inst.liveFor())
	} else {
		r.LastLines = inst.redactor.RedactLines(inst.lastLines)
	}
	return r
}

// markAllChanged makes the next report to the leader include every running instance.
func (t *slotTable) markAllChanged() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, inst := range t.instances {
		if inst.running() {
			t.pending.markChangedLocked(inst)
		}
	}
}

// removalsReported reports whether every removed instance has been included in a report.
func (t *slotTable) removalsReported() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.pending.removed) == 0
}

func (t *slotTable) SelfReport(id string) fleet.SelfReport {
	t.mu.Lock()
	defer t.mu.Unlock()
	if inst := t.instances[id]; inst != nil {
		return inst.selfReport
	}
	return fleet.SelfReport{}
}

func (t *slotTable) SetSelfReport(id string, report fleet.SelfReport) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	inst := t.instances[id]
	if inst == nil {
		return false
	}
	if !inst.selfReport.Equal(report) {
		inst.selfReport = report
		t.setUnready(id, inst.isUnready())
		t.pending.markChangedLocked(inst)
	}
	return true
}
