package viewstream

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/acks"
	"github.com/fairlead-platform/fairlead/internal/model/slo"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/view"
)

// sender chooses the next message for each stream, and measures how long changes wait.
type sender struct {
	index     *index
	acks      *acks.Tracker
	heartbeat time.Duration
	viewAge   func() time.Duration // optional
	delays    delays
}

// queueLocked schedules the service's newest view to be sent to this subscriber, and reports whether
// the caller must wake the stream's sending goroutine.
func (h *subscription) queueLocked(urgent bool, now time.Duration) bool {
	if h.urgent || h.queued && !urgent {
		return false
	}
	sub := h.sub
	if sub.welcomed && sub.queuedAt == 0 && sub.sending.Load() == 0 && !sub.hasQueuedViewsLocked() {
		sub.queuedAt = now
	}
	if h.queued = true; urgent {
		h.urgent = true
		sub.urgent = append(sub.urgent, h) // any entry in deferred is skipped
	} else {
		sub.deferred = append(sub.deferred, h)
	}
	return true
}

func (sub *subscriber) wakeSender() { notify.Signal(sub.wake) }

// send sends the welcome message, then queued messages and heartbeats until the stream closes.
func (sub *subscriber) send() error {
	if sub.ctx.Err() != nil { // rejected before the welcome message
		return sub.sendRejection()
	}
	defer context.AfterFunc(sub.ctx, sub.wakeSender)()
	var heartbeatDue atomic.Bool
	heartbeat := time.AfterFunc(sub.s.cfg.HeartbeatInterval, func() {
		heartbeatDue.Store(true)
		sub.wakeSender()
	})
	defer heartbeat.Stop()
	for {
		more, err := sub.sendNext()
		if err != nil {
			return err
		}
		if more {
			continue
		}
		<-sub.wake // a queued message, a due heartbeat or cancellation
		if sub.ctx.Err() != nil {
			return sub.sendRejection()
		}
		if heartbeatDue.Swap(false) {
			m, next := sub.s.sender.nextHeartbeat()
			if err := sub.stream.Send(&pb.SubscribeResponse{Message: &pb.SubscribeResponse_Heartbeat{Heartbeat: m}}); err != nil {
				return err
			}
			heartbeat.Reset(next)
		}
	}
}

const (
	// heartbeatsPerSecond is the target rate across all streams, subject to maxHeartbeatInterval.
	heartbeatsPerSecond  = 1000
	maxHeartbeatInterval = 30 * time.Second
)

// nextHeartbeat returns a heartbeat and the delay until the following one.
func (s *sender) nextHeartbeat() (m *pb.Heartbeat, next time.Duration) {
	s.index.mu.RLock()
	defer s.index.mu.RUnlock()
	shed, _ := s.acks.ShedDelay()
	next = s.heartbeat
	m = &pb.Heartbeat{ShedMs: uint32(shed.Milliseconds()), Age: s.age()}
	next = min(max(next, time.Duration(s.index.open)*time.Second/heartbeatsPerSecond), max(next, maxHeartbeatInterval))
	m.NextMs = uint32(next.Milliseconds())
	return m, next
}

// sessionUpdateLocked returns the stream-level message that sub is due, or nil: a welcome if the
// stream or the leader's term (epoch) is new, or else the changed relay list and connection limits.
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
			Epoch: wire.EpochProto(s.index.epoch), Region: s.index.region, Age: s.age(), Admission: s.index.params.proto(sub.Role),
		}}}
	case sub.paramsChanged:
		sub.paramsChanged = false
		return &pb.SubscribeResponse{Message: &pb.SubscribeResponse_Admission{Admission: s.index.params.proto(sub.Role)}}
	}
	return nil
}

// age returns how long this relay has been cut off from the control plane, or nil if it is not.
func (s *sender) age() *durationpb.Duration {
	if s.viewAge == nil {
		return nil
	}
	if age := s.viewAge(); age > 0 {
		return durationpb.New(age)
	}
	return nil
}

// sendRejection tells the subscriber why the server is ending its stream, if it is still open.
func (sub *subscriber) sendRejection() error {
	sub.once.Do(func() {})
	if sub.rejection == nil || sub.stream.Context().Err() != nil {
		return sub.ctx.Err()
	}
	return sub.stream.Send(&pb.SubscribeResponse{Message: &pb.SubscribeResponse_Rejection{Rejection: sub.rejection}})
}

// sendNext sends at most one message and reports whether more may be queued.
func (sub *subscriber) sendNext() (more bool, err error) {
	if sub.ctx.Err() != nil {
		return false, nil
	}
	var buf [maxBatchChanges]*frame
	frames, other, more := sub.s.sender.next(sub, buf[:0])
	switch {
	case other != nil:
		return more, sub.stream.Send(other)
	case len(frames) == 0:
		return false, nil
	}
	err = sub.sendChanges(frames)
	sub.sending.Store(0)
	return more, err
}

func (sub *subscriber) sendChanges(frames []*frame) error {
	if len(frames) == 1 {
		m, err := frames[0].encoded(sub.stream)
		if err != nil {
			return err
		}
		return sub.stream.SendMsg(m)
	}
	m, err := batchMessage(frames)
	if err != nil {
		return err
	}
	return sub.stream.Send(m)
}

const maxRejectionsPerMessage = 2000

// next returns what to send to sub next: either a control message, such as a welcome, or endpoint
// updates appended to buf. more reports whether further messages may be queued.
func (s *sender) next(sub *subscriber, buf []*frame) (frames []*frame, control *pb.SubscribeResponse, more bool) {
	frames, more, only := s.nextChanges(sub, buf)
	if only {
		return frames, nil, more
	}
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	if control = s.nextControlMessageLocked(sub); control != nil {
		return nil, control, true
	}
	frames = s.takeAllLocked(sub, buf)
	return frames, nil, sub.hasQueuedViewsLocked()
}

// nextChanges appends a batch of sub's endpoint updates to buf under a read lock, and reports whether
// more are queued. ok is false if a control message, such as a welcome, must be sent first.
func (s *sender) nextChanges(sub *subscriber, buf []*frame) (frames []*frame, more, ok bool) {
	s.index.mu.RLock()
	defer s.index.mu.RUnlock()
	if sub.open && (!sub.welcomed || sub.epoch != s.index.epoch || sub.paramsChanged) || len(sub.rejected)+len(sub.rosterRequests) > 0 {
		return nil, false, false
	}
	return s.takeAllLocked(sub, buf), sub.hasQueuedViewsLocked(), true
}

// takeAllLocked dequeues as many of sub's view changes as fit one message, and appends them to buf.
func (s *sender) takeAllLocked(sub *subscriber, buf []*frame) []*frame {
	for endpoints := 0; len(buf) < maxBatchChanges && endpoints < maxBatchEndpoints; {
		f := s.takeLocked(sub)
		if f == nil {
			break
		}
		if buf = append(buf, f); f.base == nil {
			endpoints += len(f.to.Endpoints)
		}
	}
	return buf
}

// nextControlMessageLocked returns a message due before endpoint updates (e.g. a welcome), or nil.
func (s *sender) nextControlMessageLocked(sub *subscriber) *pb.SubscribeResponse {
	if m := s.sessionUpdateLocked(sub); m != nil {
		return m
	}
	if n := min(len(sub.rejected), maxRejectionsPerMessage); n > 0 {
		rejected := sub.rejected[:n:n]
		sub.rejected = sub.rejected[n:]
		return &pb.SubscribeResponse{Message: &pb.SubscribeResponse_Rejected{Rejected: &pb.SubscriptionsRejected{Services: rejected}}}
	}
	if len(sub.rosterRequests) > 0 {
		request := sub.rosterRequests[0]
		sub.rosterRequests = sub.rosterRequests[1:]
		return &pb.SubscribeResponse{Message: &pb.SubscribeResponse_RosterRequest{RosterRequest: request}}
	}
	return nil
}

// takeLocked returns the next change for sub, urgent ones first, and records it as sent. It returns
// nil if there is none.
func (s *sender) takeLocked(sub *subscriber) *frame {
	now := s.acks.Now()
	if sub.queuedAt > 0 {
		s.delays.Lock()
		s.delays.Add(now-sub.queuedAt, 1)
		s.delays.Unlock()
		sub.queuedAt = 0
	}
	for sub.open && sub.epoch == s.index.epoch { // a new epoch needs a welcome message first
		h, urgent := sub.popLocked()
		if h == nil {
			return nil
		}
		if h.dropped || h.urgent && !urgent { // unsubscribed, or also queued as urgent
			continue
		}
		t := h.topic
		h.queued, h.urgent = false, false
		if t.newest == nil || h.denied || h.version == t.newest.Version && h.digest == t.digest {
			continue
		}
		base := h.sent
		if base == nil {
			base = t.base(h.version, h.digest)
		}
		if h.version.Compare(t.newest.Version) == view.Newer {
			continue // the subscriber would reject an older view
		}
		f := t.frame(base, h.digest, s.index.epoch)
		sub.claimsEmptyCache = false
		h.sent, h.version, h.digest = t.newest, t.newest.Version, t.digest
		sub.sending.Store(int64(max(now, 1)))
		return f
	}
	return nil
}

func (sub *subscriber) hasQueuedViewsLocked() bool { return len(sub.urgent)+len(sub.deferred) > 0 }

// popLocked dequeues a subscription that has an update to send, urgent ones first, or returns nil.
func (sub *subscriber) popLocked() (h *subscription, urgent bool) {
	switch {
	case len(sub.urgent) > 0:
		h, sub.urgent = sub.urgent[0], sub.urgent[1:]
		return h, true
	case len(sub.deferred) > 0:
		h, sub.deferred = sub.deferred[0], sub.deferred[1:]
	}
	return h, false
}

// load returns the send backlog since the previous call.
func (s *sender) load() slo.Load {
	s.index.mu.RLock()
	defer s.index.mu.RUnlock()
	now := s.acks.Now()
	out := slo.Load{Subscribers: s.index.open, SendDelay: s.delays.takeP90()}
	for _, sub := range s.index.subscribers {
		if since := time.Duration(sub.sending.Load()); sub.open && since > 0 && now-since > time.Second {
			out.Stuck++
		}
	}
	return out
}

// delays is a histogram of how long view changes wait before they are sent.
type delays struct {
	sync.Mutex
	slo.Histogram
}

// takeP90 returns the 90th percentile delay and resets the histogram.
func (d *delays) takeP90() time.Duration {
	d.Lock()
	defer d.Unlock()
	within, over := d.Quantile(0.9)
	d.Histogram = slo.Histogram{}
	if over {
		return 2 * within
	}
	return within
}
