package resolver

import (
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"unsafe"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/view"
)

// shares adds each endpoint's probability, multiplied by scale, to into.
func (t *aliasTable) shares(scale float64, into map[string]float64) {
	for _, s := range t.entries {
		own := (float64(s.threshold) + 1) / (1 << 32)
		into[s.endpoint.ID] += scale * own / float64(len(t.entries))
		into[t.entries[s.alias].endpoint.ID] += scale * (1 - own) / float64(len(t.entries))
	}
}

// shares is like aliasTable.shares for a whole table with no requests in flight.
func (t *pickTable) shares(into map[string]float64, scale float64) {
	stay := float64(t.localChance) / alwaysLocal
	if len(t.spillover.entries) == 0 {
		stay = 1
	}
	t.local.shares(scale*stay, into)
	if stay < 1 {
		t.spillover.shares(scale*(1-stay), into)
	}
}

// With callers spread evenly over zones, each endpoint gets traffic in proportion to its weight, and
// as many requests as possible stay local.
func TestTable_ZoneSharesHoldForAnyWeights(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(1, 4).Draw(t, "zones")
		var endpoints []view.Endpoint
		total, weights := 0.0, map[string]float64{}
		for z := range n {
			for i := range rapid.IntRange(1, 5).Draw(t, "endpoints") {
				e := eligible(fmt.Sprintf("i%d-%d", z, i), fmt.Sprintf("z%d", z), rapid.IntRange(1, 1000).Draw(t, "weight"))
				endpoints = append(endpoints, e)
				total += float64(e.Weight)
				weights[e.Zone] += float64(e.Weight)
			}
		}
		got := map[string]float64{}
		for z := range n {
			zone := fmt.Sprintf("z%d", z)
			mine := map[string]float64{}
			newFixture(zone, endpoints...).balancer().table.Load().shares(mine, 1)
			stayed := 0.0
			for _, e := range endpoints {
				got[e.ID] += mine[e.ID] / float64(n)
				if e.Zone == zone {
					stayed += mine[e.ID]
				}
			}
			if want := min(1, weights[zone]*float64(n)/total); math.Abs(stayed-want) > 1e-6 {
				t.Fatalf("local fraction = %.4f in %s, want %.4f", stayed, zone, want)
			}
		}
		for _, e := range endpoints {
			if want := float64(e.Weight) / total; math.Abs(got[e.ID]-want) > 1e-6 {
				t.Fatalf("share of %s = %.4f, want %.4f", e.ID, got[e.ID], want)
			}
		}
	})
}

// drawView returns a view with a random traffic split, zones, degraded zones and weights.
func drawView(t *rapid.T) *view.Service {
	zone, revision := rapid.SampledFrom([]string{"", "z1", "z2", "z3"}), rapid.SampledFrom([]string{"a", "b", "c"})
	v := &view.Service{Attributes: view.Attributes{AnyZone: rapid.IntRange(0, 4).Draw(t, "any zone") == 4}}
	for i := range rapid.IntRange(0, 12).Draw(t, "endpoints") {
		// Lower weights would need a wider tolerance, because effective weights are integers.
		weight := rapid.OneOf(rapid.Just(view.FullWeight), rapid.IntRange(50, view.FullWeight), rapid.Just(0)).Draw(t, "weight")
		v.Endpoints = append(v.Endpoints, view.Endpoint{
			ID: fmt.Sprintf("i%02d", i), Address: fmt.Sprintf("10.0.0.%d:80", i), Weight: weight,
			Zone: zone.Draw(t, "zone"), Revision: revision.Draw(t, "revision"),
		})
	}
	left := 100
	for n := rapid.IntRange(0, 3).Draw(t, "shares"); n > 0; n-- {
		share := view.Share{Percent: left, Revisions: rapid.SliceOfNDistinct(revision, 1, 2, rapid.ID).Draw(t, "revisions")}
		if n > 1 {
			share.Percent = rapid.IntRange(0, left).Draw(t, "percent")
		}
		v.Shares, left = append(v.Shares, share), left-share.Percent
	}
	for _, name := range rapid.SliceOfDistinct(zone, rapid.ID).Draw(t, "guarded zones") {
		v.Zones = append(v.Zones, view.ZoneStatus{Group: "g", Zone: name, DegradedConfidence: rapid.Bool().Draw(t, "degraded")})
	}
	return v
}

// Clients that follow a list of weights spread their requests in the same way as the resolver.
func TestTable_MatchesBalanceTargets(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v := drawView(t)
		endpoints := new(serviceBalancer).buildEndpointsLocked(v)
		for _, zone := range []string{"", "z1", "z2", "z3", "elsewhere"} {
			got, want := map[string]float64{}, map[string]float64{}
			newPickTable(v, endpoints, zone, "").shares(got, 1)
			for _, target := range balance.Targets(v, "", zone) {
				if !target.Standby {
					want[target.ID] = target.Share
				}
			}
			for _, e := range v.Endpoints {
				if !(math.Abs(got[e.ID]-want[e.ID]) < 1e-3) { // also fails for NaN
					t.Fatalf("client in %q: the resolver picks %v, but the targets are %v", zone, got, want)
				}
			}
		}
	})
}

func TestPick_ConcurrentWithViewChangesAndEjections(t *testing.T) {
	r := newFixture("z1", manyEndpoints(60)...)
	var stop atomic.Bool
	var picking sync.WaitGroup
	for g := range 8 {
		picking.Go(func() {
			for n := 0; !stop.Load(); n++ {
				p, err := r.Pick("a")
				if err != nil {
					t.Error(err)
					return
				}
				if p.ID() == "" || p.Endpoint().Weight == 0 {
					t.Errorf("picked %+v", p.Endpoint())
				}
				p.Done(Outcome((n + g) % int(Stale+1)))
			}
		})
	}
	for n := range 300 {
		all := manyEndpoints(60)
		r.set(all[n%30 : 30+n%30]...)
		r.balancer().tick(r.now)
		r.balancer().rebuildIfDirty()
		r.balancer().ejectedEndpoints()
	}
	stop.Store(true)
	picking.Wait()
	for _, m := range r.balancer().endpoints {
		if n := m.inflight.Load(); n != 0 {
			t.Errorf("%s has %d in flight at the end", m.ID, n)
		}
	}
}

func TestEndpointStats_HotFieldsFitOneCacheLine(t *testing.T) {
	if size := unsafe.Sizeof(endpointStats{}); size%64 != 0 {
		t.Errorf("endpointStats is %d bytes, want a whole number of cache lines", size)
	}
	const historyHeader = 24 // the counters and flags that precede its results
	if end := unsafe.Offsetof(endpointStats{}.history) + historyHeader; end > 64 {
		t.Errorf("the per-request fields end at offset %d, want at most 64", end)
	}
}
