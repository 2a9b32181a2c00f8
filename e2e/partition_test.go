//go:build privileged

package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
)

// partitionedNetwork is a network namespace with one link to the control plane and one to hosts and clients. It
// never outlives the test process.
type partitionedNetwork struct {
	t                            *testing.T
	enter                        []string // command prefix that enters the namespace
	controlIP, hostIP, gatewayIP string
}

func newPartitionedNetwork(t *testing.T) *partitionedNetwork {
	t.Helper()
	pid := newNamespace(t)
	f := &partitionedNetwork{t: t, enter: []string{"nsenter", "-t", pid, "-n"}}
	f.link(pid)
	return f
}

// newNamespace creates a network namespace, and returns the ID of a process that keeps it alive.
func newNamespace(t *testing.T) (pid string) {
	t.Helper()
	if os.Getuid() != 0 {
		t.Fatal("this test creates a network namespace and must run as root")
	}
	for _, command := range []string{"ip", "unshare", "nsenter"} {
		if _, err := exec.LookPath(command); err != nil {
			t.Fatalf("this test needs the command %s (packages iproute2 and util-linux): %v", command, err)
		}
	}
	// This process prints a line once the namespace exists, and keeps it alive until stdin closes.
	nsProcess := exec.Command("unshare", "-n", "sh", "-c", "echo ready; exec cat")
	in, err := nsProcess.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := nsProcess.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := nsProcess.Start(); err != nil {
		t.Fatalf("cannot create a network namespace: %v", err)
	}
	t.Cleanup(func() {
		in.Close()
		if err := nsProcess.Wait(); err != nil {
			t.Errorf("the namespace process failed: %v", err)
		}
	})
	if _, err := out.Read(make([]byte, 8)); err != nil {
		t.Fatalf("cannot create a network namespace: unshare -n exited: %v", err)
	}
	return strconv.Itoa(nsProcess.Process.Pid)
}

// link creates both links. The first unused interface name determines the subnet.
func (f *partitionedNetwork) link(pid string) {
	f.t.Helper()
	for n := os.Getpid() % 200; ; n = (n + 1) % 200 {
		name := fmt.Sprintf("flt%d", n)
		out, err := exec.Command("ip", "link", "add", name+"c", "type", "veth", "peer", "name", "c", "netns", pid).CombinedOutput()
		if err != nil && strings.Contains(string(out), "File exists") {
			continue
		}
		if err != nil {
			f.t.Fatalf("cannot create a veth pair: %v\n%s", err, out)
		}
		net := fmt.Sprintf("10.231.%d.", n)
		f.controlIP, f.hostIP, f.gatewayIP = net+"1", net+"129", net+"130"
		f.run("ip", "link", "add", name+"d", "type", "veth", "peer", "name", "d", "netns", pid)
		f.run("ip", "addr", "add", f.controlIP+"/25", "dev", name+"c")
		f.run("ip", "addr", "add", f.hostIP+"/25", "dev", name+"d")
		f.run("ip", "link", "set", "dev", name+"c", "up")
		f.run("ip", "link", "set", "dev", name+"d", "up")
		f.runInside("ip", "addr", "add", net+"2/25", "dev", "c")
		f.runInside("ip", "addr", "add", f.gatewayIP+"/25", "dev", "d")
		for _, dev := range []string{"lo", "c", "d"} {
			f.runInside("ip", "link", "set", "dev", dev, "up")
		}
		return
	}
}

func (f *partitionedNetwork) run(args ...string) {
	f.t.Helper()
	if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
		f.t.Fatalf("%v: %v\n%s", args, err, out)
	}
}

func (f *partitionedNetwork) runInside(args ...string) {
	f.t.Helper()
	f.run(append(f.enter[:len(f.enter):len(f.enter)], args...)...)
}

// partition silently drops all packets to and from the control plane.
func (f *partitionedNetwork) partition() { f.runInside("ip", "link", "set", "dev", "c", "down") }

func (f *partitionedNetwork) heal() { f.runInside("ip", "link", "set", "dev", "c", "up") }

// deployWithout deploys each release while a gateway is unreachable, and expects a warning that names
// it. After two releases, the gateway's revision is neither serving nor warm.
func (p *cluster) deployWithout(gateway, service string, releases ...string) {
	p.t.Helper()
	for _, release := range releases {
		r := p.run(p.deployArgs(service, "--env", "RELEASE="+release)...)
		if r.code != 0 || !strings.Contains(r.all(), gateway) {
			p.t.Errorf("deploy with gateway %s unreachable: exit %d, want 0 and a warning that names it:\n%s", gateway, r.code, r.all())
		}
	}
}

// waitGracePeriod waits out the garbage collector's grace period by creating an unreferenced revision
// and waiting for its collection. It calls meanwhile repeatedly.
func (p *cluster) waitGracePeriod(meanwhile func()) {
	p.t.Helper()
	if r := p.run("deploy", "scratch", "--force", "--", "false"); r.code != 1 {
		p.t.Fatalf("deploy of a crashing release: exit %d, want 1:\n%s", r.code, r.all())
	}
	p.must("abort", "scratch")
	eventually(p.t, "the failed revision is collected", func() bool {
		meanwhile()
		all := p.status("scratch").Revisions
		return len(all) > 0 && all[len(all)-1].State == "retired"
	})
}

func TestGateway_PartitionedDuringDeployKeepsServing(t *testing.T) {
	t.Parallel()
	f := newPartitionedNetwork(t)
	p := newCluster(t, clusterOptions{controlIP: f.controlIP, hostArgs: []string{"--advertise", f.hostIP}})
	p.addGatewayAt("far", gatewayOptions{control: p.api, listen: f.gatewayIP + ":8080", hostListen: f.gatewayIP + ":7702", enter: f.enter}, p.token("gateway"))
	p.deploy("hello")
	p.waitServing("hello", "hello-00001")
	c := p.call("hello", 6)
	c.waitMore(100)

	t.Run("network partition", func(t *testing.T) {
		f.partition()
		p.deployWithout("far", "hello", "2", "3")
		p.waitGracePeriod(func() {
			if revision := p.servedBy("far", "hello"); revision != "hello-00001" {
				t.Fatalf("served by %s, want hello-00001", revision)
			}
		})
		if out := p.must("explain", "hello").stdout; !strings.Contains(out, "far") {
			t.Errorf("explain does not name the gateway:\n%s", out)
		}
		f.heal()
		p.waitServing("hello", "hello-00003")
		p.waitCollected("hello", "hello-00001")
	})
	t.Run("gateway suspended", func(t *testing.T) {
		gw := p.gateways[1]
		gw.suspend()
		p.deployWithout(gw.name, "hello", "4", "5")
		p.waitGracePeriod(func() {})
		gw.resume()
		c.waitMore(100)
		p.waitServing("hello", "hello-00005")
		p.waitCollected("hello", "hello-00003")
	})
	c.waitMore(100)
	c.finish()
}
