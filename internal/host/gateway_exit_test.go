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
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// localProcess returns the identity that a gateway with this PID would report.
func localProcess(t *testing.T, pid int) *pb.GatewayProcess {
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

// startDummyProcess starts a process for a fake gateway to report as its own.
func startDummyProcess(t *testing.T) *exec.Cmd {
	t.Helper()
	c := exec.Command("cat")
	if _, err := c.StdinPipe(); err != nil { // open until the test ends
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = c.Process.Kill() // it has usually exited already
		_ = c.Wait()
	})
	return c
}

// startBlockedRequest sends a request that the instance keeps open, and waits for the response
// headers.
func startBlockedRequest(t *testing.T, address string) net.Conn {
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
		t.Fatalf("response = %v, %v; want 200", resp, err)
	}
	return c
}

func strandedCredits(inst *pb.InstanceReport) map[string]int {
	out := map[string]int{}
	for _, a := range inst.GetStrandedCredits() {
		out[a.GetGateway()] = int(a.GetCredits())
	}
	return out
}

func TestCredits_ReclaimedAfterGatewayExit(t *testing.T) {
	t.Parallel()
	one, two := startGateway(t, "one"), startGateway(t, "two")
	peer := startDummyProcess(t)
	one.process = localProcess(t, peer.Process.Pid)
	var postponed logWatcher
	r := startHostIn(t, filepath.Join(t.TempDir(), "host"), func(c *host.Config) {
		c.Logger = slog.New(slog.NewTextHandler(&postponed, &slog.HandlerOptions{Level: slog.LevelDebug}))
	})
	r.setGateways(t, one, two)
	tmpl := hosttest.TemplateOf(hosttest.BlocksRequests)
	tmpl.Concurrency = 10
	r.assign(t, tmpl)
	inst := r.awaitLive(t)
	id := inst.GetId()
	waitFor(t, "both have half", func() bool { return one.balance(id) == 5 && two.balance(id) == 5 })
	request := startBlockedRequest(t, inst.GetAddress())

	one.stop(t) // disconnected, but it may still dispatch requests
	r.await(t, "report of stranded credits", func(inst *pb.InstanceReport) bool { return strandedCredits(inst)["one"] == 5 })
	two.send(t, &pb.ExchangeResponse{Message: &pb.ExchangeResponse_Demand{Demand: &pb.Demand{Group: "hello-00001", Waiting: 9}}})
	if r.OutstandingCredits(id) != 10 || two.balance(id) != 5 {
		t.Fatalf("%d credits outstanding, %d at gateway two; want 10, 5", r.OutstandingCredits(id), two.balance(id))
	}

	if err := request.Close(); err != nil { // the kernel closes a process's sockets before its exit is visible
		t.Fatal(err)
	}
	addr := netip.MustParseAddrPort(inst.GetAddress())
	waitFor(t, "the connection is half closed", func() bool { return process.HasHalfClosedConnection(addr) })
	kill(t, peer)
	waitFor(t, "reclaiming is postponed", postponed.Load)
	if n := two.balance(id); n != 5 {
		t.Fatalf("gateway two has %d credits, want 5 while gateway one's request is in flight", n)
	}
	get(t, inst.GetAddress(), "/release")
	waitFor(t, "gateway two has all credits", func() bool { return two.balance(id) == 10 })
	r.await(t, "report without stranded credits", func(inst *pb.InstanceReport) bool { return len(inst.GetStrandedCredits()) == 0 })
}

func TestOpenPeer_RejectsOtherMachineOrNamespace(t *testing.T) {
	t.Parallel()
	peer := startDummyProcess(t)
	opens := func(p *pb.GatewayProcess) bool {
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
		"no PID":            func(p *pb.GatewayProcess) { p.Pid = 0 },
	} {
		p := localProcess(t, peer.Process.Pid)
		if change(p); opens(p) {
			t.Errorf("%s: OpenPeer succeeded", name)
		}
	}
	if !opens(localProcess(t, peer.Process.Pid)) {
		t.Error("OpenPeer failed for a local process")
	}
}

func TestCredits_OldGatewayProcessExitIsIgnored(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "one")
	before, after := startDummyProcess(t), startDummyProcess(t)
	g.process = localProcess(t, before.Process.Pid)
	r := startHost(t)
	r.setGateways(t, g)
	r.assign(t, tenCreditTemplate())
	id := r.awaitLive(t).GetId()
	waitFor(t, "credits", func() bool { return g.balance(id) == 10 })
	g.stop(t)
	g.mu.Lock()
	g.session, g.balances, g.process = "s2", map[string]int{}, localProcess(t, after.Process.Pid)
	g.mu.Unlock()
	g.listen(t, g.addr)
	waitFor(t, "all credits are granted again", func() bool { return g.balance(id) == 10 })
	kill(t, before)
	// Give a wrong reclaim time to happen; a slow machine cannot make this fail.
	time.Sleep(200 * time.Millisecond)
	if r.OutstandingCredits(id) != 10 || g.balance(id) != 10 {
		t.Errorf("%d credits are outstanding and the gateway has %d, want 10", r.OutstandingCredits(id), g.balance(id))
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
