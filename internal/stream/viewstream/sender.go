package viewstream

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/stream/acks"
)

// sender chooses the next message for each stream. Its scheduler decides when the message is sent.
type sender struct {
	index     *index
	acks      *acks.Tracker
	viewAge   func() time.Duration // time since a relay lost the control plane; nil on the leader
	scheduler scheduler

	// queueMu guards every stream's queues. With a lock for each stream, a publication would wait for one
	// cache miss after another.
	queueMu    sync.Mutex
	toSchedule []*subscriber // reused by queueViewLocked, whose calls do not overlap
}

// output is the sending side of a stream.
type output struct {
	heartbeatDue atomic.Bool

	mu      sync.Mutex // held while sending; guards the following fields
	stopped bool
	sentAt  time.Duration // of the last message, on the scheduler's clock

	err            error         // why a send failed
	heartbeat      *pb.Heartbeat // last sent since the welcome message, or nil
	heartbeatTimer *time.Timer
}

// queueViewLocked queues a topic's newest view for its subscribers, and schedules their streams.
func (s *sender) queueViewLocked(t *topic, l lane) {
	subs := s.toSchedule
	s.queueMu.Lock()
	for _, h := range t.subscriptions.items {
		if h.queueLocked(l == nextRound) || l > h.lane {
			subs, h.lane = append(subs, h.sub), l
		}
	}
	s.queueMu.Unlock()
	s.scheduler.schedule(l, subs...)
	clear(subs)
	s.toSchedule = subs[:0]
}

// queueLocked queues the service's newest view for this subscriber. It returns false if the view was
// already queued with at least that urgency.
func (s *subscription) queueLocked(urgent bool) bool {
	if s.urgent || s.queued && !urgent {
		return false
	}
	if s.queued = true; urgent {
		s.urgent = true
		s.sub.urgentQueue.push(s) // any entry in deferredQueue is skipped
	} else {
		s.sub.deferredQueue.push(s)
	}
	return true
}

// wakeSender schedules the stream's queued messages to be sent at once.
func (sub *subscriber) wakeSender() { sub.server.sender.scheduler.schedule(ready, sub) }

// startSending starts sending the handshake reply, then queued messages and heartbeats.
func (sub *subscriber) startSending() {
	s := sub.server.sender
	var repeated atomic.Bool
	sub.out.heartbeatTimer = time.AfterFunc(minHeartbeatInterval, func() {
		if sub.out.heartbeatDue.Store(true); repeated.Swap(true) {
			s.scheduler.schedule(deferred, sub)
		} else { // the client's timeout is short until the first heartbeat announces the interval
			sub.wakeSender()
		}
	})
	s.scheduler.start(sub)
}

// stopSending waits for a send in progress, and then tells the subscriber why the server is ending its
// stream, if it is still open. It returns the error of any failed send.
func (sub *subscriber) stopSending() error {
	sub.server.sender.scheduler.remove(sub)
	sub.out.mu.Lock()
	defer sub.out.mu.Unlock()
	stream := sub.stream
	sub.out.stopped, sub.stream = true, nil
	sub.abortOnce.Do(func() {})
	if sub.out.err != nil || sub.rejection == nil || stream.Context().Err() != nil {
		return sub.out.err
	}
	return stream.Send(&pb.SubscribeResponse{Message: &pb.SubscribeResponse_Rejection{Rejection: sub.rejection}})
}

// sendNext sends the next queued message and any due heartbeat. It reports whether more may be queued.
func (sub *subscriber) sendNext(w *worker) (hasMore bool) {
	out := &sub.out
	if !out.mu.TryLock() { // the stream is closing
		return false
	}
	defer out.mu.Unlock()
	if out.stopped {
		return false
	}
	hasMore, err := sub.sendQueued(w)
	if err == nil && out.heartbeatDue.Swap(false) {
		err = sub.sendHeartbeat(w)
	}
	if err != nil {
		out.stopped, out.err = true, err
		sub.cancel()
		return false
	}
	return hasMore
}

func (sub *subscriber) sendQueued(w *worker) (hasMore bool, err error) {
	var buf [maxBatchChanges]*frame
	frames, control, hasMore := sub.server.sender.nextMessage(sub, buf[:0])
	if control == nil && len(frames) == 0 {
		return false, nil
	}
	w.mayBlock()
	sub.out.sentAt = w.now
	if control != nil {
		if control.GetWelcome() != nil { // it replaces some of the last heartbeat's values
			sub.out.heartbeat = nil
		}
		return hasMore, sub.stream.Send(control)
	}
	ackCanWait := w.busy && !slices.ContainsFunc(frames, func(f *frame) bool { return f.awaited }) && sub.slot.letAckWait()
	m, err := newMessage(frames, ackCanWait, sub.stream)
	if err != nil {
		return false, err
	}
	if !ackCanWait {
		sub.slot.expectAck(w.now)
	}
	return hasMore, sub.stream.SendMsg(m)
}

// sendHeartbeat sends a heartbeat, unless it has nothing new and a recent message has already shown
// that the server is alive.
func (sub *subscriber) sendHeartbeat(w *worker) error {
	out := &sub.out
	m, next := sub.server.sender.nextHeartbeat()
	if last := out.heartbeat; last != nil && last.GetShedMs() == m.GetShedMs() && last.GetAge() == nil && m.GetAge() == nil {
		announced := time.Duration(last.GetNextMs()) * time.Millisecond
		if wait := out.sentAt + announced - w.now; wait > 0 && (next-announced).Abs() <= next/4 {
			out.heartbeatTimer.Reset(wait)
			return nil
		}
	}
	w.mayBlock()
	out.heartbeat, out.sentAt = m, w.now
	out.heartbeatTimer.Reset(next)
	return sub.stream.Send(&pb.SubscribeResponse{Message: &pb.SubscribeResponse_Heartbeat{Heartbeat: m}})
}

const (
	// heartbeatsPerSecond is the target rate across all streams, within the limits on each interval.
	heartbeatsPerSecond  = 1000
	minHeartbeatInterval = time.Second
	maxHeartbeatInterval = 30 * time.Second
)

// nextHeartbeat returns a heartbeat and the delay until the following one.
func (s *sender) nextHeartbeat() (m *pb.Heartbeat, next time.Duration) {
	s.index.mu.RLock()
	defer s.index.mu.RUnlock()
	shed, _ := s.acks.ShedDelay()
	m = &pb.Heartbeat{ShedMs: uint32(shed.Milliseconds()), Age: s.disconnectedFor()}
	next = min(max(minHeartbeatInterval, time.Duration(s.index.open)*time.Second/heartbeatsPerSecond), maxHeartbeatInterval)
	m.NextMs = uint32(next.Milliseconds())
	return m, next
}

// sessionUpdateLocked returns a message with the server settings that sub has not received yet, or
// nil. The settings are the epoch, region, relay list and connection rate limits.
func (s *sender) sessionUpdateLocked(sub *subscriber) *pb.SubscribeResponse {
	switch {
	case !sub.open:
		return nil
	case sub.welcomed && sub.epoch != s.index.epoch && sub.epoch.Incarnation == s.index.epoch.Incarnation:
		sub.epoch = s.index.epoch
		return &pb.SubscribeResponse{Message: &pb.SubscribeResponse_Welcome{Welcome: &pb.SubscribeWelcome{
			Epoch: &pb.Epoch{Number: s.index.epoch.Number, Nonce: s.index.epoch.Nonce},
		}}}
	case !sub.welcomed || sub.epoch != s.index.epoch:
		sub.welcomed, sub.paramsChanged, sub.epoch = true, false, s.index.epoch
		return &pb.SubscribeResponse{Message: &pb.SubscribeResponse_Welcome{Welcome: &pb.SubscribeWelcome{
			Epoch: wire.EpochProto(s.index.epoch), Region: s.index.region, Age: s.disconnectedFor(), Admission: s.index.params.proto(sub),
			TakesOutcomes: sub.takesOutcomes,
		}}}
	case sub.paramsChanged:
		sub.paramsChanged = false
		return &pb.SubscribeResponse{Message: &pb.SubscribeResponse_Admission{Admission: s.index.params.proto(sub)}}
	}
	return nil
}

// disconnectedFor returns how long this relay has been cut off from the control plane, or nil if it is not.
func (s *sender) disconnectedFor() *durationpb.Duration {
	if s.viewAge == nil {
		return nil
	}
	if age := s.viewAge(); age > 0 {
		return durationpb.New(age)
	}
	return nil
}

const maxRejectionsPerMessage = 2000

// nextMessage dequeues sub's next message: either a control message, or view updates appended to buf.
func (s *sender) nextMessage(sub *subscriber, buf []*frame) (frames []*frame, control *pb.SubscribeResponse, hasMore bool) {
	frames, hasMore, only := s.tryTakeBatch(sub, buf)
	if only {
		return frames, nil, hasMore
	}
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	if control = s.nextControlMessageLocked(sub); control != nil {
		return nil, control, true
	}
	frames = s.takeBatchLocked(sub, buf)
	return frames, nil, sub.hasQueuedViewsLocked()
}

// tryTakeBatch dequeues a batch of sub's view updates into buf, taking only the read lock. ok is
// false if a control message must be sent first.
func (s *sender) tryTakeBatch(sub *subscriber, buf []*frame) (frames []*frame, hasMore, ok bool) {
	s.index.mu.RLock()
	defer s.index.mu.RUnlock()
	if sub.open && (!sub.welcomed || sub.epoch != s.index.epoch || sub.paramsChanged) || len(sub.unsentRejections)+len(sub.rosterRequests) > 0 {
		return nil, false, false
	}
	s.queueMu.Lock()
	defer s.queueMu.Unlock()
	return s.takeBatchLocked(sub, buf), sub.hasQueuedViewsLocked(), true
}

// takeBatchLocked dequeues as many of sub's view changes as fit one message, and appends them to buf.
func (s *sender) takeBatchLocked(sub *subscriber, buf []*frame) []*frame {
	for endpoints := 0; len(buf) < maxBatchChanges && endpoints < maxBatchEndpoints; {
		h, f := s.takeUpdateLocked(sub)
		if f == nil {
			break
		}
		if len(buf) < len(sub.lastSent) {
			sub.lastSent[len(buf)].Store(h)
		}
		if buf = append(buf, f); f.base == nil {
			endpoints += len(f.target.Endpoints)
		}
	}
	return buf
}

// nextControlMessageLocked dequeues sub's next message that is not a view update, or returns nil.
func (s *sender) nextControlMessageLocked(sub *subscriber) *pb.SubscribeResponse {
	if m := s.sessionUpdateLocked(sub); m != nil {
		return m
	}
	if n := min(len(sub.unsentRejections), maxRejectionsPerMessage); n > 0 {
		rejected := sub.unsentRejections[:n:n]
		sub.unsentRejections = sub.unsentRejections[n:]
		return &pb.SubscribeResponse{Message: &pb.SubscribeResponse_Rejected{Rejected: &pb.SubscriptionsRejected{Services: rejected}}}
	}
	if len(sub.rosterRequests) > 0 {
		request := sub.rosterRequests[0]
		sub.rosterRequests = sub.rosterRequests[1:]
		return &pb.SubscribeResponse{Message: &pb.SubscribeResponse_RosterRequest{RosterRequest: request}}
	}
	return nil
}

// takeUpdateLocked dequeues sub's next view update, urgent ones first, and records it as sent. It
// returns nil if there is none.
func (s *sender) takeUpdateLocked(sub *subscriber) (*subscription, *frame) {
	for sub.open && sub.epoch == s.index.epoch { // a new epoch needs a welcome message first
		h, urgent := sub.popLocked()
		if h == nil {
			break
		}
		if h.unsubscribed || h.urgent && !urgent { // unsubscribed, or also queued as urgent
			continue
		}
		if h.queued, h.urgent = false, false; h.denied {
			continue
		}
		if f := h.topic.advance(h, s.index.epoch); f != nil {
			sub.claimsEmptyCache = false
			return h, f
		}
	}
	return nil, nil
}

func (sub *subscriber) hasQueuedViewsLocked() bool {
	return sub.urgentQueue.len()+sub.deferredQueue.len() > 0
}

// popLocked dequeues a subscription that has an update to send, urgent ones first, or returns nil.
func (sub *subscriber) popLocked() (h *subscription, urgent bool) {
	switch {
	case sub.urgentQueue.len() > 0:
		return sub.urgentQueue.pop(), true
	case sub.deferredQueue.len() > 0:
		return sub.deferredQueue.pop(), false
	}
	return nil, false
}
