//go:build cloud && slow

package e2e

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/host/kube"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

// deploysEnv selects some of the deploys of TestRuntime_DeploysWhileProcessesAreKilled, as FIRST-LAST.
const deploysEnv = "FAIRLEAD_TEST_DEPLOYS"

func revisionOf(service string, n int) string { return fmt.Sprintf("%s-%05d", service, n) }

// ledgerFlag lets a service's pods and processes record requests for a [caller].
func (c *podCluster) ledgerFlag(service string) string {
	if err := os.MkdirAll(c.ledger(service), 0o700); err != nil {
		c.t.Fatal(err)
	}
	return "--env=LEDGER_URL=http://" + c.node.Forward("tcp", c.serveLedger(service))
}

// podCensus has the names of all pods that have been seen, by revision.
type podCensus struct {
	mu    sync.Mutex
	names map[string][]string
}

// takeCensus lists the pods until the test ends, more often than one can come and go.
func (c *podCluster) takeCensus() *podCensus {
	census, done := &podCensus{names: map[string][]string{}}, make(chan struct{})
	c.t.Cleanup(func() { <-done })
	go func() {
		defer close(done)
		for ; c.t.Context().Err() == nil; time.Sleep(500 * time.Millisecond) {
			var list corev1.PodList
			_ = c.node.Try("GET", "/api/v1/namespaces/"+runtimeNamespace+"/pods", nil, &list) // the API server may be down
			census.mu.Lock()
			for _, p := range list.Items {
				if revision := p.Labels[kube.LabelRevision]; !slices.Contains(census.names[revision], p.Name) {
					census.names[revision] = append(census.names[revision], p.Name)
				}
			}
			census.mu.Unlock()
		}
	}()
	return census
}

func (p *podCensus) of(revision string) []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.names[revision])
}

// assertOwnPods waits until a service's pods are exactly its live instances, n of which belong to the revision.
func (c *podCluster) assertOwnPods(service, revision string, n int) {
	c.t.Helper()
	eventually(c.t, "the pods of "+service+" are its live instances", func() bool {
		live, pods := map[string]string{}, map[string]string{}
		for _, i := range c.status(service).Instances {
			if i.State == "live" && i.Host == runtimeName {
				live[i.ID] = i.Revision
			}
		}
		count := 0
		for _, p := range c.pods(service) {
			if pods[p.Labels[kube.LabelInstance]] = p.Labels[kube.LabelRevision]; p.Labels[kube.LabelRevision] == revision {
				count++
			}
		}
		return maps.Equal(live, pods) && count == n
	})
}

func TestRuntime_DeploysWhileProcessesAreKilled(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	var first, last int
	if _, err := fmt.Sscanf(cmp.Or(os.Getenv(deploysEnv), "1-50"), "%d-%d", &first, &last); err != nil {
		t.Fatalf("invalid %s: %v", deploysEnv, err)
	}
	c := newPodCluster(t)
	c.control.kill()
	c.control.command = withArgs(c.control.command, "--min-ready", "500ms")
	c.control.start()
	c.control.waitFor("name=" + runtimeName)
	census := c.takeCensus()
	c.deployPods("web", "--instances", "2", "--ready-timeout", "3m", c.ledgerFlag("web"))
	caller := c.call("web", 2, rev1("web"))

	victims := []struct {
		name string
		kill func(round int)
	}{
		{"control", func(int) { c.control.kill(); c.control.start() }},
		{"the runtime", func(round int) {
			if round%2 == 0 {
				t.Log("It also loses its directory.")
				c.replaceRuntime()
				return
			}
			c.runtime.kill()
			c.startRuntime()
		}},
		{"the API server", func(round int) {
			if c.node.RestartAPIServer(); round > 0 {
				c.node.RestartDaemons()
			}
		}},
	}
	// Each is a step that has finished, or a state of the new pods. Their number has no factor in common with that of
	// the victims, or with 2, so 42 deploys have every combination.
	points := []string{"queue", "install", "pod created", "pod running", "instances", "ready", "routes"}
	deploys := last - first + 1
	for i := range deploys {
		n := first - 1 + i
		old, next, victim, point := revisionOf("web", i+1), revisionOf("web", i+2), victims[n%len(victims)], points[n%len(points)]
		caller.expect(old, next)
		started, args := time.Now(), c.podArgs("web", "--env", fmt.Sprint("DEPLOY=", i))
		deploy := c.start(args...)
		if state, ok := strings.CutPrefix(point, "pod "); ok {
			eventually(t, next+" has a pod that is "+state, func() bool {
				return slices.ContainsFunc(c.pods("web"), func(p corev1.Pod) bool {
					return p.Labels[kube.LabelRevision] == next && (state == "created" || p.Status.Phase == corev1.PodRunning)
				})
			})
		} else {
			deploy.waitFor(point + " ")
		}
		victim.kill(n / len(victims))
		if err := deploy.wait(); err != nil {
			t.Fatalf("the deploy of %s failed when %s was killed after %q: %v\n%s", next, victim.name, point, err, deploy.out)
		}
		c.waitServing("web", next)
		caller.expect(next)
		if d := c.status("web").Deployment; d.State != "done" || d.Attempt != 1 {
			t.Errorf("deployment = %+v, want it done in the first attempt", d)
		}
		c.assertOwnPods("web", next, 2)
		caller.waitMore(10)
		t.Logf("deploy %d took %s, with %s killed after %q", n+1, time.Since(started).Round(100*time.Millisecond), victim.name, point)
	}
	caller.finish()
	t.Logf("%d requests succeeded", caller.succeeded.Load())
	for i := range deploys + 1 {
		if pods := census.of(revisionOf("web", i+1)); len(pods) != 2 {
			t.Errorf("revision %d had the pods %v, want two", i+1, pods)
		}
	}
	c.must("delete", "web")
	c.awaitNoObjects()
}

// withArgs adds flags to a member's command. They replace earlier ones of the same name.
func withArgs(command func() *exec.Cmd, args ...string) func() *exec.Cmd {
	return func() *exec.Cmd {
		cmd := command()
		cmd.Args = append(cmd.Args, args...)
		return cmd
	}
}

func TestRuntime_MovesFromHostsAndBack(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	c := newPodCluster(t)
	onHosts := func(flags ...string) []string {
		return slices.Concat([]string{"deploy", "web", "--runtime", "hosts", "--image", ""}, flags, []string{"--", testapp})
	}
	c.must(onHosts("--instances", "2", c.ledgerFlag("web"))...)
	caller, current := c.call("web", 4, rev1("web")), rev1("web")
	// move runs a command, after which only the given revision serves.
	move := func(revision string, onPods bool, args ...string) {
		t.Helper()
		caller.expect(current, revision)
		c.must(args...)
		c.assertServing("web", revision)
		current = revision
		caller.expect(revision)
		caller.waitMore(50)
		for _, i := range c.status("web").Instances {
			if i.Revision == revision && (i.Host == runtimeName) != onPods {
				t.Errorf("after %v, %s runs on %s", args, revision, i.Host)
			}
		}
	}
	canary := []string{"--canary", "50", "--step-duration", "5s", "--step-timeout", "2m", "--min-requests", "20"}

	t.Log("A canary divides the traffic between processes and pods, and a rollback crosses the move.")
	caller.expect(rev1("web"), rev2("web"))
	c.deployPods("web", append(canary, "--pause-at", "50")...)
	for _, revision := range []string{rev1("web"), rev2("web")} {
		eventually(t, revision+" has a share", func() bool { return c.servedBy("gw1", "web") == revision })
	}
	move(rev2("web"), true, "promote", "web")
	move(rev1("web"), false, "rollback", "web")
	move(rev2("web"), true, "rollback", "web", "--to", rev2("web"))

	t.Log("The same holds on the way back, also for a revision whose pods are gone.")
	move(rev3("web"), false, onHosts(canary...)...)
	move(revisionOf("web", 4), false, onHosts("--env", "A=b")...)
	c.awaitNoObjects()
	move(rev2("web"), true, "rollback", "web", "--to", rev2("web"))
	move(revisionOf("web", 4), false, "rollback", "web", "--to", revisionOf("web", 4))
	caller.finish()
	c.assertNoRepairs("web")
	c.must("delete", "web")
	c.awaitNoObjects()
}

func TestRuntime_OutlivesTheControlPlaneAndItsStore(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	c, backup := newPodCluster(t), newBackupFiles(t)
	c.deployPods("web", "--instances", "2", c.ledgerFlag("web"))
	caller := c.call("web", 2, rev1("web"))
	c.must("cluster", "backup", backup.file, "--recipient", backup.recipient)
	c.deployPods("newer")

	t.Log("With control down, each pod is deleted by force. Its replacement serves through both gateways.")
	c.control.kill()
	known := map[string]bool{}
	originals := c.pods("web")
	for _, p := range originals {
		known[p.Labels[kube.LabelInstance]] = true
	}
	for _, p := range originals {
		c.markDown(instancesOf("web"))
		c.kubectl("delete", "pod", p.Name, "--force", "--grace-period=0")
		var replacement string
		for _, gateway := range c.gatewayAddrs() {
			eventually(t, gateway.gateway+" uses a new pod", func() bool {
				replacement, _ = c.getVia(gateway.address, "web")
				return replacement != "" && !known[replacement]
			})
		}
		known[replacement] = true
		c.markUp(instancesOf("web"), 0)
	}
	objects := func() string {
		return c.kubectl("get", "pods,secrets,poddisruptionbudgets", "--no-headers", "-o", "custom-columns=:.metadata.name,:.metadata.uid,:.metadata.deletionTimestamp")
	}
	eventually(t, "the Secrets of the lost pods are gone", func() bool {
		all := objects()
		return !strings.Contains(all, originals[0].Name) && !strings.Contains(all, originals[1].Name)
	})
	before := objects()
	assertKept := func(orphan string) {
		t.Helper()
		c.control.start()
		eventually(t, orphan+" is reported as an orphan", func() bool {
			return strings.Contains(c.run("alerts").stdout, string(condition.OrphanedService.Reason)) &&
				strings.Contains(c.run("alerts").stdout, "delete "+orphan)
		})
		c.replaceRuntime()
		time.Sleep(grace)
		if after := objects(); after != before {
			t.Errorf("the objects were:\n%sand are now:\n%s", before, after)
		}
		for _, service := range []string{"web", "newer"} {
			if got := c.servedBy("gw2", service); got != rev1(service) {
				t.Errorf("%s responds with %q", service, got)
			}
		}
	}

	t.Log("Neither a restored store nor an empty one deletes anything.")
	c.must("cluster", "restore", backup.file, "--identity-file", backup.identity, "--replace")
	assertKept("newer")
	c.control.kill()
	if err := os.RemoveAll(filepath.Join(c.data, "control")); err != nil {
		t.Fatal(err)
	}
	assertKept("web")
	caller.finish()
	c.must("delete", "web")
	c.must("delete", "newer")
	c.awaitNoObjects()
}

// faultyAPI stands between the runtime and the API server.
type faultyAPI struct {
	loseReplies, throttle, throttlePods atomic.Bool

	mu      sync.Mutex
	lost    map[string]int  // replies, by method and resource
	changed map[string]bool // by method and path
}

func (f *faultyAPI) serve(w http.ResponseWriter, r *http.Request, apiServer http.Handler) {
	write := r.Method != http.MethodGet && !r.URL.Query().Has("dryRun")
	switch {
	case f.throttle.Load(), f.throttlePods.Load() && write && r.Method == http.MethodPost && path.Base(r.URL.Path) == "pods":
		w.Header().Set("Retry-After", "1")
		http.Error(w, "Too many requests, please try again later.", http.StatusTooManyRequests)
	case write && f.loseReplies.Load():
		reply := httptest.NewRecorder()
		apiServer.ServeHTTP(reply, r)
		f.mu.Lock()
		defer f.mu.Unlock()
		if key := r.Method + " " + r.URL.Path; reply.Code == http.StatusCreated || reply.Code == http.StatusOK && !f.changed[key] {
			_, resource, _ := strings.Cut(r.URL.Path, runtimeNamespace+"/")
			resource, _, _ = strings.Cut(resource, "/")
			f.changed[key] = true
			f.lost[r.Method+" "+resource]++
			panic(http.ErrAbortHandler)
		}
		maps.Copy(w.Header(), reply.Header())
		w.WriteHeader(reply.Code)
		w.Write(reply.Body.Bytes())
	default:
		apiServer.ServeHTTP(w, r)
	}
}

func TestRuntime_LostRepliesThrottlingAndMissingPermission(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	c, api := newPodCluster(t), &faultyAPI{lost: map[string]int{}, changed: map[string]bool{}}
	allow := func(verbs string) {
		c.node.Apply(fmt.Sprintf(`---
{apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: {name: faulty, namespace: %s},
  rules: [{apiGroups: ["*"], resources: ["*"], verbs: [get, list, watch, patch, delete, %s]}]}`, runtimeNamespace, verbs))
	}
	allow("create")
	c.node.AddServiceAccount(runtimeNamespace, "faulty")
	c.kubectl("create", "rolebinding", "faulty", "--role", "faulty", "--serviceaccount", runtimeNamespace+":faulty")
	c.runtime.kill()
	c.runtime.command = withArgs(c.runtime.command, "--kubeconfig", c.node.Proxy(c.node.KubeconfigFor(runtimeNamespace, "faulty"), api.serve))
	c.startRuntime()
	census := c.takeCensus()

	t.Log("The first reply to every write is lost.")
	api.loseReplies.Store(true)
	c.deployPods("web", "--instances", "2", c.ledgerFlag("web"))
	c.assertServing("web", rev1("web"))
	api.mu.Lock()
	if api.lost["POST pods"] != 2 || api.lost["POST secrets"] != 2 {
		t.Errorf("lost replies = %v, want those for two pods and two Secrets", api.lost)
	}
	api.mu.Unlock()
	api.loseReplies.Store(false)

	caller := c.call("web", 2, rev1("web"))
	const readyTimeout = 30 * time.Second
	for i, fault := range []struct {
		name  string
		lasts time.Duration
		set   func(on bool)
	}{
		{"The API server throttles everything.", 0, api.throttle.Store},
		{"It throttles the creation of pods for longer than the ready timeout.", readyTimeout + time.Second, api.throttlePods.Store},
		{"The runtime may not create objects.", 0, func(on bool) { allow(map[bool]string{true: "get", false: "create"}[on]) }},
	} {
		t.Log(fault.name)
		old, next := revisionOf("web", i+1), revisionOf("web", i+2)
		fault.set(true)
		deploy := c.start(c.podArgs("web", "--ready-timeout", readyTimeout.String(), "--env", fmt.Sprint("DEPLOY=", i))...)
		eventually(t, "the deploy is paused", func() bool {
			return query[pb.GetStatusResponse](c.fixture, "status", "web").GetDeployment().GetHeld() != ""
		})
		time.Sleep(fault.lasts)
		caller.waitMore(20)
		c.assertServing("web", old)
		caller.expect(old, next)
		fault.set(false)
		if err := deploy.wait(); err != nil {
			t.Fatalf("the deploy did not resume: %v\n%s", err, deploy.out)
		}
		c.assertServing("web", next)
		c.assertDeployed("web", 1, i+2)
		caller.expect(next)
	}
	caller.finish()
	for n := 1; n <= 4; n++ {
		if pods := census.of(revisionOf("web", n)); len(pods) != 2 {
			t.Errorf("revision %d had the pods %v, want two", n, pods)
		}
	}
	api.loseReplies.Store(true)
	c.must("delete", "web")
	c.awaitNoObjects()
}
