package host

import (
	"context"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

const (
	heartbeatInterval = time.Second
	// sessionIdleTimeout is how long the leader may be silent before the host disconnects.
	sessionIdleTimeout = 5 * time.Second
	// reportBatchDelay is how long changes accumulate between reports.
	reportBatchDelay = 5 * time.Millisecond
)

type controlStream = grpc.BidiStreamingClient[pb.AttachRequest, pb.AttachResponse]

// session is one stream to the control-plane leader.
type session struct {
	client       *controlClient
	conn         *grpc.ClientConn
	ctx          context.Context
	cancel       context.CancelFunc
	stream       controlStream
	cancels      sync.Map // cancel functions of log requests and actions, by ID
	lastCommands sync.Map // by commandTarget, a channel that is closed when its latest command has run
	work         sync.WaitGroup

	sendMu   sync.Mutex
	reportMu sync.Mutex // keeps reports in order
	sentFull bool       // the initial report of all instances was sent
}

func (s *session) send(m *pb.AttachRequest) error {
	s.sendMu.Lock()
	defer s.sendMu.Unlock()
	return s.stream.Send(m)
}

// flushReport sends the leader the state of all instances on the first call, and only changes on
// later calls. It reports whether there was anything to send.
func (s *session) flushReport() (sent bool, err error) {
	s.reportMu.Lock()
	defer s.reportMu.Unlock()
	m := s.client.supervisor.table.takeReport(!s.sentFull)
	s.sentFull = true
	if m == nil {
		return false, nil
	}
	for _, instance := range m.GetInstances() {
		s.client.lastAnnounced = max(s.client.lastAnnounced, instance.GetId())
	}
	return true, s.send(&pb.AttachRequest{Message: &pb.AttachRequest_Report{Report: m}})
}

// similarCapacity reports whether a host's capacity differs from the last that it sent, which may be nil, only by a
// thousandth of the free disk space.
func similarCapacity(now, last *pb.HostCapacity) bool {
	rounded := proto.CloneOf(now)
	if change := now.GetFreeBytes() - last.GetFreeBytes(); max(change, -change) <= last.GetFreeBytes()/1000 {
		rounded.FreeBytes = last.GetFreeBytes()
	}
	return proto.Equal(rounded, last)
}

// sendLoop sends reports, heartbeats and shutdown notices. After the final notice, it waits for the
// control plane to close the stream.
func (s *session) sendLoop() {
	defer s.cancel()
	heartbeat := time.Tick(heartbeatInterval)
	shuttingDown := s.client.shutdown.leaving
	var lastCapacity *pb.HostCapacity
	var lastUsage *usageReport
	for {
		if sent, err := s.flushReport(); err != nil || sent && !retry.Sleep(s.ctx, reportBatchDelay) {
			return // receive returns the stream's error
		}
		select {
		case <-s.client.supervisor.table.pending.ready:
		case <-heartbeat:
			beat := &pb.HostHeartbeat{Time: timestamppb.Now()}
			if capacity := s.client.supervisor.capacity(); !similarCapacity(capacity, lastCapacity) {
				beat.Capacity, lastCapacity = capacity, capacity
			}
			if usage := s.client.supervisor.usage.latest.Load(); usage != lastUsage {
				beat.Usage, lastUsage = usage.byInstance, usage
			}
			if s.send(&pb.AttachRequest{Message: &pb.AttachRequest_Heartbeat{Heartbeat: beat}}) != nil {
				return
			}
		case <-shuttingDown:
			shuttingDown = nil
			if s.send(leavingMessage(false)) != nil {
				return
			}
		case <-s.client.shutdown.stopped:
			if s.send(leavingMessage(true)) == nil {
				<-s.ctx.Done()
			}
			return
		case <-s.ctx.Done():
			return
		}
	}
}

// leavingMessage announces the host's shutdown, and whether all its instances have stopped.
func leavingMessage(stopped bool) *pb.AttachRequest {
	return &pb.AttachRequest{Message: &pb.AttachRequest_Leaving{Leaving: &pb.HostLeaving{Stopped: stopped}}}
}

// receive handles the leader's messages until the stream closes, resetting idleTimer on each.
func (s *session) receive(idleTimer *time.Timer) error {
	for {
		m, err := s.stream.Recv()
		if err != nil {
			return fmt.Errorf("stream to the control plane closed: %w", err)
		}
		idleTimer.Reset(sessionIdleTimeout)
		switch {
		case m.GetCommand() != nil:
			s.enqueueCommand(m.GetCommand())
		case m.GetGateways() != nil:
			if err := s.client.applyGateways(m.GetGateways()); err != nil {
				return err
			}
		case m.GetHeartbeat() != nil:
			s.client.launcher.relays.update(m.GetHeartbeat().GetRelays())
			s.client.setManaged(!m.GetHeartbeat().GetStoreUnavailable())
		case m.GetLog() != nil:
			s.handleLogRequest(m.GetLog())
		case m.GetSession() != nil:
			s.handleSessionStart(m.GetSession())
		case m.GetRejection() != nil:
			return fmt.Errorf("the control plane closed the stream: %s", m.GetRejection().GetReason())
		}
	}
}

// enqueueCommand runs cmd in the background, after the earlier commands that it must not overtake.
func (s *session) enqueueCommand(cmd *pb.HostCommand) {
	earlier, finish := s.sequence(cmd)
	s.work.Go(func() {
		defer finish()
		for _, previous := range earlier {
			<-previous
		}
		s.runCommand(commandTarget(cmd), cmd)
	})
}

// sequence returns channels that are closed when the commands that precede cmd have finished. Those have the
// same [commandTarget] or, because an assignment also stops the slots that it replaces, concern one of these.
func (s *session) sequence(cmd *pb.HostCommand) (earlier []chan struct{}, finish func()) {
	targets, done := []string{commandTarget(cmd)}, make(chan struct{})
	for _, stop := range cmd.GetAssign().GetReplaces() {
		targets = append(targets, "slot "+stop.GetSlot())
	}
	for _, target := range targets {
		if previous, busy := s.lastCommands.Swap(target, done); busy && previous != done {
			earlier = append(earlier, previous.(chan struct{}))
		}
	}
	return earlier, func() {
		for _, target := range targets {
			s.lastCommands.CompareAndDelete(target, done)
		}
		close(done)
	}
}

// runCommand executes cmd and sends its result to the leader.
func (s *session) runCommand(target string, cmd *pb.HostCommand) {
	res := &pb.CommandResult{Id: cmd.GetId()}
	if err := s.client.execute(s.ctx, cmd); err != nil {
		res.Error, res.Code = err.Error(), string(errcode.CodeOf(err))
		s.client.log.Warn("cannot prepare, start or stop instances on this host", "target", target, "error", err)
	}
	// Report first, so that the leader knows a slot's instances by the time its stop is acknowledged.
	if _, err := s.flushReport(); err != nil || s.send(&pb.AttachRequest{Message: &pb.AttachRequest_Result{Result: res}}) != nil {
		s.cancel()
	}
}

// commandTarget names what cmd acts on, such as "slot web-00007.0". Commands with one target run in order.
func commandTarget(cmd *pb.HostCommand) string {
	switch {
	case cmd.GetAssign() != nil:
		return "slot " + cmd.GetAssign().GetSlot()
	case cmd.GetStop() != nil:
		return "slot " + cmd.GetStop().GetSlot()
	case cmd.GetRelease() != nil:
		return "release"
	default:
		return "prepare " + cmd.GetPrepare().GetRevision()
	}
}

// handleLogRequest starts answering a request, or cancels the one that has the same ID.
func (s *session) handleLogRequest(req *pb.LogRequest) {
	if cancel, ok := s.cancels.Load(req.GetId()); ok {
		cancel.(context.CancelFunc)()
		return
	}
	if req.GetCancel() {
		return
	}
	ctx, cancel := context.WithCancel(s.ctx)
	s.cancels.Store(req.GetId(), cancel)
	s.work.Go(func() {
		defer s.cancels.Delete(req.GetId())
		defer cancel()
		if err := s.client.launcher.logs.Send(ctx, pb.NewHostControlServiceClient(s.conn), req); err != nil && ctx.Err() == nil {
			s.client.log.Warn("cannot send logs", "service", req.GetService(), "error", err)
		}
	})
}
