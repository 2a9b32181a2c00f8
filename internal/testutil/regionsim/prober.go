package regionsim

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// prober simulates a prober. It follows the assigned intervals, and looks up each target's state
// instead of connecting to it.
type prober struct {
	region     *Region
	name, zone string
	keys       *identity.Keystore
}

func (p *prober) run(ctx context.Context) {
	d := dialer{creds: identity.ClientCredentials(p.keys, identity.Control), errors: &p.region.disconnects.probers}
	d.reconnect(ctx, loopOver(p.region.controls...), p.session)
}

func (p *prober) session(ctx context.Context, conn *grpc.ClientConn, idle *time.Timer) error {
	stream, err := pb.NewProbeServiceClient(conn).Probe(ctx)
	if err != nil {
		return err
	}
	_ = stream.Send(&pb.ProbeRequest{Message: &pb.ProbeRequest_Hello{Hello: &pb.ProberHello{Name: p.name, Zone: p.zone, Library: library}}}) // Recv returns the error
	out := newOutbox[pb.ProbeRequest]()
	go out.run(ctx, stream.Send, &pb.ProbeRequest{Message: &pb.ProbeRequest_Heartbeat{Heartbeat: &pb.ProberHeartbeat{}}})
	s := &probeSchedule{region: p.region, index: map[uint32]int{}, wake: make(chan struct{}, 1)}
	go s.run(ctx, out)
	for {
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		idle.Reset(leaderTimeout)
		if m.GetHeartbeat() == nil {
			s.update(m)
		}
	}
}

// probeSchedule holds the targets that were assigned on one stream.
type probeSchedule struct {
	region *Region
	wake   chan struct{}

	mu      sync.Mutex
	targets []probeTarget
	index   map[uint32]int // position in targets by target number
}

type probeTarget struct {
	number   uint32
	instance *instance // nil if it no longer exists
	interval time.Duration
	next     time.Duration // since Region.started
}

func (s *probeSchedule) update(m *pb.ProbeResponse) {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer notify.Signal(s.wake)
	now, a := time.Since(s.region.started), m.GetAssignment()
	if a.GetFull() {
		s.targets = nil
		clear(s.index)
	}
	for _, number := range a.GetDropped() {
		if i, ok := s.index[number]; ok {
			last := s.targets[len(s.targets)-1]
			s.targets[i], s.index[last.number] = last, i
			s.targets = s.targets[:len(s.targets)-1]
			delete(s.index, number)
		}
	}
	for _, t := range a.GetTargets() {
		interval := max(t.GetInterval().AsDuration(), 10*time.Millisecond)
		// Like a real prober, probe in ten batches per interval.
		target := probeTarget{t.GetInstance(), s.region.instance(t.GetId()), interval, (now + rand.N(interval)).Truncate(interval / 10)}
		if i, ok := s.index[target.number]; ok {
			s.targets[i] = target
		} else {
			s.index[target.number], s.targets = len(s.targets), append(s.targets, target)
		}
	}
	for _, number := range m.GetNow().GetInstances() {
		if i, ok := s.index[number]; ok {
			s.targets[i].next = now
		}
	}
}

func (s *probeSchedule) run(ctx context.Context, out *outbox[pb.ProbeRequest]) {
	timer := time.NewTimer(time.Second)
	defer timer.Stop()
	for sequence := uint64(1); ; {
		select {
		case <-ctx.Done():
			return
		case <-s.wake:
		case <-timer.C:
		}
		samples, n, wait := s.probeDue()
		timer.Reset(wait)
		if n > 0 {
			batch := &pb.ProbeBatch{Sequence: sequence}
			batch.ProtoReflect().SetUnknown(samples) // sent as they are
			out.add(&pb.ProbeRequest{Message: &pb.ProbeRequest_Batch{Batch: batch}})
			s.region.counters.probes.Add(uint64(n))
			sequence++
		}
	}
}

// encodedResults holds a ProbeSample without its instance for each result.
var encodedResults = func() (all [pb.ProbeResult_PROBE_RESULT_REFUSED + 1][]byte) {
	for i := range all {
		all[i], _ = proto.Marshal(&pb.ProbeSample{Result: pb.ProbeResult(i), DurationMs: 1, Bytes: 364})
	}
	return all
}()

// probeDue encodes the results of the n probes that are due as the samples field of a batch. It also
// returns the time until the next probe.
func (s *probeSchedule) probeDue() (samples []byte, n int, wait time.Duration) {
	const samplesField, instanceField = 2, 1
	s.mu.Lock()
	defer s.mu.Unlock()
	now, wait := time.Since(s.region.started), time.Second
	for i := range s.targets {
		t := &s.targets[i]
		if t.next <= now {
			result := pb.ProbeResult_PROBE_RESULT_GOOD
			switch {
			case t.instance == nil || !t.instance.listening.Load():
				result = pb.ProbeResult_PROBE_RESULT_REFUSED
			case s.region.anyZoneLost.Load() && !t.instance.serves():
				result = pb.ProbeResult_PROBE_RESULT_TIMED_OUT
			}
			size := protowire.SizeTag(instanceField) + protowire.SizeVarint(uint64(t.number)) + len(encodedResults[result])
			samples = protowire.AppendVarint(protowire.AppendTag(samples, samplesField, protowire.BytesType), uint64(size))
			samples = protowire.AppendVarint(protowire.AppendTag(samples, instanceField, protowire.VarintType), uint64(t.number))
			samples, n = append(samples, encodedResults[result]...), n+1
			t.next = (now + t.interval).Truncate(t.interval / 10)
		}
		wait = min(wait, t.next-now)
	}
	return samples, n, wait
}
