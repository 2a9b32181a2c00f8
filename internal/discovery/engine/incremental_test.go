package engine

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/store"
)

func TestTick_IncrementalStateEqualsRebuild(t *testing.T) {
	for seed := range uint64(8) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			withFixture(t, func(r *fixture) {
				c := newChurn(r, 4, 6)
				defer func() { c.leader.stop() }()
				random := rand.New(rand.NewPCG(seed, 0))
				for step := range 40 {
					if step%10 == 0 {
						c.connect(fmt.Sprint("p", step))
					}
					if step == 25 {
						contract := eligibility.DefaultContract()
						contract.ProbeInterval = 3
						contract.Dependencies = []eligibility.Dependency{{Name: "db"}}
						r.setContract(contract)
					}
					c.change(random)
					c.run(1)
					c.checkAssignment()
					c.checkHostCache()
				}
				c.run(inventory.PlannedStopTicks + source.ConfirmTicks)
				c.checkAssignment()
				c.checkHostCache()
				got := c.rows()
				c.leader.stop()
				c.leader = r.startLeader()
				c.run(inventory.ExitedRetentionTicks + 2)
				if d := cmp.Diff(c.rows(), got); d != "" {
					r.t.Errorf("registry (-rebuilt +incremental):\n%s", d)
				}
			})
		})
	}
}

func TestAssignment_EqualsRebuildAcrossProberCapacity(t *testing.T) {
	withFixture(t, func(r *fixture) {
		c := newChurn(r, 1, scheduler.MaxTargets-1)
		defer c.leader.stop()
		c.connect("p")
		c.run(1)
		for _, step := range []struct{ add, remove int }{{3, 0}, {0, 1}, {0, 4}, {1, 0}} {
			c.hosts.edit(func(hosts []fleet.HostState) {
				hosts[0].Instances = hosts[0].Instances[step.remove:]
				c.add(&hosts[0], step.add)
			})
			c.run(1)
			c.checkAssignment()
		}
	})
}

// churn changes a fleet and compares the leader's incremental state with a recomputation.
type churn struct {
	t       *testing.T
	leader  *runningEngine
	hosts   *zonedHosts
	probers map[*scheduler.ProberStream]map[uint32]scheduler.ProbeTarget // the targets that each has received
	names   map[*scheduler.ProberStream]string
	created int
}

func newChurn(r *fixture, hosts, instances int) *churn {
	c := &churn{
		t: r.t, names: map[*scheduler.ProberStream]string{}, hosts: &zonedHosts{changed: make(chan struct{})},
		probers: map[*scheduler.ProberStream]map[uint32]scheduler.ProbeTarget{},
	}
	for i := range hosts {
		h := fleet.HostState{Connected: true, Reported: true}
		h.Name, h.Zone = fmt.Sprint("h", i), fmt.Sprint("z", i%2)
		c.add(&h, instances)
		c.hosts.hosts = append(c.hosts.hosts, h)
	}
	r.hostLister = c.hosts
	c.leader = r.startLeader()
	time.Sleep(time.Second / 2)
	return c
}

func (c *churn) add(h *fleet.HostState, n int) {
	for range n {
		c.created++
		h.Instances = append(h.Instances, &fleet.Instance{
			ID: fmt.Sprintf("i%05d", c.created), Service: "s", Revision: "s-00001", Host: h.Name,
			Slot: fleet.SlotID("s-00001", c.created), Address: "127.0.0.1:1", State: fleet.InstanceLive,
		})
	}
}

func (c *churn) connect(name string) {
	s, err := c.leader.ConnectProber(name, "z0")
	if err != nil {
		c.t.Fatal(err)
	}
	c.names[s] = name
	c.probers[s] = map[uint32]scheduler.ProbeTarget{}
}

func (c *churn) change(random *rand.Rand) {
	var withdrawn []string
	c.hosts.edit(func(hosts []fleet.HostState) {
		h := &hosts[random.IntN(len(hosts))]
		i := h.Instances[random.IntN(len(h.Instances))]
		switch random.IntN(10) {
		case 0:
			c.add(h, 3)
		case 1: // an unexplained removal, which needs confirmation
			h.Instances = h.Instances[:1]
		case 2:
			i.State = fleet.InstanceExited
		case 3:
			i.SelfReport.Unready = !i.SelfReport.Unready
		case 4:
			i.SelfReport.Dependencies = []fleet.DependencyReport{{Name: "db", Degraded: random.IntN(1000)}}
		case 5:
			i.Address = fmt.Sprint("127.0.0.1:", 2+random.IntN(1000))
		case 6:
			h.SinceLastSeen = time.Minute - h.SinceLastSeen
		case 7:
			withdrawn = []string{i.ID}
		case 8, 9: // a restart, without a report of the exit
			c.created++
			i.ID, i.State = fmt.Sprintf("i%05d", c.created), fleet.InstanceLive
		}
	})
	c.leader.Withdraw("s", withdrawn)
}

func (c *churn) run(ticks int) {
	for range ticks {
		time.Sleep(time.Second)
		synctest.Wait()
		for s, received := range c.probers {
			s.Heartbeat()
			select {
			case <-s.Wake():
			default:
				continue
			}
			update := s.NextUpdate()
			for _, x := range update.Targets {
				received[x.NumericID] = x
			}
			for _, numericID := range update.RemovedTargets {
				delete(received, numericID)
			}
		}
	}
}

func (c *churn) rows() []registry.Instance {
	return slices.DeleteFunc(c.leader.instances("s"), func(x registry.Instance) bool { return x.Gone })
}

// checkHostCache checks that applying the hosts' changes gave the instances that they list.
func (c *churn) checkHostCache() {
	_, differences := c.leader.currentLeaderState().feed.Compare(true)
	for _, d := range differences {
		if d.Kind != inventory.UnconfirmedRemoval {
			c.t.Fatalf("difference: %+v", d)
		}
	}
}

func (c *churn) checkAssignment() {
	var probers []scheduler.Node
	var targets []scheduler.Node
	rows := slices.DeleteFunc(c.rows(), func(x registry.Instance) bool { return x.Terminating })
	for _, x := range rows {
		targets = append(targets, scheduler.Node{ID: x.ID, Zone: x.Zone})
	}
	c.leader.inspect("s", func(t *shard) {
		for s := range c.probers {
			probers = append(probers, scheduler.Node{ID: c.names[s], Zone: "z0"})
		}
		picks := scheduler.Assign(probers, targets, scheduler.MaxTargets)
		if _, n := t.probes.Probers(); n != len(targets)-len(picks) || t.probes.NumProbed() != len(picks) {
			c.t.Fatalf("assigned %d with %d left over, want %v", t.probes.NumProbed(), n, picks)
		}
		for s, received := range c.probers {
			var stored scheduler.ProberRecord
			d, err := c.leader.cfg.Store.Get(c.t.Context(), store.Key{Kind: scheduler.KindProber.Name, Name: c.names[s]})
			if err != nil || json.Unmarshal(d.Body, &stored) != nil {
				c.t.Fatalf("cannot read the prober's record: %v", err)
			}
			want := map[uint32]scheduler.ProbeTarget{}
			for _, row := range rows {
				if probers := picks[row.ID].Probers; slices.Contains(probers, c.names[s]) {
					x := t.probes.Target(row.NumericID)
					want[row.NumericID] = scheduler.ProbeTarget{
						NumericID: row.NumericID, ID: row.ID, Address: row.Address,
						Check: x.Check, Interval: x.Interval, SoleProber: len(probers) == 1,
					}
				}
			}
			if stored.Inactive || !maps.Equal(want, received) {
				c.t.Fatalf("prober %+v (-rebuilt +incremental):\n%s", stored, cmp.Diff(want, received))
			}
		}
	})
}
