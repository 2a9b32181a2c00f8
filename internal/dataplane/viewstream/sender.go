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

// queueLocked has a service looked at by its subscriber's sender, which is to be
// stirred where it says so.
func (h *holding) queueLocked(urgent bool, now time.Duration) bool {
	if h.hurries || h.waits && !urgent {
		return false
	}
	sub := h.sub
	if sub.welcomed && sub.stirred == 0 && sub.sending.Load() == 0 && !sub.waitsLocked() {
		sub.stirred = now
	}
	if h.waits = true; urgent {
		h.hurries = true
		sub.urgent = append(sub.urgent, h) // its place in rest is passed over
	} else {
		sub.rest = append(sub.rest, h)
	}
	return true
}

func (sub *subscriber) stir() { notify.Signal(sub.wake) }

// send welcomes the subscriber, then sends what there is whenever it can.
func (sub *subscriber) send() error {
	if sub.ctx.Err() != nil { // refused before it was welcome
		return sub.lastWord()
	}
	defer context.AfterFunc(sub.ctx, sub.stir)()
	var beats atomic.Bool
	beat := time.AfterFunc(sub.s.cfg.Beat, func() {
		beats.Store(true)
		sub.stir()
	})
	defer beat.Stop()
	for {
		more, err := sub.sendNext()
		if err != nil {
			return err
		}
		if more {
			continue
		}
		<-sub.wake // there may be something to send, it is time for a beat, or the end
		if sub.ctx.Err() != nil {
			return sub.lastWord()
		}
		if beats.Swap(false) {
			m, next := sub.s.sender.beat()
			if err := sub.stream.Send(&pb.SubscribeResponse{Message: &pb.SubscribeResponse_Beat{Beat: m}}); err != nil {
				return err
			}
			beat.Reset(next)
		}
	}
}

const (
	// beatsPerSecond of all streams together; and no stream is longer without.
	beatsPerSecond = 1000
	longestBeat    = 30 * time.Second
)

// beat is what a subscriber is told when there is nothing else, and when next.
func (s *sender) beat() (m *pb.FollowBeat, next time.Duration) {
	s.index.mu.RLock()
	defer s.index.mu.RUnlock()
	shed, _ := s.acks.Sheds()
	next = s.heartbeat
	m = &pb.FollowBeat{ShedMs: uint32(shed.Milliseconds()), Age: s.age()}
	next = min(max(next, time.Duration(s.index.open)*time.Second/beatsPerSecond), max(next, longestBeat))
	m.NextMs = uint32(next.Milliseconds())
	return m, next
}

// newsLocked is what goes before views: the welcome, again under each epoch, and
// what changed of the doors; nil is nothing.
func (s *sender) newsLocked(sub *subscriber) *pb.SubscribeResponse {
	switch {
	case !sub.open:
		return nil
	case sub.welcomed && sub.epoch != s.index.epoch && sub.epoch.Incarnation == s.index.epoch.Incarnation:
		sub.epoch = s.index.epoch
		return &pb.SubscribeResponse{Message: &pb.SubscribeResponse_Welcome{Welcome: &pb.SubscribeWelcome{
			Epoch: &pb.Epoch{Number: s.index.epoch.Number, Nonce: s.index.epoch.Nonce},
		}}}
	case !sub.welcomed || sub.epoch != s.index.epoch:
		sub.welcomed, sub.doors, sub.epoch = true, false, s.index.epoch
		return &pb.SubscribeResponse{Message: &pb.SubscribeResponse_Welcome{Welcome: &pb.SubscribeWelcome{
			Epoch: wire.EpochProto(s.index.epoch), Region: s.index.region, Age: s.age(), Doors: s.index.doors.proto(sub.Role),
		}}}
	case sub.doors:
		sub.doors = false
		return &pb.SubscribeResponse{Message: &pb.SubscribeResponse_Doors{Doors: s.index.doors.proto(sub.Role)}}
	}
	return nil
}

// age of what is sent; nil where it comes from here.
func (s *sender) age() *durationpb.Duration {
	if s.viewAge == nil {
		return nil
	}
	if age := s.viewAge(); age > 0 {
		return durationpb.New(age)
	}
	return nil
}

// lastWord tells a subscriber that was ended from here why.
func (sub *subscriber) lastWord() error {
	sub.once.Do(func() {})
	if sub.refusal == nil || sub.stream.Context().Err() != nil {
		return sub.ctx.Err()
	}
	return sub.stream.Send(&pb.SubscribeResponse{Message: &pb.SubscribeResponse_Refusal{Refusal: sub.refusal}})
}

// sendNext sends one message, if there is one, and says whether there are more.
func (sub *subscriber) sendNext() (more bool, err error) {
	if sub.ctx.Err() != nil {
		return false, nil
	}
	var room [mostTogether]*frame
	frames, other, more := sub.s.sender.next(sub, room[:0])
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
	m, err := together(frames)
	if err != nil {
		return err
	}
	return sub.stream.Send(m)
}

// refusedAtOnce bounds one message.
const refusedAtOnce = 2000

// next is what there is to send: answers to what it asked, or changes, which are
// put into room; and whether there may be more.
func (s *sender) next(sub *subscriber, room []*frame) (frames []*frame, other *pb.SubscribeResponse, more bool) {
	frames, more, only := s.nextChanges(sub, room)
	if only {
		return frames, nil, more
	}
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	if other = s.otherLocked(sub); other != nil {
		return nil, other, true
	}
	frames = s.takeAllLocked(sub, room)
	return frames, nil, sub.waitsLocked()
}

// nextChanges is next where there is nothing but changes.
func (s *sender) nextChanges(sub *subscriber, room []*frame) (frames []*frame, more, only bool) {
	s.index.mu.RLock()
	defer s.index.mu.RUnlock()
	if sub.open && (!sub.welcomed || sub.epoch != s.index.epoch || sub.doors) || len(sub.refused)+len(sub.asks) > 0 {
		return nil, false, false
	}
	return s.takeAllLocked(sub, room), sub.waitsLocked(), true
}

// takeAllLocked is take for all services that one message may tell of.
func (s *sender) takeAllLocked(sub *subscriber, room []*frame) []*frame {
	for entire := 0; len(room) < mostTogether && entire < mostEntire; {
		f := s.takeLocked(sub)
		if f == nil {
			break
		}
		if room = append(room, f); f.base == nil {
			entire += len(f.to.Endpoints)
		}
	}
	return room
}

// otherLocked is what goes before changes; nil is nothing.
func (s *sender) otherLocked(sub *subscriber) *pb.SubscribeResponse {
	if m := s.newsLocked(sub); m != nil {
		return m
	}
	if refused := sub.takeRefused(); refused != nil {
		return &pb.SubscribeResponse{Message: &pb.SubscribeResponse_Refused{Refused: &pb.SubscriptionsRefused{Services: refused}}}
	}
	if len(sub.asks) > 0 {
		wanted := sub.asks[0]
		sub.asks = sub.asks[1:]
		return &pb.SubscribeResponse{Message: &pb.SubscribeResponse_RosterWanted{RosterWanted: wanted}}
	}
	return nil
}

// takeRefused is called with the lock held.
func (sub *subscriber) takeRefused() []*pb.RefusedRoute {
	n := min(len(sub.refused), refusedAtOnce)
	if n == 0 {
		return nil
	}
	out := sub.refused[:n:n]
	sub.refused = sub.refused[n:]
	return out
}

// takeLocked returns the next change for sub, urgent ones first, and records it as sent. It returns
// nil if there is none.
func (s *sender) takeLocked(sub *subscriber) *frame {
	now := s.acks.Now()
	if sub.stirred > 0 {
		s.delays.Lock()
		s.delays.Add(now-sub.stirred, 1)
		s.delays.Unlock()
		sub.stirred = 0
	}
	for sub.open && sub.epoch == s.index.epoch { // otherwise it is to be welcomed anew first
		h, urgent := sub.popLocked()
		if h == nil {
			return nil
		}
		if h.dropped || h.hurries && !urgent { // no longer wanted, or sent as urgent
			continue
		}
		t := h.topic
		h.waits, h.hurries = false, false
		if t.newest == nil || h.barred || h.version == t.newest.Version && h.digest == t.digest {
			continue
		}
		base := h.sent
		if base == nil {
			base = t.base(h.version, h.digest)
		}
		if h.version.Against(t.newest.Version) == view.Newer {
			continue // it holds a later one, which it will not give up
		}
		f := t.frame(base, h.digest, s.index.epoch)
		sub.claims = false
		h.sent, h.version, h.digest = t.newest, t.newest.Version, t.digest
		sub.sending.Store(int64(max(now, 1)))
		return f
	}
	return nil
}

// waitsLocked says that there may be a change to send.
func (sub *subscriber) waitsLocked() bool { return len(sub.urgent)+len(sub.rest) > 0 }

// popLocked is what to look at next; nil is nothing.
func (sub *subscriber) popLocked() (h *holding, urgent bool) {
	switch {
	case len(sub.urgent) > 0:
		h, sub.urgent = sub.urgent[0], sub.urgent[1:]
		return h, true
	case len(sub.rest) > 0:
		h, sub.rest = sub.rest[0], sub.rest[1:]
	}
	return h, false
}

// load is what there was to send since it was asked last.
func (s *sender) load() slo.Load {
	s.index.mu.RLock()
	defer s.index.mu.RUnlock()
	now := s.acks.Now()
	out := slo.Load{Subscribers: s.index.open, Delay: s.delays.most()}
	for _, sub := range s.index.subscribers {
		if since := time.Duration(sub.sending.Load()); sub.open && since > 0 && now-since > time.Second {
			out.Stuck++
		}
	}
	return out
}

type delays struct {
	sync.Mutex
	slo.Histogram
}

// most is what nine in ten waited less than, since it was asked last.
func (d *delays) most() time.Duration {
	d.Lock()
	defer d.Unlock()
	within, over := d.Quantile(0.9)
	d.Histogram = slo.Histogram{}
	if over {
		return 2 * within
	}
	return within
}
