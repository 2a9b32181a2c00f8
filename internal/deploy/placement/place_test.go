package placement

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// slotWorld is a service with one revision, which has all traffic.
type slotWorld struct {
	*service.Snapshot
	cs  *service.ClusterState
	rev *service.Revision
}

// newSlotWorld builds a world from two lists. Each host is in its own zone, and is a letter with an optional condition:
//
//	a:lost a:retired a:silent a:draining a:disk-full a:failing a:fits-one
//
// Each slot is the letter of its host, then the state of its process, then its part in a replacement:
//
//	a+ live   a? starting   a! unhealthy   ax exited   a_ none   a2 restarting
//	a+~ leaving, but still routed   a+- leaving   b?<0 replaces the slot at index 0
func newSlotWorld(hosts, slots string) slotWorld {
	s := servicetest.SteadySnapshot()
	r := &s.Revisions[0].Value
	r.Slots, r.NextIndex, r.Template.Resources.MemoryRequestBytes = nil, 0, 1<<30
	cs := &service.ClusterState{
		Hosts: map[string]fleet.HostState{}, Expired: map[string]bool{}, Retired: map[string]bool{}, Draining: map[string]bool{},
		Failures: new(service.FailureLog), Now: time.Unix(1000, 0),
	}
	for word := range strings.FieldsSeq(hosts) {
		name, condition, _ := strings.Cut(word, ":")
		h := fleet.HostState{Host: fleet.Host{Name: name, Zone: name}, Connected: true, Reported: true}
		switch condition {
		case "lost", "retired", "silent":
			h.Connected = false
			cs.Expired[name], cs.Retired[name] = condition == "lost", condition == "retired"
		case "draining":
			cs.Draining[name] = true
		case "disk-full":
			h.UnschedulableReason = "the disk is full"
		case "failing":
			cs.Failures.Fail(*r, name, "instances keep exiting", cs.Now)
		case "fits-one":
			h.MemoryBytes = 1 << 30
		}
		cs.Hosts[name] = h
	}
	states := map[byte][]fleet.InstanceState{
		'+': {fleet.InstanceLive}, '?': {fleet.InstanceStarting}, '!': {fleet.InstanceUnhealthy}, 'x': {fleet.InstanceExited},
		'2': {fleet.InstanceLive, fleet.InstanceStarting},
	}
	for word := range strings.FieldsSeq(slots) {
		slot := service.Slot{ID: fleet.SlotID(r.Name, r.NextIndex), Host: word[:1], Zone: word[:1]}
		r.NextIndex++
		h := cs.Hosts[slot.Host]
		for generation, state := range states[word[1]] {
			h.Instances = append(h.Instances, &fleet.Instance{
				ID: fmt.Sprint(slot.ID, "/", generation), Slot: slot.ID, Service: r.Service, Revision: r.Name, State: state, RestartGeneration: int32(generation),
			})
		}
		cs.Hosts[slot.Host] = h
		switch part := word[2:]; part {
		case "~":
			r.Leaving, r.AwaitingReplacement = append(r.Leaving, slot), append(r.AwaitingReplacement, slot.ID)
		case "-":
			r.Leaving = append(r.Leaving, slot)
		default:
			if index, replaces := strings.CutPrefix(part, "<"); replaces {
				slot.Replaces = r.Name + "." + index
			}
			r.Slots = append(r.Slots, slot)
		}
	}
	cs.Observer = service.NewReportsOnly(cs.Hosts)
	s.Desired.Value.Instances, s.Catalog.Value.Instances = len(r.Slots), len(r.Slots)
	return slotWorld{s, cs, r}
}

// placementText lists the hosts of the current slots, with * for a new one. The leaving slots follow, with ~ if they are
// still routed and - otherwise.
func placementText(p Result) string {
	var words []string
	for _, s := range p.Revision.Slots {
		words = append(words, s.Host+map[bool]string{true: "*"}[slices.Contains(p.Added, s)])
	}
	for _, s := range p.Revision.Leaving {
		words = append(words, s.Host+map[bool]string{true: "~", false: "-"}[slices.Contains(p.Revision.AwaitingReplacement, s.ID)])
	}
	if errors.Is(p.Shortage, ErrNoCapacity) {
		words = append(words, "shortage")
	}
	if p.Interrupts() {
		words = append(words, "interrupts")
	}
	return strings.Join(words, " ")
}

// unevenFor is an observer that has seen every revision spread unevenly for some time.
type unevenFor struct {
	service.Observer
	duration time.Duration
}

func (o unevenFor) UnevenDuration(string) time.Duration { return o.duration }

func TestPlace_MeetsEachGoal(t *testing.T) {
	t.Parallel()
	type goal func(slotWorld) Goal
	scaleTo := func(n int) goal {
		return func(w slotWorld) Goal {
			w.Desired.Value.Instances = n
			return ScaleGoal(w.Scaling(), *w.rev, w.cs)
		}
	}
	autoscaleTo := func(n int) goal { return func(w slotWorld) Goal { return ResizeGoal(*w.rev, n, w.cs) } }
	upkeep := func(w slotWorld) Goal { return UpkeepGoal(w.Scaling(), *w.rev, w.cs) }
	incoming := func(n int) goal { return func(w slotWorld) Goal { return IncomingGoal(w.Snapshot, *w.rev, n, w.cs) } }
	renewal := func(w slotWorld) Goal { return RenewalGoal(*w.rev, w.cs) }
	workers := func(tasks, parallelism int) goal {
		return func(w slotWorld) Goal { return WorkerGoal(*w.rev, tasks, parallelism, nil, w.cs) }
	}
	with := func(edit func(slotWorld)) func(goal) goal {
		return func(g goal) goal { return func(w slotWorld) Goal { edit(w); return g(w) } }
	}
	exclusive := with(func(w slotWorld) { w.rev.Template.Handover = workload.HandoverExclusive })
	warm := with(func(w slotWorld) {
		w.Catalog.Value = service.Catalog{Warm: w.rev.Name}
		w.Routes.Value.Current = servicetest.RouteTo("s-00002")
	})
	longUneven := with(func(w slotWorld) { w.cs.Observer = unevenFor{w.cs.Observer, SpreadAfter} })
	brieflyUneven := with(func(w slotWorld) { w.cs.Observer = unevenFor{w.cs.Observer, SpreadAfter - 1} })
	inCanary := with(func(w slotWorld) { w.Catalog.Value.Rollout.Phase = service.PhaseProgressing })

	for _, tc := range []struct {
		rule         string
		hosts, slots string
		goal         goal
		want         string
	}{
		{"new slots spread over the zones", "a b c", "a+", scaleTo(3), "a b* c*"},
		{"as many are added as fit", "a:fits-one b:fits-one", "a+", autoscaleTo(3), "a b* shortage"},
		{"a surplus slot serves until the others are ready", "a b", "a+ b+ a+", scaleTo(2), "a b a~"},
		{"the autoscaler's surplus leaves at once", "a b", "a+ b+ a+", autoscaleTo(2), "a b a-"},
		{"a slot that is down is the first surplus", "a b", "a+ bx a+", autoscaleTo(2), "a a b-"},
		{"a slot that must move anyway is surplus before it", "a:draining b", "a+ bx b+", autoscaleTo(2), "b b a~"},

		{"a lost host's slot may still serve", "a:lost b", "a+ b+", upkeep, "b b* a~"},
		{"a silent host is not lost", "a:silent b", "a+ b+", upkeep, "a b"},
		{"a lost slot stays if it fits nowhere", "a:lost b:fits-one", "a+ a+", upkeep, "a b* a~ shortage"},
		{"a draining host's slot serves until it is replaced", "a:draining b", "a+", upkeep, "b* a~"},
		{"it stays if no host accepts instances", "a:draining b:disk-full", "a+", upkeep, "a"},
		{"a slot leaves a host that fails it", "a:failing b", "ax b+", upkeep, "b b* a-"},
		{"an unready process may still serve", "a:failing b", "a! b+", upkeep, "b b* a~"},
		{"a live one stays", "a:failing b", "a+ b+", upkeep, "a b"},
		{"so does one that has no better host", "a:failing b:disk-full", "ax b+", upkeep, "a b"},
		{"a failed replacement gives way to its predecessor", "a b:failing", "a+~ bx<0", upkeep, "a b-"},
		{"unless that must leave", "a:draining b:failing c", "a+~ bx<0", upkeep, "c* a~ b-"},

		{"slots spread one at a time", "a b", "a+ a+ a+ a+", longUneven(upkeep), "a a a b* a~"},
		{"but not at once", "a b", "a+ a+", brieflyUneven(upkeep), "a a"},
		{"nor during the last move", "a b", "a+ a+ a+ a+~ b+<3", longUneven(upkeep), "a a a b a~"},
		{"nor while an instance is down", "a b", "a+ a+ a?", longUneven(upkeep), "a a a"},
		{"nor during a canary", "a b", "a+ a+", inCanary(longUneven(upkeep)), "a a"},
		{"nor to a host that has failed", "a b:failing", "a+ a+", longUneven(upkeep), "a a"},
		{"nor if they are exclusive", "a b", "a+ a+", exclusive(longUneven(upkeep)), "a a"},

		{"an exclusive slot may run on its lost host", "a:lost b", "a+", exclusive(scaleTo(1)), "a"},
		{"until that is retired", "a:retired b", "a+", exclusive(scaleTo(1)), "b* a~"},
		{"its drain interrupts the service", "a:draining b", "a+", exclusive(scaleTo(1)), "b* a~ interrupts"},
		{"so only a saga drains it", "a:draining b", "a+", exclusive(upkeep), "a"},
		{"while unready, it stays on a failing host", "a:failing b", "a!", exclusive(upkeep), "a"},
		{"a restart renews it on its host", "a b", "b+", exclusive(renewal), "b* b~ interrupts"},
		{"or on another, if that is full", "a b:disk-full", "b+", exclusive(renewal), "a* b~ interrupts"},
		{"it starts beside its predecessor", "a b", "b+-", exclusive(incoming(1)), "b* b-"},

		{"a warm slot has no requests to finish", "a:draining b", "a+", warm(upkeep), "b* a-"},
		{"a rollout does not wait for a silent host", "a:silent b", "a+ b+", incoming(2), "b b* a-"},
		{"it prefers a host with disk space", "a:disk-full b", "a+", incoming(2), "a b*"},
		{"but may use the reserve of its own hosts", "a:disk-full b:disk-full", "a+", incoming(2), "a a*"},

		{"a job has a worker for each task", "a b", "", workers(2, 3), "a* b*"},
		{"no worker is surplus", "a b", "a+ b+", workers(1, 3), "a b"},
		{"a stopping worker counts towards the parallelism", "a:draining b", "a+ b+", workers(9, 2), "b a-"},
	} {
		w := newSlotWorld(tc.hosts, tc.slots)
		g := tc.goal(w)
		before := fmt.Sprint(*w.rev)
		if got := placementText(Place(*w.rev, g, w.cs)); got != tc.want {
			t.Errorf("%s: %q on %q became %q, want %q", tc.rule, tc.slots, tc.hosts, got, tc.want)
		}
		if fmt.Sprint(*w.rev) != before {
			t.Errorf("%s: the stored revision was modified", tc.rule)
		}
	}
}

// NewSlotWorld is newSlotWorld for the tests that import the planner.
func NewSlotWorld(hosts, slots string) (*service.Snapshot, *service.ClusterState) {
	w := newSlotWorld(hosts, slots)
	return w.Snapshot, w.cs
}
