package scenario

import (
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/testutil/clustertest"
)

// hangTimeout ends a wait that would otherwise never return.
const hangTimeout = 3 * time.Minute

// comparisonTimeout is how long an undecided comparison with the baseline may last. See docs/reference/rollouts.md.
const comparisonTimeout = 10 * time.Minute

// Config configures a run.
type Config struct {
	// Binary is the fairlead binary, and App the program in app.
	Binary, App string
	// Dir is an empty directory with a short path. It receives the logs.
	Dir  string
	Plan Plan
	// Duration is the time after which no further round starts. Zero runs the whole plan.
	Duration time.Duration
	// Log receives every step, command, process and change of status, and Progress a line for each round.
	Log, Progress io.Writer
}

// Report is the result of a run.
type Report struct {
	// Rounds is the number of rounds that were started. Only the last can have violations.
	Rounds     int
	Violations []Violation
	// Requests counts all requests, and Strict those that no guarantee would have allowed to fail.
	Requests, Strict int
	// Failures counts the requests that failed, by the reason why that was allowed.
	Failures map[string]int
	Paging   Paging
}

// count adds the responses of a round to the report, and logs its failures.
func (w *world) count(report *Report) {
	failed := map[string][]response{}
	for _, r := range w.responses {
		excuse := r.excuse
		if report.Requests++; excuse == "" {
			excuse = "other"
			report.Strict++
		}
		if r.failure != "" {
			report.Failures[excuse]++
			failed[r.service+", "+excuse] = append(failed[r.service+", "+excuse], r)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(failed)) {
		w.logf("failures of %s: %s", key, summarize(failed[key]))
	}
}

// Run runs a plan until a round breaks a rule. It must be called as root in a netns.Sandbox, whose end
// removes what it started. If the tester itself fails, it prints the reason and exits the process.
func Run(cfg Config) (report Report) {
	w := &world{
		Config: cfg, started: time.Now(), roles: map[string]*clustertest.Process{}, services: map[string]*service{},
		modes: map[*process]func(string){}, busy: map[string]bool{},
	}
	w.mu.Lock() // never released, so that nothing changes after the run
	w.prepareSandbox()
	w.acceptProcesses()
	w.startRegion()
	defer w.cleanUp()
	defer w.cluster.Close()
	w.alertAPI = fairleadv1connect.NewAlertAPIServiceClient(w.cluster.API())
	go w.watchForStalls()
	w.createServices()
	w.startPager()

	report.Failures = map[string]int{}
	end := w.now() + cfg.Duration
	for _, round := range cfg.Plan {
		if len(w.violations) > 0 || cfg.Duration > 0 && w.now() > end {
			break
		}
		report.Rounds++
		w.logf("round %d", report.Rounds)
		w.runRound(round)
		fmt.Fprintf(cfg.Progress, "round %d: %d steps and %d requests in %s\n",
			report.Rounds, len(round), len(w.responses), (w.now() - w.roundStart).Round(time.Second))
		for _, s := range round {
			w.pager.addStep(s, span{w.roundStart, w.now()})
		}
		w.pager.addResponses(w.responses)
		if w.count(&report); len(w.violations) == 0 {
			w.responses = nil
		}
	}
	report.Paging = w.pager.measure()
	if report.Violations = w.violations; len(w.violations) > 0 {
		w.saveEvidence()
	}
	return report
}

// watchForStalls records when the machine is too busy to run the tester, and so presumably the region.
func (w *world) watchForStalls() {
	const interval, limit = 100 * time.Millisecond, 2 * time.Second
	for {
		start := w.now()
		time.Sleep(interval)
		s := span{start, w.now()}
		if w.lateness.Add(int64(s.to - s.from - interval)); s.to-s.from > limit {
			w.mu.Lock()
			w.logf("the machine stalled for %s", clock(s.to-s.from))
			w.conditions = append(w.conditions, &condition{s, down, machine}, &condition{s, stale, control})
			w.mu.Unlock()
		}
	}
}

// createServices creates the services, and waits until every client can use them.
func (w *world) createServices() {
	var created sync.WaitGroup
	for _, name := range w.Plan.services() {
		c := call{world: w, service: &service{name: name}}
		w.services[name] = c.service
		w.routings = append(w.routings, &routing{span: span{0, forever}, service: name})
		w.background(new(sync.WaitGroup), func() { w.observe(c.service) })
		if kindOf(name) == pods {
			w.background(&created, c.createPods)
		} else {
			w.background(&created, c.create)
		}
	}
	w.unlocked(created.Wait)
	w.startClients()
	for _, s := range w.services {
		for _, c := range w.clients {
			if c.calls(s.name) {
				go w.generateLoad(c, s)
			}
		}
	}
	w.settle()
	w.responses = nil
}

func (w *world) runRound(round Round) {
	restore := func() {}
	if slices.ContainsFunc(round, func(s Step) bool { return s.Action == "restore" }) {
		restore = w.backUp()
		w.busy["application"] = true // its workloads might be newer than the backup, and rightly be reported as orphans
	}
	w.roundStart = w.now()
	var steps sync.WaitGroup
	previous := map[string]chan struct{}{} // closed when the target's previous operation has ended
	for _, s := range round {
		var turn, done chan struct{}
		if s.Length == 0 {
			turn, done = previous[s.Target], make(chan struct{})
			previous[s.Target] = done
		}
		w.background(&steps, func() {
			if w.sleep(w.roundStart + s.At - w.now()); turn != nil {
				w.unlocked(func() { <-turn })
			}
			if w.runStep(s); done != nil {
				close(done)
			}
		})
	}
	w.unlocked(steps.Wait)
	restore()
	w.settle()
	for _, name := range w.Plan.services() {
		w.violations = append(w.violations, w.judge(name)...)
	}
	for _, name := range slices.Sorted(maps.Keys(w.roles)) {
		for _, crash := range clustertest.FindCrashes(w.roles[name].Log) {
			w.violate(RuleNoCrashes, region, "%s", crash)
		}
	}
}

func (w *world) runStep(s Step) {
	a, _ := findAction(s)
	c := call{w, w.services[s.Target], s}
	w.logf("STEP %s", s)
	if a.run(c); s.Length > 0 {
		w.logf("REPAIRED %s", s)
	} else if c.service != nil {
		c.lastCommand = w.now()
	}
}

// afterRound adds a follow-up.
func (w *world) afterRound(f func() (problem string)) { w.followUps = append(w.followUps, f) }

// settle waits until the region is in the state that the user asked for.
func (w *world) settle() {
	var problems []Violation
	w.sleep(sampleTime)
	start := w.now()
	for deadline, logged := start+hangTimeout, start; ; w.sleep(time.Second) {
		for _, s := range w.services {
			if s.rolloutIs("Confirming") && w.now() < start+comparisonTimeout {
				deadline = w.now() + hangTimeout
			}
		}
		if problems = w.findProblems(); len(problems) == 0 || w.now() > deadline {
			break
		}
		if w.now() > logged+15*time.Second {
			logged = w.now()
			w.logf("waiting: %v", problems)
		}
	}
	for _, s := range w.services {
		if (inspection{w, s}).checkNoReturn(); len(problems) == 0 {
			inspection{w, s}.commit()
		}
	}
	w.violations = append(w.violations, problems...)
}

func (w *world) findProblems() (problems []Violation) {
	w.repairHosts()
	w.followUps = slices.DeleteFunc(w.followUps, func(f func() string) bool {
		problem := f()
		if problem != "" {
			problems = append(problems, Violation{RuleCommands, region, problem})
		}
		return problem == ""
	})
	for _, s := range w.services {
		if s.mayPause && s.status.GetRollout().GetReasonCode() == "AwaitingPromotion" {
			w.try("promote", s.name, "--no-wait")
			s.status = nil
		}
	}
	for _, name := range w.Plan.services() {
		if v := (inspection{w, w.services[name]}).unsettled(); v != nil {
			problems = append(problems, *v)
		}
	}
	if err := w.leakedPod(); err != nil {
		problems = append(problems, Violation{RuleProgress, region, err.Error()})
	}
	for _, name := range slices.Sorted(maps.Keys(w.roles)) {
		if p := w.roles[name]; p.PID() == 0 {
			problems = append(problems, Violation{RuleNoCrashes, region, name + " has exited:\n" + p.LogTail(30)})
		}
	}
	return problems
}

var runName = regexp.MustCompile(`batch-\w+`)

// saveEvidence writes the last round's responses, and what Fairlead says about each service that failed.
func (w *world) saveEvidence() {
	for _, v := range w.violations {
		var text []byte
		for _, args := range [][]string{{"status"}, {"explain"}, {"instances"}, {"events", "--limit", "200"}, {"discovery", "history"}} {
			if v.Target != region {
				text = fmt.Appendf(text, "$ fairlead %s\n%s\n", args[0], w.try(append(args, v.Target)...).output)
			}
		}
		for _, r := range w.responses {
			if r.service == v.Target {
				text = fmt.Appendln(text, r)
			}
		}
		w.check(os.WriteFile(w.path(v.Target+".txt"), text, 0o644))
	}
}
