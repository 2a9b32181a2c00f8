//go:build slow

package e2e

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/testutil/crashpoints"
	"github.com/fairlead-platform/fairlead/internal/testutil/historytest"
)

var deploySteps = []string{"queue", "install", "instances", "ready", "routes", "finalize"}

// The control plane is killed just before or just after it records each deploy step, under load.
func TestCrash_ControlPlaneAtEachDeployStep(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]crashpoints.Fault{"before": crashpoints.CrashBefore, "after": crashpoints.CrashAfter} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p, f := newFaultyCluster(t, "--min-ready", "500ms")
			p.deploy("hello")
			c := p.call("hello", 4)
			for i, step := range deploySteps {
				old, next := fmt.Sprintf("hello-%05d", i+1), fmt.Sprintf("hello-%05d", i+2)
				c.expect(old, next)
				death := f.injectOnce(t, fault, "event hello.", "StepDone deploy "+step)
				p.deployWhile(p.deployArgs("hello", "--env", "STEP="+step), func() {
					p.waitCrash(p.control)
					p.control.start()
				})
				if death.hits() != 1 {
					t.Errorf("%s: the control plane crashed %d times, want 1", step, death.hits())
				}
				p.waitServing("hello", next)
				c.expect(next)
				c.waitMore(20)
				p.assertDeployed("hello", 1, i+2)
			}
			c.finish()
		})
	}
}

// unreachableFor returns the time since the control plane last saw a host, or zero if it is
// responsive.
func (p *cluster) unreachableFor(host *member) time.Duration {
	p.t.Helper()
	var list struct {
		Hosts []struct {
			Name, LastSeenAge string
			Connected         bool
		}
	}
	if err := json.Unmarshal([]byte(p.must("get", "hosts", "-o", "json").stdout), &list); err != nil {
		p.t.Fatal(err)
	}
	for _, h := range list.Hosts {
		age, err := time.ParseDuration(h.LastSeenAge)
		if err != nil {
			p.t.Fatal(err)
		}
		if h.Name == host.name && (!h.Connected || age > 2*time.Second) {
			return age
		}
	}
	return 0
}

// deployWhile starts a deploy, calls meanwhile, and waits for the deploy to succeed.
func (p *cluster) deployWhile(args []string, meanwhile func()) {
	p.t.Helper()
	d := p.start(args...)
	meanwhile()
	err := d.wait()
	if d.cmd.ProcessState.ExitCode() == 3 && !strings.Contains(d.out.String(), "queue ") {
		// The control plane died between the write and its response. A retry watches the same deploy.
		p.must(args...)
		return
	}
	if err != nil {
		p.t.Errorf("deploy failed: %v\n%s", err, d.out)
	}
}

// waitCrash waits for the member to kill itself at a crash point.
func (p *cluster) waitCrash(m *member) {
	p.t.Helper()
	if err := m.wait(); err == nil || m.cmd.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
		p.t.Fatalf("%s exited with %v, want SIGKILL", m.name, err)
	}
}

// Each gateway is killed during route publication, both before and after it can acknowledge.
func TestCrash_GatewayDuringRoutePublication(t *testing.T) {
	t.Parallel()
	p, f := newFaultyCluster(t, "--min-ready", "500ms")
	p.deploy("hello")
	c := p.call("hello", 4, rev1("hello"))
	n := 1
	for _, gateway := range p.gateways {
		for _, at := range []string{"RoutesPublished", "StepDone deploy routes"} {
			old, next := fmt.Sprintf("hello-%05d", n), fmt.Sprintf("hello-%05d", n+1)
			c.expect(old, next)
			slow := f.delayOnce(t, time.Second, "event hello.", at)
			p.deployWhile(p.deployArgs("hello", "--env", fmt.Sprintf("ROUND=%d", n)), func() {
				slow.waitHits(1)
				gateway.kill()
				eventually(t, "the event is recorded while the gateway is down", func() bool {
					return p.countEvents("hello", func(e alert.Event) bool { return crashpoints.EventName(e) == at && e.Revision == next }) > 0
				})

				gateway.start()
			})
			p.waitServing("hello", next)
			c.expect(next)
			c.waitMore(50)
			p.assertDeployed("hello", 1, n+1)
			n++
		}
	}
	c.finish()
}

// Each host is killed while three deploys are at the install, instances and ready steps.
func TestCrash_HostDuringDeploy(t *testing.T) {
	t.Parallel()
	p, f := newFaultyCluster(t)
	services := []string{"installs", "instances", "readies"}
	callers := map[string]*caller{}
	for _, s := range services {
		p.deploy(s, "--instances", "2")
		callers[s] = p.call(s, 2, rev1(s))
	}
	for round, host := range p.hosts {
		started := map[string]*process{}
		deploy := func(s string) {
			callers[s].expect(fmt.Sprintf("%s-%05d", s, round+1), fmt.Sprintf("%s-%05d", s, round+2))
			started[s] = p.start(p.deployArgs(s, "--env", fmt.Sprintf("ROUND=%d", round))...)
		}
		deploy("readies")
		started["readies"].waitFor("instances ")
		install := f.delayOnce(t, time.Second, "prepare", fmt.Sprintf("installs-%05d on %s", round+2, host.name))
		instances := f.delayOnce(t, time.Second, "assign", fmt.Sprintf("instances-%05d", round+2))
		deploy("installs")
		deploy("instances")
		install.waitHits(1)
		instances.waitHits(1)
		host.kill()
		eventually(t, "the host is unreachable", func() bool { return p.unreachableFor(host) > 0 })
		host.start()
		for _, s := range services {
			next := fmt.Sprintf("%s-%05d", s, round+2)
			if err := started[s].wait(); err != nil {
				t.Logf("the first attempt to deploy %s failed:\n%s", s, started[s].out)
			}
			p.waitServing(s, next)
			callers[s].expect(next)
			callers[s].waitMore(20)
			if got := p.status(s); len(got.Revisions) != round+2 || got.Deployment.State != "done" {
				t.Errorf("want the deploy of %s done without an extra revision: %+v %+v", s, got.Deployment, got.Revisions)
			}
		}
	}
	for _, c := range callers {
		c.finish()
	}
}

// Each host is suspended during the install step. Its late response completes the same attempt.
func TestDeploy_ToleratesStalledHost(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{})
	p.deploy("hello", "--instances", "2")
	c := p.call("hello", 2, rev1("hello"))
	for i, host := range p.hosts {
		old, next := fmt.Sprintf("hello-%05d", i+1), fmt.Sprintf("hello-%05d", i+2)
		c.expect(old, next)
		host.suspend()
		p.deployWhile(p.deployArgs("hello", "--env", fmt.Sprintf("ROUND=%d", i)), func() {
			// This exceeds the host's heartbeat timeout.
			eventually(t, "the host has been unreachable for 6s", func() bool { return p.unreachableFor(host) > 6*time.Second })
			host.resume()
		})
		p.waitServing("hello", next)
		p.assertDeployed("hello", 1, i+2)
		c.expect(next)
		c.waitMore(20)
	}
	c.finish()
}

// The control plane, gateways, hosts and instances all die during a deploy, which resumes on restart.
func TestCrash_AllProcessesDuringDeploy(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{})
	p.deploy("hello", "--instances", "2")
	c := p.call("hello", 4, rev1("hello"))
	c.waitMore(50)
	c.expect(rev1("hello"), rev2("hello"))
	p.deployWhile(p.deployArgs("hello", "--env", "A=b"), func() {
		eventually(t, "the deploy reaches the ready step", func() bool { return p.status("hello").Deployment.Step == "ready" })
		p.markDown(instancesOf("hello"))
		for _, m := range append(append([]*member{p.control}, p.gateways...), p.hosts...) {
			m.kill()
		}
		killStrays(t, filepath.Join(p.data, "host"))
		for _, m := range append(append([]*member{p.control}, p.hosts...), p.gateways...) {
			m.start()
		}
		p.markUp(instancesOf("hello"), 0)
	})
	p.waitServing("hello", rev2("hello"))
	c.expect(rev2("hello"))
	c.waitMore(50)
	p.assertDeployed("hello", 1, 2)
	c.finish()
}

func TestCrash_RerunCommandWatchesSameDeploy(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{})
	p.deploy("hello")
	c := p.call("hello", 4, rev1("hello"))
	for i, step := range []string{"instances", "routes"} {
		old, next := fmt.Sprintf("hello-%05d", i+1), fmt.Sprintf("hello-%05d", i+2)
		c.expect(old, next)
		args := p.deployArgs("hello", "--env", "STEP="+step)
		d := p.start(args...)
		d.waitFor(step)
		d.kill()
		if out := p.must(args...).all(); step == "instances" && len(out) == 0 {
			t.Error("the second deploy command printed nothing")
		}
		p.waitServing("hello", next)
		c.expect(next)
		c.waitMore(50)
		p.assertDeployed("hello", 1, i+2)
	}
	c.finish()
}

// countEvents returns the number of the service's events that match.
func (p *cluster) countEvents(service string, match func(alert.Event) bool) (n int) {
	p.t.Helper()
	events, err := historytest.Parse([]byte(p.must("events", service, "--limit", "1000", "-o", "json").stdout))
	if err != nil {
		p.t.Fatal(err)
	}
	for _, e := range events {
		if match(e) {
			n++
		}
	}
	return n
}
