//go:build slow

package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

func TestRollout_CanaryAndAutomaticRollback(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "500ms")
	w.must("deploy", "web", "--instances", "2", "--", testapp)
	w.startLoad("web", "/?user=1", 4) // no rehearsal has a query, so these releases get traffic
	// expect runs a command, and checks the rollout and the share of one revision in its result.
	expect := func(line string, code int, phase, reason, revision string, percent int) {
		t.Helper()
		r := w.run(append([]string{"-o", "json"}, strings.Fields(line)...)...)
		var result struct {
			Rollout struct{ Phase, ReasonCode string }
			Traffic []struct {
				Revision string
				Percent  int
			}
		}
		if err := json.Unmarshal([]byte(r.stdout), &result); err != nil {
			t.Fatalf("%s: %v\n%s", line, err, r.all())
		}
		share := 0
		for _, s := range result.Traffic {
			if s.Revision == revision {
				share += s.Percent
			}
		}
		if r.code != code || result.Rollout.Phase != phase || result.Rollout.ReasonCode != reason || share != percent {
			t.Fatalf("%s: exit code %d, want %d, %s (%s) and %d%% for %s\n%s", line, r.code, code, phase, reason, percent, revision, r.all())
		}
	}
	const canary = "deploy web --canary 25,50 --pause-at 25 --step-duration 5s --step-timeout 2m --min-requests 20"

	expect("deploy web --canary 25 --step-duration 1h --env FAIL_EVERY=4", 1, "RolledBack", "ErrorRateRegression", "web-00001", 100)
	if out := w.must("explain", "web").stdout; !strings.Contains(out, "web-00002 was rolled back at 25%") {
		t.Errorf("explain does not report the rollback:\n%s", out)
	}

	expect(canary+" --env V=3", 0, "Progressing", "AwaitingPromotion", "web-00003", 25)
	expect("abort web", 0, "RolledBack", "Aborted", "web-00001", 100)

	expect(canary+" --env V=4", 0, "Progressing", "AwaitingPromotion", "web-00004", 25)
	expect("promote web", 0, "Watching", "Watching", "web-00004", 100)

	// The fourth revision's window has not ended, but it has worked.
	(&releasedService{fixture: w, service: "web"}).awaitRequests()
	expect("deploy web --verify --env FAIL_EVERY=1", 1, "RolledBack", "ErrorRateRegression", "web-00004", 100)
	expect("rollout status web", 1, "RolledBack", "ErrorRateRegression", "web-00004", 100)
	if r := w.run("rollback", "web"); r.code != 2 {
		t.Errorf("a rollback after the automatic one exited with %d, want 2: %s", r.code, r.all())
	}
	expect("deploy web --env V=6", 0, "Watching", "Watching", "web-00006", 100)
}

func TestRollout_PromoteEndsAStalledRollback(t *testing.T) {
	t.Parallel()
	w, broken := newFixture(t), filepath.Join(t.TempDir(), "broken")
	w.up("--min-ready", "500ms")
	w.must("deploy", "web", "--instances", "2", "--", "/bin/sh", "-c", `test ! -e "$0" && exec "$1"`, broken, testapp)
	w.startLoad("web", "/", 2)
	w.must(strings.Fields("deploy web --canary 50 --pause-at 50 --step-duration 5s --step-timeout 2m --min-requests 1 --max-surge 1 -- " + testapp)...)
	if err := os.WriteFile(broken, nil, 0o600); err != nil { // the baseline cannot get its second instance back
		t.Fatal(err)
	}
	if r := w.run("abort", "web"); r.code != 1 || strings.Contains(r.all(), "fairlead abort") || !strings.Contains(r.all(), "fairlead promote web") {
		t.Fatalf("abort exited with %d, want 1 and the advice to promote:\n%s", r.code, r.all())
	}
	if out := w.must("promote", "web").stdout; !strings.Contains(out, "web-00002 serves all traffic") {
		t.Errorf("promote ended before the traffic had moved:\n%s", out)
	}
}

func TestRollout_PruneWaitsForTheRelease(t *testing.T) {
	t.Parallel()
	w, dir := newFixture(t), t.TempDir()
	w.up("--min-ready", "500ms")
	apply := func(version int, others string, code int) {
		t.Helper()
		text := fmt.Sprintf(`apiVersion: fairlead.dev/v1
kind: Service
metadata: {name: web}
spec: {template: {spec: {containers: [{command: [%q], env: [{name: V, value: "%d"}]}]}}}
fairlead: {rollout: {canary: [50], pauseAt: [50], stepDuration: 5s, stepTimeout: 2m, minRequests: 20}}
%s`, testapp, version, others)
		if err := os.WriteFile(filepath.Join(dir, "all.yaml"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if r := w.run("apply", "-f", dir, "--prune"); r.code != code {
			t.Fatalf("apply exited with %d, want %d: %s", r.code, code, r.all())
		}
	}
	wantQueue := func(exists bool, when string) {
		t.Helper()
		if r := w.run("get", "queue/legacy"); (r.code == 0) != exists {
			t.Fatalf("%s, the queue exists = %t, want %t: %s", when, !exists, exists, r.all())
		}
	}
	apply(1, "---\n{apiVersion: fairlead.dev/v1, kind: Queue, metadata: {name: legacy}, spec: {}}", 0)
	w.startLoad("web", "/", 4)
	apply(2, "", 4)
	wantQueue(true, "while the canary waits for approval")
	w.must("promote", "web")
	w.must("rollback", "web")
	apply(2, "", 4)
	wantQueue(true, "while the release that follows a rollback waits for approval")
	w.must("promote", "web", "--full")
	apply(2, "", 0)
	wantQueue(false, "after the release")
}

func TestRollout_PruneNoticesARollbackWhileItWaits(t *testing.T) {
	t.Parallel()
	w, dir := newFixture(t), t.TempDir()
	w.up("--min-ready", "500ms")
	write := func(version int, env, others string) {
		const format = `---
apiVersion: fairlead.dev/v1
kind: Service
metadata: {name: %s}
spec: {template: {spec: {containers: [{command: [%q], env: [{name: %s, value: "%d"}]}]}}}
`
		text := fmt.Sprintf(format, "api", testapp, env, 1) + fmt.Sprintf(format, "web", testapp, "V", version) +
			"fairlead: {rollout: {canary: [50], stepDuration: 1h, stepTimeout: 2h}}\n" + others
		if err := os.WriteFile(filepath.Join(dir, "all.yaml"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(1, "V", "---\n{apiVersion: fairlead.dev/v1, kind: Queue, metadata: {name: legacy}, spec: {}}")
	w.must("apply", "-f", dir)
	write(2, "FAIL_EVERY", "")
	done := make(chan int, 1)
	go func() { done <- w.run("apply", "-f", dir, "--prune").code }()
	for service, reason := range map[string]string{"api": `"Watching"`, "web": `"Analyzing"`} {
		eventually(t, service+" is released", func() bool { return strings.Contains(w.must("status", service, "-o", "json").stdout, reason) })
	}
	api := &releasedService{fixture: w, service: "api"}
	api.request("/")
	api.await("RolledBack", "ErrorRateRegression", 1)
	w.must("promote", "web", "--full")
	if code := <-done; code != 1 {
		t.Errorf("apply exited with %d, want 1", code)
	}
	w.must("get", "queue/legacy")
}

// releasedService is one service of a shared cluster, with its own requests.
type releasedService struct {
	*fixture
	service  string
	notFound atomic.Int64 // responses with status 404
}

// request sends about 20 requests a second to path, until stop is called or the test ends.
func (r *releasedService) request(path string) (stop func()) {
	done := make(chan struct{})
	var requests sync.WaitGroup
	requests.Go(func() {
		for {
			select {
			case <-done:
				return
			case <-time.After(50 * time.Millisecond):
				requests.Go(func() {
					if code, _, _, _ := r.tryGet(r.service, path); code == http.StatusNotFound {
						r.notFound.Add(1)
					}
				})
			}
		}
	})
	stop = sync.OnceFunc(func() { close(done); requests.Wait() })
	r.t.Cleanup(stop)
	return stop
}

func (r *releasedService) deploy(flags string) {
	r.t.Helper()
	r.must(append([]string{"deploy", r.service}, strings.Fields(flags)...)...)
}

// awaitRequests waits until the watched revision has served enough requests to be known to work.
func (r *releasedService) awaitRequests() {
	r.t.Helper()
	served := regexp.MustCompile(`: 0 of \d{3,} requests failed`)
	eventually(r.t, "it has served requests", func() bool { return served.MatchString(r.must("explain", r.service).stdout) })
}

// await waits until the rollout has ended, and checks its result and the revision that then answers.
func (r *releasedService) await(phase, reason string, number int) {
	r.t.Helper()
	var status struct {
		Rollout struct{ Phase, ReasonCode, Message string }
	}
	stillWatched := func(got string) bool { return got == "Inconclusive" || got != reason && got == "RegressionSuspected" }
	for deadline := time.Now().Add(10 * time.Minute); time.Now().Before(deadline); time.Sleep(2 * time.Second) {
		if err := json.Unmarshal([]byte(r.must("status", r.service, "-o", "json").stdout), &status); err != nil {
			r.t.Fatal(err)
		}
		if p := status.Rollout.Phase; p == "RolledBack" || p == "Complete" && !stillWatched(status.Rollout.ReasonCode) {
			break
		}
	}
	if reason == "ErrorRateRegression" && status.Rollout.ReasonCode == "NotReady" {
		reason = "NotReady" // on a machine so slow that the store stalls, the failing revision is bypassed first
	}
	want := fmt.Sprintf("%s-%05d ", r.service, number)
	if _, body, _ := r.get(r.service, "/"); status.Rollout.Phase != phase || status.Rollout.ReasonCode != reason || !strings.HasPrefix(body, want) {
		r.t.Errorf("got %+v and the response %q, want %s (%s) and %s\n%s", status.Rollout, body, phase, reason, want, r.must("events", r.service).stdout)
	}
}

// TestRollout_Releases checks which releases automatic rollback undoes, with real processes and requests.
func TestRollout_Releases(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "500ms", "--rollback-window", "70s")
	const history = 10 * time.Second // of requests to the first revision
	cases := map[string]func(r *releasedService){
		"adds-an-endpoint": func(r *releasedService) {
			r.deploy("-- " + testapp)
			r.request("/")
			time.Sleep(history)
			r.deploy("--env FEATURE=40ms")
			r.request("/new")
			r.await("Complete", "Verified", 2)
			if n := r.notFound.Load(); n > 0 {
				r.t.Errorf("%d requests got status 404", n)
			}
		},
		"changes-the-mix": func(r *releasedService) {
			r.deploy("-- " + testapp)
			r.request("/")
			time.Sleep(history)
			r.deploy("--env V=2")
			r.request("/sleep?for=200ms")
			r.await("Complete", "Verified", 2)
		},
		"warms-up": func(r *releasedService) {
			r.deploy("--env FEATURE=10ms -- " + testapp)
			r.request("/new")
			r.deploy("--env WARM_UP=20s --canary 50 --step-duration 10s --step-timeout 5m --no-wait")
			r.await("Complete", "Verified", 2)
		},
		"back-end-fails": func(r *releasedService) {
			r.deploy("-- " + testapp)
			r.request("/")
			time.Sleep(history)
			outage := filepath.Join(r.t.TempDir(), "outage")
			r.deploy("--env FEATURE=1ms --env OUTAGE=" + outage)
			r.request("/new")
			if err := os.WriteFile(outage, nil, 0o600); err != nil {
				r.t.Fatal(err)
			}
			r.await("Complete", "RegressionSuspected", 2)
			r.t.Logf("the check caused %d responses with status 404", r.notFound.Load())
		},
		"two-bad-releases": func(r *releasedService) {
			r.deploy("-- " + testapp)
			r.deploy("--env FAIL_EVERY=1")
			r.deploy("--env V=3")
			r.request("/")
			r.await("RolledBack", "ErrorRateRegression", 1)
			if out := r.must("get", r.service, "-o", "yaml"); strings.Contains(out.stdout, "name: V") || !strings.Contains(out.stderr, "warning") {
				r.t.Errorf("the export has the failed release, or no warning:\n%s", out.all())
			}
		},
		"bad-after-a-new-endpoint": func(r *releasedService) {
			r.deploy("-- " + testapp)
			r.deploy("--env FEATURE=1ms")
			r.request("/new?user=1") // no rehearsal has a query
			r.awaitRequests()
			r.deploy("--env FAIL_EVERY=1")
			r.await("RolledBack", "ErrorRateRegression", 2)
			if n := r.notFound.Load(); n > 0 {
				r.t.Errorf("%d requests got status 404", n)
			}
		},
		"bad-then-no-traffic": func(r *releasedService) {
			r.deploy("-- " + testapp)
			r.deploy("--env FAIL_EVERY=1")
			r.deploy("--env FAIL_EVERY=0 --no-traffic")
			r.request("/")
			r.await("RolledBack", "ErrorRateRegression", 1)
		},
		"bad-while-asleep": func(r *releasedService) {
			r.deploy("--min-instances 0 --max-instances 2 --idle-timeout 10s -- " + testapp)
			r.deploy("--env FAIL_EVERY=1")
			eventually(r.t, "it sleeps", func() bool {
				return strings.Contains(r.must("status", r.service, "-o", "json").stdout, `"ScaledToZero"`)
			})
			r.request("/")
			r.await("RolledBack", "ErrorRateRegression", 1)
		},
		"fixes-a-crash-loop": func(r *releasedService) {
			required := filepath.Join(r.t.TempDir(), "required")
			if err := os.WriteFile(required, nil, 0o600); err != nil {
				r.t.Fatal(err)
			}
			r.deploy("-- " + testapp + " -require-file " + required)
			if err := os.Remove(required); err != nil {
				r.t.Fatal(err)
			}
			r.get(r.service, "/die")
			eventually(r.t, "it crashes", func() bool { return strings.Contains(r.run("status", r.service, "-o", "json").stdout, `"CrashLoop"`) })
			r.deploy("--canary 5 --step-duration 1h -- " + testapp)
			r.request("/")
			r.await("Complete", "Verified", 2)
		},
	}
	var all sync.WaitGroup
	for name, run := range cases { // at once, whatever -parallel says, because they mostly wait
		all.Go(func() {
			t.Run(name, func(t *testing.T) {
				own := *w
				own.t = t
				run(&releasedService{fixture: &own, service: name})
			})
		})
	}
	all.Wait()
}
