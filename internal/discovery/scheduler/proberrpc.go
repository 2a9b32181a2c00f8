package scheduler

import (
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// This file translates between the probe scheduler and the prober protocol.

// RPCStream converts one prober's probe targets and results to and from protobuf messages.
type RPCStream struct{ *ProberStream }

// Updates returns the messages that are waiting to be sent to the prober.
func (s RPCStream) Updates() (out []*pb.ProbeResponse) {
	n := s.ProberStream.NextUpdate()
	if n.TargetsChanged {
		a := &pb.ProbeAssignment{Epoch: wire.EpochProto(n.Epoch), Version: n.AssignmentVersion, Full: n.Full, Dropped: n.RemovedTargets}
		for _, t := range n.Targets {
			a.Targets = append(a.Targets, &pb.ProbeTarget{
				Instance: t.NumericID, Id: t.ID, Address: t.Address, Interval: durationpb.New(t.Interval), SoleProber: t.SoleProber,
				Check: wire.NetworkCheckProto(*t.Check),
			})
		}
		out = append(out, &pb.ProbeResponse{Message: &pb.ProbeResponse_Assignment{Assignment: a}})
	}
	if len(n.ProbeNow) > 0 {
		out = append(out, &pb.ProbeResponse{Message: &pb.ProbeResponse_Now{Now: &pb.ProbeNow{Instances: n.ProbeNow}}})
	}
	return out
}

// Receive passes a batch of probe results to the scheduler. It returns false if the stream is closed.
func (s RPCStream) Receive(m *pb.ProbeBatch) bool {
	buffer := resultBuffers.Get().(*[]ProbeResult)
	defer resultBuffers.Put(buffer)
	samples := (*buffer)[:0]
	for _, instance := range m.GetPassed() {
		samples = append(samples, ProbeResult{Instance: instance, Bytes: int(m.GetPassedBytes()) / len(m.GetPassed())})
	}
	for _, l := range m.GetSamples() {
		samples = append(samples, ProbeResult{
			Instance: l.GetInstance(), Result: resultFromProto(l.GetResult()), Age: time.Duration(l.GetAgeMs()) * time.Millisecond,
			Bytes: int(l.GetBytes()), Detail: validate.Detail(l.GetDetail()), Answered: l.GetAnswered(),
		})
	}
	*buffer = samples
	return s.ProberStream.Submit(m.GetSequence(), samples)
}

var resultBuffers = sync.Pool{New: func() any { return new([]ProbeResult) }}

func resultFromProto(r pb.ProbeResult) eligibility.ProbeResult {
	switch r {
	case pb.ProbeResult_PROBE_RESULT_GOOD:
		return eligibility.Good
	case pb.ProbeResult_PROBE_RESULT_FAILED:
		return eligibility.Failed
	case pb.ProbeResult_PROBE_RESULT_TIMED_OUT:
		return eligibility.TimedOut
	case pb.ProbeResult_PROBE_RESULT_REFUSED:
		return eligibility.Refused
	}
	return eligibility.Refused + 1 // out of range, so the scheduler discards the result
}
