package host

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
)

// outgoing is what the leader has not been told yet: instances that changed
// and those that are gone. What changes twice is told once.
type outgoing struct {
	dirty map[string]bool // :: instance
	gone  map[string]bool // :: instance
	some  chan struct{}
}

func newOutgoing() outgoing {
	return outgoing{dirty: map[string]bool{}, gone: map[string]bool{}, some: make(chan struct{}, 1)}
}

// touchLocked has the leader told of an instance.
func (o *outgoing) touchLocked(in *instance) {
	o.dirty[in.rec.ID] = true
	notify.Signal(o.some)
}

// goneLocked has the leader told that an instance is forgotten.
func (o *outgoing) goneLocked(in *instance) {
	delete(o.dirty, in.rec.ID)
	o.gone[in.rec.ID] = true
	notify.Signal(o.some)
}

// fullReport is all that there is; what was waiting to be told is part of it.
func (sv *supervisor) fullReport() *pb.HostReport {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	clear(sv.outgoing.dirty)
	clear(sv.outgoing.gone)
	r := &pb.HostReport{Full: true, Slots: slices.Sorted(maps.Keys(sv.slots))}
	for _, id := range slices.Sorted(maps.Keys(sv.instances)) {
		r.Instances = append(r.Instances, reportOf(sv.instances[id], sv.credits.Unavailable(id)))
	}
	return r
}

// nextReport is what changed since the last one; nil when nothing did.
func (sv *supervisor) nextReport() *pb.HostReport {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if len(sv.outgoing.dirty)+len(sv.outgoing.gone) == 0 {
		return nil
	}
	r := &pb.HostReport{Gone: slices.Sorted(maps.Keys(sv.outgoing.gone))}
	for _, id := range slices.Sorted(maps.Keys(sv.outgoing.dirty)) {
		if in := sv.instances[id]; in != nil {
			r.Instances = append(r.Instances, reportOf(in, sv.credits.Unavailable(id)))
		}
	}
	clear(sv.outgoing.dirty)
	clear(sv.outgoing.gone)
	return r
}

func reportOf(in *instance, away map[string]int) *pb.InstanceReport {
	a := in.rec.Assignment
	r := &pb.InstanceReport{
		Id: in.rec.ID, Slot: a.Slot, Service: a.Service, Revision: a.Revision, Minted: a.Minted, State: string(in.state),
		Pid: int32(in.rec.Pid), Restarts: int32(in.rec.Restarts), Round: a.Round,
		Detail: in.detail, ExitStatus: in.status, Adopted: in.adopted, HostError: in.hostError,
	}
	for _, gateway := range slices.Sorted(maps.Keys(away)) {
		r.Away = append(r.Away, &pb.CreditsAway{Gateway: gateway, Credits: int32(away[gateway])})
	}
	r.AssignmentToken = in.token()
	r.Word = wire.WordProto(in.word)
	if in.before != "" {
		r.Before = service.EndText(in.before, in.linesBefore)
	}
	if in.runs() {
		r.Detail = service.DetailAfter(in.detail, in.before)
	}
	if in.rec.Port != 0 {
		r.Address = in.addr.String()
	}
	if in.state == workload.InstanceLive {
		r.LiveFor = durationpb.New(in.liveFor())
	} else {
		r.LastLines = in.lastLines
	}
	return r
}

func (sv *supervisor) reportPending() <-chan struct{} { return sv.outgoing.some }

// reportAll includes every running instance in the next report.
func (sv *supervisor) reportAll() {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	for _, in := range sv.instances {
		if in.runs() {
			sv.outgoing.touchLocked(in)
		}
	}
}

// removalsReported reports whether every removed instance has been included in a report.
func (sv *supervisor) removalsReported() bool {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	return len(sv.outgoing.gone) == 0
}

// SelfReport implements [selfreport.Instances].
func (sv *supervisor) SelfReport(id string) workload.Word {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if in := sv.instances[id]; in != nil {
		return in.word
	}
	return workload.Word{}
}

// SetSelfReport implements [selfreport.Instances].
func (sv *supervisor) SetSelfReport(id string, word workload.Word) bool {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	in := sv.instances[id]
	if in == nil {
		return false
	}
	if !in.word.Equal(word) {
		in.word = word
		sv.outgoing.touchLocked(in)
	}
	return true
}
