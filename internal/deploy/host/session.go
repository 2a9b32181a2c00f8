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
	beatEvery = time.Second
	// deafAfter is how long control may say nothing, beats included, before the
	// stream is taken for dead.
	deafAfter = 5 * time.Second
	// gather is how long a report waits for further changes.
	gather = 5 * time.Millisecond
)

type controlStream = grpc.BidiStreamingClient[pb.AttachRequest, pb.AttachResponse]

// session is one stream to control.
type session struct {
	client      *controlClient
	conn        *grpc.ClientConn
	ctx         context.Context
	cancel      context.CancelFunc
	stream      controlStream
	logRequests sync.Map // cancel functions by request ID
	work        sync.WaitGroup

	sendMu sync.Mutex
	tellMu sync.Mutex // what is told is told in order
	told   bool       // the full report was sent

	lanesMu sync.Mutex
	lanes   map[string][]*pb.HostCommand // :: lane → waiting; present while one is being obeyed
}

func (s *session) send(m *pb.AttachRequest) error {
	s.sendMu.Lock()
	defer s.sendMu.Unlock()
	return s.stream.Send(m)
}

// tell reports what is not told yet: all of it first, then changes. It says
// whether there was any.
func (s *session) tell() (told bool, err error) {
	s.tellMu.Lock()
	defer s.tellMu.Unlock()
	r := s.client.slots.fullReport
	if s.told {
		r = s.client.slots.nextReport
	}
	s.told = true
	m := r()
	if m == nil {
		return false, nil
	}
	return true, s.send(&pb.AttachRequest{Message: &pb.AttachRequest_Report{Report: m}})
}

// report tells all once, then changes as they come, beats each second, and says
// goodbye. The goodbye is the last word: control ends the stream by it.
func (s *session) report() {
	defer s.cancel()
	beat := time.NewTicker(beatEvery)
	defer beat.Stop()
	leaves := s.client.departure.leaves
	for {
		if told, err := s.tell(); err != nil || told && !retry.Sleep(s.ctx, gather) {
			return // the receiver says why
		}
		// Something changed, the second is over, the host leaves, it has stopped
		// all, or the stream ended.
		select {
		case <-s.client.slots.reportPending():
		case <-beat.C:
			if s.send(&pb.AttachRequest{Message: &pb.AttachRequest_Beat{Beat: &pb.HostBeat{Room: s.client.room()}}}) != nil {
				return
			}
		case <-leaves:
			leaves = nil
			if s.send(leaving(false)) != nil {
				return
			}
		case <-s.client.departure.stopped:
			if s.send(leaving(true)) == nil {
				<-s.ctx.Done()
			}
			return
		case <-s.ctx.Done():
			return
		}
	}
}

func leaving(stopped bool) *pb.AttachRequest {
	return &pb.AttachRequest{Message: &pb.AttachRequest_Leaving{Leaving: &pb.HostLeaving{Stopped: stopped}}}
}

func (s *session) receive(deaf *time.Timer) error {
	for {
		m, err := s.stream.Recv()
		if err != nil {
			return fmt.Errorf("the stream to control ended: %w", err)
		}
		deaf.Reset(deafAfter)
		switch {
		case m.GetCommand() != nil:
			s.enter(m.GetCommand())
		case m.GetGateways() != nil:
			if err := s.client.applyGateways(m.GetGateways()); err != nil {
				return err
			}
		case m.GetBeat() != nil:
			s.client.setRelays(m.GetBeat().GetRelays())
		case m.GetLog() != nil:
			s.handleLogRequest(m.GetLog())
		case m.GetRefusal() != nil:
			return fmt.Errorf("control ends the stream: %s", m.GetRefusal().GetReason())
		}
	}
}

// enter has a command obeyed after those before it of the same slot, beside all others.
func (s *session) enter(c *pb.HostCommand) {
	lane := laneOf(c)
	s.lanesMu.Lock()
	defer s.lanesMu.Unlock()
	waiting, busy := s.lanes[lane]
	if busy {
		s.lanes[lane] = append(waiting, c)
		return
	}
	s.lanes[lane] = nil
	s.work.Go(func() { s.serve(lane, c) })
}

func (s *session) serve(lane string, c *pb.HostCommand) {
	for c != nil {
		err := s.client.obey(s.ctx, c)
		res := &pb.CommandResult{Id: c.GetId()}
		if err != nil {
			res.Error, res.Code = err.Error(), string(errcode.CodeOf(err))
			s.client.log.Warn("a command is refused", "lane", lane, "error", err)
		}
		// Who learns that a stop is accepted knows what the slot ran until then.
		if _, err := s.tell(); err != nil || s.send(&pb.AttachRequest{Message: &pb.AttachRequest_Result{Result: res}}) != nil {
			s.cancel()
		}
		c = s.next(lane)
	}
}

func (s *session) next(lane string) *pb.HostCommand {
	s.lanesMu.Lock()
	defer s.lanesMu.Unlock()
	waiting := s.lanes[lane]
	if len(waiting) == 0 {
		delete(s.lanes, lane)
		return nil
	}
	s.lanes[lane] = waiting[1:]
	return waiting[0]
}

// laneOf names what commands are obeyed in order: those of one slot.
func laneOf(c *pb.HostCommand) string {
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
func (s *session) handleLogRequest(o *pb.LogOrder) {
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
