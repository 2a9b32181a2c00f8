//go:build slow

package e2e

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// countResponses sends n requests to a gateway and counts responses by instance ID. Failures count
// under "".
func (w *fixture) countResponses(address, service string, n int) map[string]int {
	got := map[string]int{}
	for range n {
		id, _ := w.getVia(address, service)
		got[id]++
	}
	return got
}

// startTraffic sends requests to each gateway address until stop is called.
func (w *fixture) startTraffic(service string, addresses ...string) (stop func()) {
	done := make(chan struct{})
	var callers sync.WaitGroup
	for range 2 {
		for _, address := range addresses {
			callers.Go(func() {
				for {
					select {
					case <-done:
						return
					case <-time.After(10 * time.Millisecond):
						w.getVia(address, service)
					}
				}
			})
		}
	}
	return sync.OnceFunc(func() {
		close(done)
		callers.Wait()
	})
}

// viewEntry is an instance's entry in the published view.
type viewEntry struct {
	ID     string
	Weight float64
	Since  time.Time
}

func (w *fixture) viewEntry(service, id string) viewEntry {
	w.t.Helper()
	var all struct{ Instances []viewEntry }
	out := w.must("instances", service, "-o", "json").stdout
	if err := json.Unmarshal([]byte(out), &all); err != nil {
		w.t.Fatalf("cannot read instances: %v\n%s", err, out)
	}
	for _, i := range all.Instances {
		if i.ID == id {
			return i
		}
	}
	return viewEntry{}
}

func (w *fixture) weight(service, id string) float64 { return w.viewEntry(service, id).Weight }

// waitAvoided waits until a batch of requests through a gateway succeeds without reaching the
// instance.
func (w *fixture) waitAvoided(address, service, id string) {
	w.t.Helper()
	eventually(w.t, "requests via "+address+" succeed and avoid "+id, func() bool {
		got := w.countResponses(address, service, 60)
		return got[id] == 0 && got[""] == 0 && len(got) == 2
	})
}

// currentViews counts the current views of connected gateways.
func (w *fixture) currentViews() (n int) {
	w.t.Helper()
	var all struct {
		Gateways []struct {
			Views, ViewsBehind int
			ViewsConnected     bool
		}
	}
	out := w.must("get", "gateways", "-o", "json").stdout
	if err := json.Unmarshal([]byte(out), &all); err != nil {
		w.t.Fatalf("cannot read gateways: %v\n%s", err, out)
	}
	for _, g := range all.Gateways {
		if g.ViewsConnected {
			n += g.Views - g.ViewsBehind
		}
	}
	return n
}

func TestOutage_GatewaysKeepEjections(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{})
	p.must("deploy", "hello", "--instances", "3", "--", testapp)
	one, two := p.addrs[0].address, p.addrs[1].address
	stop := p.startTraffic("hello", one, two)
	defer stop()
	failing := p.status("hello").Instances[0]
	eventually(t, "the instance has recorded outcomes", func() bool {
		return strings.Contains(p.must("explain", "hello/"+failing.ID).stdout, "0% of about")
	})

	if err := syscall.Kill(failing.Pid, syscall.SIGUSR1); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the failing instance is ejected", func() bool {
		return p.instances("hello")[failing.ID].Verdict == "ineligible"
	})

	eventually(t, "both gateways use the published view", func() bool {
		return strings.Contains(p.must("status", "hello").stdout, "used by: gateway/gw1, gateway/gw2\n") &&
			strings.Contains(p.must("explain", "hello/"+failing.ID).stdout, "used by: gateway/gw1, gateway/gw2\n") && p.currentViews() == 2
	})

	p.control.kill() // before the instance becomes half-open
	p.waitAvoided(one, "hello", failing.ID)
	p.waitAvoided(two, "hello", failing.ID)
	stop()

	p.gateways[0].kill()
	p.gateways[0].start()
	for _, address := range []string{one, two} {
		var got map[string]int
		eventually(t, "both hosts have given the gateway credits again", func() bool {
			got = p.countResponses(address, "hello", 30)
			if got[failing.ID] != 0 {
				t.Fatalf("responses via %s during the outage = %v, want none from ejected instance %s", address, got, failing.ID)
			}
			return got[""] == 0 && len(got) == 2
		})

	}
	p.control.start()
	eventually(t, "the new leader also reports the instance as ineligible", func() bool {
		out := p.run("instances", "hello")
		return out.code == 0 && strings.Contains(out.stdout, "ineligible")
	})

	eventually(t, "both gateways use the new leader's view", func() bool {
		return strings.Contains(p.must("status", "hello").stdout, "used by: gateway/gw1, gateway/gw2\n")
	})

	if got := p.countResponses(one, "hello", 30); got[""] != 0 || got[failing.ID] != 0 {
		t.Errorf("responses under the new leader = %v, want no failures and none from the ejected instance", got)
	}
}

func TestHealth_SlowStartAndFractionGuard(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("deploy", "hello", "--instances", "3", "--ready-path", "/", "--", testapp)
	contract := filepath.Join(w.data, "contract.yaml")
	if err := os.WriteFile(contract, []byte("recoveryPeriod: 10\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	w.must("set", "hello", "health=@"+contract)
	all := w.status("hello").Instances
	signal := func(s syscall.Signal, some ...instance) {
		t.Helper()
		for _, i := range some {
			if err := syscall.Kill(i.Pid, s); err != nil {
				t.Fatal(err)
			}
		}
	}
	// Suspend and resume one of the three instances.
	signal(syscall.SIGSTOP, all[0])
	eventually(t, "the suspended instance is ejected", func() bool { return w.weight("hello", all[0].ID) == 0 })
	w.waitAvoided(w.gateway, "hello", all[0].ID)
	settled := w.viewEntry("hello", all[1].ID).Since.Add(62 * time.Second) // they entered rotation together
	eventually(t, "the other instances finish their one-minute slow start", func() bool { return time.Now().After(settled) })
	signal(syscall.SIGCONT, all[0])
	eventually(t, "the instance returns to rotation", func() bool { return w.weight("hello", all[0].ID) > 0 })
	if got := w.weight("hello", all[0].ID); got != 0.1 && got != 0.25 {
		t.Errorf("weight after recovery = %v, want 0.1 or 0.25", got)
	}
	eventually(t, "the instance receives a reduced share of requests", func() bool {
		got := w.countResponses(w.gateway, "hello", 100)
		return got[all[0].ID] > 0 && got[all[0].ID] <= 20 && got[""] == 0
	})

	// With all three suspended, the fraction guard keeps them in rotation, so they serve as soon as
	// they resume. Probes and readiness both fail, so each has a weight of 1%.
	signal(syscall.SIGSTOP, all...)
	eventually(t, "all instances are ineligible but in rotation", func() bool {
		for id, s := range w.instances("hello") {
			if s.Verdict != "ineligible" || w.weight("hello", id) != 0.01 {
				return false
			}
		}
		return true
	})

	signal(syscall.SIGCONT, all...)
	eventually(t, "the instances respond again", func() bool {
		got := w.countResponses(w.gateway, "hello", 30)
		return got[""] == 0 && len(got) > 1
	})

	for id, s := range w.instances("hello") {
		if s.Verdict == "eligible" {
			t.Errorf("%s recovered too early to exercise the fraction guard: %+v", id, s)
		}
	}
}
