//go:build slow

package e2e

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func TestDNS_CoreDNSForwarder(t *testing.T) {
	t.Parallel()
	w, server, forwarder := newFixture(t), porttest.Free(t), porttest.Free(t)
	w.up("--dns", server)
	w.addStaticService()
	endpoints := w.addLargeService()
	_, port, _ := net.SplitHostPort(forwarder)
	corefile := filepath.Join(w.data, "Corefile")
	config := fmt.Sprintf("fairlead.internal:%s {\nbind 127.0.0.1\nforward . %s\ncache 5\n}\n", port, server)
	if err := os.WriteFile(corefile, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	w.startCommand(exec.Command("coredns", "-conf", corefile)).waitFor("CoreDNS-")

	w.awaitRecords(forwarder, "db", "A", "127.0.0.2", "127.0.0.3")
	w.awaitInstances(forwarder, "big", endpoints)
	w.awaitRcode(forwarder, "later", "NXDOMAIN")
	// The cached positive and negative answers both expire.
	w.must("set", "db", "endpoints={address: 127.0.0.3:5432, zone: b}")
	w.must("set", "later", "endpoints=127.0.0.4:80", noProbes)
	w.awaitRecords(forwarder, "db", "A", "127.0.0.3")
	w.awaitRecords(forwarder, "later", "A", "127.0.0.4")
}

// startDNSAgent starts an agent that serves DNS at the given address.
func (w *fixture) startDNSAgent(server string) *process {
	identity := filepath.Join(w.data, "m1")
	if _, err := os.Stat(identity); err != nil {
		w.must("identity", "caller", "m1", "--out", identity)
	}
	p := w.start("agent", "--identity", identity, "--control", w.api, "--data", filepath.Join(w.data, "machine"),
		"--ops", "127.0.0.1:0", "--dns", server)
	p.waitFor("agent is up")
	return p
}

func TestDNS_AgentAnswersFromDiskDuringOutage(t *testing.T) {
	t.Parallel()
	w, server := newFixture(t), porttest.Free(t)
	control := w.startControl()
	w.addStaticService()
	agent := w.startDNSAgent(server)
	w.awaitRecords(server, "db", "A", "127.0.0.2", "127.0.0.3")

	control.kill()
	w.awaitRcode(server, "other", "SERVFAIL")
	w.awaitRecords(server, "db", "A", "127.0.0.2", "127.0.0.3")
	agent.signal(os.Interrupt)
	if err := agent.wait(); err != nil {
		t.Fatal(err)
	}
	w.startDNSAgent(server)
	w.awaitRecords(server, "db", "A", "127.0.0.2", "127.0.0.3")
	w.awaitRcode(server, "other", "SERVFAIL")
}

func TestDNS_PlannedStopWaitsForTTL(t *testing.T) {
	t.Parallel()
	f, server := newSmallCluster(t), porttest.Free(t)
	f.must("deploy", "hello", "--instances", "2", "--", testapp)
	f.startDNSAgent(server)
	f.awaitInstances(server, "hello", 2)
	eventually(t, "the control plane lists the DNS server", func() bool {
		return strings.Contains(f.run("discovery", "clients", "hello").stdout, "dns")
	})
	instances, lastNamed := f.status("hello").Instances, time.Now()
	f.awaitInstances(server, "hello", 2)

	// Keep querying, so that an answer names both instances until the view changes.
	done := make(chan result, 1)
	go func() { done <- f.run("scale", "hello", "1") }()
	eventually(t, "an instance leaves the answers", func() bool {
		asked := time.Now()
		n := len(f.records(server, "hello", "SRV"))
		if n == 2 {
			lastNamed = asked
		}
		return n == 1
	})
	eventually(t, "the instance stops", func() bool { return !alive(instances[0].Pid) || !alive(instances[1].Pid) })
	if waited := time.Since(lastNamed); waited < 5*time.Second {
		t.Errorf("the instance stopped %s after an answer named it, which is within the TTL", waited)
	}
	if res := <-done; res.code != 0 {
		t.Errorf("scale: exit %d, want 0: %s", res.code, res.all())
	}
}

func TestDNS_NamesReachableGateways(t *testing.T) {
	t.Parallel()
	f, server := newSmallCluster(t), porttest.Free(t)
	_, port, _ := net.SplitHostPort(porttest.Free(t))
	second := f.start("gateway", "--name", "gw2", "--data", filepath.Join(f.data, "gw2"), "--control", f.api, "--token", f.token("gateway"),
		"--listen", "127.0.0.2:"+port, "--host-listen", porttest.Free(t), "--ops", "127.0.0.1:0")
	second.waitFor("gateway is up")
	f.must("deploy", "hello", "--", testapp)
	f.startDNSAgent(server)
	f.awaitRecords(server, "hello", "A", "127.0.0.1", "127.0.0.2")
	second.kill()
	f.awaitRecords(server, "hello", "A", "127.0.0.1")
}
