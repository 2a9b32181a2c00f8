package engine

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/view"
)

// splitLog records how clients would divide the requests to service s, after each view that changes that.
type splitLog struct {
	noopPublisher
	mu        sync.Mutex
	splits    []string
	directory []view.DirectoryEntry
}

func (l *splitLog) Publish(v *view.Service, _ viewdiff.ChangeKind) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if v.Name == view.DirectoryName {
		l.directory = v.Directory
		return
	}
	byRevision := map[string]float64{}
	for _, t := range balance.Targets(v, "", "") {
		byRevision[t.Revision] += 100 * t.Share
	}
	l.splits = slices.Compact(append(l.splits, fmt.Sprint(roundAll(byRevision))))
}

func roundAll(in map[string]float64) (out []string) {
	for name, percent := range in {
		out = append(out, fmt.Sprintf("%s=%.0f", name, percent))
	}
	slices.Sort(out)
	return out
}

func (l *splitLog) take() string {
	time.Sleep(10 * time.Second)
	l.mu.Lock()
	defer l.mu.Unlock()
	text := strings.Join(l.splits, " ")
	l.splits = nil
	return text
}

func (r *fixture) listSources(name string, list ...policy.Source) {
	r.t.Helper()
	var tx records.Tx
	records.Overwrite(&tx, policy.KindSources, name, policy.Sources{List: list, Weighted: list[0].Name != ""})
	if err := tx.Commit(r.t.Context(), r.store); err != nil {
		r.t.Fatal(err)
	}
}

func staticAt(name string, percent int) policy.Source {
	return policy.Source{Name: name, Type: policy.StaticSource, Percent: percent, Endpoints: []policy.Endpoint{{ID: "e1", Address: "192.0.2.1:80"}}}
}

// No view may divide the requests in a way that was not asked for, even briefly.
func TestSources_EachChangeIsOneView(t *testing.T) {
	withFixture(t, func(r *fixture) {
		log := &splitLog{}
		hosts := func(percent int) policy.Source {
			return policy.Source{Name: "hosts", Type: policy.DeployedSource, Percent: percent}
		}
		expect := func(step, want string) {
			t.Helper()
			if got := log.take(); got != want {
				t.Fatalf("%s: clients saw %s, want %s", step, got, want)
			}
		}
		r.views = log
		r.hosts.run(2)
		r.listSources("s", staticAt("vms", 100), hosts(0))
		l := r.startLeader()
		expect("a deployment without traffic", "[vms=100]")
		r.listSources("s", staticAt("vms", 90), hosts(10))
		expect("a canary", "[s-00001=10 vms=90]")
		r.listSources("s", staticAt("old", 90), hosts(10))
		expect("a renamed source", "[old=90 s-00001=10]")
		if h := l.SourceHealth("s"); h["old"].Healthy != 1 || h["hosts"].Healthy != 2 {
			t.Errorf("health = %v", h)
		}
		l.stop()
		l = r.startLeader()
		defer l.stop()
		expect("a new leader", "[old=90 s-00001=10]")
		r.listSources("s", staticAt("old", 0), hosts(100))
		expect("the end of the move", "[s-00001=100]")
		r.listSources("s", staticAt("old", 50), hosts(50))
		log.take()
		l.fake.mu.Lock()
		l.fake.deleted = true
		l.fake.mu.Unlock()
		expect("a deleted deployment", "[old=100]")
		if len(log.directory) != 1 || log.directory[0].Name != "s" {
			t.Errorf("directory = %v", log.directory)
		}
	})
}

func TestSources_EndpointsBecomeASource(t *testing.T) {
	withFixture(t, func(r *fixture) {
		log := &splitLog{}
		r.views = log
		r.listSources("pay", staticAt("", 0))
		l := r.startLeader()
		defer l.stop()
		log.take()
		r.listSources("pay", staticAt("vms", 90), policy.Source{Name: "agents", Type: policy.RegisteredSource, Percent: 10})
		if got := log.take(); got != "[vms=100]" {
			t.Errorf("clients saw %s", got)
		}
		time.Sleep(idleSourceTicks * time.Second)
		l.inspect("pay", func(ls *shard) {
			if _, raised := ls.alerts.active[alertKey{"pay", condition.SourceUnavailable.Reason}]; !raised {
				t.Error("a source without instances raises no alert")
			}
		})
	})
}

func TestSources_FailedSourceLosesItsShare(t *testing.T) {
	withFixture(t, func(r *fixture) {
		log := &splitLog{}
		r.views = log
		r.hosts.run(1)
		r.listSources("s", staticAt("vms", 10), policy.Source{Name: "hosts", Type: policy.DeployedSource, Percent: 90})
		l := r.startLeader()
		defer l.stop()
		log.take()
		r.hosts.set("i1", fleet.InstanceUnhealthy)
		if got := log.take(); got != "[s-00001=90 vms=10] [vms=100]" && got != "[vms=100]" {
			t.Errorf("after the failure, clients saw %s", got)
		}
		r.hosts.set("i1", fleet.InstanceLive)
		time.Sleep(time.Minute)
		if got := log.take(); !strings.HasSuffix(got, "[s-00001=90 vms=10]") {
			t.Errorf("after the recovery, clients saw %s", got)
		}
	})
}

func TestSources_NewDeadSourceGetsNoShare(t *testing.T) {
	for _, state := range []string{"closed", "drops"} {
		withFleet(t, []string{"a"}, 0, 1, func(f *simFleet) {
			source := func(i, percent int) policy.Source {
				return policy.Source{
					Name: fmt.Sprint("s", i), Type: policy.StaticSource, Percent: percent,
					Endpoints: []policy.Endpoint{{ID: fmt.Sprint("vm", i), Address: vmAddress(i)}},
				}
			}
			share := func() (sum float64) {
				for _, target := range balance.Targets(f.leader.View("pay"), "", "") {
					if target.Address == vmAddress(1) {
						sum += target.Share
					}
				}
				return sum
			}
			f.net.set(vmAddress(0), "open")
			f.net.set(vmAddress(1), state)
			f.listSources("pay", source(0, 100))
			f.advance(10 * time.Second)
			f.listSources("pay", source(0, 50), source(1, 50))
			for i := range 300 {
				if f.advance(50 * time.Millisecond); share() > 0 {
					t.Fatalf("after %d ms, the source whose port is %s has a share", 50*i, state)
				}
			}
			f.net.set(vmAddress(1), "open")
			if f.advance(time.Minute); share() != 0.5 {
				t.Errorf("after its recovery, it has the share %v", share())
			}
		})
	}
}
