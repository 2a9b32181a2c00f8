//go:build slow

package e2e

import (
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/model/event"
)

func TestWhatAHostThatIsGoneForGoodRanIsPlacedOnTheOtherWithItsCapacity(t *testing.T) {
	t.Parallel()
	p := newPlant(t, plantOptions{})
	eventually(t, "both hosts are attached", func() bool { return strings.Count(p.must("hosts").stdout, " yes ") == 2 })
	p.deploy("hello", "--instances", "4")
	p.agree("hello", "hello-00001")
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
	c.more(100)
	lost := on("h2")
	p.hosts[1].kill() // first, so that it starts none of them again
	for _, i := range lost {
		p.away(instancesOf("hello"))
		if err := syscall.Kill(i.Pid, syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		p.back(instancesOf("hello"), noticed)
	}
	eventually(t, "what it ran is not shown as live any more", func() bool {
		return len(on("h2")) == 0 && strings.Contains(p.must("status", "hello").stdout, " host-unreachable ")
	})

	c.more(200) // by those of the other
	eventually(t, "four instances are live on the host that is left", func() bool { return len(on("h1")) == 4 })
	if out := p.must("explain", "hello").stdout; !strings.Contains(out, "on h2 (leaving): host-unreachable") {
		t.Errorf("what it last said is not told from what is heard:\n%s", out)
	}
	if p.countEvents("hello", func(e event.Event) bool { return e.Details["lost_hosts"] == "h2" }) == 0 {
		t.Errorf("the history does not say why:\n%s", p.must("events", "hello").stdout)
	}
	c.more(100)
	c.end()
}
