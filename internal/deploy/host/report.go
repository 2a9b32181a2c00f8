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
	dirty   map[string]bool // instance IDs
	removed map[string]bool // instance IDs
	ready   chan struct{}
}

func newPendingReport() pendingReport {
	return pendingReport{dirty: map[string]bool{}, removed: map[string]bool{}, ready: make(chan struct{}, 1)}
}

func (o *pendingReport) markChangedLocked(in *instance) {
	o.dirty[in.rec.ID] = true
	notify.Signal(o.ready)
}

func (o *pendingReport) markRemovedLocked(in *instance) {
	delete(o.dirty, in.rec.ID)
	o.removed[in.rec.ID] = true
	notify.Signal(o.ready)
}

// fullReport returns the state of all slots and instances for the leader, and clears unsent changes.
func (sv *supervisor) fullReport() *pb.HostReport {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	clear(sv.pending.dirty)
	clear(sv.pending.removed)
	r := &pb.HostReport{Full: true, Slots: slices.Sorted(maps.Keys(sv.slots))}
	for _, id := range slices.Sorted(maps.Keys(sv.instances)) {
		r.Instances = append(r.Instances, instanceReport(sv.instances[id], sv.credits.Unavailable(id)))
	}
	return r
}

// nextReport returns the changes since the last report, or nil if there are none.
func (sv *supervisor) nextReport() *pb.HostReport {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if len(sv.pending.dirty)+len(sv.pending.removed) == 0 {
		return nil
	}
	r := &pb.HostReport{Removed: slices.Sorted(maps.Keys(sv.pending.removed))}
	for _, id := range slices.Sorted(maps.Keys(sv.pending.dirty)) {
		if in := sv.instances[id]; in != nil {
			r.Instances = append(r.Instances, instanceReport(in, sv.credits.Unavailable(id)))
		}
	}
	clear(sv.pending.dirty)
	clear(sv.pending.removed)
	return r
}

// instanceReport encodes an instance's state for the leader. unavailable is how much of its capacity
// each disconnected gateway may still hold.
func instanceReport(in *instance, unavailable map[string]int) *pb.InstanceReport {
	a := in.rec.Assignment
	r := &pb.InstanceReport{
		Id: in.rec.ID, Slot: a.Slot, Service: a.Service, Revision: a.Revision, RevisionUid: a.RevisionUID, State: string(in.state),
		Pid: int32(in.rec.Pid), Restarts: int32(in.rec.Restarts), RestartGeneration: a.RestartGeneration,
		Detail: in.detail, ExitStatus: in.exitStatus, Adopted: in.adopted, HostError: in.hostError,
	}
	for _, gateway := range slices.Sorted(maps.Keys(unavailable)) {
		r.StrandedCredits = append(r.StrandedCredits, &pb.StrandedCredits{Gateway: gateway, Credits: int32(unavailable[gateway])})
	}
	r.AssignmentToken = in.token()
	r.SelfReport = wire.SelfReportProto(in.selfReport)
	if in.previousExit != "" {
		r.PreviousExit = service.ExitText(in.previousExit, in.previousLines)
	}
	if in.running() {
		r.Detail = service.DetailWithPreviousExit(in.detail, in.previousExit)
	}
	// The detail can quote a status line or process name. Invalid UTF-8 would fail the whole report.
	r.Detail = strings.ToValidUTF8(r.Detail, "?")
	if in.rec.Port != 0 {
		r.Address = in.addr.String()
	}
	if in.state == fleet.InstanceLive {
		r.LiveFor = durationpb.New(in.liveFor())
	} else {
		r.LastLines = in.lastLines
	}
	return r
}

// reportPending returns a channel that is signaled when there are changes to send to the leader.
func (sv *supervisor) reportPending() <-chan struct{} { return sv.pending.ready }

// reportAll makes the next report to the leader include every running instance, changed or not.
func (sv *supervisor) reportAll() {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	for _, in := range sv.instances {
		if in.running() {
			sv.pending.markChangedLocked(in)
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
	if in := sv.instances[id]; in != nil {
		return in.selfReport
	}
	return fleet.SelfReport{}
}

func (sv *supervisor) SetSelfReport(id string, report fleet.SelfReport) bool {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	in := sv.instances[id]
	if in == nil {
		return false
	}
	if !in.selfReport.Equal(report) {
		in.selfReport = report
		sv.pending.markChangedLocked(in)
	}
	return true
}
