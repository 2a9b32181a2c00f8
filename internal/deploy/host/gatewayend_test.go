package host_test

import (
	"bufio"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/host"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// machine names a process of this one as a gateway does.
func machine(t *testing.T, pid int) *pb.GatewayProcess {
	t.Helper()
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		t.Fatal(err)
	}
	namespace, err := os.Readlink("/proc/self/ns/pid")
	if err != nil {
		t.Fatal(err)
	}
	return &pb.GatewayProcess{Boot: strings.TrimSpace(string(boot)), Namespace: namespace, Pid: int32(pid)}
}

// standIn is a process that a gateway says it is.
func standIn(t *testing.T) *exec.Cmd {
	t.Helper()
	c := exec.Command("cat")
	if _, err := c.StdinPipe(); err != nil { // open until the test ends
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = c.Process.Kill() // mostly it has ended
		_ = c.Wait()
	})
	return c
}

// keepOpen asks an instance for what it keeps open, and returns once it does.
func keepOpen(t *testing.T, address string) net.Conn {
	t.Helper()
	c, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	if _, err := c.Write([]byte("GET /keep HTTP/1.1\r\nHost: x\r\n\r\n")); err != nil {
		t.Fatal(err)
	}
	if resp, err := http.ReadResponse(bufio.NewReader(c), nil); err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("answered %v, %v", resp, err)
	}
	return c
}

func awayOf(in *pb.InstanceReport) map[string]int {
	out := map[string]int{}
	for _, a := range in.GetStrandedCredits() {
		out[a.GetGateway()] = int(a.GetCredits())
	}
	return out
}

func TestTheCreditsOfAGatewayWhoseProcessHasEndedReturnOnceItsConnectionsAreClosed(t *testing.T) {
	one, two := startGateway(t, "one"), startGateway(t, "two")
	peer := standIn(t)
	one.process = machine(t, peer.Process.Pid)
	var postponed logWatcher
	r := startIn(t, filepath.Join(t.TempDir(), "host"), func(c *host.Config) {
		c.Logger = slog.New(slog.NewTextHandler(&postponed, &slog.HandlerOptions{Level: slog.LevelDebug}))
	})
	r.know(t, one, two)
	tmpl := hosttest.TemplateOf(hosttest.BlocksRequests)
	tmpl.Concurrency = 10
	r.assign(t, tmpl)
	in := r.awaitLive(t)
	id := in.GetId()
	until(t, "both have half", func() bool { return one.owns(id) == 5 && two.owns(id) == 5 })
	lease := keepOpen(t, in.GetAddress())

	one.stop(t) // silence: the process may lease
	r.await(t, "report of what is missing", func(in *pb.InstanceReport) bool { return awayOf(in)["one"] == 5 })
	two.send(t, &pb.ExchangeResponse{Message: &pb.ExchangeResponse_Demand{Demand: &pb.Demand{Group: "hello-00001", Waiting: 9}}})
	if r.Held(id) != 10 || two.owns(id) != 5 {
		t.Fatalf("%d are held, of which two has %d, though one lives", r.Held(id), two.owns(id))
	}

	if err := lease.Close(); err != nil { // as the kernel does before the end of a process is seen
		t.Fatal(err)
	}
	addr := netip.MustParseAddrPort(in.GetAddress())
	until(t, "the connection is half closed", func() bool { return process.HasHalfClosedConnection(addr) })
	kill(t, peer)
	until(t, "reclaiming is postponed", postponed.Load)
	if n := two.owns(id); n != 5 {
		t.Fatalf("two has %d while the instance may work for one", n)
	}
	get(t, in.GetAddress(), "/release")
	until(t, "two has all", func() bool { return two.owns(id) == 10 })
	r.await(t, "report of nothing missing", func(in *pb.InstanceReport) bool { return len(in.GetStrandedCredits()) == 0 })
}

func TestAProcessOfAnotherMachineOrNamespaceIsNotTakenForAGateways(t *testing.T) {
	peer := standIn(t)
	holds := func(p *pb.GatewayProcess) bool {
		h := process.OpenPeer(p.GetBoot(), p.GetNamespace(), int(p.GetPid()))
		if h != nil {
			h.Close()
		}
		return h != nil
	}
	for name, change := range map[string]func(*pb.GatewayProcess){
		"another boot":      func(p *pb.GatewayProcess) { p.Boot = "another" },
		"another namespace": func(p *pb.GatewayProcess) { p.Namespace = "pid:[1]" },
		"no namespace":      func(p *pb.GatewayProcess) { p.Namespace = "" },
		"no number":         func(p *pb.GatewayProcess) { p.Pid = 0 },
	} {
		p := machine(t, peer.Process.Pid)
		if change(p); holds(p) {
			t.Errorf("%s: it is held", name)
		}
	}
	if !holds(machine(t, peer.Process.Pid)) {
		t.Error("one that is here is not held")
	}
}

func TestANewProcessOfAGatewayIsNotChargedWithTheEndOfTheOneBefore(t *testing.T) {
	g := startGateway(t, "one")
	before, after := standIn(t), standIn(t)
	g.process = machine(t, before.Process.Pid)
	r := start(t)
	r.know(t, g)
	r.assign(t, tenAtOnce())
	id := r.awaitLive(t).GetId()
	until(t, "credits", func() bool { return g.owns(id) == 10 })
	g.stop(t)
	g.mu.Lock()
	g.session, g.holds, g.process = "s2", map[string]int{}, machine(t, after.Process.Pid)
	g.mu.Unlock()
	g.listen(t, g.addr)
	until(t, "all credits are granted anew", func() bool { return g.owns(id) == 10 })
	kill(t, before)
	// Give a wrong reclaim time to happen; a slow machine cannot make this fail.
	time.Sleep(200 * time.Millisecond)
	if r.Held(id) != 10 || g.owns(id) != 10 {
		t.Errorf("%d credits are held and the gateway has %d, want 10", r.Held(id), g.owns(id))
	}
}

// logWatcher becomes true when the host logs that it postponed reclaiming credits.
type logWatcher struct{ atomic.Bool }

func (w *logWatcher) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "reason=half-closed-connection") {
		w.Store(true)
	}
	return len(line), nil
}
