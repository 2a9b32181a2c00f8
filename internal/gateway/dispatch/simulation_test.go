package dispatch_test

import (
	"container/heap"
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
	"github.com/fairlead-platform/fairlead/view"
)

// A behavior returns the response of the instance with the given index to a request sent at now.
type behavior func(instance int, now time.Duration, random *rand.Rand) (latency time.Duration, failed bool)

// simulation sends seeded Poisson traffic through a queue, and records results as a gateway does.
type simulation struct {
	queue    *dispatch.Queue
	detector outlier.Detector
	slow     view.SlowThreshold
	random   *rand.Rand
	servers  []*server
	now      time.Duration
	nextTick time.Duration
	open     requestHeap
	routes   []string // each request takes one of these, if there are any
	route    string   // that of the latest request
}

type server struct {
	*dispatch.Instance
	index  int
	waits  outlier.Waits
	timing outcome.Recorder
}

type simulatedRequest struct {
	server     *server
	wait       outlier.Wait
	start, end time.Duration
	failed     bool
}

func (r *simulatedRequest) SentAt() (time.Time, bool) { return time.Time{}.Add(r.start), true }

type requestHeap []*simulatedRequest

func (h requestHeap) Len() int           { return len(h) }
func (h requestHeap) Less(i, j int) bool { return h[i].end < h[j].end }
func (h requestHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *requestHeap) Push(r any)        { *h = append(*h, r.(*simulatedRequest)) }

func (h *requestHeap) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}

func newSimulation(instances int, seed uint64) *simulation {
	s := &simulation{queue: benchQueue(instances, 100_000), random: rand.New(rand.NewPCG(seed, 1))}
	s.queue.SetRandom(rand.NewPCG(seed, 2))
	s.queue.FreeCredits() // creates the histories
	s.nextTick = time.Duration(s.random.Int64N(int64(time.Second)))
	for i := range instances {
		inst := s.queue.Instance(fmt.Sprintf("i%03d", i))
		s.servers = append(s.servers, &server{Instance: inst, index: i})
		inst.UserData = s.servers[i]
	}
	return s
}

// run sends rate requests a second for d, and returns the number that each instance received.
func (s *simulation) run(d time.Duration, rate float64, respond behavior) []int {
	received := make([]int, len(s.servers))
	for end := s.now + d; ; {
		arrival := s.now + time.Duration(s.random.ExpFloat64()/rate*float64(time.Second))
		if s.advance(min(arrival, end)); arrival >= end {
			return received
		}
		if len(s.routes) > 0 {
			s.route = s.routes[s.random.IntN(len(s.routes))]
		}
		to := s.queue.Submit(&dispatch.Request{Deadline: math.MaxInt64, Route: s.route}, s.now)[0].Instance.UserData.(*server)
		latency, failed := respond(to.index, s.now, s.random)
		r := &simulatedRequest{server: to, start: s.now, end: s.now + latency, failed: failed}
		r.wait.Route = to.History.ForRoute(s.route)
		to.waits.Begin(&r.wait, r)
		heap.Push(&s.open, r)
		received[to.index]++
	}
}

// advance processes the responses and ticks up to the given time.
func (s *simulation) advance(to time.Duration) {
	for {
		switch {
		case len(s.open) > 0 && s.open[0].end <= min(to, s.nextTick):
			s.finish(heap.Pop(&s.open).(*simulatedRequest))
		case s.nextTick <= to:
			s.now, s.nextTick = s.nextTick, s.nextTick+time.Second
			s.detector.Tick()
			for _, one := range s.servers {
				s.detector.RecordOverdue(one.History, &one.waits, &one.timing, time.Time{}.Add(s.now))
			}
			s.queue.EvaluatePenalties(&s.detector, s.slow, s.now)
		default:
			s.now = to
			return
		}
	}
}

func (s *simulation) finish(r *simulatedRequest) {
	s.now = r.end
	r.server.waits.End(&r.wait)
	r.server.waits.RecordResponse()
	evaluate := false
	if r.failed {
		evaluate = s.detector.RecordFailure(r.wait.Route)
	} else if !r.wait.Sampled() {
		evaluate = s.detector.RecordSuccess(r.wait.Route, r.end-r.start)
	}
	if evaluate && s.detector.Due(s.now) {
		s.queue.EvaluatePenalties(&s.detector, s.slow, s.now)
	}
	s.queue.Release(r.server.Instance)
}

// penalties lists the first letter of each instance's penalty, or "-".
func (s *simulation) penalties() (letters string) {
	for _, one := range s.servers {
		letters += [...]string{outlier.None: "-", outlier.Slow: "s", outlier.Failing: "f"}[one.History.AnyPenalty()]
	}
	return letters
}

// taking responds after a log-normal time with the given median and shape.
func taking(median time.Duration, sigma float64) behavior {
	return func(_ int, _ time.Duration, random *rand.Rand) (time.Duration, bool) {
		return time.Duration(float64(median) * math.Exp(sigma*random.NormFloat64())), false
	}
}

func rejecting(int, time.Duration, *rand.Rand) (time.Duration, bool) { return time.Millisecond, true }

// sometimes behaves like other for a random fraction of the requests.
func (b behavior) sometimes(fraction float64, other behavior) behavior {
	return func(instance int, now time.Duration, random *rand.Rand) (time.Duration, bool) {
		if random.Float64() < fraction {
			return other(instance, now, random)
		}
		return b(instance, now, random)
	}
}

// except gives the first instances behaviors of their own.
func (b behavior) except(first ...behavior) behavior {
	return func(instance int, now time.Duration, random *rand.Rand) (time.Duration, bool) {
		if instance < len(first) {
			return first[instance](instance, now, random)
		}
		return b(instance, now, random)
	}
}

// alternating switches all instances between b and other at the given interval.
func (b behavior) alternating(interval time.Duration, other behavior) behavior {
	return func(instance int, now time.Duration, random *rand.Rand) (time.Duration, bool) {
		return [2]behavior{b, other}[now/interval%2](instance, now, random)
	}
}
