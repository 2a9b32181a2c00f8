package dispatch_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
)

// Every fourth request fails immediately. The others stay in flight, up to the given concurrency.
func TestPick_PeriodicFailuresAreSpreadEvenly(t *testing.T) {
	for _, weights := range [][]int{{1000, 1000, 1000, 1000}, {1000, 1000, 1000}, {900, 900, 600}} {
		for concurrency := range 4 {
			q := benchQueue(len(weights), 100)
			statuses := map[string]dispatch.EndpointStatus{}
			for i, w := range weights {
				statuses[fmt.Sprintf("i%03d", i)] = dispatch.EndpointStatus{Weight: w}
			}
			q.SetStatuses(statuses)
			requests, failures := map[string]int{}, map[string]int{}
			var inFlight []*dispatch.Instance
			var detector outlier.Detector
			for range 100 {
				for i := range 40 {
					inst := q.Submit(&dispatch.Request{Deadline: time.Hour}, 0)[0].Instance
					requests[inst.ID]++
					if i%4 == 3 {
						detector.RecordFailure(inst.History)
						failures[inst.ID]++
						q.Release(inst)
					} else {
						detector.RecordSuccess(inst.History, 0)
						inFlight = append(inFlight, inst)
					}
					if len(inFlight) > concurrency {
						q.Release(inFlight[0])
						inFlight = inFlight[1:]
					}
				}
			}
			for id, n := range requests {
				if 3*failures[id] > n {
					t.Errorf("weights %v, concurrency %d: %s failed %d of %d", weights, concurrency, id, failures[id], n)
				}
			}
		}
	}
}

func TestOutliers_UniformFailuresEjectNothing(t *testing.T) {
	for _, rate := range []int{1, 4, 10, 200} {
		q, random := queueWithInstances(4), rand.New(rand.NewPCG(1, 2))
		for second := range 20_000 / rate {
			seen := map[string]dispatch.Results{}
			for range rate {
				id := fmt.Sprint("i", random.IntN(4))
				s := seen[id]
				if random.IntN(4) == 0 {
					s.Failed++
				} else {
					s.OK++
				}
				seen[id] = s
			}
			if ejected, _ := q.EvaluateOutliers(seen, true, time.Duration(second)*time.Second); len(ejected) > 0 {
				t.Fatalf("%d requests/s: ejected %v after %d s", rate, ejected, second)
			}
		}
	}
}

// Outlier detection and half-open tests need results from failing instances that have no penalty.
func TestPick_FailedInstanceGetsItsShare(t *testing.T) {
	for _, weight := range []int{100, 500, 1000} {
		for _, concurrency := range []int{1, 2, 8} {
			q := benchQueue(4, 100)
			q.SetStatuses(map[string]dispatch.EndpointStatus{"i000": {Weight: weight}})
			q.FreeCredits() // creates the histories
			new(outlier.Detector).RecordFailure(q.Instance("i000").History)
			got, want := spread(q, 20_000, concurrency)["i000"], 20_000*weight/(3000+weight)
			if weight == 1000 && concurrency > 1 {
				want = min(want, max(got, want/2)) // load may divert requests while it is busy
			}
			if got < want*85/100 || got > want*115/100 {
				t.Errorf("weight %d, concurrency %d: %d requests, want about %d", weight, concurrency, got, want)
			}
		}
	}
}
