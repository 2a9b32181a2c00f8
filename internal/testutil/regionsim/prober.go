package regionsim

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	realprober "github.com/fairlead-platform/fairlead/internal/prober"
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
	go out.run(ctx, stream.Send, nil)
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
	passing  bool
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
		target := probeTarget{t.GetInstance(), s.region.instance(t.GetId()), interval, (now + rand.N(interval)).Truncate(interval / 10), false}
		if i, ok := s.index[target.number]; ok {
			s.targets[i] = target
		} else {
			s.index[target.number], s.targets = len(s.targets), append(s.targets, target)
		}
	}
	for _, number := range m.GetNow().GetInstances() {
		if i, ok := s.index[number]; ok {
			s.targets[i].next, s.targets[i].passing = now, false
		}
	}
}

func (s *probeSchedule) run(ctx context.Context, out *outbox[pb.ProbeRequest]) {
	timer, heartbeat := time.NewTimer(time.Second), time.Tick(time.Second)
	defer timer.Stop()
	successes := realprober.NewSuccessLimiter()
	failed := func(s *pb.ProbeSample) bool { return s.GetResult() != pb.ProbeResult_PROBE_RESULT_GOOD }
	for batch := (&pb.ProbeBatch{Sequence: 1}); ; {
		due := false
		select {
		case <-ctx.Done():
			return
		case <-s.wake:
		case <-timer.C:
		case <-heartbeat:
			due = true
		}
		old := len(batch.Samples)
		timer.Reset(s.probeDue(batch))
		if added := batch.Samples[old:]; due || slices.ContainsFunc(added, failed) || len(added) > 0 && successes.Allow() {
			s.region.counters.probes.Add(uint64(len(batch.Samples) + len(batch.Passed)))
			out.add(&pb.ProbeRequest{Message: &pb.ProbeRequest_Batch{Batch: batch}})
			batch = &pb.ProbeBatch{Sequence: batch.GetSequence() + 1}
			retry.Sleep(ctx, realprober.BatchDelay)
		}
	}
}

// probeDue adds the results of the probes that are due to batch, and returns the time until the next probe.
func (s *probeSchedule) probeDue(batch *pb.ProbeBatch) (wait time.Duration) {
	const probeBytes = 364
	s.mu.Lock()
	defer s.mu.Unlock()
	now, wait := time.Since(s.region.started), time.Second
	for i := range s.targets {
		t := &s.targets[i]
		if t.next <= now {
			result := pb.ProbeResult_PROBE_RESULT_GOOD
			switch {
			case t.instance == nil || !t.instance.listening.Load() || Fault(t.instance.fault.Load()) == ClosedPort:
				result = pb.ProbeResult_PROBE_RESULT_REFUSED
			case s.region.anyZoneLost.Load() && !t.instance.serves():
				result = pb.ProbeResult_PROBE_RESULT_TIMED_OUT
			}
			good := result == pb.ProbeResult_PROBE_RESULT_GOOD
			if good && t.passing && t.interval >= realprober.MinRoutineInterval {
				batch.Passed, batch.PassedBytes = append(batch.Passed, t.number), batch.GetPassedBytes()+probeBytes
			} else {
				batch.Samples = append(batch.Samples, &pb.ProbeSample{Instance: t.number, Result: result, DurationMs: 1, Bytes: probeBytes})
			}
			t.passing, t.next = good, (now + t.interval).Truncate(t.interval/10)
		}
		wait = min(wait, t.next-now)
	}
	return wait
}
