package crashpoints_test

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/crashpoints"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// recoveryTime is how long a command may take to restore the service. It allows for one drain timeout on each
// of two hosts, but not for waiting out a ready timeout as well.
const recoveryTime = 85 * time.Second

// recovery is one cell of the matrix. Its service has run release "one", and now runs release "two".
type recovery struct {
	*cluster
	exclusive bool
	hostLost  bool // host a is off, and has not been retired
	fault     atomic.Pointer[func(host, release string) hosttest.Behaviour]
}

// degradedState is a column of the matrix.
type degradedState struct {
	name  string
	enter func(r *recovery)
	// broken means that no process of release "two" can serve until the cure.
	broken bool
	// lossless means that no request may fail or wait, unless the handover is exclusive.
	lossless bool
	sleeps   bool
	gradual  bool // it does not apply to an exclusive handover
}

// recoveryCommand is a row of the matrix.
type recoveryCommand struct {
	name string
	// run returns the release that must then get all traffic, or "" for the one that is already desired.
	run     func(r *recovery) (release string)
	gradual bool
}

var (
	crashes     = hosttest.Behaviour{ReadyAfter: readyAfter, ExitAfter: 500 * time.Millisecond}
	neverReady  = hosttest.Behaviour{NeverListens: true}
	canarySteps = service.Strategy{Canary: []int{50}, StepDuration: 5 * time.Second}
)

func degradedStates() []degradedState {
	crashLoop := func(r *recovery) {
		r.breakRelease("two", crashes)
		r.forEachInstance("two", r.hosts.Kill)
		time.Sleep(time.Minute)
	}
	hang := func(r *recovery) {
		r.breakRelease("two", neverReady)
		r.forEachInstance("two", r.hosts.Hang)
		time.Sleep(10 * time.Second)
	}
	// after returns a function that runs the steps, and then waits.
	after := func(d time.Duration, steps ...func(*recovery)) func(*recovery) {
		return func(r *recovery) {
			for _, step := range steps {
				step(r)
			}
			time.Sleep(d)
		}
	}
	breaking := func(release string, b hosttest.Behaviour) func(*recovery) {
		return func(r *recovery) { r.breakRelease(release, b) }
	}
	deploying := func(s service.Strategy) func(*recovery) { return func(r *recovery) { r.deploy("three", s, false) } }
	deployThree := deploying(service.Strategy{})
	restarting := func(r *recovery) { restart(r.cluster) }
	scaling := func(r *recovery) { r.scale(3) }
	silencing := func(r *recovery) {
		r.hosts.Disconnect("a")
		time.AfterFunc(20*time.Second, func() { r.hosts.Connect("a") })
	}
	rollingBack := func(r *recovery) { rollback(r.cluster) }
	return []degradedState{
		{name: "crash loop", enter: crashLoop, broken: true},
		{name: "hung", enter: hang, broken: true},
		{name: "full store", enter: func(r *recovery) { r.storeFull.Store(true) }, lossless: true},
		{name: "crash loop and full store", enter: after(0, func(r *recovery) { r.storeFull.Store(true) }, crashLoop), broken: true},
		{name: "lost host", enter: func(r *recovery) { r.loseHost(time.Second) }},
		{name: "host lost long ago", enter: func(r *recovery) { r.loseHost(2 * time.Minute) }},
		{name: "bad host", enter: (*recovery).breakHost},
		{name: "asleep", enter: (*recovery).sleep, sleeps: true},
		{name: "deploy", enter: after(2*time.Second, deployThree), lossless: true},
		{name: "deploy that is never ready", enter: after(10*time.Second, breaking("three", neverReady), deployThree), lossless: true},
		{name: "failed deploy", enter: after(30*time.Second, breaking("three", crashes), deployThree), lossless: true},
		{name: "failed deploy in a crash loop", enter: after(10*time.Second, crashLoop, func(r *recovery) { r.breakAllBut("one", "fix") }, deployThree), broken: true},
		{name: "failed deploy while hung", enter: after(100*time.Second, hang, func(r *recovery) { r.hangAllBut("one", "fix") }, deployThree), broken: true},
		{name: "paused deploy", enter: after(10*time.Second, after(time.Second, deployThree), (*recovery).pause), lossless: true, gradual: true},
		{name: "canary", enter: after(15*time.Second, deploying(service.Strategy{Canary: []int{50}, StepDuration: time.Hour})), lossless: true, gradual: true},
		{name: "rollback", enter: after(2*time.Second, rollingBack), lossless: true},
		{name: "restart", enter: after(2*time.Second, restarting), lossless: true},
		{name: "restart that is never ready", enter: after(10*time.Second, breaking("two", neverReady), restarting), lossless: true, broken: true},
		{name: "restart that crashes", enter: after(20*time.Second, breaking("two", crashes), restarting), lossless: true, broken: true},
		{name: "restart on a silent host", enter: after(time.Second, breaking("two", neverReady), after(5*time.Second, restarting), silencing), lossless: true, broken: true, gradual: true},
		{name: "restart in a crash loop", enter: after(2*time.Second, crashLoop, restarting), broken: true},
		{name: "scale", enter: after(2*time.Second, scaling), lossless: true},
		{name: "scale that is never ready", enter: after(10*time.Second, breaking("two", neverReady), scaling), lossless: true, broken: true},
	}
}

func recoveryCommands() []recoveryCommand {
	fix := func(s service.Strategy, exclusive bool) func(r *recovery) string {
		return func(r *recovery) string { r.deploy("fix", s, exclusive); return "fix" }
	}
	return []recoveryCommand{
		{name: "rollback", run: func(r *recovery) string {
			release := func() string { return r.snapshot().desired.Template.Command[0] }
			if rollback(r.cluster); r.mayStayHeld && release() == "two" {
				rollback(r.cluster) // the first only cancelled a deploy, and left the broken release
			}
			return release()
		}},
		{name: "abort", run: func(r *recovery) string {
			err := r.tryCommand(service.Abort)
			if _, nothingToAbort := errors.AsType[*naming.InputError](err); err != nil && !nothingToAbort {
				r.t.Fatal(err)
			}
			return ""
		}},
		{name: "deploy", run: fix(service.Strategy{}, false)},
		{name: "deploy exclusively", run: fix(service.Strategy{}, true)},
		{name: "deploy a canary", run: fix(canarySteps, false), gradual: true},
		{name: "deploy with a slow start", run: fix(service.Strategy{SlowStart: true}, false), gradual: true},
		{name: "deploy with a surge limit", run: fix(service.Strategy{MaxSurge: "1"}, false), gradual: true},
		{name: "restart", run: func(r *recovery) string { restart(r.cluster); return "" }},
		{name: "scale", run: func(r *recovery) string { r.scale(1); return "" }},
		{name: "delete", run: func(r *recovery) string {
			r.editDesired(func(d *service.Desired) { *d = d.Delete(service.Author{}) })
			return ""
		}},
	}
}

// TestRecovery runs every command in every degraded state. A rollback or fix must get the traffic while the fault
// lasts. Once it is cured, the desired instances must serve, and no other process may be left.
func TestRecovery(t *testing.T) {
	for _, state := range degradedStates() {
		for _, c := range recoveryCommands() {
			for _, handover := range []string{"overlapping", workload.HandoverExclusive} {
				exclusive := handover == workload.HandoverExclusive
				if exclusive && (state.gradual || c.gradual || c.name == "deploy exclusively") {
					continue
				}
				t.Run(state.name+"/"+c.name+"/"+handover, func(t *testing.T) {
					t.Parallel()
					synctest.Test(t, func(t *testing.T) { runRecovery(t, state, c, exclusive) })
				})
			}
		}
	}
}

func runRecovery(t *testing.T, state degradedState, c recoveryCommand, exclusive bool) {
	o := operation{exclusive: exclusive, sleeps: state.sleeps, discovery: true}
	o.unserved = exclusive || !state.lossless || c.name == "delete" || c.name == "deploy exclusively"
	r := &recovery{cluster: newCluster(t, inMemory(t), crashpoints.New(nil), o), exclusive: exclusive}
	defer r.close()
	r.mayStayHeld = state.broken || c.name == "delete"
	r.prepare()
	r.watch(o)
	state.enter(r)
	synctest.Wait()

	release := c.run(r)
	r.sendRequests(-1)
	if c.name == "deploy exclusively" && r.hostLost {
		r.retireHost()
	}
	switch d := r.snapshot().desired; {
	case d == nil || d.Deleted:
		r.must("while degraded", r.converge(recoveryTime+time.Minute, func() string { return r.checkRoutesOnlyTo("") }))
	case release != "" && !(release == "two" && state.broken):
		r.must("while degraded", r.converge(recoveryTime, func() string { return r.checkRoutesOnlyTo(release) }))
		r.must("while degraded", r.checkAnswers())
	case state.broken:
		time.Sleep(10 * time.Second)
		if c.name == "abort" && state.lossless && !exclusive {
			r.must("after the abort", r.converge(recoveryTime, r.checkSettled))
		}
	default:
		r.must("while degraded", r.converge(recoveryTime, r.checkServing))
	}

	r.cure(state)
	r.must("after the cure", r.converge(20*time.Minute, r.checkSettled))
	time.Sleep(time.Minute)
	r.must("a minute later", r.checkSettled())
	r.must("invariant violations", r.violations.String())
}

func (r *recovery) prepare() {
	r.hosts.SetBehaviour(func(host string, a workload.Assignment) hosttest.Behaviour {
		if f := r.fault.Load(); f != nil && len(a.Template.Command) > 0 {
			return cmp.Or((*f)(host, a.Template.Command[0]), hosttest.Behaviour{ReadyAfter: readyAfter})
		}
		return hosttest.Behaviour{ReadyAfter: readyAfter}
	})
	n := 2
	if r.exclusive {
		n = 1
	}
	r.deployFirst(func(d *service.Desired) {
		if d.Instances = n; r.exclusive {
			withExclusiveHandover(d)
		}
	})
	r.deploy("two", service.Strategy{AutoRollback: new(false)}, false) // recovery is left to the command
	r.must("the second deploy", r.converge(2*time.Minute, func() string { return r.checkState(allTrafficTo("two", n, 2)) }))
}

// deploy deploys a release to all traffic, ending any pin that a rollback left.
func (r *recovery) deploy(release string, s service.Strategy, exclusive bool) {
	r.applyCommand(func(d service.Desired, c service.Catalog, revs []service.Revision, _ []saga.Record) (service.Desired, error) {
		e := service.DeployEdit{Template: d.Template, StrategyOverride: s}
		if e.Template.Command = []string{release}; exclusive {
			e.Template.Handover = workload.HandoverExclusive
		}
		next, err := service.Deploy(&d, d.Service, e, c, revs)
		next.Traffic = nil
		return next, err
	})
}

func (r *recovery) scale(n int) {
	r.applyCommand(func(d service.Desired, _ service.Catalog, _ []service.Revision, _ []saga.Record) (service.Desired, error) {
		if n == d.Instances {
			n++
		}
		return d.Scale(n, service.Author{})
	})
}

func (r *recovery) pause() {
	r.applyCommand(func(d service.Desired, _ service.Catalog, _ []service.Revision, _ []saga.Record) (service.Desired, error) {
		return service.Pause(d)
	})
}

func (r *recovery) sleep() {
	r.editDesired(func(d *service.Desired) { d.Instances = 1 })
	allowSleep(r.cluster)
	r.must("going to sleep", r.converge(10*time.Minute, func() string { return r.checkState(asleepAt("two", 2)) }))
}

// breakWhere gives the matching processes behaviour b from their next start.
func (r *recovery) breakWhere(b hosttest.Behaviour, matches func(host, release string) bool) {
	r.fault.Store(new(func(host, release string) (normal hosttest.Behaviour) {
		if matches(host, release) {
			return b
		}
		return normal
	}))
}

func (r *recovery) breakRelease(name string, b hosttest.Behaviour) {
	r.breakWhere(b, func(_, release string) bool { return release == name })
}

func (r *recovery) breakAllBut(good ...string) {
	r.breakWhere(crashes, func(_, release string) bool { return !slices.Contains(good, release) })
}

func (r *recovery) hangAllBut(good ...string) {
	r.breakWhere(neverReady, func(_, release string) bool { return !slices.Contains(good, release) })
}

// breakHost makes every program crash on host a.
func (r *recovery) breakHost() {
	crashLoops := crashes
	crashLoops.EarlyExits = 10
	r.breakWhere(crashLoops, func(host, _ string) bool { return host == "a" })
	for _, i := range r.hosts.Running() {
		if i.Host == "a" {
			r.hosts.Kill(i.ID)
		}
	}
	time.Sleep(time.Minute)
}

func (r *recovery) loseHost(ago time.Duration) {
	r.must("placement", r.checkRunsOn("a"))
	if _, err := r.current.AdmitHost(r.t.Context(), fleet.Host{Name: "a", Zone: "z1"}, r.current.Epoch()); err != nil {
		r.t.Fatal(err)
	}
	r.hosts.PowerOff("a")
	r.hostLost = true
	if time.Sleep(ago); r.exclusive {
		r.retireHost()
	}
}

// retireHost does what an operator must do before an exclusive instance on a lost host can be replaced.
func (r *recovery) retireHost() {
	r.hostLost = false
	r.must("retiring the host", r.converge(time.Minute, func() string {
		if err := r.current.RetireHost(r.t.Context(), "a"); err != nil {
			return err.Error()
		}
		return ""
	}))
}

func (r *recovery) checkRunsOn(host string) string {
	if !slices.ContainsFunc(r.hosts.Running(), func(i fleet.Instance) bool { return i.Host == host }) {
		return "nothing runs on host " + host
	}
	return ""
}

func (r *recovery) forEachInstance(release string, f func(id string)) {
	for _, i := range r.hosts.Running() {
		if r.snapshot().release(i.Revision) == release {
			f(i.ID)
		}
	}
}

// cure ends the state's fault, and aborts release "three" if its deploy is unfinished.
func (r *recovery) cure(state degradedState) {
	r.fault.Store(nil)
	r.storeFull.Store(false)
	if r.hostLost {
		r.hosts.Connect("a")
	}
	f := r.snapshot()
	for _, i := range r.hosts.Running() {
		if i.State != fleet.InstanceLive && i.State != fleet.InstanceDraining && state.broken && f.release(i.Revision) == "two" {
			r.hosts.Kill(i.ID)
		}
	}
	if f.desired != nil && !f.desired.Deleted && f.desired.Template.Command[0] == "three" {
		_ = r.tryCommand(service.Abort) // it may have finished
	}
}

// checkRoutesOnlyTo returns a problem unless the gateways send all requests to live instances of the release. If
// release is "", they must have no route.
func (r *recovery) checkRoutesOnlyTo(release string) string {
	f := r.snapshot()
	for _, g := range []string{"g1", "g2"} {
		route, _ := r.gateways.Gateway(g).Table().Route(name)
		if route.Deleted {
			route.Splits = nil
		}
		wrong := len(route.Splits) == 0 && release != "" || route.Held()
		for _, s := range route.Splits {
			if s.Role().Replaced() { // it has no share, and gets rescued requests only while it is healthy
				continue
			}
			serves := func(i fleet.Instance) bool { return i.Revision == s.Revision && i.State == fleet.InstanceLive }
			wrong = wrong || f.release(s.Revision) != release || !slices.ContainsFunc(r.hosts.Running(), serves)
		}
		if wrong {
			return fmt.Sprintf("gateway %s routes %s, want all to live instances of release %q", g, service.RouteText(route), release)
		}
	}
	return ""
}

// checkServing returns a problem unless gateways answer requests, whatever the release.
func (r *recovery) checkServing() string {
	if r.snapshot().routes.Queueing() {
		return "requests are queued"
	}
	return r.checkAnswers()
}

// checkSettled returns a problem unless exactly the desired instances run, and none predates the last restart.
func (r *recovery) checkSettled() string {
	f := r.snapshot()
	if f.desired == nil || f.desired.Deleted {
		return r.checkState(expected{deleted: true})
	}
	want := allTrafficTo(f.desired.Template.Command[0], f.desired.Instances, len(f.revisions))
	if problem := r.checkState(want); problem != "" {
		return problem
	}
	for _, i := range r.hosts.Running() {
		if i.RestartGeneration < f.desired.RestartGeneration {
			return "the process in " + i.Slot + " was not restarted"
		}
	}
	if len(r.caller.ResponseCounts()) == 0 {
		return "no request was answered"
	}
	return ""
}

// TestRecovery_FromStalledRollback aborts a canary whose baseline does not start. No way out may have to wait
// for the baseline.
func TestRecovery_FromStalledRollback(t *testing.T) {
	const promptly = 20 * time.Second
	baselines := map[string]struct {
		behaviour hosttest.Behaviour
		wait      time.Duration
	}{
		"waiting":   {neverReady, 5 * time.Second},
		"timed out": {neverReady, 3 * time.Minute},
		"crashing":  {hosttest.Behaviour{NeverListens: true, ExitAfter: 100 * time.Millisecond}, 30 * time.Second},
	}
	type command = func(service.Desired, service.Catalog, []service.Revision, []saga.Record) (service.Desired, error)
	route := func(revision string) command {
		return func(d service.Desired, _ service.Catalog, revs []service.Revision, _ []saga.Record) (service.Desired, error) {
			return service.SetTraffic(d, []service.Target{{Revision: revision, Percent: 100}}, nil, revs)
		}
	}
	commands := map[string]func(r *recovery) (release string){
		"promote": func(r *recovery) string {
			r.applyCommand(func(d service.Desired, c service.Catalog, revs []service.Revision, sagas []saga.Record) (service.Desired, error) {
				next, _, err := service.Promote(d, c, revs, sagas, false)
				return next, err
			})
			return "three"
		},
		"traffic": func(r *recovery) string { r.applyCommand(route(workload.RevisionName(name, 3))); return "three" },
		"rollback to an older revision": func(r *recovery) string {
			r.applyCommand(func(d service.Desired, c service.Catalog, revs []service.Revision, _ []saga.Record) (service.Desired, error) {
				choice, err := service.ChooseRollback(d, c, revs, workload.RevisionName(name, 1))
				return service.Rollback(d, c, choice, revs), err
			})
			return "one"
		},
		"deploy without traffic, then traffic": func(r *recovery) string {
			r.applyCommand(func(d service.Desired, c service.Catalog, revs []service.Revision, _ []saga.Record) (service.Desired, error) {
				e := service.DeployEdit{Template: d.Template, NoTraffic: true}
				e.Template.Command = []string{"fix"}
				return service.Deploy(&d, d.Service, e, c, revs)
			})
			r.must("the deploy", r.converge(promptly, func() string {
				if f := r.snapshot(); f.release(f.catalog.Latest) != "fix" {
					return "the fix is not deployed"
				}
				return ""
			}))
			r.applyCommand(route(service.LatestRevision))
			return "fix"
		},
	}
	for _, c := range recoveryCommands() {
		if strings.HasPrefix(c.name, "deploy") {
			commands[c.name] = c.run
		}
	}
	for state, baseline := range baselines {
		for commandName, run := range commands {
			t.Run(state+"/"+commandName, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					o := operation{discovery: true, unserved: true}
					r := &recovery{cluster: newCluster(t, inMemory(t), crashpoints.New(nil), o)}
					defer r.close()
					r.mayStayHeld = true
					r.prepare()
					r.watch(o)
					r.deploy("three", service.Strategy{Canary: []int{50}, StepDuration: time.Hour}, false)
					time.Sleep(15 * time.Second)
					r.breakRelease("two", baseline.behaviour)
					r.forEachInstance("two", r.hosts.Kill)
					synctest.Wait()
					r.applyCommand(service.Abort)
					time.Sleep(baseline.wait)

					release, limit := run(r), promptly
					// A surge limit does not allow three revisions at once, so the rollback must fail first.
					if commandName == "deploy exclusively" || commandName == "deploy with a surge limit" && state == "waiting" {
						limit = recoveryTime
					}
					r.sendRequests(-1)
					r.must("while degraded", r.converge(limit, func() string { return r.checkRoutesOnlyTo(release) }))
					r.must("while degraded", r.checkAnswers())
					r.fault.Store(nil)
					r.must("after the cure", r.converge(20*time.Minute, r.checkSettled))
					time.Sleep(time.Minute)
					r.must("a minute later", r.checkRoutesOnlyTo(release))
					r.must("invariant violations", r.violations.String())
				})
			})
		}
	}
}
