package evaluate

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome/outcometest"
)

// burstyTraffic has each of its clients send ten requests to one random instance in every second.
type burstyTraffic struct {
	*pipeline
	random  *rand.Rand
	clients []*outcome.Stream
}

const burstyInstances = 6

func newBurstyTraffic(seed uint64, requestsPerInstance int) *burstyTraffic {
	b := &burstyTraffic{pipeline: newPipeline(burstyInstances, "a"), random: rand.New(rand.NewPCG(seed, 0))}
	for i := range requestsPerInstance * burstyInstances / 10 {
		b.clients = append(b.clients, outcometest.NewStream(fmt.Sprint("service/w", i)))
	}
	b.secondsToEject(30, 0, 0)
	return b
}

// secondsToEject runs for up to limit seconds, in which the first instance and the others fail with the given
// probabilities. It returns the time from the first instance's first failure to an ejection, or 0 if there is none.
func (b *burstyTraffic) secondsToEject(limit int, first, others float64) (seconds int) {
	for range limit {
		b.probeAll(good)
		for _, client := range b.clients {
			row, probability := outcometest.Counts{Instance: 1 + b.random.Uint32N(burstyInstances)}, others
			if row.Instance == 1 {
				probability = first
			}
			for range 10 {
				if b.random.Float64() < probability {
					row.Failed++
				} else {
					row.OK++
				}
			}
			if row.Instance == 1 && row.Failed > 0 {
				seconds = max(seconds, 1)
			}
			b.relay.Add(client, outcometest.Batch{Sequence: uint64(b.Now() + 1), Instances: []outcometest.Counts{row}})
		}
		if slices.ContainsFunc(b.Advance(b.endTick()), func(t Transition) bool { return t.To == eligibility.Ineligible }) {
			return seconds
		}
		if seconds > 0 {
			seconds++
		}
	}
	return 0
}

func TestDamping_AddsAtMostFiveSecondsWhenHalfOfRequestsFail(t *testing.T) {
	for _, requests := range []int{20, 50} {
		var delays []int
		for seed := range uint64(200) {
			delays = append(delays, newBurstyTraffic(seed, requests).secondsToEject(60, 0.5, 0))
		}
		slices.Sort(delays)
		// A refused connection ejects in the second of the first failure, which counts as 1.
		added := delays[len(delays)*99/100] - 1
		t.Logf("%d requests a second: damping adds %d s at p50, and %d s at p99", requests, delays[len(delays)/2]-1, added)
		if delays[0] == 0 || added > 5 {
			t.Errorf("%d requests a second: delays from %d to %d s at p99, want an ejection after at most 5 s", requests, delays[0]-1, added)
		}
	}
}

func TestDamping_AbsorbsAmbiguousFailures(t *testing.T) {
	for name, c := range map[string]struct {
		seconds       int
		first, others float64
	}{
		"one second of failures":      {1, 0.9, 0.005},
		"a short burst":               {2, 0.5, 0.005},
		"a rate below the threshold":  {60, 0.15, 0.005},
		"a shared outage":             {20, 0.5, 0.5},
		"a shared outage, felt worse": {20, 0.53, 0.47},
	} {
		for seed := range uint64(5) {
			b := newBurstyTraffic(seed, 500)
			if b.secondsToEject(c.seconds, c.first, c.others)+b.secondsToEject(15, 0.005, 0.005) > 0 {
				t.Errorf("%s, seed %d: an instance was ejected", name, seed)
			}
		}
	}
}
