package host_test

import (
	"net"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/grpctest"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// fakeGateway serves the credit stream on a real socket. It acts as an idle gateway unless the test
// changes its fields.
type fakeGateway struct {
	pb.UnimplementedCreditServiceServer
	name   string
	addr   string
	server *grpc.Server
	served chan error

	mu       sync.Mutex
	session  string
	process  *pb.GatewayProcess
	balances map[string]int // credits by instance
	busy     map[string]int // credits in use, by instance
	messages []string       // types of the host's messages, in order
	stream   grpc.BidiStreamingServer[pb.ExchangeRequest, pb.ExchangeResponse]
	mute     bool          // acknowledges nothing
	stall    chan struct{} // when set, nothing is read until it is closed
}

func startGateway(t *testing.T, name string) *fakeGateway {
	t.Helper()
	g := &fakeGateway{name: name, session: "s1", balances: map[string]int{}, busy: map[string]int{}}
	g.listen(t, porttest.Free(t)) // a restarted gateway reuses its address
	t.Cleanup(func() { g.stop(t) })
	return g
}

func (g *fakeGateway) listen(t *testing.T, addr string) {
	t.Helper()
	l, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	g.addr, g.server, g.served = l.Addr().String(), grpc.NewServer(), make(chan error, 1)
	pb.RegisterCreditServiceServer(g.server, g)
	go func() { g.served <- grpctest.Serve(g.server, l) }()
}

func (g *fakeGateway) stop(t *testing.T) {
	t.Helper()
	g.server.Stop()
	if err, first := <-g.served; first {
		close(g.served)
		if err != nil {
			t.Error(err)
		}
	}
}

func (g *fakeGateway) Exchange(st grpc.BidiStreamingServer[pb.ExchangeRequest, pb.ExchangeResponse]) error {
	if _, err := st.Recv(); err != nil {
		return err
	}
	g.mu.Lock()
	w := &pb.CreditWelcome{Gateway: g.name, Session: g.session, Process: g.process}
	for id, n := range g.balances {
		w.Balances = append(w.Balances, &pb.CreditBalance{Instance: id, Credits: int32(n)})
	}
	g.stream = st
	stall := g.stall
	g.mu.Unlock()
	if err := st.Send(&pb.ExchangeResponse{Message: &pb.ExchangeResponse_Welcome{Welcome: w}}); err != nil {
		return err
	}
	if stall != nil {
		<-stall
	}
	for {
		m, err := st.Recv()
		if err != nil {
			return nil
		}
		if err := g.handle(m); err != nil {
			return err
		}
	}
}

func (g *fakeGateway) handle(m *pb.ExchangeRequest) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case m.GetOffer() != nil:
		g.messages = append(g.messages, "offer")
		g.balances[m.GetOffer().GetInstance()] += int(m.GetOffer().GetGrant())
	case m.GetTerminating() != nil:
		g.messages = append(g.messages, "terminating")
		if g.mute {
			return nil
		}
		return g.withdrawLocked(m.GetTerminating().GetInstance())
	case m.GetExited() != nil:
		g.messages = append(g.messages, "exited")
		delete(g.balances, m.GetExited().GetInstance())
		if !g.mute {
			return g.sendLocked(&pb.ExchangeResponse{Message: &pb.ExchangeResponse_ExitAck{ExitAck: &pb.ExitAck{Instance: m.GetExited().GetInstance()}}})
		}
	case m.GetRecall() != nil:
		id := m.GetRecall().GetInstance()
		return g.returnLocked(id, min(int(m.GetRecall().GetCredits()), g.balances[id]-g.busy[id]))
	case m.GetSynced() != nil:
		g.messages = append(g.messages, "synced")
	}
	return nil
}

func (g *fakeGateway) withdrawLocked(id string) error {
	if err := g.sendLocked(&pb.ExchangeResponse{Message: &pb.ExchangeResponse_Withdrawn{Withdrawn: &pb.WithdrawalAck{Instance: id}}}); err != nil {
		return err
	}
	return g.returnLocked(id, g.balances[id]-g.busy[id])
}

func (g *fakeGateway) returnLocked(id string, n int) error {
	if n <= 0 {
		return nil
	}
	g.balances[id] -= n
	return g.sendLocked(&pb.ExchangeResponse{Message: &pb.ExchangeResponse_Returned{Returned: &pb.CreditReturn{Instance: id, Credits: int32(n)}}})
}

func (g *fakeGateway) sendLocked(m *pb.ExchangeResponse) error { return g.stream.Send(m) }

func (g *fakeGateway) send(t *testing.T, m *pb.ExchangeResponse) {
	t.Helper()
	g.mu.Lock()
	defer g.mu.Unlock()
	if err := g.sendLocked(m); err != nil {
		t.Fatal(err)
	}
}

func (g *fakeGateway) balance(id string) int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.balances[id]
}

func (g *fakeGateway) received(desc string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return strings.Contains(strings.Join(g.messages, " "), desc)
}

func (r *fixture) setGateways(t *testing.T, gs ...*fakeGateway) {
	t.Helper()
	list := &pb.GatewayList{Epoch: &pb.Epoch{Incarnation: "world", Number: 1, Nonce: "n"}}
	for _, g := range gs {
		list.Gateways = append(list.Gateways, &pb.GatewayAddress{Name: g.name, CreditAddress: g.addr})
	}
	if err := r.ApplyGateways(list); err != nil {
		t.Fatal(err)
	}
}

func tenCreditTemplate() workload.Template {
	tmpl := hosttest.TemplateOf(hosttest.Serves)
	tmpl.Concurrency = 10
	return tmpl
}

func portOf(t *testing.T, inst *pb.InstanceReport) int {
	t.Helper()
	a, err := net.ResolveTCPAddr("tcp", inst.GetAddress())
	if err != nil {
		t.Fatal(err)
	}
	return a.Port
}

func TestCredits_AreSharedBetweenGateways(t *testing.T) {
	t.Parallel()
	one, two := startGateway(t, "one"), startGateway(t, "two")
	r := startHost(t)
	r.setGateways(t, one)
	r.assign(t, tenCreditTemplate())
	id := r.awaitLive(t).GetId()
	waitFor(t, "gateway one has all credits", func() bool { return one.balance(id) == 10 && one.received("synced") })
	r.setGateways(t, one, two)
	waitFor(t, "both have half", func() bool { return one.balance(id) == 5 && two.balance(id) == 5 })
	two.send(t, &pb.ExchangeResponse{Message: &pb.ExchangeResponse_Demand{Demand: &pb.Demand{Group: "hello-00001", Waiting: 3}}})
	waitFor(t, "idle credits follow the queue", func() bool { return two.balance(id) >= 8 })
	r.setGateways(t, two)
	waitFor(t, "the retired gateway's credits are granted again", func() bool { return two.balance(id) == 10 })
}

func TestStop_WithdrawsAndWaitsForRequests(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "one")
	r := startHost(t)
	r.setGateways(t, g)
	r.assign(t, tenCreditTemplate())
	inst := r.awaitLive(t)
	waitFor(t, "credits", func() bool { return g.balance(inst.GetId()) == 10 })
	g.mu.Lock()
	g.busy[inst.GetId()] = 1
	g.mu.Unlock()
	if err := r.Stop(workload.Stop{Slot: inst.GetSlot(), Drain: time.Minute}); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "idle credits are back", func() bool { return r.OutstandingCredits(inst.GetId()) == 1 })
	if !g.received("terminating") || g.received("exited") {
		t.Fatalf("the gateway received %v, want terminating but not exited", g.messages)
	}
	if got := get(t, inst.GetAddress(), "/"); !strings.Contains(got, "hello") {
		t.Fatalf("draining instance's response = %q, want hello", got)
	}
	g.mu.Lock()
	g.busy[inst.GetId()] = 0
	err := g.returnLocked(inst.GetId(), 1)
	g.mu.Unlock()
	if err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the instance exits", func() bool { return len(r.Reports()) == 0 && g.received("terminating exited") })
}

func TestStop_ProceedsAfterDrainTimeout(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "one")
	r := startHost(t)
	r.setGateways(t, g)
	r.assign(t, tenCreditTemplate())
	inst := r.awaitLive(t)
	waitFor(t, "credits", func() bool { return g.balance(inst.GetId()) == 10 })
	g.mu.Lock()
	g.busy[inst.GetId()] = 1
	g.mu.Unlock()
	started := time.Now()
	if err := r.Stop(workload.Stop{Slot: inst.GetSlot(), Drain: 300 * time.Millisecond}); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the instance exits", func() bool { return len(r.Reports()) == 0 })
	if took := time.Since(started); took < 300*time.Millisecond {
		t.Errorf("stopped after %v, before the drain timeout", took)
	}
}

func TestStop_WaitsForWithdrawTimeout(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "one")
	r := startHostIn(t, filepath.Join(t.TempDir(), "host"), func(c *host.Config) { c.Timing.WithdrawTimeout = 400 * time.Millisecond })
	g.mute = true
	r.setGateways(t, g)
	r.assign(t, tenCreditTemplate())
	inst := r.awaitLive(t)
	waitFor(t, "credits", func() bool { return g.balance(inst.GetId()) == 10 })
	started := time.Now()
	if err := r.Stop(workload.Stop{Slot: inst.GetSlot(), Drain: time.Millisecond}); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the instance exits", func() bool { return len(r.Reports()) == 0 })
	if took := time.Since(started); took < 400*time.Millisecond {
		t.Errorf("stopped after %v, though the gateway may still route to it", took)
	}
}

func TestPort_IsReservedUntilExitIsAcknowledged(t *testing.T) {
	t.Parallel()
	quiet, quick := startGateway(t, "quiet"), startGateway(t, "quick")
	r := startHostIn(t, filepath.Join(t.TempDir(), "host"), func(c *host.Config) { c.Timing.WithdrawTimeout = 300 * time.Millisecond })
	r.setGateways(t, quiet, quick)
	r.assign(t, tenCreditTemplate())
	inst := r.awaitLive(t)
	waitFor(t, "credits", func() bool { return quiet.balance(inst.GetId()) == 5 && quick.balance(inst.GetId()) == 5 })
	port := portOf(t, inst)
	quiet.stop(t) // a disconnect is not an acknowledgement
	if err := r.Stop(workload.Stop{Slot: inst.GetSlot(), Drain: time.Millisecond}); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the instance exits", func() bool { return len(r.Reports()) == 0 && quick.received("exited") })
	if !r.PortReserved(port) {
		t.Fatal("the port was released before all gateways acknowledged the exit")
	}
	quiet.listen(t, quiet.addr) // the same process reconnects
	waitFor(t, "both acknowledged", func() bool { return quiet.received("exited") && !r.PortReserved(port) })
}

func TestCredits_RegrantedAfterGatewayRestart(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "one")
	r := startHost(t)
	r.setGateways(t, g)
	r.assign(t, tenCreditTemplate())
	inst := r.awaitLive(t)
	waitFor(t, "credits", func() bool { return g.balance(inst.GetId()) == 10 })
	g.stop(t)
	if r.OutstandingCredits(inst.GetId()) != 10 {
		t.Fatalf("the disconnected gateway has %d credits, want 10", r.OutstandingCredits(inst.GetId()))
	}
	g.mu.Lock()
	g.session, g.balances = "s2", map[string]int{}
	g.mu.Unlock()
	g.listen(t, g.addr)
	waitFor(t, "all credits are granted again", func() bool { return g.balance(inst.GetId()) == 10 })
}

func TestCredits_StalledGatewayDoesNotBlockOthers(t *testing.T) {
	t.Parallel()
	slow, quick := startGateway(t, "slow"), startGateway(t, "quick")
	r := startHost(t)
	slow.stall = make(chan struct{})
	t.Cleanup(func() { close(slow.stall) })
	r.setGateways(t, slow, quick)
	for range 3 {
		r.assign(t, tenCreditTemplate())
		inst := r.awaitLive(t)
		waitFor(t, "credits", func() bool { return quick.balance(inst.GetId()) > 0 })
		if err := r.Stop(workload.Stop{Slot: inst.GetSlot(), Drain: time.Millisecond}); err != nil {
			t.Fatal(err)
		}
		waitFor(t, "the other gateway receives the withdrawal", func() bool { return quick.received("terminating") })
		r.setGateways(t, quick)
		waitFor(t, "the instance exits", func() bool { return len(r.Reports()) == 0 })
		r.setGateways(t, slow, quick)
	}
}

func TestCredits_SuspendedAfterConnectionRefused(t *testing.T) {
	t.Parallel()
	const interval = 500 * time.Millisecond
	g := startGateway(t, "one")
	r := startHostIn(t, filepath.Join(t.TempDir(), "host"), func(c *host.Config) { c.Timing.CheckInterval = interval })
	r.setGateways(t, g)
	r.assign(t, tenCreditTemplate())
	inst := r.awaitLive(t)
	waitFor(t, "credits", func() bool { return g.balance(inst.GetId()) == 10 })
	// Each grant needs its own periodic check. The first three checks can be in progress, overdue and
	// just due, but the fourth is a whole interval later.
	start := time.Now()
	for range 4 {
		g.mu.Lock()
		g.balances[inst.GetId()] = 0
		g.mu.Unlock()
		g.send(t, &pb.ExchangeResponse{Message: &pb.ExchangeResponse_Refused{Refused: &pb.ConnectionRefused{Instance: inst.GetId(), Credits: 10, Reason: "connection refused"}}})
		waitFor(t, "credits again", func() bool { return g.balance(inst.GetId()) == 10 })
	}
	if took := time.Since(start); took < interval {
		t.Errorf("granted four times in %v, without waiting for readiness checks", took)
	}
}

func TestCredits_AdoptedInstanceAwaitsAllBalances(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "host")
	one, two := startGateway(t, "one"), startGateway(t, "two")
	r := startHostIn(t, dir, nil)
	r.setGateways(t, one)
	r.assign(t, tenCreditTemplate())
	r.awaitLive(t)
	r.shutdown(t)

	first := startHostProcess(t, dir)
	waitFor(t, "a process", func() bool { return len(host.InstanceRecords(dir)) == 1 })
	id := host.InstanceRecords(dir)[0].ID
	waitFor(t, "credits", func() bool { return one.balance(id) == 10 })
	kill(t, first)
	one.stop(t) // disconnected, but still running with its credits
	restarted := startHostIn(t, dir, nil)
	restarted.setGateways(t, one, two)
	restarted.awaitLive(t)
	waitFor(t, "gateway two is offered the instance", func() bool { return two.received("offer synced") })
	if n := two.balance(id); n != 0 {
		t.Fatalf("gateway two was granted %d credits that gateway one may still have", n)
	}
	restarted.setGateways(t, two)
	waitFor(t, "gateway two has all credits", func() bool { return two.balance(id) == 10 })
}

func TestCredits_SurviveHostRestartWithDeadGateway(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "host")
	dead, live := startGateway(t, "dead"), startGateway(t, "live")
	r := startHostIn(t, dir, nil)
	r.setGateways(t, dead, live)
	r.assign(t, tenCreditTemplate())
	r.awaitLive(t)
	r.shutdown(t)

	first := startHostProcess(t, dir)
	waitFor(t, "a process", func() bool { return len(host.InstanceRecords(dir)) == 1 })
	id := host.InstanceRecords(dir)[0].ID
	waitFor(t, "credits", func() bool { return dead.balance(id) == 5 && live.balance(id) == 5 })
	kill(t, first)
	dead.stop(t)
	live.mu.Lock()
	clear(live.balances) // as after a restart
	live.mu.Unlock()
	startHostIn(t, dir, nil)
	waitFor(t, "the live gateway has its share again", func() bool { return live.balance(id) == 5 })
}
