//go:build slow

package e2e

import (
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

// liveOn returns the service's live instances on a host.
func (p *cluster) liveOn(service, host string) (live []instance) {
	for _, i := range p.status(service).Instances {
		if i.Host == host && i.State == "live" && alive(i.Pid) {
			live = append(live, i)
		}
	}
	return live
}

// waitForHosts waits until instances can be placed on both hosts.
func (p *cluster) waitForHosts() {
	p.t.Helper()
	eventually(p.t, "both hosts are connected", func() bool { return strings.Count(p.must("get", "hosts").stdout, " yes ") == 2 })
}

// killAndAwaitReplacements kills a service's instances on one host and waits for their replacements.
func (p *cluster) killAndAwaitReplacements(service, host string) {
	p.t.Helper()
	before := p.liveOn(service, host)
	p.killInstances(service, host)
	eventually(p.t, "all killed instances are replaced", func() bool {
		now := slices.DeleteFunc(p.liveOn(service, host), func(i instance) bool {
			return slices.ContainsFunc(before, func(b instance) bool { return b.ID == i.ID })
		})
		return len(now) == len(before)
	})
}

// shutDown sends SIGTERM and waits for a clean exit.
func (m *member) shutDown() {
	m.cluster.t.Helper()
	m.signal(syscall.SIGTERM)
	if err := m.process.wait(); err != nil {
		m.cluster.t.Errorf("%s exited with %v", m.name, err)
	}
}

func TestHost_GracefulShutdownMovesInstances(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{})
	p.waitForHosts()
	p.deploy("hello", "--instances", "4")
	p.must(append(p.deployArgs("solo", "--handover", "exclusive"), "-lock-file", p.data+"/app.lock")...)
	p.waitServing("hello", "hello-00001")
	p.waitServing("solo", "solo-00001")
	hello, solo := p.call("hello", 6, "hello-00001"), p.call("solo", 2, "solo-00001")
	hello.waitMore(100)

	leaving, remaining := p.hosts[1], p.hosts[0]
	if at := p.status("solo").Instances[0].Host; at == remaining.name {
		leaving, remaining = remaining, leaving
	}
	leaving.shutDown()
	if out := leaving.out.String(); !strings.Contains(out, "all instances have moved off this host") {
		t.Errorf("%s exited before its instances had moved:\n%s", leaving.name, leaving.out.tail(40))
	}
	if here, there := p.liveOn("hello", remaining.name), p.liveOn("solo", remaining.name); len(here) != 4 || len(there) != 1 {
		t.Errorf("after %s exited, the other host has %d and %d live instances, want 4 and 1: %+v", leaving.name, len(here), len(there), p.status("hello").Instances)
	}
	hello.waitMore(200)
	solo.waitMore(50)
	if out := p.must("get", "hosts").stdout; !strings.Contains(out, " left ") {
		t.Errorf("hosts does not show the state left:\n%s", out)
	}
	leaving.start()
	p.waitForHosts()
	note := "hello: 4 of 4 instances are on host " + remaining.name + ", and " + leaving.name
	for _, args := range [][]string{{"get", "hosts"}, {"status", "hello"}, {"explain", "hello"}} {
		if out := p.must(args...).stdout; !strings.Contains(out, note) {
			t.Errorf("%v does not report the uneven placement:\n%s", args, out)
		}
	}
	p.must("restart", "hello")
	if here, there := p.liveOn("hello", remaining.name), p.liveOn("hello", leaving.name); len(here) != 2 || len(there) != 2 {
		t.Errorf("live instances per host after the restart = %d and %d, want 2 and 2", len(here), len(there))
	}
	hello.waitMore(100)
	p.killAndAwaitReplacements("hello", remaining.name)
	hello.waitMore(100)
	hello.finish()
	solo.finish()
	if p.countEvents("hello", func(e alert.Event) bool { return e.Details["draining_hosts"] == leaving.name }) == 0 {
		t.Errorf("no event names the draining host:\n%s", p.must("events", "hello").stdout)
	}
	p.checkHistory("hello")
	p.checkHistory("solo")
}

func TestHost_ShutdownStopsUnmovableInstances(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	f.must("deploy", "hello", "--", testapp)
	pid := f.pidOf("hello")
	f.host.signal(syscall.SIGTERM)
	if err := f.host.wait(); err != nil {
		t.Errorf("the host exited with %v", err)
	}
	if out := f.host.out.String(); !strings.Contains(out, "cannot move instances to other hosts") || alive(pid) {
		t.Errorf("want process %d stopped (alive: %v) and the reason logged:\n%s", pid, alive(pid), f.host.out.tail(20))
	}
	f.host = f.startHost()
	eventually(t, "the assigned instance serves again", func() bool {
		code, body, _, err := f.tryGet("hello", "/")
		return err == nil && code == 200 && strings.HasPrefix(body, "hello-00001")
	})

	f.control.kill()
	f.host.signal(syscall.SIGTERM)
	if err := f.host.wait(); err != nil {
		t.Errorf("without a control plane, the host exited with %v", err)
	}
	// The signal may arrive before the host has noticed that its connection ended.
	if out := f.host.out.String(); !strings.Contains(out, "control plane is unreachable; stopping instances") &&
		!strings.Contains(out, "lost the connection to the control plane during shutdown") {
		t.Errorf("the host did not log that the control plane is unreachable:\n%s", f.host.out.tail(20))
	}
}

func TestHost_DrainUndrainAndRetire(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{})
	p.waitForHosts()
	p.deploy("hello", "--instances", "2")
	p.waitServing("hello", "hello-00001")
	c := p.call("hello", 4, "hello-00001")
	c.waitMore(50)
	if r := p.run("cluster", "hosts", "drain", "no-such-host"); r.code == 0 || !strings.Contains(r.all(), "h1, h2") {
		t.Errorf("drain of an unknown host: exit %d, want an error that lists the hosts:\n%s", r.code, r.all())
	}
	for range 2 { // draining is idempotent
		if out := p.must("cluster", "hosts", "drain", "h1").stdout; !strings.Contains(out, "drain requested") {
			t.Errorf("drain output = %q, want a confirmation", out)
		}
	}
	eventually(t, "h1 is drained", func() bool {
		return strings.Contains(p.must("get", "hosts", "-o", "json").stdout, "HostDrained") && len(p.liveOn("hello", "h2")) == 2
	})

	p.control.kill()
	p.hosts[0].kill()
	p.hosts[0].start()
	p.control.start()
	p.waitForHosts()
	if out := p.must("get", "hosts").stdout; !strings.Contains(out, "draining") {
		t.Errorf("the drain did not survive a restart:\n%s", out)
	}
	c.waitMore(50)

	// With no host to move to, the instances stay and the drain is reported as blocked.
	blocked := p.run("cluster", "hosts", "drain", "h2")
	if out := blocked.stdout; blocked.code != 1 || !strings.Contains(out, "left per service: hello=2") || !strings.Contains(out, "h1: drain requested") {
		t.Errorf("drain: exit %d with %q, want 1, the blocked instances and the cause", blocked.code, out)
	}
	if out := p.must("explain", "hello", "-o", "json").stdout; !strings.Contains(out, "DrainBlocked") {
		t.Errorf("explain does not report DrainBlocked:\n%s", out)
	}
	c.waitMore(50)
	p.must("cluster", "hosts", "undrain", "h2")
	p.must("cluster", "hosts", "undrain", "h2")

	// A connected host cannot be retired. After a graceful shutdown, it can be retired immediately.
	if r := p.run("cluster", "hosts", "retire", "h1"); r.code == 0 || !strings.Contains(r.all(), "is connected") {
		t.Errorf("retire of a connected host: exit %d, want a rejection:\n%s", r.code, r.all())
	}
	p.hosts[0].shutDown()
	p.must("cluster", "hosts", "retire", "h1")
	if out := p.must("get", "hosts").stdout; strings.Contains(out, "h1") {
		t.Errorf("the retired host is still listed:\n%s", out)
	}
	c.waitMore(50)
	c.finish()
	if out := p.must("get", "identities").stdout; !strings.Contains(out, "revoked") {
		t.Errorf("the retired host is not revoked:\n%s", out)
	}
}

// A host that reaches the gateways but not the control plane keeps its instances indefinitely.
func TestHost_PartitionedKeepsInstances(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{})
	link := startProxy(t, p.api)
	at := p.api
	p.api = link.address
	p.addHost("far", "c", p.token("host"))
	p.api = at
	eventually(t, "all hosts are connected", func() bool { return strings.Count(p.must("get", "hosts").stdout, " yes ") == 3 })
	p.deploy("hello", "--instances", "3")
	p.waitServing("hello", "hello-00001")
	before := p.liveOn("hello", "far")
	if len(before) != 1 {
		t.Fatalf("the instances are not spread: %+v", p.status("hello").Instances)
	}
	c := p.call("hello", 4, "hello-00001")
	c.waitMore(50)
	link.pause()
	p.control.waitFor(`reason=HostPartitioned message="Host far `)
	time.Sleep(35 * time.Second) // longer than the host lease
	c.waitMore(50)
	if !alive(before[0].Pid) || len(p.liveOn("hello", "h1")) != 1 || len(p.liveOn("hello", "h2")) != 1 {
		t.Errorf("instances changed during the partition (process %d alive: %v): %+v", before[0].Pid, alive(before[0].Pid), p.status("hello").Instances)
	}
	link.resume()
	eventually(t, "the host reconnects", func() bool { return strings.Count(p.must("get", "hosts").stdout, " yes ") == 3 })
	if now := p.liveOn("hello", "far"); len(now) != 1 || now[0].ID != before[0].ID {
		t.Errorf("instances after reconnecting = %+v, want %+v", now, before)
	}
	c.waitMore(50)
	c.finish()
}

func TestHost_SecondSignalExitsImmediately(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{})
	p.waitForHosts()
	p.deploy("hello", "--instances", "2", "--ready-path", "/")
	p.waitServing("hello", "hello-00001")
	h := p.hosts[1]
	mine := p.liveOn("hello", h.name)
	h.signal(syscall.SIGTERM)
	h.waitFor("press Ctrl-C again to exit now")
	h.signal(syscall.SIGTERM)
	if err := h.process.wait(); err == nil {
		t.Error("the host exited with status 0, want a forced exit")
	}
	if len(mine) != 1 || !alive(mine[0].Pid) {
		t.Errorf("instances = %+v, want one that is still running", mine)
	}
	h.start()
	eventually(t, "there are exactly two instances, both live", func() bool {
		return len(p.liveOn("hello", "h1"))+len(p.liveOn("hello", "h2")) == 2 && len(p.status("hello").Instances) == 2
	})
}
