package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/testutil/clustertest"
	"github.com/fairlead-platform/fairlead/internal/testutil/regionsim"
)

// The load on the reference region. Smaller regions get a proportional number of changes.
const (
	referenceInstances = regionsim.ReferenceInstances
	steadyChanges      = 2_500 // per minute
	burstChanges       = 40_000
	simulatedRelays    = 9
	deployInterval     = 30 * time.Second
	regionSeed         = 1
)

// regionSize selects a region's size. A divisor above 1 moves subscribers from the real relay to the
// simulated ones, for a machine that cannot hold all their connections.
type regionSize struct{ instances, divisor int }

func (s regionSize) String() string {
	if s.divisor == 1 {
		return strconv.Itoa(s.instances)
	}
	return fmt.Sprintf("%d/%d", s.instances, s.divisor)
}

var regionSteps = flag.String("steps", "", "region: a `pattern` that selects the measurements after steady state")

func sizesFlag(sizes *[]regionSize) {
	*sizes = []regionSize{{600, 1}, {6000, 1}, {referenceInstances, 1}}
	help := "region: comma-separated `list` of instance counts (default 600,6000,60000). N/10 has a tenth of the real clients. The last is compared with the targets"
	flag.Func("sizes", help, func(list string) error {
		*sizes = nil
		for text := range strings.SplitSeq(list, ",") {
			count, divisor, _ := strings.Cut(text, "/")
			var s regionSize
			s.instances, _ = strconv.Atoi(count)
			s.divisor, _ = strconv.Atoi(cmp.Or(divisor, "1"))
			if s.instances < 600 || s.divisor < 1 || s.divisor > 100 {
				return fmt.Errorf("%q must be a number of at least 600, optionally followed by /2 to /100", text)
			}
			*sizes = append(*sizes, s)
		}
		return nil
	})
}

// regionResult holds the measurements of one region. A phase that failed leaves its fields unset.
type regionResult struct {
	spec                        regionSize
	size                        regionsim.Size
	setup                       time.Duration
	oneRelay, steady            regionPhase
	moreClients                 regionPhase // like oneRelay, with twice its clients
	timings                     []timedAction
	closedPorts, greyFailures   regionPhase
	burst, contended, storeHung regionPhase
	rates                       []regionPhase
	status, deploy              time.Duration // of a small service; the deploy excludes the time to become ready
	console                     consoleResult
	failover                    time.Duration
	failoverPeak                int64 // resident KiB of the new leader
	failure                     error // of the phase that ended the run early
	violations                  map[regionsim.ViolationKind]regionsim.Violation
}

// regionPhase is a period of churn, and the propagation of its changes.
type regionPhase struct {
	regionWindow
	regionsim.Propagation
	changesPerMinute int // offered
}

// regionRun is a cluster under simulated load.
type regionRun struct {
	*bench
	cluster *clustertest.Cluster
	sim     *regionsim.Region
	result  regionResult
	started time.Time
}

func benchRegion(ctx context.Context, b *bench) (*section, error) {
	defer collectInBackground(ctx)()
	var results []*regionResult
	for i, spec := range append([]regionSize{{0, 1}}, b.regionSizes...) {
		phases := []regionStep{(*regionRun).measureSmallService}
		if spec.instances > 0 {
			phases = []regionStep{(*regionRun).measureSteadyState}
		}
		for _, step := range laterSteps {
			applies := i == len(b.regionSizes) || step.atEverySize && spec.instances > 0
			if selected, _ := regexp.MatchString(*regionSteps, step.name); selected && applies {
				phases = append(phases, step.run)
			}
		}
		result, err := b.runRegion(ctx, spec, phases...)
		if err != nil {
			return nil, fmt.Errorf("%s instances: %w", spec, err)
		}
		results = append(results, result)
		debug.FreeOSMemory()
	}
	s := reportRegions(results[0], results[1:])
	s.flags = "-sizes " + strings.ReplaceAll(strings.Trim(fmt.Sprint(b.regionSizes), "[]"), " ", ",")
	return s, nil
}

// collectInBackground replaces the garbage collector's pacing, which makes goroutines that allocate help it. That would
// stall the simulated clients for seconds.
func collectInBackground(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	percent := debug.SetGCPercent(-1)
	go func() {
		heap := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/objects:bytes"}}
		for sleep(ctx, 250*time.Millisecond) == nil {
			if metrics.Read(heap); heap[1].Value.Uint64() > 3*heap[0].Value.Uint64()+256<<20 {
				runtime.GC()
			}
		}
	}()
	return func() {
		cancel()
		debug.SetGCPercent(percent)
	}
}

// regionStep takes one measurement of a running region.
type regionStep func(*regionRun, context.Context) error

// laterSteps follow the steady state. Most apply only to the largest region.
var laterSteps = []struct {
	name        string
	run         regionStep
	atEverySize bool
}{
	{name: "commands", run: (*regionRun).measureCommands, atEverySize: true},
	{name: "console", run: (*regionRun).measureConsole},
	{name: "failover", run: (*regionRun).measureFailover},
	{name: "restarts", run: (*regionRun).measureRestarts, atEverySize: true},
	{name: "small-service", run: (*regionRun).measureSmallService},
	{name: "faults", run: (*regionRun).measureFaults},
	{name: "contention", run: (*regionRun).measureContention},
	{name: "hung-store", run: (*regionRun).measureHungStore},
	{name: "rates", run: (*regionRun).measureRates},
	{name: "burst", run: (*regionRun).measureBurst}, // last, because it leaves a zone evacuated
}

// runRegion starts a region of one size and measures it.
func (b *bench) runRegion(ctx context.Context, spec regionSize, phases ...regionStep) (*regionResult, error) {
	program, err := b.buildFairlead(ctx)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(b.dir, "r")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	r := &regionRun{bench: b, result: regionResult{spec: spec, size: regionsim.SizeFor(spec.instances)}, started: time.Now()}
	if size := &r.result.size; size.Subscribers > 0 {
		size.SimulatedRelays, size.ClientsPerRelay = simulatedRelays, (10*size.Subscribers-size.Subscribers/spec.divisor)/simulatedRelays
		size.Subscribers /= spec.divisor
	}
	r.logf("starting a region of %s", r.result.size)
	// The default floor would spread the subscribers' first connections over two minutes.
	if r.cluster, err = clustertest.Start(ctx, clustertest.Config{Binary: program, Dir: dir, ControlFlags: []string{"--reconnect-floor=6000"}}); err != nil {
		return nil, err
	}
	defer r.cluster.Close()
	defer r.saveLogs()
	setup, cancel := context.WithTimeout(ctx, 20*time.Minute)
	defer cancel()
	if r.sim, err = regionsim.Start(setup, r.cluster, regionsim.Config{Size: r.result.size, Dir: filepath.Join(dir, "keys"), Seed: regionSeed, Logf: r.logf}); err != nil {
		return nil, err
	}
	defer r.sim.Close()
	r.result.setup = time.Since(r.started)
	for i, phase := range phases {
		limited, cancel := context.WithTimeout(ctx, 12*time.Minute)
		err := phase(r, limited)
		cancel()
		if err != nil && (i == 0 || ctx.Err() != nil) {
			return nil, fmt.Errorf("%w; streams: %v", err, r.sim.LastErrors())
		}
		if err != nil { // report the earlier phases
			r.result.failure = err
			r.logf("%v", err)
			break
		}
	}
	r.result.violations = r.sim.Violations()
	r.logf("violations: %v; streams: %v", r.result.violations, r.sim.LastErrors())
	return &r.result, nil
}

func (r *regionRun) logf(format string, args ...any) {
	fmt.Printf("%5.0fs  %s\n", time.Since(r.started).Seconds(), fmt.Sprintf(format, args...))
}

// period returns d, or a third of it with -quick.
func (r *regionRun) period(d time.Duration) time.Duration {
	if r.quick {
		return d / 3
	}
	return d
}

// scale reduces a number of changes for a region that is smaller than the reference one.
func (r *regionRun) scale(changes int) int {
	return changes * min(r.result.size.Instances, referenceInstances) / referenceInstances
}

// setLoad starts deploys, and the given number of changes per minute in a region of the reference size.
func (r *regionRun) setLoad(changes int) {
	r.sim.SetChurn(r.scale(changes))
	r.sim.SetDeployInterval(deployInterval)
}

func (r *regionRun) measureSteadyState(ctx context.Context) (err error) {
	r.setLoad(steadyChanges)
	if err := sleep(ctx, r.period(45*time.Second)); err != nil { // warm up
		return err
	}
	if r.result.oneRelay, err = r.measureChurn(ctx, "one-relay", steadyChanges, r.period(time.Minute)); err != nil {
		return err
	}
	if err := r.measureMoreClients(ctx); err != nil {
		return err
	}
	if err := errors.Join(r.sim.ConnectRelays(ctx, r.cluster), sleep(ctx, 10*time.Second)); err != nil {
		return err
	}
	r.result.steady, err = r.measureChurn(ctx, "steady", steadyChanges, r.period(2*time.Minute))
	return err
}

// measureMoreClients doubles the real relay's clients for a while, to tell their cost from its fixed costs.
func (r *regionRun) measureMoreClients(ctx context.Context) (err error) {
	var bystanders sync.WaitGroup
	defer bystanders.Wait()
	connected, disconnect := context.WithCancel(ctx)
	defer disconnect()
	if err := r.sim.AddBystanders(connected, r.cluster, &bystanders); err != nil {
		return err
	}
	r.result.moreClients, err = r.measureChurn(ctx, "more-clients", steadyChanges, r.period(time.Minute))
	return err
}

// measureFaults times the withdrawal of instances that fail without exiting, one in each service.
func (r *regionRun) measureFaults(ctx context.Context) error {
	for fault, p := range map[regionsim.Fault]*regionPhase{regionsim.ClosedPort: &r.result.closedPorts, regionsim.GreyFailure: &r.result.greyFailures} {
		r.settle(ctx)
		_, restart := r.sim.FailOneOfEachService(fault, 20*time.Millisecond)
		p.Propagation = r.settle(ctx)
		restart()
		r.logf("fault %d: %s", fault, formatQuantiles(p.WithdrawalsTo99))
	}
	return ctx.Err()
}

// measureContention measures a burst while two other processes use all the CPU time that they can get.
func (r *regionRun) measureContention(ctx context.Context) (err error) {
	loops, stop := context.WithCancel(ctx)
	defer stop()
	for range 2 {
		go func() { _ = exec.CommandContext(loops, "sh", "-c", "while :; do :; done").Run() }() // it is killed
	}
	r.result.contended, err = r.measureChurn(ctx, "contention", burstChanges, r.period(time.Minute))
	return err
}

// measureHungStore measures a burst during which PostgreSQL's processes are stopped.
func (r *regionRun) measureHungStore(ctx context.Context) (err error) {
	pids, d := r.cluster.PostgresPIDs(), r.period(time.Minute)
	signal := func(s syscall.Signal) {
		for _, pid := range pids {
			_ = syscall.Kill(pid, s) // it may have exited
		}
	}
	r.settle(ctx)
	defer signal(syscall.SIGCONT)
	defer time.AfterFunc(2*time.Second, func() { signal(syscall.SIGSTOP) }).Stop()
	defer time.AfterFunc(d-time.Second, func() { signal(syscall.SIGCONT) }).Stop()
	r.result.storeHung, err = r.measureChurn(ctx, "hung-store", burstChanges, d)
	return err
}

// measureRates raises the rate of changes until exits take too long to reach the subscribers.
func (r *regionRun) measureRates(ctx context.Context) error {
	for _, perSecond := range []int{1500, 3000, 4500, 6000} {
		p, err := r.measureChurn(ctx, fmt.Sprint("rate-", perSecond), 60*perSecond, r.period(time.Minute))
		if err != nil {
			return err
		}
		if r.result.rates = append(r.result.rates, p); !p.keptUp() {
			break
		}
	}
	return nil
}

// keptUp reports whether 99% of the exits reached 99% of the subscribers within the withdrawal budget.
func (p regionPhase) keptUp() bool { return p.WithdrawalsTo99.Within(withdrawalBudget) >= 0.99 }

const withdrawalBudget = 5 * time.Second

// measureBurst measures five minutes of a burst, and evacuates a zone after the first.
func (r *regionRun) measureBurst(ctx context.Context) (err error) {
	evacuated := make(chan error, 1)
	time.AfterFunc(r.period(time.Minute), func() { evacuated <- r.sim.EvacuateZone(ctx, r.cluster, regionsim.Zones[0]) })
	r.result.burst, err = r.measureChurn(ctx, "burst", burstChanges, r.period(5*time.Minute))
	return errors.Join(err, <-evacuated)
}

// measureChurn measures a period with the given number of changes per minute.
func (r *regionRun) measureChurn(ctx context.Context, name string, changes int, d time.Duration) (p regionPhase, err error) {
	r.settle(ctx)
	if p.regionWindow, err = r.measureWindow(ctx, name, changes, d); err != nil {
		return p, err
	}
	p.Propagation, p.changesPerMinute = r.settle(ctx), r.scale(changes)
	r.logf("%s: %d exits reached 99%% of subscribers in %s (median), %s (p99); withdrawals within 5 s: %.3f%%; additions within 30 s: %.3f%%",
		name, p.WithdrawalsTo99.Count, p.WithdrawalsTo99.Quantile(0.5), p.WithdrawalsTo99.Quantile(0.99),
		100*p.Withdrawals.Within(5*time.Second), 100*p.Additions.Within(30*time.Second))
	return p, ctx.Err()
}

// settle stops the churn, and waits two minutes at most for its changes to arrive. Later ones count as late.
func (r *regionRun) settle(ctx context.Context) regionsim.Propagation {
	r.sim.SetChurn(0)
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	if err := r.sim.AwaitPropagated(ctx, true); err != nil {
		r.logf("%v", err)
	}
	return r.sim.TakePropagation()
}

// measureSmallService times deploys and status requests of a service with three instances.
func (r *regionRun) measureSmallService(ctx context.Context) error {
	const name = "small"
	r.setLoad(steadyChanges)
	var deploys, requests []time.Duration
	for i := range 1 + r.runs {
		start := time.Now()
		if err := r.sim.Deploy(ctx, name, 3); err != nil {
			return err
		}
		if i > 0 { // the first creates the service
			deploys = append(deploys, time.Since(start)-regionsim.StartupTime-minReady)
		}
		for range 10 {
			if err := sleep(ctx, 100*time.Millisecond); err != nil {
				return err
			}
			start := time.Now()
			if _, err := r.sim.Services.GetStatus(ctx, &pb.GetStatusRequest{Service: name}); err != nil {
				return err
			}
			requests = append(requests, time.Since(start))
		}
	}
	r.result.status, r.result.deploy = median(requests), median(deploys)
	r.logf("small service: status in %s, deploy in %s beyond readiness", r.result.status, r.result.deploy)
	return nil
}

// measureFailover kills the leader, crashes one instance of every service, and waits until all
// subscribers have withdrawn all of them.
func (r *regionRun) measureFailover(ctx context.Context) error {
	r.settle(ctx)
	leader, err := r.cluster.Leader(ctx)
	if err != nil {
		return err
	}
	successor := r.servers(leader)["standby"]
	finishProfile := r.profile(ctx, "election", map[string]*clustertest.Process{"leader": successor}, 40*time.Second)
	start := time.Now()
	leader.Kill()
	crashed, restart := r.sim.FailOneOfEachService(regionsim.Exit, 0)
	if restart(); crashed == 0 {
		return errors.New("no instance could be crashed")
	}
	if err := r.sim.AwaitPropagated(ctx, false); err != nil {
		return err
	}
	r.result.failover = time.Since(start)
	r.logf("leader killed: fresh views after %s", r.result.failover.Round(100*time.Millisecond))
	finishProfile()
	if err := leader.Start(ctx); err != nil {
		return err
	}
	w, err := r.measureWindow(ctx, "failover", steadyChanges, r.period(45*time.Second)) // false withdrawals could come late
	r.result.failoverPeak = w.processes["leader"].peakKiB
	return err
}

// saveLogs copies the processes' logs to the profile directory, if there is one.
func (r *regionRun) saveLogs() {
	for _, p := range r.cluster.Processes() {
		if log, err := os.ReadFile(p.Log); err == nil {
			r.saveFile(p.Name+".log", log)
		}
	}
}

func (r *regionRun) saveFile(name string, content []byte) {
	if r.profileDir == "" {
		return
	}
	if err := os.WriteFile(filepath.Join(r.profileDir, fmt.Sprintf("%d-%d-%s", r.result.size.Instances, r.result.size.Subscribers, name)), content, 0o644); err != nil {
		r.logf("%v", err)
	}
}
