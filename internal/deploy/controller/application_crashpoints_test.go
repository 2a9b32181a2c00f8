//go:build slow

package controller_test

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/jobcontroller"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/testutil/crashpoints"
)

const secondRelease = "migrate@2 web@2 worker@2 cron@2"

// applicationOperation is a change of the application, which must end in the same state whatever fault occurs.
type applicationOperation struct {
	prepare, request func(*shop)
	// want is in the form of [shop.describe], but has only "!" for a failure, and started that of [shop.takeLog].
	want, started string
	crashes       bool // the new revision of web does
}

// TestCrashpoints_Applications injects every fault at every call that the controllers make during a change of an
// application. To repeat a case, select its subtest.
func TestCrashpoints_Applications(t *testing.T) {
	release := func(s *shop) { s.apply(secondRelease) }
	for name, op := range map[string]applicationOperation{
		"release": {prepare: func(*shop) {}, request: release, want: "cron@2 db@1 migrate@2 web@2 worker@2", started: "migrate@2 web@2"},
		"failure": {
			prepare: func(s *shop) { s.breaks("web@2") }, request: release, crashes: true,
			want: "cron@1! db@1 migrate@1! web@1! worker@1!", started: "migrate@2 web@2",
		},
		"rollback": {
			prepare: func(s *shop) { release(s); s.await(secondRelease) }, request: func(s *shop) { s.must(s.rollBack()) },
			want: "cron@1 db@1 migrate@1 web@1 worker@1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			points := op.run(t, nil)
			if len(points) < 10 {
				t.Fatalf("only %d points were seen", len(points))
			}
			for _, p := range points {
				for _, f := range p.Faults {
					t.Run(p.Name()+" "+string(f), func(t *testing.T) {
						t.Parallel()
						op.run(t, crashpoints.Plan{p.Name(): f})
					})
				}
			}
		})
	}
}

// run performs the operation with the faults in plan, and returns the calls that were made.
func (op applicationOperation) run(t *testing.T, plan crashpoints.Plan) (calls []crashpoints.Point) {
	withShop(t, func(s *shop) {
		points := crashpoints.New(plan)
		defer points.Close()
		op.prepare(s)
		process := s.electWithFaults(points, true)
		time.Sleep(3 * time.Second)
		s.takeLog()
		points.Start()
		op.request(s)
		// A delayed call must have time to do harm.
		stableFor, quiet, hidesCrash := time.Duration(0), 5*time.Second, false
		for point, f := range plan {
			// A host's instances count as live for two seconds after its last message. So a revision whose crash it
			// has yet to report can get the traffic, and is then rolled back.
			hidesCrash = op.crashes && strings.Contains(point, "report of host")
			if f == crashpoints.Late || f == crashpoints.Reordered {
				quiet += crashpoints.InjectedDelay
			}
		}
		for deadline := time.Now().Add(10 * time.Minute); stableFor < quiet; stableFor += time.Second {
			time.Sleep(time.Second)
			if synctest.Wait(); process.Crashed() {
				process = s.electWithFaults(points, false)
			}
			live := func(name string) int { return len(s.live(service.Primary(s.catalog(name).Traffic))) }
			if live("shop-web") == 0 && !hidesCrash {
				s.t.Fatalf("the revision with the traffic has no live instance\n%s", s.dump())
			}
			// An assignment that arrives after its stop leaves a stray instance for a while.
			if got := s.outcome(); got != op.want || live("shop-web") != 1 || live("shop-worker") != 1 {
				if stableFor = 0; time.Now().After(deadline) {
					s.t.Fatalf("the state is %s, want %s with one instance each\n%s", got, op.want, s.dump())
				}
			}
		}
		points.Stop()
		calls = points.RecordedCalls()
		// The log also has the programs whose assignments were only repeated.
		started := slices.DeleteFunc(strings.Fields(s.takeLog()), func(p string) bool {
			return !strings.HasPrefix(p, "migrate") && !strings.Contains(op.started, p)
		})
		if got := strings.Join(started, " "); got != op.started {
			s.t.Errorf("started %q, want %q", got, op.started)
		}
	})
	return calls
}

// outcome is like describe, without the reason codes, which depend on who notices a failure first.
func (s *shop) outcome() string {
	all := s.describe()
	for i, text := range all {
		if program, _, failed := strings.Cut(text, "!"); failed {
			all[i] = program + "!"
		}
	}
	slices.Sort(all)
	return strings.Join(all, " ")
}

// electWithFaults replaces the leader by one whose calls pass through points.
func (s *shop) electWithFaults(points *crashpoints.PlanInjector, first bool) *crashpoints.Process {
	s.leader.stop()
	process := points.NewProcess(first, func() {}) // its calls fail until it is replaced
	s.leader = s.start(options{
		warm: 10 * time.Minute, wrap: process.Store,
		edit: func(c *controller.Config) { c.Hosts, c.Gateways = process.Hosts(c.Hosts), process.Gateways(c.Gateways) },
		also: func(e *leader.Elector) leader.Component {
			return jobcontroller.New(e, jobcontroller.Config{Queues: s, Placer: s, HostStates: func() []fleet.HostState { return nil }})
		},
	})
	return process
}
