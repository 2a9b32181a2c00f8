//go:build slow

package e2e

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/crashpoints"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/httpresolver"
)

// executedBy returns the revisions in execution order, without consecutive repeats.
func (p *cluster) executedBy(service string) (turns []string) {
	p.t.Helper()
	text, err := os.ReadFile(filepath.Join(p.ledger(service), "executed"))
	if err != nil {
		p.t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if f := strings.Fields(line); len(turns) == 0 || turns[len(turns)-1] != f[1] {
			turns = append(turns, f[1])
		}
	}
	return turns
}

func TestExclusiveHandover_RevisionsNeverOverlap(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{})
	lock := filepath.Join(p.data, "app.lock")
	release := func(value string, args ...string) []string { // each instance exits if it cannot take the lock
		return append(append(p.deployArgs("solo", "--handover", "exclusive", "--ready-timeout", "6s", "--env", "RELEASE="+value), "-lock-file", lock), args...)
	}
	p.must(release("1")...)
	p.deploy("shared", "--request-group", "all")
	solo, shared := p.call("solo", 4, "solo-00001"), p.call("shared", 4, "shared-00001")
	solo.waitMore(100)

	solo.expect("solo-00001", "solo-00002")
	d := p.start(release("2")...)
	waits := regexp.MustCompile(`Requests queued since \S+ [1-9][0-9]* \(.*\n  Waiting for `)
	eventually(t, "explain shows the queued requests and their cause", func() bool { return waits.MatchString(p.must("explain", "solo").stdout) })
	if err := d.wait(); err != nil {
		t.Errorf("deploy failed: %v:\n%s", err, d.out)
	}
	p.waitServing("solo", "solo-00002")
	solo.expect("solo-00002")
	solo.waitMore(100)

	// If the new revision never becomes ready, the old one is restarted.
	r := p.run(release("3", "-exit-after", "1500ms")...)
	if r.code != 1 || !strings.Contains(r.all(), "solo-00002") {
		t.Errorf("exit %d, want 1 and the name of the serving revision:\n%s", r.code, r.all())
	}
	p.must("abort", "solo")
	p.waitServing("solo", "solo-00002")
	solo.waitMore(100)

	shared.expect("shared-00001", "shared-00002")
	p.deploy("shared", "--env", "A=b")
	p.waitServing("shared", "shared-00002")
	shared.expect("shared-00002")
	shared.waitMore(100)
	if r := p.run("traffic", "shared", "shared-00001=50", "shared-00002=50"); r.code == 0 || !strings.Contains(r.all(), "group") {
		t.Errorf("exit %d, want a split within one request group to be rejected:\n%s", r.code, r.all())
	}
	shared.finish()
	solo.finish()
	if conflict, err := os.ReadFile(lock + ".conflict"); err == nil {
		t.Errorf("%s", conflict)
	}
	if turns := strings.Join(p.executedBy("solo"), " "); turns != "solo-00001 solo-00002" {
		t.Errorf("execution order = %s, want solo-00001 solo-00002", turns)
	}
}

func TestExclusiveHandover_ServesWhileControlIsDown(t *testing.T) {
	t.Parallel()
	p, f := newFaultyCluster(t, "--min-ready", "500ms")
	lock := filepath.Join(p.data, "app.lock")
	release := func(n int) []string {
		return append(p.deployArgs("solo", "--handover", "exclusive", "--env", fmt.Sprint("RELEASE=", n)), "-lock-file", lock, "-slow-start", "1s")
	}
	p.must(release(1)...)
	c, direct := p.call("solo", 4), p.resolverFor(t, "solo")
	for i, step := range []struct {
		fault    crashpoints.Fault
		call     []string
		replaced bool // the new revision serves during the outage
	}{
		{crashpoints.CrashBefore, []string{"assign solo-"}, false},
		{crashpoints.CrashAfter, []string{"assign solo-"}, true},
		{crashpoints.CrashAfter, []string{"event solo.", "StepDone deploy instances"}, true},
		{crashpoints.CrashAfter, []string{"event solo.", "StepDone deploy ready"}, true},
	} {
		want, next := fmt.Sprintf("solo-%05d", i+1), fmt.Sprintf("solo-%05d", i+2)
		if c.expect(want, next); step.replaced {
			want = next
		}
		f.injectOnce(t, step.fault, step.call...)
		p.deployWhile(release(i+2), func() {
			p.waitCrash(p.control)
			for _, g := range p.gatewayAddrs() {
				if got := p.servedBy(g.gateway, "solo"); got != want {
					t.Errorf("%s %s: %s answered %q, want %s", step.fault, step.call, g.gateway, got, want)
				}
			}
			awaitDirectAnswer(t, direct, "solo", want)
			c.waitMore(50)
			p.control.start()
		})
		p.waitServing("solo", next)
	}
	c.finish()
	if conflict, err := os.ReadFile(lock + ".conflict"); err == nil {
		t.Errorf("%s", conflict)
	}
}

// awaitDirectAnswer waits until the revision answers at an address in the resolver's view, with an instance ID
// that the resolver accepts.
func awaitDirectAnswer(t *testing.T, r *resolver.Resolver, service, revision string) {
	t.Helper()
	transport := httpresolver.New(r)
	defer transport.CloseIdleConnections()
	client := &http.Client{Transport: transport, Timeout: 10 * time.Second}
	eventually(t, revision+" answers a client that bypasses the gateways", func() bool {
		resp, err := client.Get("http://" + service + "/")
		if err != nil {
			return false
		}
		defer resp.Body.Close()
		body, _ := io.ReadAll(resp.Body)
		return strings.Contains(string(body), revision)
	})
}

func TestExclusiveHandover_IsUndoneWhileControlIsDown(t *testing.T) {
	t.Parallel()
	p, f := newFaultyCluster(t, "--min-ready", "500ms")
	lock := filepath.Join(p.data, "app.lock")
	release := func(n int, args ...string) []string {
		flags := p.deployArgs("solo", "--handover", "exclusive", "--ready-timeout", "15s", "--env", fmt.Sprint("RELEASE=", n))
		return append(append(flags, "-lock-file", lock), args...)
	}
	p.must(release(0)...)
	direct := p.resolverFor(t, "solo")
	for i, fault := range [][]string{{"-slow-start", "1h"}, {"-slow-start", "1h", "-exit-after", "1ms"}} {
		old := p.status("solo").Instances[0].Pid
		f.injectOnce(t, crashpoints.CrashAfter, "event solo.", "StepDone deploy instances")
		d := p.start(release(i+1, fault...)...)
		p.waitCrash(p.control)
		eventually(t, "the old process exits", func() bool { return !alive(old) })
		awaitDirectAnswer(t, direct, "solo", "solo-00001")
		for _, g := range p.gatewayAddrs() {
			if got := p.servedBy(g.gateway, "solo"); got != "solo-00001" {
				t.Errorf("%s answered %q, want solo-00001", g.gateway, got)
			}
		}
		p.control.start()
		if err := d.wait(); err == nil {
			t.Errorf("the deploy succeeded:\n%s", d.out)
		}
		eventually(t, "only the old revision runs", func() bool {
			s := p.status("solo")
			return s.Deployment.State == "failed" && len(s.Instances) == 1 && s.Instances[0].Revision == "solo-00001"
		})
		p.waitServing("solo", "solo-00001")
	}
	if conflict, err := os.ReadFile(lock + ".conflict"); err == nil {
		t.Errorf("%s", conflict)
	}
}

func TestExclusiveHandover_IsUndoneByAPartitionedHost(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{})
	link := startProxy(t, p.api)
	p.must("cluster", "hosts", "drain", "h1", "--no-wait")
	p.must("cluster", "hosts", "drain", "h2", "--no-wait")
	token, far := p.token("host"), p.withT(t)
	far.api = link.address
	far.addHost("far", "a", token)
	lock := filepath.Join(p.data, "app.lock")
	release := func(n int, args ...string) []string {
		flags := p.deployArgs("solo", "--handover", "exclusive", "--ready-timeout", "15s", "--env", fmt.Sprint("RELEASE=", n))
		return append(append(flags, "-lock-file", lock), args...)
	}
	p.must(release(1)...)
	d := p.start(release(2, "-slow-start", "1h")...)
	eventually(t, "the new revision starts", func() bool {
		return slices.ContainsFunc(p.status("solo").Instances, func(i instance) bool { return i.Revision == "solo-00002" })
	})
	link.pause()
	for _, g := range p.gatewayAddrs() {
		eventually(t, g.gateway+" uses the restored instance", func() bool {
			_, code := p.getVia(g.address, "solo")
			return code == http.StatusOK
		})
	}
	link.resume()
	if err := d.wait(); err == nil {
		t.Errorf("the deploy succeeded:\n%s", d.out)
	}
	p.waitServing("solo", "solo-00001")
	eventually(t, "the view lists the restored instance", func() bool {
		all := p.status("solo").Instances
		return len(all) == 1 && strings.Contains(p.must("resolve", "solo").stdout, all[0].ID)
	})
	if conflict, err := os.ReadFile(lock + ".conflict"); err == nil {
		t.Errorf("%s", conflict)
	}
}

func TestRestart_FollowsAnUnfinishedRestart(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{})
	p.must(append(p.deployArgs("hello"), "-slow-start", "3s")...)
	c := p.call("hello", 4, rev1("hello"))
	beginRestart := func() (old string) {
		old = p.status("hello").Instances[0].ID
		p.must("restart", "hello", "--no-wait")
		eventually(t, "the replacement starts", func() bool { return len(p.status("hello").Instances) == 2 })
		return old
	}
	onlyInstance := func() (id string) {
		eventually(t, "one process is left", func() bool {
			all := p.status("hello").Instances
			id = all[0].ID
			return len(all) == 1
		})
		return id
	}
	old := beginRestart()
	p.must("restart", "hello")
	if onlyInstance() == old {
		t.Error("the second restart did not replace the process")
	}
	beginRestart()
	p.must("abort", "hello")
	old = onlyInstance()
	p.must("restart", "hello")
	if onlyInstance() == old {
		t.Error("a restart after an abort did not replace the process")
	}
	c.finish()
}
