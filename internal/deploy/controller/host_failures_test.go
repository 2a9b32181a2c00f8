package controller_test

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/health"
	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

var hostFaults = map[string]hosttest.Behaviour{
	"exits":  {ExitAfter: 10 * time.Millisecond, NeverListens: true, EarlyExits: 3},
	"hangs":  {NeverListens: true},
	"launch": {ExitAfter: time.Millisecond, NeverListens: true, EarlyExits: 3, HostError: true},
}

// breakHosts makes new processes on the given hosts behave as fault does.
func (r *fixture) breakHosts(fault hosttest.Behaviour, hosts ...string) {
	r.hosts.SetBehaviour(func(host string, _ workload.Assignment) hosttest.Behaviour {
		if slices.Contains(hosts, host) {
			return fault
		}
		return hosttest.Behaviour{}
	})
}

func TestBadHost_InstancesMoveAndTheHostIsFlagged(t *testing.T) {
	killAll := func(r *fixture) {
		for _, i := range r.hosts.Running() {
			r.hosts.Kill(i.ID)
		}
	}
	for name, tc := range map[string]struct {
		setup     func(*service.Desired)
		act       func(*fixture) // nil if the host is bad from the start
		instances int
	}{
		"deploy one":       {instances: 1},
		"deploy several":   {setup: func(d *service.Desired) { d.Instances = 4 }, instances: 4},
		"deploy a pool":    {setup: func(d *service.Desired) { d.Template.Kind = workload.PoolWorkload }, instances: 1},
		"repair":           {act: killAll, instances: 1},
		"repair a pool":    {setup: func(d *service.Desired) { d.Template.Kind = workload.PoolWorkload }, act: killAll, instances: 1},
		"repair exclusive": {setup: func(d *service.Desired) { d.Template.Handover = workload.HandoverExclusive }, act: killAll, instances: 1},
		"restart":          {act: func(r *fixture) { r.restart("hello") }, instances: 1},
		"scale":            {act: func(r *fixture) { r.scaleTo("hello", 4) }, instances: 4},
	} {
		for faultName, fault := range hostFaults {
			t.Run(name+"/"+faultName, func(t *testing.T) {
				withCluster(t, 1, func(r *fixture) {
					c := r.start(options{})
					if tc.act == nil {
						r.breakHosts(fault, "a")
					}
					r.write("hello", func(d *service.Desired) {
						if tc.setup != nil {
							tc.setup(d)
						}
					})
					if tc.act != nil {
						time.Sleep(time.Minute)
						r.breakHosts(fault, "a")
						tc.act(r)
					}
					time.Sleep(3 * time.Minute)
					running := r.hosts.Running()
					if len(running) != tc.instances || slices.ContainsFunc(running, func(i fleet.Instance) bool { return i.State != fleet.InstanceLive }) {
						t.Fatalf("want %d live instances\n%s", tc.instances, r.dump())
					}
					for _, s := range list[saga.Record](r, service.KindSaga.Name, "hello") {
						if s.State != saga.Done || s.Attempt > 1 {
							t.Errorf("operation = %+v, want success at the first attempt", s)
						}
					}
					if !c.hasAlert(condition.HostUnhealthy.Reason, "host", "a") || c.hasAlert(condition.HostUnhealthy.Reason, "host", "b") {
						t.Errorf("alerts = %v, want one for host a", c.Alerts())
					}
				})
			})
		}
	}
}

func TestBadHost_DeploySkipsAHostThatLacksTheProgram(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.breakHosts(hosttest.Behaviour{RejectReason: "no such file"}, "a")
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.within(fleet.StableAfter+5*time.Second, "host a is flagged", func() bool { return c.hasAlert(condition.HostUnhealthy.Reason, "host", "a") })
		if time.Sleep(service.FailureMemory); c.hasAlert(condition.HostUnhealthy.Reason) {
			t.Errorf("alerts = %v long after the last failure", c.Alerts())
		}
	})
}

// skewedHosts reports the offset for the clock of host a.
type skewedHosts struct {
	controller.Hosts
	offset *atomic.Int64
}

func (h skewedHosts) ChangesSince(version uint64) fleet.HostChanges {
	changes := h.Hosts.ChangesSince(version)
	for i := range changes.Hosts {
		if changes.Hosts[i].Name == "a" {
			changes.Hosts[i].ClockOffset = time.Duration(h.offset.Load())
		}
	}
	return changes
}

func TestBadHost_RecoversWithItsClock(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		var offset atomic.Int64
		offset.Store(int64(24 * time.Hour))
		c := r.start(options{edit: func(c *controller.Config) { c.Hosts = skewedHosts{c.Hosts, &offset} }})
		r.breakHosts(hostFaults["hangs"], "a")
		r.deploy("hello", "one")
		r.within(3*time.Minute, "host a is flagged", func() bool { return c.hasAlert(condition.HostUnhealthy.Reason, "host", "a") })
		offset.Store(0)
		r.within(time.Minute, "the alert ends", func() bool { return !c.hasAlert(condition.HostUnhealthy.Reason) })
	})
}

func TestBadProgram_FlagsNoHostAndStopsMoving(t *testing.T) {
	for name, fault := range hostFaults {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				c := r.start(options{})
				r.deploy("hello", "one")
				r.awaitServing(10*time.Second, "hello", "hello-00001")
				r.breakHosts(fault, "a", "b")
				r.hosts.Kill(r.hosts.Running()[0].ID)
				time.Sleep(10 * time.Minute)
				if n := r.revision("hello-00001").NextIndex; n != 2 || c.hasAlert(condition.HostUnhealthy.Reason) {
					t.Errorf("%d slots were created, want 2; alerts: %v", n, c.Alerts())
				}
				r.breakHosts(fault)
				for _, i := range r.hosts.Running() {
					r.hosts.Kill(i.ID)
				}
				if time.Sleep(2 * time.Minute); len(r.live("hello-00001")) != 1 || c.hasAlert(condition.HostUnhealthy.Reason) {
					t.Errorf("after the cause has passed, alerts = %v\n%s", c.Alerts(), r.dump())
				}
			})
		})
	}
}

// Running instances survive the loss of a database, for example, while no new one can start.
func TestBadProgram_OlderInstancesProveNoHostBad(t *testing.T) {
	for name, fault := range hostFaults {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				c := r.start(options{})
				expectNoAlert := func(period time.Duration) {
					for end := time.Now().Add(period); time.Now().Before(end); time.Sleep(time.Second) {
						if c.hasAlert(condition.HostUnhealthy.Reason) {
							t.Fatalf("alerts = %v\n%s", c.Alerts(), r.dump())
						}
					}
				}
				r.write("hello", func(d *service.Desired) { d.Instances = 2 })
				time.Sleep(time.Minute)
				r.breakHosts(fault, "a", "b")
				r.hosts.Kill(r.hosts.Running()[0].ID)
				expectNoAlert(5 * time.Minute)
				r.breakHosts(fault)
				for _, i := range r.hosts.Running() {
					if i.State != fleet.InstanceLive {
						r.hosts.Kill(i.ID)
					}
				}
				if expectNoAlert(6 * time.Minute); len(r.live("hello-00001")) != 2 {
					t.Errorf("the service did not recover\n%s", r.dump())
				}
			})
		})
	}
}

func TestBadProgram_ReplacementThatRecoversProvesNoHostBad(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", rev1)
		r.hosts.SetBehaviour(func(host string, _ workload.Assignment) hosttest.Behaviour {
			if host == "a" {
				return hostFaults["exits"]
			}
			return hosttest.Behaviour{EarlyExits: 1}
		})
		r.hosts.Kill(r.hosts.Running()[0].ID)
		if time.Sleep(3 * time.Minute); r.revision(rev1).AssignedTo("a") || c.hasAlert(condition.HostUnhealthy.Reason) {
			t.Errorf("alerts = %v\n%s", c.Alerts(), r.dump())
		}
	})
}

// The release is rolled back before the moved instance has failed repeatedly on the second host.
func TestBadProgram_GoodStartElsewhereFlagsNoHost(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.breakHosts(hostFaults["exits"], "a")
		r.deploy("hello", "one")
		r.awaitServing(time.Minute, "hello", rev1)
		time.Sleep(5 * time.Second)
		r.write("hello", func(d *service.Desired) { d.Deleted = true })
		if time.Sleep(time.Minute); c.hasAlert(condition.HostUnhealthy.Reason) {
			t.Errorf("alerts = %v, although no instance became stable", c.Alerts())
		}
	})
}

func TestBadHost_FailedLaunchesRollNothingBack(t *testing.T) {
	withRollout(t, 2, nil, func(r *rolloutFixture) {
		r.releaseAndServe("two")
		r.breakHosts(hosttest.Behaviour{ExitAfter: time.Millisecond, NeverListens: true, HostError: true}, "a")
		for _, i := range r.live(rev2) {
			if i.Host == "a" {
				r.hosts.Kill(i.ID)
			}
		}
		time.Sleep(20 * time.Second)
		r.breakHosts(hosttest.Behaviour{})
		r.awaitSettled(0, rev2, 2)
	})
}

func TestBadHost_ExitsRollBackOnlyIfTheyFollowTheInstance(t *testing.T) {
	for want, hosts := range map[string][]string{rev2: {"b"}, rev1: {"a", "b"}} { // the third instance starts on b
		t.Run(want, func(t *testing.T) {
			withRollout(t, 3, nil, func(r *rolloutFixture) {
				r.release("two", canaryAt(50))
				r.awaitShare(15*time.Second, rev2, 50)
				r.breakHosts(hosttest.Behaviour{ExitAfter: 4 * time.Second, NeverListens: true, EarlyExits: 1}, hosts...)
				r.within(10*time.Minute, "the canary ends", func() bool { return r.share(rev2) != 50 })
				time.Sleep(time.Minute)
				r.awaitShare(0, want, 100)
			})
		})
	}
}

func TestBadHost_DrainOfAnExclusiveServiceEndsAtTheNextHost(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.startExclusive(1)
		r.breakHosts(hostFaults["exits"], "b")
		if err := c.DrainHost(r.t.Context(), "a", true); err != nil {
			r.t.Fatal(err)
		}
		r.within(10*time.Second, "the move begins", func() bool { return r.saga("solo", service.WorkScale).ID != "" })
		r.hosts.Add(fleet.Host{Name: "c", Zone: "z3"})
		r.within(30*time.Second, "the move ends", func() bool { return r.saga("solo", service.WorkScale).State == saga.Done })
		if live := r.live("solo-00001"); len(live) != 1 || live[0].Host != "c" {
			r.t.Errorf("live instances = %v, want one on c", live)
		}
	})
}

func TestBadHost_FailingReplacementRollsNothingBack(t *testing.T) {
	withRollout(t, 1, nil, func(r *rolloutFixture) {
		r.release("two", service.Strategy{})
		r.awaitStatus(time.Minute, service.PhaseWatching, service.ReasonWatching)
		good := r.live(rev2)[0].Host
		r.breakHosts(hostFaults["exits"], map[string]string{"a": "b", "b": "a"}[good])
		r.admit(r.leader, good)
		if err := r.leader.DrainHost(r.t.Context(), good, true); err != nil {
			r.t.Fatal(err)
		}
		time.Sleep(2 * time.Minute)
		r.awaitShare(0, rev2, 100)
	})
}

func TestBadHost_FailedLaunchesRollBackOnlyToARunningRevision(t *testing.T) {
	for name, handover := range map[string]string{rev1: "", rev2: workload.HandoverExclusive} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 1, func(d *service.Desired) { d.Template.Handover = handover }, func(r *rolloutFixture) {
				r.releaseAndServe("two")
				r.set(rolloutHealth{idle: true})
				r.breakHosts(hosttest.Behaviour{ExitAfter: time.Millisecond, NeverListens: true, HostError: true}, "a", "b")
				r.hosts.Kill(r.live(rev2)[0].ID)
				time.Sleep(90 * time.Second)
				r.breakHosts(hosttest.Behaviour{ReadyAfter: 5 * time.Second})
				time.Sleep(time.Minute)
				r.awaitSettled(0, name, 1)
			})
		})
	}
}

func TestRestart_LeavesAHostThatAcceptsNoInstances(t *testing.T) {
	withRollout(t, 2, nil, func(r *rolloutFixture) {
		r.hosts.SetUnschedulable("a", "the disk is full")
		r.breakHosts(hostFaults["launch"], "a")
		r.restart("hello")
		r.within(20*time.Second, "both instances run on host b", func() bool { return r.liveOn("b", rev1) == 2 && len(r.hosts.Running()) == 2 })
	})
}

func TestRestart_IsNotRepeatedByARollback(t *testing.T) {
	for name, handover := range map[string]string{"standby": "", "exclusive": workload.HandoverExclusive} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 1, func(d *service.Desired) { d.Template.Handover = handover }, func(r *rolloutFixture) {
				r.releaseAndServe("two")
				r.restart("hello")
				time.Sleep(30 * time.Second)
				if _, err := r.rollback("hello", rev1); err != nil {
					t.Fatal(err)
				}
				r.awaitShare(15*time.Second, rev1, 100)
				first := r.live(rev1)
				if time.Sleep(time.Minute); r.live(rev1)[0].ID != first[0].ID || r.revision(rev1).RestartGeneration != 0 {
					t.Errorf("the rollback replaced %v\n%s", first, r.dump())
				}
				r.restart("hello")
				r.within(time.Minute, "a later restart applies", func() bool { return len(r.live(rev1)) == 1 && r.live(rev1)[0].ID != first[0].ID })
			})
		})
	}
}

func TestBadHost_UnreadyInstanceMoves(t *testing.T) {
	for name, tc := range map[string]struct {
		instances            int
		unreadyOn            []string
		twoServices, standby bool
		moves, flagsHost     bool
	}{
		"the only instance":   {instances: 1, unreadyOn: []string{"a"}, moves: true},
		"one of two":          {instances: 2, unreadyOn: []string{"a"}, moves: true},
		"two on one host":     {instances: 4, unreadyOn: []string{"a"}, moves: true, flagsHost: true},
		"one of each service": {instances: 2, unreadyOn: []string{"a"}, twoServices: true, moves: true, flagsHost: true},
		"on every host":       {instances: 2, unreadyOn: []string{"a", "b"}},
		"a standby":           {instances: 2, unreadyOn: []string{"a"}, standby: true},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				verdicts := newFakeVerdicts()
				c := r.start(options{edit: func(c *controller.Config) { c.Verdicts = verdicts }})
				r.write("hello", func(d *service.Desired) { d.Instances = tc.instances })
				if tc.twoServices {
					r.write("other", func(d *service.Desired) { d.Instances = tc.instances })
				}
				time.Sleep(time.Minute)
				for _, i := range r.hosts.Running() {
					if slices.Contains(tc.unreadyOn, i.Host) {
						verdicts.set(i.ID, controller.Verdict{WasReady: true, Standby: tc.standby})
						r.hosts.FailReadiness(i)
					}
				}
				time.Sleep(3 * time.Minute)
				moved := !r.revision("hello-00001").AssignedTo("a") && len(r.live("hello-00001")) == tc.instances
				if moved != tc.moves || c.hasAlert(condition.HostUnhealthy.Reason, "host", "a") != tc.flagsHost {
					t.Errorf("moved = %t, want %t; alerts: %v\n%s", moved, tc.moves, c.Alerts(), r.dump())
				}
				c.stop()
				c = r.start(options{})
				if time.Sleep(time.Minute); !tc.flagsHost && c.hasAlert(condition.HostUnhealthy.Reason) {
					t.Errorf("a new leader's alerts = %v", c.Alerts())
				}
			})
		})
	}
}

// The instance may be answering requests, which would fail if it were stopped for one that cannot start.
func TestBadProgram_UnreadyInstanceOutlastsItsReplacement(t *testing.T) {
	for name, setup := range map[string]func(*service.Desired){
		"fixed":      func(*service.Desired) {},
		"autoscaled": func(d *service.Desired) { d.Autoscaling = service.Autoscaling{Min: 1, Max: 3} },
		"exclusive":  func(d *service.Desired) { d.Template.Handover = workload.HandoverExclusive },
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				r.start(options{})
				r.write("hello", setup)
				time.Sleep(time.Minute)
				old := r.hosts.Running()[0]
				runs := func() bool {
					return slices.ContainsFunc(r.hosts.Running(), func(i fleet.Instance) bool { return i.ID == old.ID })
				}
				r.breakHosts(hostFaults["hangs"], "a", "b")
				r.hosts.FailReadiness(old)
				time.Sleep(5 * time.Minute)
				if !runs() || !slices.ContainsFunc(r.revision(rev1).ActiveSlots(), func(s service.Slot) bool { return s.ID == old.Slot }) {
					t.Fatalf("the instance was stopped\n%s", r.dump())
				}
				r.breakHosts(hosttest.Behaviour{})
				for _, i := range r.hosts.Running() {
					if i.ID != old.ID {
						r.hosts.Kill(i.ID)
					}
				}
				if time.Sleep(2 * time.Minute); runs() != (name == "exclusive") || len(r.hosts.Running()) != 1 {
					t.Errorf("once instances can start again:\n%s", r.dump())
				}
			})
		})
	}
}

// An exclusive deploy has no time to try a second host.
func TestBadHost_NewLeaderAvoidsIt(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.breakHosts(hostFaults["hangs"], "a")
		r.deploy("hello", "one")
		r.awaitServing(2*time.Minute, "hello", "hello-00001")
		c.stop()
		c = r.start(options{})
		r.within(time.Minute, "host a is flagged", func() bool { return c.hasAlert(condition.HostUnhealthy.Reason, "host", "a") })
		r.write("hello", func(d *service.Desired) { d.Template.Handover = workload.HandoverExclusive })
		r.awaitServing(20*time.Second, "hello", "hello-00002")
		if time.Sleep(service.FailureMemory); c.hasAlert(condition.HostUnhealthy.Reason) {
			t.Errorf("alerts = %v long after the failure", c.Alerts())
		}
	})
}

func TestBadHost_NewLeaderRemembersUndrain(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		admit := func() {
			if _, err := c.AdmitHost(r.t.Context(), fleet.Host{Name: "a", Zone: "z1"}, c.Epoch()); err != nil {
				r.t.Fatal(err)
			}
		}
		r.breakHosts(hostFaults["hangs"], "a")
		r.deploy("hello", "one")
		r.within(3*time.Minute, "host a is flagged", func() bool { return c.hasAlert(condition.HostUnhealthy.Reason, "host", "a") })
		admit()
		if err := c.DrainHost(r.t.Context(), "a", false); err != nil {
			r.t.Fatal(err)
		}
		admit() // a reconnection rewrites the host's record
		c.stop()
		c = r.start(options{})
		if time.Sleep(time.Minute); c.hasAlert(condition.HostUnhealthy.Reason) {
			r.t.Errorf("alerts = %v", c.Alerts())
		}
	})
}

func TestScale_LeavesAHostThatIsSlowToDownload(t *testing.T) {
	for name, tc := range map[string]struct {
		slow     []string
		download time.Duration
	}{"one host": {[]string{"b"}, time.Hour}, "a large image": {[]string{"a", "b"}, 5 * time.Minute}} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				r.start(options{})
				r.write("hello", func(d *service.Desired) { d.Template.Container = workload.Container{Image: "app"} })
				r.awaitServing(10*time.Second, "hello", "hello-00001")
				downloaded := time.Now().Add(tc.download)
				r.hosts.SetBehaviour(func(host string, a workload.Assignment) (b hosttest.Behaviour) {
					if slices.Contains(tc.slow, host) && a.Slot == "" && a.Template.IsContainer() {
						b.CommandDelay = time.Until(downloaded)
					}
					return b
				})
				r.scaleTo("hello", 2)
				r.within(6*time.Minute, "it has scaled", func() bool { return r.catalog("hello").Instances == 2 })
				r.awaitServing(time.Minute, "hello", "hello-00001")
			})
		})
	}
}

func TestBadHost_ExclusiveServiceReturnsToItsDrainingHost(t *testing.T) {
	for name, fault := range hostFaults {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				c := r.startExclusive(1)
				r.breakHosts(fault, "b")
				if err := c.DrainHost(r.t.Context(), "a", true); err != nil {
					r.t.Fatal(err)
				}
				for range 240 {
					if time.Sleep(time.Second); placement.DrainStatus(c.ClusterState(), "a").Reason == "HostDrained" {
						t.Fatalf("the drain is shown as complete\n%s", r.dump())
					}
				}
				returned := r.live("solo-00001")
				routes, _ := get[service.Routes](r, service.KindRoutes.Name, "solo")
				if len(returned) != 1 || returned[0].Host != "a" || routes.Queueing() {
					t.Fatalf("the service does not serve from host a\n%s", r.dump())
				}
				time.Sleep(10 * time.Minute)
				if status := placement.DrainStatus(c.ClusterState(), "a"); r.hosts.Running()[0].ID != returned[0].ID || status.Reason != "DrainBlocked" {
					t.Fatalf("the drain must wait, and say so: %v\n%s", status, r.dump())
				}
				r.hosts.Add(fleet.Host{Name: "c", Zone: "z3"})
				r.within(time.Minute, "the drain ends", func() bool {
					return r.liveOn("c", "solo-00001") == 1 && placement.DrainStatus(c.ClusterState(), "a").Reason == "HostDrained"
				})
			})
		})
	}
}

func TestBadHost_DeployDoesNotCompleteADrain(t *testing.T) {
	for name, fault := range hostFaults {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				c := r.startExclusive(1)
				r.breakHosts(fault, "b")
				if err := c.DrainHost(r.t.Context(), "a", true); err != nil {
					r.t.Fatal(err)
				}
				time.Sleep(4 * time.Second)
				r.write("solo", func(d *service.Desired) { d.Template.Command = []string{"next"} })
				for range 300 {
					if time.Sleep(time.Second); placement.DrainStatus(c.ClusterState(), "a").Reason == "HostDrained" {
						t.Fatalf("the drain is shown as complete\n%s", r.dump())
					}
				}
				if running := r.hosts.Running(); len(running) != 1 || running[0].Host != "a" {
					t.Errorf("the service does not run on host a\n%s", r.dump())
				}
			})
		})
	}
}

func TestBadProgram_ExclusiveServiceStaysOffADrainedHost(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.startExclusive(1)
		if err := c.DrainHost(r.t.Context(), "a", true); err != nil {
			r.t.Fatal(err)
		}
		time.Sleep(time.Minute)
		r.breakHosts(hostFaults["exits"], "b")
		r.hosts.Kill(r.hosts.Running()[0].ID)
		if time.Sleep(5 * time.Minute); r.revision("solo-00001").AssignedTo("a") {
			t.Errorf("an instance was placed on the drained host\n%s", r.dump())
		}
	})
}

func TestBadHost_FailingRequestsKeepNewInstancesAway(t *testing.T) {
	for name, verdict := range map[string]controller.Verdict{
		"ejected":   {WasReady: true},
		"half-open": {Ready: true, WasReady: true, HalfOpen: true},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				verdicts := newFakeVerdicts()
				c := r.start(options{edit: func(c *controller.Config) { c.Verdicts = verdicts }})
				r.write("hello", func(d *service.Desired) { d.Instances = 2 })
				r.write("other", func(d *service.Desired) { d.Instances = 2 })
				time.Sleep(time.Minute)
				fail := func(name string) {
					for _, i := range r.hosts.Running() {
						if i.Host == "a" && i.Service == name {
							verdicts.set(i.ID, verdict)
						}
					}
				}
				fail("hello")
				r.scaleTo("hello", 4)
				if time.Sleep(time.Minute); r.liveOn("b", rev1) != 3 || c.hasAlert(condition.HostUnhealthy.Reason) {
					t.Errorf("want both new instances on host b, and no alert: %v\n%s", c.Alerts(), r.dump())
				}
				fail("other")
				r.within(time.Minute, "host a is flagged", func() bool { return c.hasAlert(condition.HostUnhealthy.Reason, "host", "a") })
			})
		})
	}
}

func TestBadHost_FailingRequestsKeepANewRevisionAway(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		verdicts := newFakeVerdicts()
		r.start(options{edit: func(c *controller.Config) { c.Verdicts = verdicts }})
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		time.Sleep(time.Minute)
		for _, i := range r.hosts.Running() {
			if i.Host == "a" {
				verdicts.set(i.ID, controller.Verdict{WasReady: true})
			}
		}
		r.deploy("hello", "two")
		if time.Sleep(time.Minute); r.liveOn("b", "hello-00002") != 2 {
			t.Errorf("want both new instances on host b\n%s", r.dump())
		}
	})
}

func TestDrain_SaysThatAPausedDeployBlocksIt(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{ReadyAfter: time.Second}
		})
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(20*time.Second, "hello", rev1)
		r.admit(c, "a")
		r.deploy("hello", "two")
		r.within(20*time.Second, "the deploy reaches the ready step", func() bool { return r.deploySaga("hello").CurrentStep() == "ready" })
		r.update("hello", service.Pause)
		if err := c.DrainHost(r.t.Context(), "a", true); err != nil {
			r.t.Fatal(err)
		}
		time.Sleep(5 * time.Minute)
		if status := placement.DrainStatus(c.ClusterState(), "a"); status.Reason != "DrainBlocked" || len(health.ShortageAlerts(c.ClusterState(), "hello")) != 1 {
			t.Fatalf("drain status = %v, want DrainBlocked with an alert\n%s", status, r.dump())
		}
		r.update("hello", service.Resume)
		r.within(5*time.Minute, "the drain ends", func() bool { return placement.DrainStatus(c.ClusterState(), "a").Reason == "HostDrained" })
	})
}
