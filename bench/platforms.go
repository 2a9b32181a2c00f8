package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
)

const (
	platformInstances = 4
	platformRate      = 100 // requests a second
	platformTimeout   = 5 * time.Second
	platformSlow      = time.Second
	platformIdle      = 20 * time.Second
	checkInterval     = 2 * time.Second // as configured in peers/platforms

	appName = "webapp" // of the workload's processes
)

// incident is something that happens to a service under load.
type incident struct {
	name    string
	window  time.Duration // how long requests are counted
	cause   func(*platform, context.Context) error
	figures []incidentFigure
}

// incidentFigure is a result of which less is better. A time is infinite if the window ended first.
type incidentFigure struct {
	name, format string
	value        func(*observation) float64
}

var (
	failedCount       = incidentFigure{"failed", "%.0f", (*observation).failed}
	failedOrSlowCount = incidentFigure{"failed or slow", "%.0f", (*observation).failedOrSlow}
	instanceCount     = incidentFigure{"instances running at the end", "%.0f", func(o *observation) float64 { return float64(o.instances) }}

	commandTime = incidentFigure{"the command returns after", "%.1f s", func(o *observation) float64 { return o.causeTook.Seconds() }}
	switchTime  = incidentFigure{"the old release last responds after", "%.1f s", func(o *observation) float64 {
		return o.last(func(r appResponse) bool { return !r.failed && r.started.Before(o.start) })
	}}
	replacementTime = incidentFigure{"a replacement responds after", "%.1f s", func(o *observation) float64 {
		if i := slices.IndexFunc(o.responses, func(r appResponse) bool { return r.started.After(o.start) }); i >= 0 {
			return (o.responses[i].due + o.responses[i].latency).Seconds()
		}
		return math.Inf(1)
	}}
)

// repeatedIncidents happen in this order in each round. outageIncidents follow once, as the control plane stays down.
var (
	repeatedIncidents = []incident{
		{"deploy", 15 * time.Second, (*platform).deployGood, []incidentFigure{commandTime, switchTime, instanceCount}},
		{"an instance hangs", 25 * time.Second, signalInstance(syscall.SIGSTOP), []incidentFigure{replacementTime}},
		{"a release never passes its check", 20 * time.Second, deployFaulty("unready"), nil},
	}
	outageIncidents = []incident{
		{"the control plane is killed", 15 * time.Second, (*platform).killControlPlane, nil},
		{"an instance dies during that outage", 15 * time.Second, signalInstance(syscall.SIGKILL), []incidentFigure{replacementTime}},
		{"an instance hangs during that outage", 25 * time.Second, signalInstance(syscall.SIGSTOP), []incidentFigure{replacementTime}},
	}
)

// appRelease is a version of the workload, and the input of the templates in peers/platforms.
type appRelease struct {
	Program  string // a path or an image
	Platform string // tells the instances of different platforms apart
	Number   int
	Fault    string // see command webapp
}

// platformDriver operates one of the systems under comparison.
type platformDriver interface {
	// deploy returns when the system's own command reports the result.
	deploy(context.Context, appRelease) error
	killControlPlane()
}

// platform is a running system and its measurements.
type platform struct {
	driver                 platformDriver
	name, address, program string

	good         appRelease // the latest release without a fault
	releases     int
	pids         []int // of its daemons
	memory       platformMemory
	observations map[string][]*observation // by incident
}

// benchPlatforms puts the same service through the same incidents on three platforms.
func benchPlatforms(ctx context.Context, b *bench) (*section, error) {
	return b.inNamespace(ctx, "platforms", func(k *kubeCluster) (*section, error) {
		app, err := b.build(ctx, ".", "./webapp", "-tags=netgo")
		if err != nil {
			return nil, err
		}
		// This comes first, because processes of one executable would share their pages.
		up, err := b.measureUp(ctx, app)
		if err != nil {
			return nil, err
		}
		var all []*platform
		for _, start := range []platformStarter{b.startFairleadPlatform, b.startNomadPlatform, b.startKubernetesPlatform} {
			p, err := startPlatform(ctx, k, app, start)
			if err != nil {
				return nil, err
			}
			all = append(all, p)
		}
		if err := measureIdleMemory(ctx, all...); err != nil {
			return nil, err
		}
		rounds, errs := min(b.runs, 3), make([]error, len(all))
		var running sync.WaitGroup
		for i, p := range all {
			running.Go(func() {
				sleep(ctx, time.Duration(i)*7*time.Second) // so that their deploys do not compete for the CPUs
				if err := p.runIncidents(ctx, rounds); err != nil {
					errs[i] = fmt.Errorf("%s: %w", p.name, err)
				}
			})
		}
		running.Wait()
		if err := errors.Join(errs...); err != nil {
			return nil, err
		}
		return platformsSection(ctx, all, up, rounds)
	})
}

// platformStarter starts a platform for the workload's executable. Its processes are stopped with k.
type platformStarter func(ctx context.Context, k *kubeCluster, app string) (*platform, error)

// startPlatform starts a platform, notes which processes that created, and deploys the first release.
func startPlatform(ctx context.Context, k *kubeCluster, app string, start platformStarter) (*platform, error) {
	before, err := readProcessTable()
	if err != nil {
		return nil, err
	}
	p, err := start(ctx, k, app)
	if err != nil {
		return nil, err
	}
	after, err := readProcessTable()
	if err != nil {
		return nil, err
	}
	p.observations = map[string][]*observation{}
	self := os.Getpid()
	p.pids = slices.DeleteFunc(after.children[self], func(pid int) bool { return slices.Contains(before.children[self], pid) })
	if err := p.deployGood(ctx); err != nil {
		return nil, fmt.Errorf("%s: %w", p.name, err)
	}
	return p, p.awaitHealthy(ctx)
}

func (p *platform) nextRelease(fault string) appRelease {
	p.releases++
	return appRelease{p.program, strings.Fields(p.name)[0], p.releases, fault}
}

func (p *platform) deployGood(ctx context.Context) error {
	p.good = p.nextRelease("none")
	return p.driver.deploy(ctx, p.good)
}

func (p *platform) killControlPlane(context.Context) error {
	p.driver.killControlPlane()
	return nil
}

// deployFaulty deploys a bad release. The command may fail, but the release must have run.
func deployFaulty(fault string) func(*platform, context.Context) error {
	return func(p *platform, ctx context.Context) error {
		release, result := p.nextRelease(fault), make(chan error, 1)
		go func() { result <- p.driver.deploy(ctx, release) }()
		for len(release.processes()) == 0 {
			select {
			case err := <-result:
				return errors.Join(errors.New("the bad release never ran"), err)
			case <-time.After(time.Second):
			}
		}
		<-result
		return nil
	}
}

// signalInstance signals the oldest instance. That has never been restarted, so no backoff applies to it.
func signalInstance(signal syscall.Signal) func(*platform, context.Context) error {
	return func(p *platform, _ context.Context) error {
		instances := p.good.processes()
		if len(instances) != platformInstances {
			return fmt.Errorf("%d instances are running, want %d", len(instances), platformInstances)
		}
		oldest := slices.MinFunc(instances, func(a, b procfs.ProcStat) int { return cmp.Compare(a.Starttime, b.Starttime) })
		return syscall.Kill(oldest.PID, signal)
	}
}

func (r appRelease) processes() []procfs.ProcStat {
	return findInstances("PLATFORM="+r.Platform, fmt.Sprint("RELEASE=", r.Number))
}

// findInstances returns the workload's processes, among the benchmark's descendants, that have all the variables.
func findInstances(variables ...string) (found []procfs.ProcStat) {
	t, err := readProcessTable()
	if err != nil {
		return nil
	}
	for _, pid := range t.tree(os.Getpid()) {
		p, err := procfs.NewProc(pid)
		if err != nil || t.byPID[pid].name != appName {
			continue
		}
		env, _ := p.Environ() // empty if it has exited
		stat, err := p.Stat()
		if err == nil && !slices.ContainsFunc(variables, func(v string) bool { return !slices.Contains(env, v) }) {
			found = append(found, stat)
		}
	}
	return found
}

func (p *platform) runIncidents(ctx context.Context, rounds int) error {
	for range rounds {
		for _, in := range repeatedIncidents {
			if err := p.observe(ctx, in); err != nil {
				return err
			}
			// An operator undoes a bad release, whether or not the platform already has.
			if p.good.Number != p.releases {
				if err := errors.Join(p.deployGood(ctx), p.awaitHealthy(ctx)); err != nil {
					return fmt.Errorf("cannot recover after %q: %w", in.name, err)
				}
			}
		}
	}
	for _, in := range outageIncidents {
		if err := p.observe(ctx, in); err != nil {
			return err
		}
	}
	return nil
}

// awaitHealthy waits until all instances of the good release respond, and nothing else does.
func (p *platform) awaitHealthy(ctx context.Context) error {
	instances := map[time.Time]bool{}
	for streak, deadline := 0, time.Now().Add(time.Minute); streak < 50 || len(instances) < platformInstances; streak++ {
		if r := p.get(ctx); r.failed || r.release != p.good.Number {
			streak = 0
		} else {
			instances[r.started] = true
		}
		if err := sleep(ctx, 10*time.Millisecond); err != nil || time.Now().After(deadline) {
			return errors.Join(fmt.Errorf("%s does not serve release %d from all instances", p.name, p.good.Number), err)
		}
	}
	return nil
}

// observation is what clients received during one incident.
type observation struct {
	start             time.Time
	window, causeTook time.Duration
	responses         []appResponse // in the order of sending
	instances         int           // of any release, at the end
}

type appResponse struct {
	due, latency time.Duration
	failed       bool
	release      int
	started      time.Time // of the instance
}

// observe causes an incident, and sends requests at a fixed rate until its window ends.
func (p *platform) observe(ctx context.Context, in incident) (err error) {
	sleep(ctx, rand.N(checkInterval)) // an incident begins anywhere between two checks
	o := &observation{start: time.Now(), window: in.window, responses: make([]appResponse, int(in.window.Seconds())*platformRate)}
	var running sync.WaitGroup
	running.Go(func() {
		err = in.cause(p, ctx)
		o.causeTook = time.Since(o.start)
	})
	for i := range o.responses {
		due := time.Duration(i) * time.Second / platformRate
		sleep(ctx, time.Until(o.start.Add(due)))
		running.Go(func() {
			r := p.get(ctx)
			r.due, r.latency = due, time.Since(o.start)-due
			o.responses[i] = r
		})
	}
	running.Wait()
	o.instances = len(findInstances("PLATFORM=" + p.good.Platform))
	if err = errors.Join(err, ctx.Err()); err != nil {
		return fmt.Errorf("%s: %w", in.name, err)
	}
	p.observations[in.name] = append(p.observations[in.name], o)
	fmt.Fprintf(os.Stderr, "%s: %s: %.0f failed, %.0f failed or slow\n", p.name, in.name, o.failed(), o.failedOrSlow())
	return nil
}

// get uses a new connection, so that the HTTP client never retries and kube-proxy balances every request.
func (p *platform) get(ctx context.Context) appResponse {
	ctx, cancel := context.WithTimeout(ctx, platformTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+p.address+"/", nil)
	if err != nil {
		return appResponse{failed: true}
	}
	req.Host = httpHost
	resp, err := oneShotTransport.RoundTrip(req)
	if err != nil {
		return appResponse{failed: true}
	}
	defer resp.Body.Close()
	var release int
	var started int64
	if _, err := fmt.Fscan(resp.Body, &release, &started); err != nil || resp.StatusCode != http.StatusOK {
		return appResponse{failed: true}
	}
	return appResponse{release: release, started: time.Unix(0, started)}
}

var oneShotTransport = &http.Transport{DisableKeepAlives: true}

func (o *observation) count(match func(appResponse) bool) (n float64) {
	for _, r := range o.responses {
		if match(r) {
			n++
		}
	}
	return n
}

func (o *observation) failed() float64 { return o.count(func(r appResponse) bool { return r.failed }) }

func (o *observation) failedOrSlow() float64 {
	return o.count(func(r appResponse) bool { return r.failed || r.latency > platformSlow })
}

// last returns when the last matching request was sent, or infinity if that was in the window's last second.
func (o *observation) last(match func(appResponse) bool) float64 {
	for _, r := range slices.Backward(o.responses) {
		switch {
		case !match(r):
		case r.due > o.window-time.Second:
			return math.Inf(1)
		default:
			return r.due.Seconds()
		}
	}
	return 0
}

// platformMemory is the proportional set size of a platform's processes, in MiB.
type platformMemory struct {
	total  float64
	byName map[string]float64
}

// notPlatform names the workload, and the processes that only set up a sandbox or serve images.
var notPlatform = []string{appName, "docker-registry", "unshare", "bash", "cat"}

func measureIdleMemory(ctx context.Context, all ...*platform) error {
	if err := sleep(ctx, platformIdle); err != nil {
		return err
	}
	t, err := readProcessTable()
	if err != nil {
		return err
	}
	for _, p := range all {
		p.memory.byName = map[string]float64{}
		for _, pid := range t.tree(p.pids...) {
			process, err := procfs.NewProc(pid)
			if err != nil || slices.Contains(notPlatform, t.byPID[pid].name) {
				continue
			}
			if rollup, err := process.ProcSMapsRollup(); err == nil { // otherwise it has exited
				p.memory.total += float64(rollup.Pss) / (1 << 20)
				p.memory.byName[t.byPID[pid].name] += float64(rollup.Pss) / (1 << 20)
			}
		}
	}
	return nil
}

func (m platformMemory) breakdown() string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(m.byName)) {
		parts = append(parts, fmt.Sprintf("%s %.0f", name, m.byName[name]))
	}
	return strings.Join(parts, ", ")
}
