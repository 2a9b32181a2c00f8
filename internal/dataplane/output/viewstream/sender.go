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
	index             *index
	acks              *acks.Tracker
	heartbeatInterval time.Duration
	viewAge           func() time.Duration // time since a relay lost the control plane; nil on the leader
	delays            delayHistogram
}

// queueLocked schedules the service's newest view to be sent to this subscriber, and reports whether
// the caller must wake the stream's sending goroutine.
func (s *subscription) queueLocked(urgent bool, uptime time.Duration) bool {
	if s.urgent || s.queued && !urgent {
		return false
	}
	sub := s.sub
	if sub.welcomed && sub.queuedAt == 0 && sub.sendStartedAt.Load() == 0 && !sub.hasQueuedViewsLocked() {
		sub.queuedAt = uptime
	}
	if s.queued = true; urgent {
		s.urgent = true
		sub.urgentQueue = append(sub.urgentQueue, s) // any entry in deferredQueue is skipped
	} else {
		sub.deferredQueue = append(sub.deferredQueue, s)
	}
	return true
}

func (sub *subscriber) wakeSender() { notify.Signal(sub.wake) }

// sendLoop sends the handshake reply, then queued messages and heartbeats until the stream closes.
func (sub *subscriber) sendLoop() error {
	if sub.ctx.Err() != nil { // rejected before the welcome message
		return sub.sendRejection()
	}
	defer context.AfterFunc(sub.ctx, sub.wakeSender)()
	var heartbeatDue atomic.Bool
	heartbeat := time.AfterFunc(sub.server.cfg.HeartbeatInterval, func() {
		heartbeatDue.Store(true)
		sub.wakeSender()
	})
	defer heartbeat.Stop()
	for {
		hasMore, err := sub.sendNext()
		if err != nil {
			return err
		}
		if hasMore {
			continue
		}
		<-sub.wake // a queued message, a due heartbeat or cancellation
		if sub.ctx.Err() != nil {
			return sub.sendRejection()
		}
		if heartbeatDue.Swap(false) {
			m, next := sub.server.sender.nextHeartbeat()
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
	next = s.heartbeatInterval
	m = &pb.Heartbeat{ShedMs: uint32(shed.Milliseconds()), Age: s.disconnectedFor()}
	next = min(max(next, time.Duration(s.index.open)*time.Second/heartbeatsPerSecond), max(next, maxHeartbeatInterval))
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
			Epoch: wire.EpochProto(s.index.epoch), Region: s.index.region, Age: s.disconnectedFor(), Admission: s.index.params.proto(sub.Role),
		}}}
	case sub.paramsChanged:
		sub.paramsChanged = false
		return &pb.SubscribeResponse{Message: &pb.SubscribeResponse_Admission{Admission: s.index.params.proto(sub.Role)}}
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

// sendRejection tells the subscriber why the server is ending its stream, if it is still open.
func (sub *subscriber) sendRejection() error {
	sub.abortOnce.Do(func() {})
	if sub.rejection == nil || sub.stream.Context().Err() != nil {
		return sub.ctx.Err()
	}
	return sub.stream.Send(&pb.SubscribeResponse{Message: &pb.SubscribeResponse_Rejection{Rejection: sub.rejection}})
}

// sendNext sends at most one message and reports whether more may be queued.
func (sub *subscriber) sendNext() (hasMore bool, err error) {
	if sub.ctx.Err() != nil {
		return false, nil
	}
	var buf [maxBatchChanges]*frame
	frames, other, hasMore := sub.server.sender.nextMessage(sub, buf[:0])
	switch {
	case other != nil:
		return hasMore, sub.stream.Send(other)
	case len(frames) == 0:
		return false, nil
	}
	err = sub.sendChanges(frames)
	sub.sendStartedAt.Store(0)
	return hasMore, err
}

func (sub *subscriber) sendChanges(frames []*frame) error {
	if len(frames) == 1 {
		m, err := frames[0].standaloneMessage(sub.stream)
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
	return s.takeBatchLocked(sub, buf), sub.hasQueuedViewsLocked(), true
}

// takeBatchLocked dequeues as many of sub's view changes as fit one message, and appends them to buf.
func (s *sender) takeBatchLocked(sub *subscriber, buf []*frame) []*frame {
	for endpoints := 0; len(buf) < maxBatchChanges && endpoints < maxBatchEndpoints; {
		f := s.takeUpdateLocked(sub)
		if f == nil {
			break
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
func (s *sender) takeUpdateLocked(sub *subscriber) *frame {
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
		if h.unsubscribed || h.urgent && !urgent { // unsubscribed, or also queued as urgent
			continue
		}
		t := h.topic
		h.queued, h.urgent = false, false
		if t.newest == nil || h.denied || h.version == t.newest.Version && h.digest == t.newestDigest {
			continue
		}
		base := h.sent
		if base == nil {
			base = t.deltaBase(h.version, h.digest)
		}
		if h.version.Compare(t.newest.Version) == view.Newer {
			continue // the subscriber would reject an older view
		}
		f := t.updateFrom(base, h.digest, s.index.epoch)
		sub.claimsEmptyCache = false
		h.sent, h.version, h.digest = t.newest, t.newest.Version, t.newestDigest
		sub.sendStartedAt.Store(int64(max(now, 1)))
		return f
	}
	return nil
}

func (sub *subscriber) hasQueuedViewsLocked() bool {
	return len(sub.urgentQueue)+len(sub.deferredQueue) > 0
}

// popLocked dequeues a subscription that has an update to send, urgent ones first, or returns nil.
func (sub *subscriber) popLocked() (h *subscription, urgent bool) {
	switch {
	case len(sub.urgentQueue) > 0:
		h, sub.urgentQueue = sub.urgentQueue[0], sub.urgentQueue[1:]
		return h, true
	case len(sub.deferredQueue) > 0:
		h, sub.deferredQueue = sub.deferredQueue[0], sub.deferredQueue[1:]
	}
	return h, false
}

// sampleLoad counts the open and stalled streams, and reports the send delay since the last call.
func (s *sender) sampleLoad() slo.Load {
	s.index.mu.RLock()
	defer s.index.mu.RUnlock()
	now := s.acks.Now()
	out := slo.Load{Subscribers: s.index.open, SendDelay: s.delays.takeP90()}
	for _, sub := range s.index.subscribers {
		if since := time.Duration(sub.sendStartedAt.Load()); sub.open && since > 0 && now-since > time.Second {
			out.Stuck++
		}
	}
	return out
}

// delayHistogram records how long view updates wait before they are sent.
type delayHistogram struct {
	sync.Mutex
	slo.Histogram
}

// takeP90 returns the 90th percentile delay and resets the histogram.
func (d *delayHistogram) takeP90() time.Duration {
	d.Lock()
	defer d.Unlock()
	within, over := d.Quantile(0.9)
	d.Histogram = slo.Histogram{}
	if over {
		return 2 * within
	}
	return within
}
