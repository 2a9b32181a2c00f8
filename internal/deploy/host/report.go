package host

import (
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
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
	r.changed[inst.rec.ID] = true
	notify.Signal(r.ready)
}

func (r *pendingReport) markRemovedLocked(inst *instance) {
	delete(r.changed, inst.rec.ID)
	r.removed[inst.rec.ID] = true
	if inst.exit.GraceExpired {
		final := instanceReport(inst, nil)
		final.GraceExpired = true
		r.killed[inst.slotID()] = final
	}
	notify.Signal(r.ready)
}

// fullReport returns the state of all slots and instances for the leader, and clears unsent changes.
func (sv *supervisor) fullReport() *pb.HostReport {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	clear(sv.pending.changed)
	clear(sv.pending.removed)
	r := &pb.HostReport{Full: true, Slots: slices.Sorted(maps.Keys(sv.slots))}
	for _, id := range slices.Sorted(maps.Keys(sv.instances)) {
		r.Instances = append(r.Instances, instanceReport(sv.instances[id], sv.credits.StrandedCredits(id)))
	}
	return r
}

// deltaReport returns the changes since the last report, or nil if there are none.
func (sv *supervisor) deltaReport() *pb.HostReport {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if len(sv.pending.changed)+len(sv.pending.removed)+len(sv.pending.killed) == 0 {
		return nil
	}
	r := &pb.HostReport{Removed: slices.Sorted(maps.Keys(sv.pending.removed))}
	r.Instances = slices.Collect(maps.Values(sv.pending.killed))
	clear(sv.pending.killed)
	for _, id := range slices.Sorted(maps.Keys(sv.pending.changed)) {
		if inst := sv.instances[id]; inst != nil {
			r.Instances = append(r.Instances, instanceReport(inst, sv.credits.StrandedCredits(id)))
		}
	}
	clear(sv.pending.changed)
	clear(sv.pending.removed)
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
		Mtls: a.Template.MTLS, WildcardListener: inst.wildcardListener, AwaitsReadiness: inst.awaitsReadiness && inst.state.Unready(),
		RestoredFrom: a.RestoredFrom(), RedirectsToHttps: inst.redirectsToHTTPS, FailedLaunches: int32(inst.rec.FailedLaunches),
	}
	for _, gateway := range slices.Sorted(maps.Keys(strandedCredits)) {
		r.StrandedCredits = append(r.StrandedCredits, &pb.InstanceStrandedCredits{Gateway: gateway, Credits: int32(strandedCredits[gateway])})
	}
	r.AssignmentToken = inst.assignmentToken()
	r.SelfReport = wire.SelfReportProto(inst.selfReport)
	if inst.previousExit != "" {
		r.PreviousExit = service.ExitText(inst.redactor.Redact(inst.previousExit), inst.redactor.RedactLines(inst.previousLines))
	}
	if inst.running() {
		r.Detail = service.DetailWithPreviousExit(inst.detail, inst.previousExit)
	}
	if inst.state == fleet.InstanceLive && inst.probeWarning != "" {
		r.Detail = strings.TrimSuffix(inst.probeWarning+"; "+r.Detail, "; ")
	}
	// The detail can quote a status line or process name. Invalid UTF-8 would fail the whole report.
	r.Detail = strings.ToValidUTF8(inst.redactor.Redact(r.Detail), "?")
	if inst.rec.Port != 0 {
		r.Address = inst.addr.String()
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

// reportPending returns a channel that is signaled when there are changes to send to the leader.
func (sv *supervisor) reportPending() <-chan struct{} { return sv.pending.ready }

// markAllChanged makes the next report to the leader include every running instance.
func (sv *supervisor) markAllChanged() {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	for _, inst := range sv.instances {
		if inst.running() {
			sv.pending.markChangedLocked(inst)
		}
	}
}

// removalsReported reports whether every removed instance has been included in a report.
func (sv *supervisor) removalsReported() bool {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	return len(sv.pending.removed) == 0
}

func (sv *supervisor) SelfReport(id string) fleet.SelfReport {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if inst := sv.instances[id]; inst != nil {
		return inst.selfReport
	}
	return fleet.SelfReport{}
}

func (sv *supervisor) SetSelfReport(id string, report fleet.SelfReport) bool {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	inst := sv.instances[id]
	if inst == nil {
		return false
	}
	if !inst.selfReport.Equal(report) {
		inst.selfReport = report
		sv.pending.markChangedLocked(inst)
	}
	return true
}
