//go:build slow

package e2e

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

func TestHost_LostInstancesAreReplaced(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{})
	eventually(t, "both hosts are connected", func() bool { return strings.Count(p.must("get", "hosts").stdout, " yes ") == 2 })
	p.deploy("hello", "--instances", "4")
	p.waitServing("hello", "hello-00001")
	on := func(host string) (live []instance) {
		for _, i := range p.status("hello").Instances {
			if i.Host == host && i.State == "live" && alive(i.Pid) {
				live = append(live, i)
			}
		}
		return live
	}
	if len(on("h1")) != 2 || len(on("h2")) != 2 {
		t.Fatalf("the instances are not spread: %+v", p.status("hello").Instances)
	}
	c := p.call("hello", 6, "hello-00001")
	c.waitMore(100)
	lost := on("h2")
	p.hosts[1].kill() // first, so that it cannot restart the instances
	for _, i := range lost {
		p.markDown(instancesOf("hello"))
		if err := syscall.Kill(i.Pid, syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		p.markUp(instancesOf("hello"), detectionDelay)
	}
	eventually(t, "the lost host's instances are shown as unreachable", func() bool {
		return len(on("h2")) == 0 && strings.Contains(p.must("status", "hello").stdout, " host-unreachable ")
	})

	c.waitMore(200) // served by h1
	eventually(t, "four instances are live on the remaining host", func() bool { return len(on("h1")) == 4 })
	if out := p.must("explain", "hello").stdout; !strings.Contains(out, "on h2 (leaving): host-unreachable") {
		t.Errorf("explain does not show the instances on h2 as unreachable:\n%s", out)
	}
	if p.countEvents("hello", func(e alert.Event) bool { return e.Details["lost_hosts"] == "h2" }) == 0 {
		t.Errorf("no event names the lost host:\n%s", p.must("events", "hello").stdout)
	}
	c.waitMore(100)
	c.finish()
}

func TestHost_ReturningHostStartsOnlyWhatIsStillAssigned(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{})
	for _, name := range []string{"superseded", "deleted", "survivor"} {
		p.deploy(name, "--instances", "2")
	}
	h := p.hosts[1]
	pidsOn := func(service string) (pids []int) {
		for _, i := range p.status(service).Instances {
			if i.Host == h.name && i.State == "live" {
				pids = append(pids, i.Pid)
			}
		}
		return pids
	}
	crash := func(services ...string) {
		var pids []int
		for _, name := range services {
			pids = append(pids, pidsOn(name)...)
		}
		h.kill()
		for _, pid := range pids {
			if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
		}
	}
	survivor := pidsOn("survivor")[0] // its process outlives the host's
	crash("superseded", "deleted")
	p.must("delete", "deleted")
	p.must("delete", "survivor")
	p.must("deploy", "superseded", "--env", "V=2")
	p.waitServing("superseded", "superseded-00002")
	eventually(t, "the first revision's slot is given up", func() bool {
		return strings.Contains(p.must("explain", "superseded").stdout, "on h2 (leaving)")
	})
	h.start()
	eventually(t, "the host has given up its slots", func() bool {
		stored, _ := filepath.Glob(filepath.Join(p.data, "*", "*h2*", "slots", "*-00001.*"))
		return strings.Count(h.out.String(), "giving up a slot") == 3 && len(stored) == 0 && !alive(survivor)
	})
	for line := range strings.Lines(h.out.String()) {
		if strings.Contains(line, `msg="instance started"`) && strings.Contains(line, "-00001") {
			t.Errorf("the host started an obsolete instance: %s", line)
		}
	}

	p.deploy("kept", "--instances", "4")
	crash("kept")
	p.control.kill()
	h.start()
	h.waitFor("revision=kept-00001") // from its disk
}
