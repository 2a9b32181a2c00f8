package dispatch

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

func largeQueue(instances, credits int) *Queue {
	q := NewQueue()
	q.SetRandom(rand.NewPCG(1, 1))
	q.SetRules(&Rules{Splits: []routing.Split{{Allowed: []string{"r"}}}, MaxWaiting: 10, Untagged: true})
	for i := range instances {
		q.AddCredits(instanceName(i), "r", "", credits)
	}
	return q
}

func instanceName(i int) string { return fmt.Sprintf("i%04d", i) }

// checkTiers compares the tiers with a scan of the selectable instances.
func checkTiers(t *testing.T, q *Queue) {
	t.Helper()
	for prio := range priority(numPriorities) {
		tier, offset, free := &q.picker.tiers[prio], uint64(0), 0
		for _, inst := range q.picker.members {
			if inst.priority != prio {
				continue
			}
			if n := inst.weightedCredits(); n > 0 && (tier.at(offset) != inst || tier.at(offset+n-1) != inst) {
				t.Fatalf("%s does not cover the offsets from %d to %d", inst.ID, offset, offset+n-1)
			}
			offset += inst.weightedCredits()
			if inst.inFlight < inst.credits {
				if free++; !slices.Contains(tier.free, inst) {
					t.Fatalf("%s is not listed as free", inst.ID)
				}
			}
		}
		if tier.total != offset || len(tier.free) != free {
			t.Fatalf("tier %d has capacity %d and %d free instances, want %d and %d", prio, tier.total, len(tier.free), offset, free)
		}
	}
}

// changeView returns a copy of old with one random change.
func changeView(old *view.Service, random *rand.Rand, instances int) *view.Service {
	s := *old
	switch random.IntN(20) {
	case 0:
		s.Zones = []view.ZoneStatus{{Zone: fmt.Sprint("z", random.IntN(2)), DegradedConfidence: random.IntN(2) == 0}}
	case 1:
		s.GuardFloor = view.GuardFloor(-random.IntN(2))
	case 2:
		s.ScaledToZero = random.IntN(4) == 0
	default:
		n := random.IntN(instances)
		e := view.Endpoint{ID: instanceName(n), Zone: fmt.Sprint("z", n%2), Weight: 500 * random.IntN(3)}
		s.Endpoints = slices.DeleteFunc(slices.Clone(s.Endpoints), func(other view.Endpoint) bool { return other.ID == e.ID })
		if at := slices.IndexFunc(append(s.Endpoints, view.Endpoint{ID: "z"}), func(other view.Endpoint) bool { return other.ID > e.ID }); random.IntN(5) > 0 {
			s.Endpoints = slices.Insert(s.Endpoints, at, e)
		}
	}
	return &s
}

func TestQueue_IndexesMatchFullComputation(t *testing.T) {
	const instances = 4 * maxCompared
	q, random, v := largeQueue(instances, 1), rand.New(rand.NewPCG(2, 2)), &view.Service{}
	var open []*Instance
	for step := range 10_000 {
		var commands []Command
		switch id, action := instanceName(random.IntN(instances)), random.IntN(20); {
		case action < 9:
			commands = q.Submit(&Request{Deadline: time.Hour}, 0)
		case action < 13+step/1000%2*5 && len(open) > 0: // the load rises and falls
			release := q.Release
			if random.IntN(50) == 0 {
				release = q.ReleaseRefused
			}
			commands, open = release(open[0]), open[1:]
		case random.IntN(2) == 0:
			v = changeView(v, random, instances)
			commands = q.SetView(v, "", "z0")
		case random.IntN(2) == 0:
			_, commands = q.AddCredits(id, "r", "", random.IntN(3))
		case random.IntN(4) > 0:
			commands = q.ReturnCredits(id, 1)
		case random.IntN(3) == 0:
			commands = q.Terminate(id)
		default:
			commands = q.Remove(id)
		}
		for _, c := range commands {
			if c.Verb != Grant {
				continue
			}
			if open = append(open, c.Instance); !c.Instance.selectable || c.Instance.inFlight > c.Instance.credits {
				t.Fatalf("step %d: %s may not receive the request", step, c.Instance.ID)
			}
		}
		q.refresh()
		checkTiers(t, q)
		want := EndpointStatuses(v, "", "z0")
		for _, inst := range q.ordered {
			if s, listed := want[inst.ID]; s != inst.status || listed != inst.listed {
				t.Fatalf("step %d: %s has status %v, want %v", step, inst.ID, inst.status, s)
			}
			delete(want, inst.ID)
		}
		if !maps.Equal(q.unregistered, want) {
			t.Fatalf("step %d: other statuses = %v, want %v", step, q.unregistered, want)
		}
	}
}

func TestQueue_DeferringChangesDoesNotAffectPicks(t *testing.T) {
	const instances = 12
	eager, lazy, random, v := largeQueue(0, 0), largeQueue(0, 0), rand.New(rand.NewPCG(3, 3)), &view.Service{}
	for step := range 40_000 {
		n, action := random.IntN(instances), random.IntN(10)
		id, withdrawn := instanceName(n), random.IntN(4*instances)
		if action < 5 {
			if v = changeView(v, random, instances); withdrawn < len(v.Endpoints) {
				v.Endpoints = slices.Clone(v.Endpoints)
				v.Endpoints[withdrawn].Weight, v.Endpoints[withdrawn].RemovalReason = 0, view.RemovedByOverride
			}
		}
		for _, q := range []*Queue{eager, lazy} {
			switch {
			case action < 5:
				q.SetView(v, "", "z0")
			case action < 8:
				if q.Instance(id) == nil {
					q.Register(&Instance{ID: id, Revision: "r", Slot: fmt.Sprint("slot", n/2)})
				}
				q.AddCredits(id, "r", "", 1)
			case action == 8:
				q.Terminate(id)
			default:
				q.Remove(id)
			}
		}
		if eager.refresh(); step%(2*maxEagerChanges) > 0 {
			continue
		}
		if step > 0 && !lazy.stale {
			t.Fatalf("step %d: a queue without requests is kept up to date", step)
		}
		var picks [2][]string
		for i, q := range []*Queue{eager, lazy} {
			for range 20 {
				r := &Request{Deadline: time.Hour}
				if c := q.Submit(r, 0); len(c) > 0 && c[0].Verb == Grant {
					picks[i] = append(picks[i], c[0].Instance.ID)
					q.Release(c[0].Instance)
				}
				q.Cancel(r)
			}
		}
		if !slices.Equal(picks[0], picks[1]) {
			t.Fatalf("step %d: picked %v, want %v", step, picks[1], picks[0])
		}
	}
}

func TestPick_LargeGroupFollowsWeights(t *testing.T) {
	const instances, requests = 300, 30_000
	for _, ramping := range []int{30, 270} {
		for _, concurrency := range []int{1, 100, 600} {
			q, statuses := largeQueue(instances, 100), map[string]EndpointStatus{}
			for i := range ramping {
				statuses[instanceName(i)] = EndpointStatus{Weight: 100}
			}
			q.SetStatuses(statuses)
			var open []*Instance
			got := 0
			for range requests {
				inst := q.Submit(&Request{Deadline: time.Hour}, 0)[0].Instance
				if open = append(open, inst); len(open) == concurrency {
					q.Release(open[0])
					open = open[1:]
				}
				if inst.listed {
					got++
				}
			}
			if want := requests * ramping / (ramping + 10*(instances-ramping)); got < want*8/10 || got > want*12/10 {
				t.Errorf("%d ramping instances at concurrency %d: %d requests, want about %d", ramping, concurrency, got, want)
			}
			if n := len(q.picker.compared(0)); n != maxCompared {
				t.Errorf("a pick compares %d instances, want %d", n, maxCompared)
			}
		}
	}
}
