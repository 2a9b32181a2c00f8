package viewstream

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/acks"
	"github.com/fairlead-platform/fairlead/view"
)

// testInterval is the time between the rounds of a testScheduler.
const testInterval = 400 * time.Millisecond

// testScheduler records when its scheduler serves each stream. Streams in stalled block until the test ends.
type testScheduler struct {
	scheduler
	start time.Time

	log     sync.Mutex
	sent    map[*subscriber][]time.Duration
	stalled map[*subscriber]bool
}

func newTestScheduler(t *testing.T, streams int) (*testScheduler, []*subscriber) {
	s := &testScheduler{start: time.Now(), sent: map[*subscriber][]time.Duration{}, stalled: map[*subscriber]bool{}}
	s.send = func(sub *subscriber, w *worker) bool {
		w.mayBlock()
		s.log.Lock()
		s.sent[sub] = append(s.sent[sub], time.Since(s.start))
		stalled := s.stalled[sub]
		s.log.Unlock()
		if stalled {
			<-t.Context().Done()
		}
		return false
	}
	s.setStreams(int(testInterval.Milliseconds()) * streamsPerMillisecond)
	subs := make([]*subscriber, streams)
	for i := range subs {
		subs[i] = &subscriber{slot: slot{active: true}}
	}
	return s, subs
}

func (s *testScheduler) expect(t *testing.T, name string, sub *subscriber, want ...time.Duration) {
	t.Helper()
	synctest.Wait()
	s.log.Lock()
	defer s.log.Unlock()
	if !slices.Equal(s.sent[sub], want) {
		t.Errorf("%s was served at %v, want %v", name, s.sent[sub], want)
	}
}

func TestScheduler_Lanes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, subs := newTestScheduler(t, 8)
		first, second, delayed, promoted, relay, silent, removed := subs[0], subs[1], subs[2], subs[3], subs[4], subs[5], subs[6]
		s.add(relay, 0, true)
		s.schedule(lazy, subs[7], delayed)
		s.schedule(nextRound, first)
		s.schedule(deferred, delayed, promoted, relay, removed)
		s.remove(removed)
		time.Sleep(testInterval / 4)
		s.mu.Lock()
		silent.slot.expectAck(s.nowLocked())
		s.mu.Unlock()
		s.schedule(nextRound, second, promoted, silent)
		s.schedule(nextRound, second)
		time.Sleep(2 * time.Second)
		if got := s.sampleLoad().Stuck; got != 1 {
			t.Errorf("%d stuck streams, want the one that does not acknowledge", got)
		}
		time.Sleep(time.Minute)
		s.expect(t, "an urgent change on a quiet server", first, 0)
		s.expect(t, "a stream with two later urgent changes", second, testInterval)
		s.expect(t, "a deferred change", delayed, deferredRounds*testInterval)
		s.expect(t, "a lazy change", subs[7], min(lazyRounds*testInterval, maxLazyWait))
		s.expect(t, "a deferred change followed by an urgent one", promoted, testInterval)
		s.expect(t, "a relay", relay, 0)
		s.expect(t, "a stream that does not acknowledge", silent, (deferredRounds+1)*testInterval)
		s.expect(t, "a closed stream", removed)
	})
}

func TestScheduler_DeferredRoundDoesNotDelayUrgentChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, subs := newTestScheduler(t, 2)
		s.schedule(deferred, subs[0])
		const at = deferredRounds*testInterval + time.Millisecond
		time.Sleep(at)
		s.schedule(nextRound, subs[1])
		time.Sleep(time.Minute)
		s.expect(t, "the urgent change", subs[1], at)
	})
}

func TestScheduler_StalledStreamsDelayNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, subs := newTestScheduler(t, 200)
		for i, sub := range subs {
			s.stalled[sub] = i%2 == 0
		}
		s.schedule(ready, subs...)
		time.Sleep(2 * time.Second)
		s.schedule(ready, subs...)
		for i, sub := range subs {
			s.expect(t, fmt.Sprint("stream ", i), sub, []time.Duration{0, 2 * time.Second}[:1+i%2]...)
		}
		if load := s.sampleLoad(); load.Stuck != 100 || len(s.workers) != 100 {
			t.Errorf("%d stuck streams and %d workers, want 100 of each", load.Stuck, len(s.workers))
		}
	})
}

// heartbeatStream records the times of heartbeats.
type heartbeatStream struct {
	grpc.BidiStreamingServer[pb.SubscribeRequest, pb.SubscribeResponse]
	start time.Time
	times []time.Duration
}

func (s *heartbeatStream) Send(m *pb.SubscribeResponse) error {
	if m.GetHeartbeat() != nil {
		s.times = append(s.times, time.Since(s.start))
	}
	return nil
}

func TestHeartbeat_IsSkippedAfterOtherMessagesUnlessChanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(Config{})
		s.Views.BeginTerm(epoch)
		stream := &heartbeatStream{start: time.Now()}
		sub := &subscriber{server: s, stream: stream, Subscriber: acks.Subscriber{Role: "service"}}
		sub.ctx, sub.cancel = context.WithCancel(t.Context())
		s.addSubscriber(sub, &pb.SubscribeHello{})
		sub.startSending()
		defer sub.out.heartbeatTimer.Stop()
		for i := range 10 { // other messages are sent until 7s
			if time.Sleep(700 * time.Millisecond); i == 5 {
				s.Acks.SetShedding(2*time.Second, "test")
			}
			s.Admission.SetParams(AdmissionParams{Relays: []string{fmt.Sprint(i)}})
		}
		time.Sleep(2500 * time.Millisecond)
		if err := sub.stopSending(); err != nil {
			t.Fatal(err)
		}
		if got, want := fmt.Sprint(stream.times), "[1s 4.5s 8s 9s]"; got != want {
			t.Errorf("heartbeats at %s, want %s", got, want)
		}
	})
}

func TestLaneFor_OnlySmallAdjustmentsAreLazy(t *testing.T) {
	sized := func(n int) *view.Service {
		return &view.Service{Endpoints: slices.Repeat([]view.Endpoint{{Weight: 1}}, n)}
	}
	shifted, restricted := sized(20), sized(20)
	shifted.Shares, restricted.Callers = []view.Share{{Percent: 100}}, []string{"service/web"}
	for name, c := range map[string]struct {
		old, next *view.Service
		kind      viewdiff.ChangeKind
		want      lane
	}{
		"an addition":       {sized(20), sized(21), viewdiff.Adds, lazy},
		"a withdrawal":      {sized(20), sized(20), viewdiff.Adds | viewdiff.Withdraws, nextRound},
		"a planned removal": {sized(20), sized(19), viewdiff.Removes, deferred},
		"a small service":   {sized(2), sized(2), viewdiff.Adds, deferred},
		"a recovery":        {sized(20), sized(30), viewdiff.Adds, deferred},
		"a traffic shift":   {sized(20), shifted, viewdiff.Adds, deferred},
		"a new policy":      {sized(20), restricted, viewdiff.Adds, deferred},
		"the first view":    {nil, sized(20), viewdiff.Adds, deferred},
	} {
		if got := laneFor(c.old, c.next, c.kind); got != c.want {
			t.Errorf("%s: lane %d, want %d", name, got, c.want)
		}
	}
}
