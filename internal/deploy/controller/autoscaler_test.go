package controller_test

import (
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// scalingFixture runs the service "hello", or a pool, under a load that the test sets. Requests are
// divided among revisions as gateway g1 routes them.
type scalingFixture struct {
	*fixture
	leader *replica

	mu     sync.Mutex
	demand int
	cut    bool     // no reports arrive
	busy   []string // instance IDs

	milliCPU atomic.Int64
}

var oneToTwenty = service.Autoscaling{Min: 1, Max: 20, TargetConcurrency: 10}

// withAutoscaling deploys release "one" of "hello" with the given settings, then runs f.
func withAutoscaling(t *testing.T, edit func(*service.Desired), f func(r *scalingFixture)) {
	withCluster(t, 1, func(base *fixture) {
		r := &scalingFixture{fixture: base}
		r.startLeader()
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.Autoscaling = []string{"one"}, oneToTwenty
			if edit != nil {
				edit(d)
			}
		})
		r.within(10*time.Second, "the first deploy finishes", func() bool { return r.catalog("hello").Latest != "" })
		f(r)
	})
}

func (r *scalingFixture) startLeader() {
	r.leader = r.start(options{warm: 10 * time.Minute, edit: func(c *controller.Config) {
		c.Requests, c.Backlog, c.BusyInstances, c.BusyWorkers = r, r.backlog, r.busyIDs, r.busyIDs
		c.RequestRate, c.InstanceCPU = r.rate, r.cpu
	}})
}

func (r *scalingFixture) set(demand int, cut bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.demand, r.cut = demand, cut
}

func (r *scalingFixture) backlog(string) (int, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.cut {
		return 0, false
	}
	return r.demand, true
}

func (r *scalingFixture) GatewayReporting(string) bool {
	_, ok := r.backlog("")
	return ok
}

func (*scalingFixture) LastRequest(string) time.Time { return time.Now() }

func (r *scalingFixture) Concurrency(name string) (reported, unconfirmed map[string]float64) {
	total, _ := r.backlog("")
	reported = map[string]float64{}
	if table := r.gateways.Gateway("g1").Table(); table != nil {
		route, _ := table.Route(name)
		for _, s := range route.Splits {
			reported[s.Revision] += float64(total*s.Percent) / 100
		}
	}
	return reported, nil
}

// awaitCount waits until exactly n instances of the revision are live and none is leaving.
func (r *scalingFixture) awaitCount(d time.Duration, revision string, n int) {
	r.t.Helper()
	r.within(d, revision+" has the wanted count", func() bool {
		rev := r.revision(revision)
		return len(r.live(revision)) == n && len(rev.Slots) == n && len(rev.Leaving) == 0
	})
}

// holdCount fails the test if the revision's count differs from n at any time during d.
func (r *scalingFixture) holdCount(d time.Duration, revision string, n int) {
	r.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(time.Second) {
		if got := len(r.revision(revision).Slots); got != n {
			r.t.Fatalf("%s has %d slots, want %d\n%s", revision, got, n, r.dump())
		}
	}
}

func (r *scalingFixture) wantReason(want alert.Reason) {
	r.t.Helper()
	if got := r.leader.ScalingReasons("hello"); len(got) != 1 || got[0].Reason != want {
		r.t.Errorf("reasons = %v, want %s", got, want)
	}
}

func (r *scalingFixture) limitedBy() string {
	alerts := r.leader.ServiceAlerts("hello")
	if i := slices.IndexFunc(alerts, func(a alert.Alert) bool { return a.Reason == condition.ScalingLimited.Reason }); i >= 0 {
		return alerts[i].Details["cause"]
	}
	return ""
}

// liveAtFirstTraffic waits until the revision gets the percentage, and returns its live instances then.
func (r *scalingFixture) liveAtFirstTraffic(revision string, percent int) int {
	r.t.Helper()
	r.within(time.Minute, revision+" gets traffic", func() bool {
		routes, _ := get[service.Routes](r.fixture, service.KindRoutes.Name, "hello")
		for _, s := range routes.Current.Splits {
			if s.Revision == revision && s.Percent == percent {
				return true
			}
		}
		return false
	})
	return len(r.live(revision))
}

func TestAutoscale_FollowsDemandWithoutWritingHistory(t *testing.T) {
	withAutoscaling(t, nil, func(r *scalingFixture) {
		defer r.forbidOutage("hello", "g1")()
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{CommandDelay: 200 * time.Millisecond}
		})
		history := func() int {
			return len(list[alert.Event](r.fixture, alert.KindEvent.Name, "hello")) + len(list[saga.Record](r.fixture, service.KindSaga.Name, "hello"))
		}
		before := history()
		r.set(50, false)
		r.awaitCount(time.Second, "hello-00001", 5)
		r.set(500, false)
		r.awaitCount(time.Second, "hello-00001", 20) // within the minimum ready time of the first five
		r.holdCount(62*time.Second, "hello-00001", 20)
		if got := r.limitedBy(); got != "AtMaximum" {
			t.Errorf("alert cause = %q", got)
		}
		r.set(0, false)
		r.holdCount(time.Minute, "hello-00001", 20)
		r.wantReason("ScaleDownDelayed")
		r.awaitCount(10*time.Second, "hello-00001", 1)
		if history() != before || r.desired("hello").Generation != 1 || r.limitedBy() != "" {
			t.Errorf("scaling left records or an alert: %d records, was %d\n%s", history(), before, r.dump())
		}
	})
}

func TestAutoscale_ScaleDownDrainsForTheRequestTimeout(t *testing.T) {
	withAutoscaling(t, func(d *service.Desired) { d.Template.RequestTimeout = 5 * time.Minute }, func(r *scalingFixture) {
		r.set(20, false)
		r.awaitCount(time.Second, "hello-00001", 2)
		r.set(0, false)
		r.awaitCount(70*time.Second, "hello-00001", 1)
		if !slices.ContainsFunc(r.hosts.Commands(), func(c hosttest.Command) bool { return c.Drain == 5*time.Minute }) {
			t.Errorf("no stop drains for the request timeout: %v", r.hosts.Commands())
		}
	})
}

// knative/serving 3771: absent metrics shrank services to their minimum.
func TestAutoscale_MissingReportsAndLeaderChangeKeepTheCount(t *testing.T) {
	withAutoscaling(t, nil, func(r *scalingFixture) {
		r.set(120, false)
		r.awaitCount(time.Second, "hello-00001", 12)
		r.set(0, true)
		r.holdCount(3*time.Minute, "hello-00001", 12)
		r.leader.stop()
		r.startLeader()
		r.holdCount(3*time.Minute, "hello-00001", 12)
		r.wantReason("ReportsMissing")
		r.set(0, false)
		r.leader.stop()
		r.startLeader()
		r.holdCount(55*time.Second, "hello-00001", 12)
		r.awaitCount(15*time.Second, "hello-00001", 1)
	})
}

// knative/serving 4665: a new revision got the whole load with one instance.
func TestAutoscale_SuccessorStartsAtCurrentDemand(t *testing.T) {
	withAutoscaling(t, nil, func(r *scalingFixture) {
		want := func(change, revision string, percent, n int) {
			t.Helper()
			if got := r.liveAtFirstTraffic(revision, percent); got < n {
				t.Fatalf("%s: %s got %d%% with %d live instances, want %d", change, revision, percent, got, n)
			}
			time.Sleep(2 * time.Minute)
			r.awaitCount(0, revision, n)
		}
		split := func(percent int) {
			r.update("hello", func(d service.Desired) (service.Desired, error) {
				targets := []service.Target{{Revision: "hello-00001", Percent: 100 - percent}, {Revision: "hello-00002", Percent: percent}}
				return service.SetTraffic(d, targets, nil, list[service.Revision](r.fixture, service.KindRevision.Name, "hello"))
			})
		}
		r.set(50, false)
		r.awaitCount(time.Second, "hello-00001", 5)
		r.deploy("hello", "two")
		time.Sleep(time.Second)
		r.set(100, false)
		want("deploy under rising demand", "hello-00002", 100, 10)
		r.set(200, false)
		r.awaitCount(time.Second, "hello-00002", 20)
		split(10)
		want("shift to a warm revision", "hello-00001", 90, 18)
		r.awaitCount(0, "hello-00002", 2)
		split(80)
		want("shift to a canary", "hello-00002", 80, 16)
		if _, err := r.rollback("hello", "hello-00001"); err != nil {
			t.Fatal(err)
		}
		r.set(0, true) // the serving instances are then the measure
		want("rollback without reports", "hello-00001", 100, 19)
	})
}

func TestAutoscale_ContinuesDuringADeploy(t *testing.T) {
	withAutoscaling(t, nil, func(r *scalingFixture) {
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{NeverListens: runs(a, "two")}
		})
		r.update("hello", func(d service.Desired) (service.Desired, error) {
			e := service.DeployEdit{Template: workload.Template{Command: []string{"two"}, ReadyTimeout: time.Hour}, Instances: 1}
			return service.Deploy(&d, "hello", e, r.catalog("hello"), list[service.Revision](r.fixture, service.KindRevision.Name, "hello"))
		})
		time.Sleep(5 * time.Second)
		r.set(80, false)
		r.awaitCount(time.Second, "hello-00001", 8)
		r.set(40, false)
		r.awaitCount(70*time.Second, "hello-00001", 4)

		other := map[string]string{"a": "b", "b": "a"}[r.revision("hello-00002").Slots[0].Host]
		r.hosts.Forget(other)
		r.awaitCount(10*time.Second, "hello-00001", 4)
		r.hosts.PowerOff(other)
		r.within(time.Minute, "the lost instances are replaced", func() bool {
			slots := r.revision("hello-00001").Slots
			return len(slots) == 4 && !slices.ContainsFunc(slots, func(s service.Slot) bool { return s.Host == other })
		})
		if got := r.deploySaga("hello"); got.State != saga.Running || got.Attempt != 1 {
			t.Errorf("the deploy is %s in attempt %d", got.State, got.Attempt)
		}
	})
}

func TestAutoscale_AddsWhatFits(t *testing.T) {
	withAutoscaling(t, func(d *service.Desired) { d.Template.Resources.MemoryRequestBytes = 1 << 30 }, func(r *scalingFixture) {
		r.hosts.SetMemory("a", 3<<30)
		r.hosts.SetMemory("b", 3<<30)
		r.set(100, false)
		r.awaitCount(time.Second, "hello-00001", 6)
		r.holdCount(62*time.Second, "hello-00001", 6)
		if got := r.limitedBy(); got != "NoCapacity" {
			t.Errorf("alert cause = %q", got)
		}
		r.hosts.SetMemory("b", 30<<30)
		r.awaitCount(time.Second, "hello-00001", 10)
	})
}

func TestAutoscale_DoesNotMultiplyACrashLoop(t *testing.T) {
	withAutoscaling(t, nil, func(r *scalingFixture) {
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{NeverListens: true, ExitAfter: 100 * time.Millisecond, EarlyExits: 5}
		})
		r.hosts.Kill(r.live("hello-00001")[0].ID)
		time.Sleep(10 * time.Second)
		r.set(200, false)
		time.Sleep(time.Second)
		r.holdCount(time.Minute, "hello-00001", 3)
		r.wantReason("InstancesCrashing")
	})
}

func TestAutoscale_ExclusiveRevisionsNeverOverlap(t *testing.T) {
	withAutoscaling(t, func(d *service.Desired) { d.Template.Handover = workload.HandoverExclusive }, func(r *scalingFixture) {
		r.set(40, false)
		r.awaitCount(2*time.Second, "hello-00001", 4)
		r.deploy("hello", "two")
		demand := 40
		r.within(time.Minute, "the new revision is at the maximum", func() bool {
			if len(r.live("hello-00001")) > 0 && len(r.live("hello-00002")) > 0 {
				t.Fatal("both revisions are live")
			}
			demand++
			r.set(demand, false)
			return len(r.live("hello-00002")) == 20
		})
		r.set(0, false)
		r.awaitCount(90*time.Second, "hello-00002", 1)
	})
}

func TestAutoscale_HandoverToAnExclusiveRevisionKeepsTheOldOneStopped(t *testing.T) {
	for name, edit := range map[string]func(*service.Desired){
		"service": nil,
		"pool": func(d *service.Desired) {
			d.Template.Kind, d.Template.Queue = workload.PoolWorkload, "mail"
			d.Autoscaling = service.Autoscaling{Min: 1, Max: 20, TargetBacklog: 10}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withAutoscaling(t, edit, func(r *scalingFixture) {
				demand := 20
				handOver := func(from, to string) {
					t.Helper()
					for end := time.Now().Add(30 * time.Second); time.Now().Before(end); time.Sleep(250 * time.Millisecond) {
						if len(r.live(from)) > 0 && len(r.live(to)) > 0 {
							t.Fatalf("%s and %s are both live\n%s", from, to, r.dump())
						}
						demand++
						r.set(demand/2, false)
					}
					r.awaitCount(10*time.Second, to, (demand/2+9)/10)
				}
				deploy := func(handover string) {
					r.update("hello", func(d service.Desired) (service.Desired, error) {
						e := service.DeployEdit{Template: d.Template, Autoscaling: d.Autoscaling}
						e.Template.Command, e.Template.Handover = []string{"next" + handover}, handover
						return service.Deploy(&d, "hello", e, r.catalog("hello"), list[service.Revision](r.fixture, service.KindRevision.Name, "hello"))
					})
				}
				deploy(workload.HandoverExclusive)
				handOver("hello-00001", "hello-00002")
				deploy("")
				handOver("hello-00002", "hello-00003")
				if _, err := r.rollback("hello", "hello-00002"); err != nil {
					t.Fatal(err)
				}
				handOver("hello-00003", "hello-00002")
			})
		})
	}
}

func TestAutoscale_SettingsChangeKeepsOrClampsTheCount(t *testing.T) {
	withAutoscaling(t, nil, func(r *scalingFixture) {
		autoscale := func(low, high int) {
			r.update("hello", func(d service.Desired) (service.Desired, error) {
				return d.Autoscale(service.Autoscaling{Min: low, Max: high, TargetConcurrency: 10}, service.Author{})
			})
		}
		r.set(100, false)
		r.awaitCount(time.Second, "hello-00001", 10)
		autoscale(1, 4)
		r.awaitCount(5*time.Second, "hello-00001", 4)
		r.update("hello", func(d service.Desired) (service.Desired, error) { return d.Scale(7, service.Author{}) })
		r.awaitCount(5*time.Second, "hello-00001", 7)
		r.set(0, false)
		r.holdCount(2*time.Minute, "hello-00001", 7)
		autoscale(2, 20)
		r.holdCount(55*time.Second, "hello-00001", 7)
		r.awaitCount(10*time.Second, "hello-00001", 2)
	})
}

func TestAutoscale_PoolFollowsItsBacklog(t *testing.T) {
	for _, handover := range []string{"", workload.HandoverExclusive} {
		withAutoscaling(t, func(d *service.Desired) {
			d.Template.Kind, d.Template.Queue, d.Template.Handover = workload.PoolWorkload, "mail", handover
			d.Autoscaling = service.Autoscaling{Max: 8, TargetBacklog: 100, IdleTimeout: 2 * time.Minute}
		}, func(r *scalingFixture) {
			r.holdCount(115*time.Second, "hello-00001", 1)
			r.awaitCount(10*time.Second, "hello-00001", 0)
			r.leader.stop()
			r.startLeader()
			r.holdCount(time.Minute, "hello-00001", 0)
			r.set(1, false)
			r.awaitCount(2*time.Second, "hello-00001", 1)
			r.set(450, false)
			r.awaitCount(10*time.Second, "hello-00001", 5)
			r.deploy("hello", "two")
			r.awaitCount(10*time.Second, "hello-00002", 5)
			r.set(0, true)
			r.holdCount(3*time.Minute, "hello-00002", 5)
			r.set(0, false)
			r.awaitCount(130*time.Second, "hello-00002", 0)
		})
	}
}

func (r *scalingFixture) busyIDs(string) []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.busy
}

func asPool(d *service.Desired) {
	d.Template.Kind, d.Template.Queue, d.Autoscaling = workload.PoolWorkload, "work", service.Autoscaling{Min: 1, Max: 20}
}

func TestAutoscale_GrowthWaitsForTheFirstInstance(t *testing.T) {
	for name, tc := range map[string]struct {
		edit  func(*service.Desired)
		drain int // by which demand falls each second once the instance is live
		want  int
	}{
		"queue drains at once": {drain: 100, want: 1},
		"queue drains slowly":  {drain: 8, want: 1},
		"demand stays":         {want: 10},
		"pool":                 {edit: asPool, want: 10},
	} {
		t.Run(name, func(t *testing.T) {
			withAutoscaling(t, tc.edit, func(r *scalingFixture) {
				r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
					return hosttest.Behaviour{ReadyAfter: 20 * time.Second}
				})
				r.hosts.Kill(r.live("hello-00001")[0].ID)
				r.set(100, false)
				r.holdCount(19*time.Second, "hello-00001", 1)
				r.wantReason("FirstStarting")
				r.within(5*time.Second, "the instance is live", func() bool { return len(r.live("hello-00001")) == 1 })
				for second := range 30 {
					time.Sleep(time.Second)
					r.set(max(100-(second+1)*tc.drain, 1), false)
				}
				r.holdCount(time.Second, "hello-00001", tc.want)
			})
		})
	}
}

func TestScaleDown_StopsIdleInstancesFirst(t *testing.T) {
	for name, tc := range map[string]struct {
		edit   func(*service.Desired)
		shrink func(*scalingFixture)
	}{
		"service":        {nil, func(r *scalingFixture) { r.set(20, false) }},
		"on request":     {nil, func(r *scalingFixture) { r.scaleTo("hello", 2) }},
		"pool":           {asPool, func(r *scalingFixture) { r.set(20, false) }},
		"only busy left": {asPool, func(r *scalingFixture) { r.set(2, false) }},
	} {
		t.Run(name, func(t *testing.T) {
			withAutoscaling(t, tc.edit, func(r *scalingFixture) {
				r.set(60, false)
				r.awaitCount(time.Minute, "hello-00001", 6)
				ids := func() (ids []string) {
					for _, i := range r.live("hello-00001") {
						ids = append(ids, i.ID)
					}
					return slices.Sorted(slices.Values(ids))
				}
				newest := ids()[4:]
				r.mu.Lock()
				r.busy = newest
				r.mu.Unlock()
				tc.shrink(r)
				if time.Sleep(3 * time.Minute); !slices.Equal(ids(), newest) {
					t.Errorf("instances %v remain, want the busy ones, %v", ids(), newest)
				}
			})
		})
	}
}
