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

// far is a network namespace that two links lead to: one to control, one to
// hosts and callers. It ends with the test's process, whatever happens.
type far struct {
	t                    *testing.T
	enter                []string // runs a command there
	near, nearData, data string   // IPs: control's, the hosts', and its own
}

func newFar(t *testing.T) *far {
	t.Helper()
	if os.Getuid() != 0 {
		t.Fatal("this test makes a network namespace and links to it: run it as root")
	}
	for _, command := range []string{"ip", "unshare", "nsenter"} {
		if _, err := exec.LookPath(command); err != nil {
			t.Fatalf("this test needs the command %s (packages iproute2 and util-linux): %v", command, err)
		}
	}
	// What keeps the namespace says so, and lives as long as its input is open.
	keeper := exec.Command("unshare", "-n", "sh", "-c", "echo here; exec cat")
	in, err := keeper.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := keeper.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := keeper.Start(); err != nil {
		t.Fatalf("cannot make a network namespace: %v", err)
	}
	t.Cleanup(func() {
		in.Close()
		if err := keeper.Wait(); err != nil {
			t.Errorf("what kept the network namespace ended with %v", err)
		}
	})
	if _, err := out.Read(make([]byte, 8)); err != nil {
		t.Fatalf("cannot make a network namespace: unshare -n ended: %v", err)
	}
	pid := strconv.Itoa(keeper.Process.Pid)
	f := &far{t: t, enter: []string{"nsenter", "-t", pid, "-n"}}
	f.link(pid)
	return f
}

// link lays both links. A name that is free says which addresses are.
func (f *far) link(pid string) {
	f.t.Helper()
	for n := os.Getpid() % 200; ; n = (n + 1) % 200 {
		name := fmt.Sprintf("flt%d", n)
		out, err := exec.Command("ip", "link", "add", name+"c", "type", "veth", "peer", "name", "c", "netns", pid).CombinedOutput()
		if err != nil && strings.Contains(string(out), "File exists") {
			continue
		}
		if err != nil {
			f.t.Fatalf("cannot lay a link into a network namespace (the kernel's veth): %v\n%s", err, out)
		}
		net := fmt.Sprintf("10.231.%d.", n)
		f.near, f.nearData, f.data = net+"1", net+"129", net+"130"
		f.run("ip", "link", "add", name+"d", "type", "veth", "peer", "name", "d", "netns", pid)
		f.run("ip", "addr", "add", f.near+"/25", "dev", name+"c")
		f.run("ip", "addr", "add", f.nearData+"/25", "dev", name+"d")
		f.run("ip", "link", "set", "dev", name+"c", "up")
		f.run("ip", "link", "set", "dev", name+"d", "up")
		f.there("ip", "addr", "add", net+"2/25", "dev", "c")
		f.there("ip", "addr", "add", f.data+"/25", "dev", "d")
		for _, dev := range []string{"lo", "c", "d"} {
			f.there("ip", "link", "set", "dev", dev, "up")
		}
		return
	}
}

func (f *far) run(args ...string) {
	f.t.Helper()
	if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
		f.t.Fatalf("%v: %v\n%s", args, err, out)
	}
}

func (f *far) there(args ...string) {
	f.t.Helper()
	f.run(append(f.enter[:len(f.enter):len(f.enter)], args...)...)
}

// cut off from control: nothing arrives, and nothing says so.
func (f *far) cut() { f.there("ip", "link", "set", "dev", "c", "down") }

func (f *far) heal() { f.there("ip", "link", "set", "dev", "c", "up") }

// deployPast deploys twice, so that what a gateway that is cut off routes to is
// neither what serves nor what is kept warm, and is told each time which one it is.
func (p *plant) deployPast(gateway, service string, releases ...string) {
	p.t.Helper()
	for _, release := range releases {
		r := p.run(p.deployArgs(service, "--env", "RELEASE="+release)...)
		if r.code != 0 || !strings.Contains(r.all(), gateway) {
			p.t.Errorf("deploy with gateway %s cut off: exit %d, want 0 and a warning that names it:\n%s", gateway, r.code, r.all())
		}
	}
}

// outlastGrace returns when what nobody refers to was collected that lost its last
// reference only now: what lost it before had its grace too. Until then it does
// meanwhile again and again.
func (p *plant) outlastGrace(meanwhile func()) {
	p.t.Helper()
	if r := p.run("deploy", "passing", "--ready-timeout", "1s", "--force", "--", "false"); r.code != 1 {
		p.t.Fatalf("exit %d of a release that ends at once:\n%s", r.code, r.all())
	}
	p.must("abort", "passing")
	eventually(p.t, "what failed is collected", func() bool {
		meanwhile()
		all := p.status("passing").Revisions
		return len(all) > 0 && all[len(all)-1].State == "retired"
	})
}

func TestAGatewayCutOffThroughAWholeDeploy(t *testing.T) {
	t.Parallel()
	f := newFar(t)
	p := newPlant(t, plantOptions{controlAt: f.near, hostArgs: []string{"--advertise", f.nearData}})
	p.addGatewayAt("far", place{control: p.api, listen: f.data + ":8080", poll: f.data + ":7702", enter: f.enter}, p.token("gateway"))
	p.deploy("hello")
	p.agree("hello", "hello-00001")
	c := p.call("hello", 6)
	c.more(100)

	t.Run("by its network the old revision answers through it until it is back", func(t *testing.T) {
		f.cut()
		p.deployPast("far", "hello", "2", "3")
		p.outlastGrace(func() {
			if by := p.answeredBy("far", "hello"); by != "hello-00001" {
				t.Fatalf("answered by %s", by)
			}
		})
		if out := p.must("explain", "hello").stdout; !strings.Contains(out, "far") {
			t.Errorf("the gateway is not named:\n%s", out)
		}
		f.heal()
		p.agree("hello", "hello-00003")
		p.collected("hello", "hello-00001")
	})
	t.Run("by SIGSTOP the old revision is there when it goes on", func(t *testing.T) {
		gw := p.gateways[1]
		gw.stop()
		p.deployPast(gw.name, "hello", "4", "5")
		p.outlastGrace(func() {})
		gw.resume()
		c.more(100)
		p.agree("hello", "hello-00005")
		p.collected("hello", "hello-00003")
	})
	c.more(100)
	c.end()
}
