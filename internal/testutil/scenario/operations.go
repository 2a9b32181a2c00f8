package scenario

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"filippo.io/age"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
)

// call is one use of an action.
type call struct {
	*world
	*service // nil if the target is the region
	Step
}

var strategies = map[string][]string{
	"default":    nil,
	"canary":     {"--canary", "25,50", "--step-duration", "5s", "--min-requests", "20", "--step-timeout", "2m", "--warm-up", "5s"},
	"approval":   {"--canary", "50", "--pause-at", "50", "--step-duration", "5s", "--min-requests", "20", "--step-timeout", "2m"},
	"slow-start": {"--slow-start"},
	"max-surge":  {"--max-surge", "1"},
	"no-traffic": {"--no-traffic"},
}

// Most users accept the default.
var strategyNames = []string{"default", "default", "default", "default", "default", "canary", "canary", "approval", "slow-start", "max-surge", "no-traffic"}

// operations lists what users do. An operation runs commands without waiting for their results, and
// records in the model what they promise.
var operations = []action{
	{name: "deploy-good", targets: deployed, variants: strategyNames, run: deploy(good)},
	{name: "deploy-slow", targets: deployed, variants: strategyNames, run: deploy(slow)},
	{name: "deploy-adding-endpoint", targets: deployed, variants: strategyNames, weight: 2, run: deploy(addingEndpoint)},
	{name: "deploy-crashing", targets: deployed, variants: strategyNames, run: deploy(crashing)},
	{name: "deploy-crashing-later", targets: deployed, variants: strategyNames, run: deploy(crashingLater)},
	{name: "deploy-erroring", targets: deployed, variants: strategyNames, run: deploy(erroring)},
	{name: "deploy-migrating", targets: deployed | exclusive, run: deployMigrating(migrating)},
	{name: "deploy-migration-failing", targets: deployed | exclusive, run: deployMigrating(migrationFailing)},
	{name: "fix-badly", targets: deployed, run: call.fixBadly},
	{name: "deploy-unnoticed", targets: deployed, weight: 1, run: call.deployUnnoticed},
	{name: "deploy-good", targets: exclusive, run: deploy(good)},
	{name: "deploy-slow", targets: exclusive, run: deploy(slow)},
	{name: "deploy-crashing", targets: exclusive, run: deploy(crashing)},
	{name: "promote", targets: deployed, variants: []string{"step", "full"}, run: duringCanary(call.promote)},
	{name: "abort", targets: deployed, run: duringCanary(call.abort)},
	{name: "abort-anything", targets: deployed | exclusive, run: call.abort},
	{name: "rollback", targets: deployed | exclusive, variants: []string{"previous", "to"}, run: call.rollback},
	{name: "traffic", targets: deployed, run: call.splitTraffic},
	{name: "scale", targets: deployed, variants: []string{"1", "2", "3", "4", "5"}, run: call.scale},
	{name: "sleep", targets: deployed, run: call.scaleToZero},
	{name: "stop", targets: deployed | exclusive, weight: 1, run: call.stopAndStart},
	{name: "restart", targets: deployed | exclusive, run: call.restart},
	{name: "restart-impatiently", targets: deployed | exclusive, run: call.restartImpatiently},
	{name: "recreate", targets: deployed | exclusive, run: call.recreate},
	{name: "command", targets: deployed | exclusive, variants: []string{"exec", "run"}, weight: 1, run: call.runCommand},
	{name: "override", targets: deployed | pods, run: call.override},
	{name: "contract", targets: anyService, variants: []string{"tcp", "strict"}, run: call.setContract},
	{name: "routes", targets: deployed | pods, variants: []string{"own", "moved"}, weight: 1, run: call.applyRoutes},
	{name: "delete-routes", targets: deployed | pods, run: call.deleteRoutes},
	{name: "affinity", targets: deployed | pods, variants: []string{"on", "on", "off"}, run: call.setAffinity},
	{name: "change-runtime", targets: movable, variants: strategyNames, weight: 5, run: call.changeRuntime},

	{name: "rollout", targets: pods, weight: 3, run: call.rollOutPods},
	{name: "move", targets: pods, variants: []string{"default", "canary"}, weight: 1, run: call.movePods},
	{name: "scale", targets: pods, variants: []string{"3", "4", "6"}, run: call.scalePods},
	{name: "replace", targets: pods, run: call.replaceKubernetesService},

	{name: "drain", targets: wholeRegion, variants: []string{"host-1", "host-2"}, run: call.drain},
	{name: "evacuate", targets: wholeRegion, variants: []string{"a", "b"}, run: call.evacuate},
	{name: "job", targets: wholeRegion, run: call.runJob},
	{name: "apply", targets: wholeRegion, run: call.applyAndPrune},
	{name: "release-application", targets: wholeRegion, variants: []string{"good", "crashing"}, weight: 1, run: call.releaseApplication},
	{name: "restore", targets: wholeRegion, run: func(call) {}}, // undoes the whole round; see runRound
}

func deploy(b behavior) func(call) {
	return func(c call) {
		if c.pinned { // a deploy is refused under an explicit pin
			c.try("traffic", c.name, "LATEST=100", "--no-wait") // refused if an uncertain rollback had no effect
			c.allow(c.fallbacks...)
			c.pinned = false
		}
		r, args := c.newRelease(b)
		outcome := c.try(slices.Concat([]string{"deploy", c.name, "--no-wait"}, strategies[c.Variant], args)...)
		switch {
		case !outcome.accepted && c.Variant == "no-traffic": // refused during a canary
			return
		case !outcome.accepted:
			c.violate(RuleProgress, c.name, "a deploy was refused: %s", outcome.output)
		case r.bad() || c.Variant == "no-traffic":
			c.allow(c.fallbacks...)
		default:
			c.want, c.split = []release{r}, false
		}
		if !r.bad() {
			c.fallbacks, c.goodReleases = union(c.fallbacks, []release{r}), union(c.goodReleases, []release{r})
		}
		c.approval, c.pinned, c.mustSleep = c.Variant == "approval", c.Variant == "no-traffic", false
		c.mayPause = c.mayPause || c.approval
	}
}

// deployMigrating deploys a release with a release command. That must run at most once and alone, and
// finish before the release has an instance.
func deployMigrating(b behavior) func(call) {
	return func(c call) {
		deploy(b)(c)
		number, always := c.releases, span{0, forever}
		c.afterRound(func() string {
			const exitDelay = time.Second // until the tester notices an exit
			runs, finished := c.processesOf(releaseCommandOf(c.name), always), false
			for i, p := range runs {
				finished = finished || p.release.number == number && p.finished
				if i > 0 && p.release.number == number && (runs[i-1].release == p.release || runs[i-1].running.to > p.running.from+exitDelay) {
					return fmt.Sprintf("the release command %s repeats or overlaps %s", p, runs[i-1])
				}
			}
			if !finished && slices.ContainsFunc(c.processesOf(c.name, always), func(p *process) bool { return p.release.number == number }) {
				return fmt.Sprintf("release %d of %s has an instance, but its release command has not succeeded", number, c.name)
			}
			return ""
		})
	}
}

// releaseCommandOf returns the service name under which the processes of a release command are recorded.
func releaseCommandOf(service string) string { return service + "/release" }

// fixBadly deploys a release that fails requests, and as soon as clients notice, a fix that does too.
func (c call) fixBadly() {
	c.Variant = "default"
	deploy(erroring)(c)
	c.await(15*time.Second, func() bool {
		return slices.ContainsFunc((inspection{c.world, c.service}).sample(), func(r response) bool { return r.by != nil && r.by.release.number == c.releases })
	})
	deploy(erroring)(c)
}

// deployUnnoticed deploys two releases that fail requests while no client calls the service, as at night.
func (c call) deployUnnoticed() {
	c.Variant, c.quietUntil = "default", c.now()+30*time.Second // less than the rollback window
	for range 2 {
		deploy(erroring)(c)
		c.await(c.quietUntil-c.now(), func() bool { return c.routesTo(release{c.releases, erroring, c.features}) })
	}
	c.quietUntil = 0
}

// routesTo reports whether the status lists a running revision of r in the traffic split.
func (c call) routesTo(r release) bool {
	return slices.ContainsFunc(c.running(c.name), func(p *process) bool {
		return p.release == r && slices.ContainsFunc(c.status.GetTraffic(), func(t *pb.TrafficShare) bool { return t.GetRevision() == p.revision })
	})
}

// newRelease returns a service's next release, and the arguments that deploy it.
func (c call) newRelease(b behavior) (r release, args []string) {
	if c.releases++; b == addingEndpoint {
		c.features++
	}
	r = release{c.releases, b, c.features}
	for _, variable := range r.env() {
		args = append(args, "--env", variable)
	}
	command := "" // or a deploy would inherit the last one
	if b == migrating || b == migrationFailing {
		command = filepath.Base(c.App)
	}
	return r, slices.Concat(args, []string{"--release=" + command}, c.program())
}

// create deploys a service from nothing, and waits until it serves.
func (c call) create() {
	r, args := c.newRelease(good)
	c.intent = intent{want: []release{r}, fallbacks: []release{r}, goodReleases: []release{r}, counts: []int{3}}
	c.verified, c.mustSleep = nil, false
	flags := []string{"deploy", c.name, "--no-wait", "--ready-path", "/healthz", "--host-name", sharedHost + "/" + c.name}
	if kindOf(c.name) == exclusive {
		flags, c.counts = append(flags, "--handover", "exclusive"), []int{1}
	} else if speaksGRPC(c.name) {
		flags = append(flags, "--protocol", "grpc")
	}
	c.must(slices.Concat(flags, []string{"--instances", strconv.Itoa(c.counts[0])}, args)...)
	if !c.await(hangTimeout, func() bool {
		if c.status.GetFailedRelease() != nil && c.during(span{c.roundStart, forever}, 0, impaired, c.name, region) {
			c.try("retry", c.name, "--no-wait")
			c.sleep(2 * time.Second)
		}
		return c.routesTo(r) && c.status.GetDeployment().GetState() == "done"
	}) {
		c.violate(RuleProgress, c.name, "the new service does not start: %s", describe(c.status))
	}
}

func (c call) recreate() {
	c.changeRouting(func(next *routing) {
		next.sticky = false  // its settings are deleted with it
		c.removeRoutes(next) // or the deletion would be refused
		defer c.begin(absent, c.name)()
		c.must("delete", c.name, "--no-wait")
		c.sleep(c.At % (3 * time.Second))
		c.create()
	})
}

// duringCanary starts a canary that waits for approval, unless there is one, before it calls then.
func duringCanary(then func(call)) func(call) {
	return func(c call) {
		if !c.approval {
			canary := c
			canary.Variant = "approval"
			deploy(good)(canary)
			c.await(15*time.Second, func() bool { return c.rolloutIs("Progressing") })
		}
		then(c)
	}
}

func (c call) promote() {
	args := []string{"promote", c.name, "--no-wait"}
	if c.Variant == "full" {
		args = append(args, "--full")
	}
	c.try(args...)
}

func (c call) abort() {
	// A canary that is waiting for approval cannot have finished in the meantime.
	canary := c.want[0]
	certain := c.approval && len(c.want) == 1 && c.rolloutIs("Progressing") && c.status.GetRollout().GetGeneration() == c.status.GetGeneration() &&
		c.now()-c.lastCommand > 2*time.Second
	if r := c.try("abort", c.name, "--no-wait"); !r.accepted && !r.uncertain {
		return
	}
	c.allow(c.fallbacks...)
	if certain && len(c.want) > 1 {
		c.want = slices.DeleteFunc(c.want, func(r release) bool { return r == canary })
	}
	c.counts, c.restarted, c.mustSleep = union(c.counts, c.earlierCounts), 0, false
}

// earlier returns a process of a verified revision: the newest whose release is not in use, or else the
// newest. It returns nil if there is none.
func (c call) earlier() (found *process) {
	for _, p := range c.verified {
		if found == nil || !slices.Contains(c.want, p.release) || slices.Contains(c.want, found.release) {
			found = p
		}
	}
	return found
}

func (c call) rollback() {
	p := c.earlier()
	if p == nil || c.Variant == "previous" {
		c.rollBackToPrevious()
		return
	}
	switch r := c.try("rollback", c.name, "--to", p.revision, "--no-wait"); {
	case r.accepted:
		c.want, c.split, c.approval = []release{p.release}, false, false
	case r.uncertain:
		c.allow(p.release)
	default:
		return
	}
	c.fallbacks, c.pinned, c.restarted = union(c.fallbacks, []release{p.release}), true, 0
	c.counts = union(c.counts, c.earlierCounts)
}

// rollBackToPrevious lets Fairlead choose the revision. It refuses if there is no obvious one.
func (c call) rollBackToPrevious() {
	settled, current := c.lastCommand < c.roundStart && len(c.want) == 1, c.want[0]
	r := c.try("rollback", c.name, "--no-wait")
	if !r.accepted && !r.uncertain {
		return
	}
	c.fallbacks = union(c.fallbacks, c.goodReleases)
	c.allow(c.fallbacks...)
	if settled && !r.uncertain && len(c.want) > 1 {
		c.want = slices.DeleteFunc(c.want, func(r release) bool { return r == current })
	}
	c.pinned, c.restarted, c.counts = true, 0, union(c.counts, c.earlierCounts)
}

func (c call) splitTraffic() {
	if len(c.verified) < 2 {
		deploy(good)(c)
		return
	}
	a, b := c.verified[len(c.verified)-2], c.verified[len(c.verified)-1]
	if a.release != b.release && c.try("traffic", c.name, a.revision+"=50", b.revision+"=50", "--no-wait").accepted {
		c.want, c.split, c.pinned, c.approval, c.restarted = []release{a.release, b.release}, true, true, false, 0
		c.fallbacks = union(c.fallbacks, c.want)
	}
}

func (c call) scale() {
	n, _ := strconv.Atoi(c.Variant)
	c.must("scale", c.name, c.Variant, "--no-wait")
	c.earlierCounts, c.counts, c.mustSleep = union(c.earlierCounts, c.counts), []int{n}, false
}

// scaleToZero stops the load until the service sleeps. The next requests must wake it.
func (c call) scaleToZero() {
	c.must("scale", c.name, "--min-instances", "0", "--max-instances", "3", "--idle-timeout", "5s", "--no-wait")
	c.earlierCounts, c.counts, c.mustSleep, c.canSleep = union(c.earlierCounts, c.counts), []int{autoscaled}, true, true
}

// stopAndStart stops a service under load. Its processes must exit, and no request may start one.
func (c call) stopAndStart() {
	defer c.begin(absent, c.name)()
	stopped := func() bool { return c.status.GetHealth().GetReasonCode() == "Stopped" && len(c.running(c.name)) == 0 }
	if c.must("scale", c.name, "0", "--no-wait").accepted {
		if !c.await(hangTimeout, stopped) {
			c.violate(RuleProgress, c.name, "the service does not stop: %s", describe(c.status))
		}
		if c.sleep(3 * time.Second); len(c.running(c.name)) > 0 {
			c.violate(RuleProgress, c.name, "the stopped service has a process: %s", describe(c.status))
		}
	}
	c.Variant = "2"
	if kindOf(c.name) == exclusive {
		c.Variant = "1"
	}
	c.scale()
	// Until the start has been applied, an abort would rightly stop the service again.
	c.await(hangTimeout, func() bool {
		return c.status.GetHealth().GetHealthy() > 0 && c.status.GetObservedGeneration() == c.status.GetGeneration()
	})
}

func (c call) restart() {
	if start := c.now(); c.must("restart", c.name, "--no-wait").accepted {
		c.restarted = start
	}
}

// restartImpatiently restarts a service again as soon as the first restart has started a process.
func (c call) restartImpatiently() {
	c.restart()
	c.await(15*time.Second, func() bool {
		return slices.ContainsFunc(c.running(c.name), func(p *process) bool { return p.running.from > c.restarted })
	})
	c.restart()
}

func (c call) override() {
	const length = 25 * time.Second
	running := c.running(c.name)
	if len(running) == 0 {
		return
	}
	p, start := running[len(running)-1], c.now()
	instance, _, _ := strings.Cut(p.instance, "@")
	// The disruption budget may refuse it.
	if c.try("discovery", "override", "add", c.name+"/"+instance, "--for", length.String(), "--reason", "scenario", "--no-wait").accepted {
		c.conditions = append(c.conditions, &condition{span{c.now(), start + length}, withdrawn, p.id})
	}
}

var contracts = map[string]string{
	"tcp":    "check: {kind: tcp}",
	"strict": "{check: {kind: http, path: /healthz}, probeInterval: 2, recoveryPeriod: 10}",
	"wrong":  "check: {kind: http, path: /missing}",
}

func (c call) setContract() {
	file := c.path("contract-" + c.Variant + ".yaml")
	if _, err := os.Stat(file); err != nil {
		c.check(os.WriteFile(file, []byte(contracts[c.Variant]), 0o600))
	}
	// A fault may try this while the service is deleted.
	c.try("set", c.name, "health=@"+file)
}

// createPods creates a Kubernetes Service with its pods, and the same in another namespace.
func (c call) createPods() {
	c.intent = intent{want: []release{{behavior: good}}}
	c.addKubernetesService("default", c.name)
	c.Variant = "4"
	c.scalePods()
	c.await(hangTimeout, func() bool { return c.try("expose", c.name, "--host-name", sharedHost+"/"+c.name).accepted })
	c.sleep(2 * time.Second) // the oldest Service gets the name, and timestamps are in seconds
	c.addKubernetesService(staging, c.name)
	c.addPod(staging, c.service, "a")
}

func (c call) scalePods() {
	n, _ := strconv.Atoi(c.Variant)
	for c.counts = []int{n}; len(c.pods) < n; {
		p := c.addPod("default", c.service, []string{"a", "b"}[len(c.pods)%2])
		c.pods = append(c.pods, p)
	}
	for _, p := range c.pods[n:] {
		c.deletePod(p)
	}
	c.pods = c.pods[:n]
}

// rollOutPods does what a Deployment does: it deletes an old pod whenever a new one is ready.
func (c call) rollOutPods() {
	c.releases++
	for i := range c.pods {
		c.replacePod(i)
		c.sleep(500 * time.Millisecond)
	}
}

// movePods starts a second version of the pods, and moves the traffic to it as to another source. It then
// deletes the list of sources, and the old pods.
func (c call) movePods() {
	const format = "{name: %s, weight: %d, kubernetes: {source: prod, namespace: default, labels: {pod-template-hash: r%d}}}"
	set := []string{"set", c.name, "sources=[" + fmt.Sprintf(format, "old", 1, c.releases) + ", " + fmt.Sprintf(format, "new", 0, c.releases+1) + "]"}
	// While the control plane cannot read the API server, it may not have seen the newest pods, and refuses to select them.
	if !c.await(hangTimeout, func() bool { return c.try(set...).accepted }) {
		c.violate(RuleProgress, c.name, "its pods cannot be selected")
	}
	old := c.pods
	c.releases, c.moves, c.pods = c.releases+1, c.moves+1, nil
	c.want = []release{{number: c.moves, behavior: good}}
	for i := range old {
		p := c.addPod("default", c.service, old[i].Zone)
		c.pods = append(c.pods, p)
	}
	// A fault may delay the new pods, or cause a rollback. The list cannot be deleted before the move is over.
	args := []string{"traffic", c.name, "new=100"}
	if c.Variant == "canary" {
		args = append(args, "--canary=50", "--step-duration=5s", "--min-requests=20")
	}
	if !c.await(2*hangTimeout, func() bool { c.sleep(2 * time.Second); return c.try(args...).accepted }) {
		c.violate(RuleProgress, c.name, "the traffic cannot be moved")
	}
	for _, p := range old {
		c.deletePod(p)
	}
	c.must("set", c.name, "sources-")
}

func (c call) replacePod(i int) {
	p := c.addPod("default", c.service, c.pods[i].Zone)
	if i < len(c.pods) { // a fault may overlap a scale-down
		p, c.pods[i] = c.pods[i], p
	}
	c.deletePod(p)
}

// replaceKubernetesService does what `kubectl replace --force` does.
func (c call) replaceKubernetesService() {
	defer c.begin(absent, c.name)()
	c.awaitAPIServer()
	c.kube.Do("DELETE", "/api/v1/namespaces/default/services/"+c.name, nil, nil)
	c.sleep(2 * time.Second)
	c.addKubernetesService("default", c.name)
}

func (c call) drain() {
	c.try("cluster", "hosts", "drain", c.Variant, "--no-wait") // it fails, but takes effect, while the other hosts have no room
	c.afterRound(func() string {
		for p := range c.modes {
			if p.host == c.Variant {
				return fmt.Sprintf("%s has not left the drained host", p)
			}
		}
		c.must("cluster", "hosts", "undrain", c.Variant)
		return ""
	})
}

func (c call) evacuate() {
	// It is refused if no other zone is healthy.
	if r := c.try("region", "failover", "start", "--zone", c.Variant, "--reason", "scenario", "--no-wait"); !r.accepted && !r.uncertain {
		return
	}
	end := c.begin(withdrawn, c.Variant)
	c.sleep(25 * time.Second)
	end()
	if c.try("region", "failover", "restore", "--zone", c.Variant, "--steps", "50", "--step-interval", "5s", "--no-wait").accepted && !c.busy[c.Variant] {
		c.busy[c.Variant] = true // one confirmation is enough
		c.afterRound(func() string {
			if r := c.try("region", "failover", "confirm", "--zone", c.Variant); !r.accepted && !r.uncertain {
				c.sleep(3 * time.Second)
				return "the shift-back cannot be confirmed: " + r.output
			}
			delete(c.busy, c.Variant)
			return ""
		})
	}
}

// runJob checks that every task does its work, and that the run reports its success.
func (c call) runJob() {
	const tasks = 4
	args := []string{"job", "deploy", "batch", "--tasks", strconv.Itoa(tasks), "--env", "BEHAVIOR=task", "--env", "TESTER=" + testerAddress}
	c.must(append(args, "--", c.App)...)
	output := c.must("job", "run", "batch", "--no-wait", "--request-id", fmt.Sprint("at-", c.now().Milliseconds())).output
	run := runName.FindString(output)
	c.afterRound(func() (problem string) {
		var resp *pb.GetRunResponse
		var err error
		c.unlocked(func() {
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
			defer cancel()
			resp, err = fairleadv1connect.NewJobAPIServiceClient(c.cluster.API()).GetRun(ctx, &pb.GetRunRequest{Run: run})
		})
		if err != nil {
			return fmt.Sprintf("cannot read the run %q: %v", run, err)
		}
		if state := resp.GetRun().GetState(); state != pb.RunState_RUN_STATE_SUCCEEDED || slices.ContainsFunc(c.running("batch"), func(p *process) bool { return p.revision == run }) {
			return fmt.Sprintf("the run %s is in the state %s, with %v", run, state, resp.GetRun().GetCounts())
		}
		for i := range tasks {
			if !slices.ContainsFunc(c.processes, func(p *process) bool { return p.finished && p.task == fmt.Sprint(run, "/", i) }) {
				return fmt.Sprintf("the run %s has succeeded without task %d", run, i)
			}
		}
		return ""
	})
}

const (
	manifestFormat = "{apiVersion: fairlead.dev/v1, kind: %s, metadata: {name: %s}, %s}\n"
	appliedOwner   = "applied-owner"
)

// applyAndPrune applies a directory with a queue, a service that has no instances, and the owner of a service
// that is in use. It then removes all three from the directory, and applies it again.
func (c call) applyAndPrune() {
	release := c.claim("manifests")
	if release == nil {
		return
	}
	defer release()
	names, dir, start := c.Plan.services(), c.path("manifests"), c.now()
	// The service stays the same, because pruning the settings of one that is in use needs a confirmation.
	c.applied = cmp.Or(c.applied, names[int(c.At/time.Second)%len(names)])
	name := c.applied
	recreated := func() bool { return c.during(span{start, c.now()}, 0, absent, name) }
	c.check(os.MkdirAll(dir, 0o700))
	write := func(file, kind, name, body string) {
		c.check(os.WriteFile(filepath.Join(dir, file), fmt.Appendf(nil, manifestFormat, kind, name, body), 0o600))
	}
	apply := func(declared bool) {
		r := c.try("apply", "-f", dir, "--prune")
		for _, x := range c.routings { // the manifest replaces the whole policy
			x.sticky = x.sticky && (x.service != name || x.to < start)
		}
		if !r.accepted {
			if !r.uncertain && !recreated() { // a service has no settings while it is being deleted
				c.violate(RuleProgress, region, "fairlead apply was refused: %s", r.output)
			}
			return
		}
		for _, ref := range []string{"queue/applied", "service/planned"} {
			if r := c.try("get", ref); r.accepted != declared {
				c.violate(RuleCommands, region, "%s is declared: %t, but get prints: %s", ref, declared, r.output)
			}
		}
		if r := c.try("get", name, "--settings"); strings.Contains(r.output, appliedOwner) != declared && !recreated() {
			c.violate(RuleCommands, name, "its owner is declared: %t, but its settings are: %s", declared, r.output)
		}
	}
	write("queue.yaml", "Queue", "applied", "spec: {maxAttempts: 3}")
	write("planned.yaml", "Service", "planned", "fairlead: {health: {recoveryPeriod: 30}}")
	write("service.yaml", "Service", name, "fairlead: {policy: {owner: "+appliedOwner+"}}")
	apply(true)
	c.sleep(10 * time.Second)
	c.check(errors.Join(os.Remove(filepath.Join(dir, "queue.yaml")), os.Remove(filepath.Join(dir, "planned.yaml"))))
	write("service.yaml", "Service", name, "fairlead: {}")
	apply(false)
}

// backUp writes a backup, and returns a function that restores it and the models of deployed services.
func (w *world) backUp() (restore func()) {
	//lint:ignore SA1019 users have X25519 keys, and age does not mix those with post-quantum ones
	key, err := age.GenerateX25519Identity() // a passphrase takes seconds of CPU time
	w.check(err)
	w.check(os.WriteFile(w.path("backup.key"), []byte(key.String()), 0o600))
	w.must("cluster", "backup", w.path("backup"), "--recipient", key.Recipient().String(), "--no-volumes") // a fault may hide a host
	saved, routings := map[*service]service{}, []routing{}
	for _, s := range w.services {
		saved[s], routings = *s, append(routings, *w.routingOf(s.name))
	}
	return func() {
		endOutage := w.begin(stale, control)
		w.logf("restoring the backup")
		changed := map[string]func(){} // by service, the end of the routing that the restore undoes
		var lost []string              // protected routes, which gateways may keep until the user deletes them
		for _, x := range routings {
			if x.version == 0 && w.routingOf(x.service).version > 0 {
				lost = append(lost, "httproute/"+x.service+"-public")
			}
			changed[x.service] = w.beginRouting(x)
		}
		w.stopRoles(kill, "control-1", "control-2")
		args := []string{w.path("backup"), "--identity-file", w.path("backup.key"), "--replace"}
		w.unlocked(func() { w.check(w.cluster.Restore(context.Background(), args...)) })
		w.resumeRoles("control-1", "control-2")
		for s, old := range saved {
			if kindOf(s.name) != pods {
				s.intent, s.verified, s.mustSleep, s.lastCommand = old.intent, old.verified, false, w.now()
			}
		}
		for _, c := range w.conditions {
			if c.effect == withdrawn {
				c.to = min(c.to, w.now())
			}
		}
		w.followUps = nil
		clear(w.busy)
		w.await(recoveryTime, func() bool {
			lost = slices.DeleteFunc(lost, func(route string) (deleted bool) {
				w.unlocked(func() { _, err := w.cluster.CLI(context.Background(), "delete", route); deleted = err == nil })
				return deleted
			})
			return len(lost) == 0
		})
		endOutage()
		// Clients keep a service's cached routes until its restored revision is ready.
		w.sleep(sampleTime)
		w.await(hangTimeout, func() bool {
			for name, end := range changed {
				if status := w.services[name].status; status != nil && status.GetHealth().GetReasonCode() != "Restoring" {
					end()
					delete(changed, name)
				}
			}
			return len(changed) == 0
		})
		for _, end := range changed { // settle reports that it is stuck
			end()
		}
	}
}
