package dispatch_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

func benchQueue(instances, credits int) *dispatch.Queue {
	q := dispatch.NewQueue()
	q.SetRandom(rand.NewPCG(1, 1))
	q.SetRules(&dispatch.Rules{TableVersion: view.Version{Incarnation: "7f", Counter: 1}, Splits: []routing.Split{{Allowed: []string{"r"}}}, MaxWaiting: 1000, Untagged: true})
	for i := range instances {
		q.AddCredits(fmt.Sprintf("i%03d", i), "r", "", credits)
	}
	return q
}

// Each iteration dispatches and releases one request, with a mutex around the queue.
func BenchmarkArriveGrantEnd(b *testing.B) {
	for _, n := range []int{1, 3, 100} {
		for _, load := range []string{"idle", "busy"} {
			b.Run(fmt.Sprintf("instances=%d/%s", n, load), func(b *testing.B) {
				q := benchQueue(n, 100)
				if load == "busy" {
					for range n * 50 {
						q.Submit(&dispatch.Request{Deadline: time.Hour}, 0)
					}
				}
				var mu sync.Mutex
				b.ReportAllocs()
				b.RunParallel(func(pb *testing.PB) {
					r := &dispatch.Request{Deadline: time.Hour}
					for pb.Next() {
						mu.Lock()
						inst := q.Submit(r, 0)[0].Instance
						mu.Unlock()
						mu.Lock()
						q.Release(inst)
						mu.Unlock()
					}
				})
			})
		}
	}
}

// Each release dispatches the oldest queued request.
func BenchmarkEnd_DispatchesQueuedRequest(b *testing.B) {
	q := benchQueue(1, 1)
	now := time.Duration(0)
	held := q.Submit(&dispatch.Request{Deadline: time.Hour}, now)[0].Instance
	reqs := make([]dispatch.Request, 100)
	for i := range reqs {
		reqs[i].Deadline = time.Hour
		q.Submit(&reqs[i], now)
	}
	b.ReportAllocs()
	for b.Loop() {
		r := q.Release(held)[0].Request
		now++
		r.Arrived = now
		q.Submit(r, now)
	}
}

// One instance is in slow start, so each pick is weighted.
func BenchmarkArriveGrantEndWhileOneRamps(b *testing.B) {
	for _, n := range []int{3, 100} {
		b.Run(fmt.Sprintf("instances=%d", n), func(b *testing.B) {
			q := benchQueue(n, 100)
			q.SetStatuses(map[string]dispatch.EndpointStatus{"i000": {Weight: 100}})
			r := &dispatch.Request{Deadline: time.Hour}
			b.ReportAllocs()
			for b.Loop() {
				q.Release(q.Submit(r, 0)[0].Instance)
			}
		})
	}
}

// largeView returns a view of the instances of a benchQueue in three zones.
func largeView(instances int) *view.Service {
	s := &view.Service{}
	for i := range instances {
		s.Endpoints = append(s.Endpoints, view.Endpoint{ID: fmt.Sprintf("i%03d", i), Zone: fmt.Sprint("z", i%3), Weight: view.FullWeight})
	}
	slices.SortFunc(s.Endpoints, func(a, b view.Endpoint) int { return strings.Compare(a.ID, b.ID) })
	return s
}

// Half of the credits are in use, and the gateway prefers its zone.
func BenchmarkPick_BusyZones(b *testing.B) {
	for _, n := range []int{30, 300, 3000, 9000} {
		b.Run(fmt.Sprintf("instances=%d", n), func(b *testing.B) {
			q := benchQueue(n, 4)
			q.SetView(largeView(n), "", "z0")
			for range 2 * n {
				q.Submit(&dispatch.Request{Deadline: time.Hour}, 0)
			}
			r := &dispatch.Request{Deadline: time.Hour}
			for b.Loop() {
				q.Release(q.Submit(r, 0)[0].Instance)
			}
		})
	}
}

func BenchmarkSetView_OneOf3000Changes(b *testing.B) {
	q, views := benchQueue(3000, 4), [2]*view.Service{largeView(3000), largeView(3000)}
	copy(views[1].Endpoints, views[0].Endpoints)
	views[1].Endpoints[1].Weight = 0
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		q.SetView(views[i%2], "", "z0")
	}
}
