package controller_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// A gateway notices that its disk is full only when it next saves a table, which may be the one that
// queues the requests.
func TestExclusive_GatewayThatCannotSaveRoutesCausesNoOutage(t *testing.T) {
	for kind, want := range map[string]string{service.WorkDeploy: "solo-00003", service.WorkTraffic: "solo-00001"} {
		for _, noticed := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s/noticed=%v", kind, noticed), func(t *testing.T) {
				withCluster(t, 2, func(r *fixture) {
					r.startExclusive(1)
					r.deployExclusive("solo", "two")
					r.awaitPrimary(time.Minute, "solo", "solo-00002")
					defer r.forbidOverlap(1)()
					g, full, mayQueue := r.gateways.Gateway("g2"), errors.New("no space left"), time.Duration(0)
					if noticed {
						g.FailPersist(full)
					} else {
						g.SetLag(200 * time.Millisecond)
						mayQueue = time.Second
					}
					time.Sleep(time.Second)
					if kind == service.WorkDeploy {
						r.deployExclusive("solo", "three")
					} else if _, err := r.rollback("solo", ""); err != nil {
						t.Fatal(err)
					}
					var queued time.Duration
					for range 1200 {
						time.Sleep(100 * time.Millisecond)
						g.FailPersist(full)
						if r.queueing("solo", "g1") {
							queued += 100 * time.Millisecond
						}
					}
					if queued > mayQueue || len(r.live("solo-00002")) != 1 {
						t.Errorf("queued for %s, want at most %s; processes: %+v", queued, mayQueue, r.hosts.Running())
					}
					if s := r.saga("solo", kind); s.State != saga.Waiting || !strings.Contains(s.Error, full.Error()) {
						t.Errorf("saga is %s with error %q, want it waiting with the cause", s.State, s.Error)
					}
					g.FailPersist(nil)
					r.awaitPrimary(10*time.Minute, "solo", want)
				})
			})
		}
	}
}

func TestExclusive_DeadRevisionIsReplacedAlthoughAGatewayCannotSaveRoutes(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.startExclusive(1)
		defer r.forbidOverlap(1)()
		r.gateways.Gateway("g1").FailPersist(errors.New("no space left"))
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{NeverListens: a.Revision == "solo-00001"}
		})
		r.hosts.Kill(r.live("solo-00001")[0].ID)
		time.Sleep(5 * time.Second)
		r.deployExclusive("solo", "fix")
		r.awaitPrimary(20*time.Second, "solo", "solo-00002")
	})
}

func TestUnfinishedDeploy_IsCancelledByAbortAndRollback(t *testing.T) {
	commands := map[string]func(r *fixture) error{
		"abort":    func(r *fixture) error { return r.abort("hello") },
		"rollback": func(r *fixture) error { _, err := r.rollback("hello", ""); return err },
	}
	for name, c := range map[string]struct {
		handover string
		surge    service.Surge
		kind     workload.WorkloadKind
		after    time.Duration
	}{
		"waiting for room": {surge: "1", after: time.Second},
		"surge":            {surge: "1", after: 40 * time.Second},
		"plain":            {after: 15 * time.Second},
		"exclusive":        {handover: workload.HandoverExclusive, after: 15 * time.Second},
		"pool":             {kind: workload.PoolWorkload, after: 15 * time.Second},
	} {
		for verb, command := range commands {
			t.Run(name+"/"+verb, func(t *testing.T) {
				withCluster(t, 1, func(r *fixture) {
					r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
						if runs(a, "three") {
							return hosttest.Behaviour{ReadyAfter: 45 * time.Second}
						}
						return hosttest.Behaviour{DrainFor: 8 * time.Second}
					})
					r.start(options{warm: 10 * time.Minute})
					r.write("hello", func(d *service.Desired) { d.Template.Handover, d.Template.Kind = c.handover, c.kind })
					applied := func() bool { return r.catalog("hello").ObservedGeneration == r.desired("hello").Generation }
					r.within(time.Minute, "the first deploy finishes", applied)
					r.deploy("hello", "two")
					r.within(time.Minute, "the second deploy finishes", applied)
					r.write("hello", func(d *service.Desired) { d.Template.Command, d.Strategy.MaxSurge = []string{"three"}, c.surge })
					time.Sleep(c.after)
					if err := command(r); err != nil {
						t.Fatal(err)
					}
					time.Sleep(2 * time.Minute)
					got := r.catalog("hello")
					if !applied() || got.Latest != "hello-00002" || service.Primary(got.Traffic) != got.Latest ||
						len(r.live(got.Latest)) != 1 || len(r.live("hello-00003")) > 0 ||
						c.kind != workload.PoolWorkload && r.queueing("hello", "g1") {
						t.Errorf("catalog = %+v, processes = %+v; want hello-00002 to serve", got, r.hosts.Running())
					}
				})
			})
		}
	}
}
