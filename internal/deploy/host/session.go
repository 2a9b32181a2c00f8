package host

import (
	"context"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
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
	client      *controlClient
	conn        *grpc.ClientConn
	ctx         context.Context
	cancel      context.CancelFunc
	stream      controlStream
	logRequests sync.Map // cancel functions by request ID
	work        sync.WaitGroup

	sendMu   sync.Mutex
	reportMu sync.Mutex // keeps reports in order
	sentFull bool       // the initial report of all instances was sent

	queuesMu sync.Mutex
	queues   map[string][]*pb.HostCommand // by queueKey; a key is present while its worker runs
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
	r := s.client.slots.fullReport
	if s.sentFull {
		r = s.client.slots.nextReport
	}
	s.sentFull = true
	m := r()
	if m == nil {
		return false, nil
	}
	return true, s.send(&pb.AttachRequest{Message: &pb.AttachRequest_Report{Report: m}})
}

// sendLoop sends reports, heartbeats and shutdown notices. After the final notice, it waits for the
// control plane to close the stream.
func (s *session) sendLoop() {
	defer s.cancel()
	heartbeat := time.NewTicker(heartbeatInterval)
	defer heartbeat.Stop()
	shuttingDown := s.client.shutdown.leaving
	for {
		if sent, err := s.flushReport(); err != nil || sent && !retry.Sleep(s.ctx, reportBatchDelay) {
			return // receive returns the stream's error
		}
		select {
		case <-s.client.slots.reportPending():
		case <-heartbeat.C:
			if s.send(&pb.AttachRequest{Message: &pb.AttachRequest_Heartbeat{Heartbeat: &pb.HostHeartbeat{Capacity: s.client.capacity()}}}) != nil {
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
			s.enqueue(m.GetCommand())
		case m.GetGateways() != nil:
			if err := s.client.applyGateways(m.GetGateways()); err != nil {
				return err
			}
		case m.GetHeartbeat() != nil:
			s.client.setRelays(m.GetHeartbeat().GetRelays())
		case m.GetLog() != nil:
			s.handleLogRequest(m.GetLog())
		case m.GetRejection() != nil:
			return fmt.Errorf("the control plane closed the stream: %s", m.GetRejection().GetReason())
		}
	}
}

// enqueue schedules a command. Commands for the same slot run in order; others run concurrently.
func (s *session) enqueue(c *pb.HostCommand) {
	key := queueKey(c)
	s.queuesMu.Lock()
	defer s.queuesMu.Unlock()
	waiting, busy := s.queues[key]
	if busy {
		s.queues[key] = append(waiting, c)
		return
	}
	s.queues[key] = nil
	s.work.Go(func() { s.runQueue(key, c) })
}

// runQueue executes c and then the commands queued under key, sending each result to the leader.
func (s *session) runQueue(key string, c *pb.HostCommand) {
	for c != nil {
		err := s.client.execute(s.ctx, c)
		res := &pb.CommandResult{Id: c.GetId()}
		if err != nil {
			res.Error, res.Code = err.Error(), string(errcode.CodeOf(err))
			s.client.log.Warn("cannot execute a control-plane command", "target", key, "error", err)
		}
		// Report first, so that the leader knows a slot's instances by the time its stop is acknowledged.
		if _, err := s.flushReport(); err != nil || s.send(&pb.AttachRequest{Message: &pb.AttachRequest_Result{Result: res}}) != nil {
			s.cancel()
		}
		c = s.dequeue(key)
	}
}

func (s *session) dequeue(key string) *pb.HostCommand {
	s.queuesMu.Lock()
	defer s.queuesMu.Unlock()
	waiting := s.queues[key]
	if len(waiting) == 0 {
		delete(s.queues, key)
		return nil
	}
	s.queues[key] = waiting[1:]
	return waiting[0]
}

// queueKey returns a key shared by commands that must run in order.
func queueKey(c *pb.HostCommand) string {
	switch {
	case c.GetAssign() != nil:
		return "slot " + c.GetAssign().GetSlot()
	case c.GetStop() != nil:
		return "slot " + c.GetStop().GetSlot()
	case c.GetRelease() != nil:
		return "release"
	default:
		return "prepare " + c.GetPrepare().GetRevision()
	}
}

// handleLogRequest starts answering a request, or cancels the one that has the same ID.
func (s *session) handleLogRequest(o *pb.LogRequest) {
	if cancel, ok := s.logRequests.Load(o.GetId()); ok {
		cancel.(context.CancelFunc)()
		return
	}
	if o.GetCancel() {
		return
	}
	ctx, cancel := context.WithCancel(s.ctx)
	s.logRequests.Store(o.GetId(), cancel)
	s.work.Go(func() {
		defer s.logRequests.Delete(o.GetId())
		defer cancel()
		if err := s.client.logs.Send(ctx, pb.NewHostControlServiceClient(s.conn), o); err != nil && ctx.Err() == nil {
			s.client.log.Warn("cannot send logs", "service", o.GetService(), "error", err)
		}
	})
}
