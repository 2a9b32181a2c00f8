package host_test

import (
	"net"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

func crash(t *testing.T, inst *pb.InstanceReport) {
	t.Helper()
	if err := syscall.Kill(int(inst.GetPid()), syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
}

func (r *fixture) awaitSuccessor(t *testing.T, previous *pb.InstanceReport) *pb.InstanceReport {
	t.Helper()
	return r.await(t, "successor", func(inst *pb.InstanceReport) bool {
		return inst.GetState() == "live" && inst.GetId() != previous.GetId()
	})
}

func TestSlot_KeepsItsPort(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "host")
	r := startHostIn(t, dir, nil)
	r.assign(t, hosttest.TemplateOf(hosttest.ClosesListener))
	current := r.awaitLive(t)
	check := func(after string) {
		t.Helper()
		next := r.awaitSuccessor(t, current)
		if next.GetAddress() != current.GetAddress() || !naming.SameSlot(next.GetId(), current.GetId()) {
			t.Errorf("after %s: %s at %s replaced %s at %s",
				after, next.GetId(), next.GetAddress(), current.GetId(), current.GetAddress())
		}
		current = next
	}

	get(t, current.GetAddress(), "/") // leaves a connection in TIME_WAIT
	crash(t, current)
	check("a crash")

	// The timeout is shortened only now, because it would mistake a dying process for a closed listener.
	r.shutdown(t)
	r = startHostIn(t, dir, func(c *host.Config) {
		c.Timing.NotListeningTimeout, c.Timing.CheckInterval = time.Millisecond, 20*time.Millisecond
	})
	check("a host restart")

	get(t, current.GetAddress(), "/close")
	check("the listener closed")
}

func TestSlot_GetsNewPortWhenItsPortIsTaken(t *testing.T) {
	t.Parallel()
	r := startHost(t)
	r.assign(t, hosttest.TemplateOf(hosttest.Prints))
	first := r.awaitLive(t)
	r.shutdown(t)
	l, err := net.Listen("tcp", first.GetAddress())
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if next := startHostIn(t, r.dir, nil).awaitLive(t); next.GetAddress() == first.GetAddress() {
		t.Errorf("the instance was given %s, which is in use", next.GetAddress())
	}
}

func TestSlot_PortIsReservedDuringBackoff(t *testing.T) {
	t.Parallel()
	r := startHostIn(t, filepath.Join(t.TempDir(), "host"), func(c *host.Config) {
		c.Timing.InitialBackoff, c.Timing.MaxBackoff = time.Hour, time.Hour
	})
	r.assign(t, hosttest.TemplateOf(hosttest.Prints))
	inst := r.awaitLive(t)
	get(t, inst.GetAddress(), "/")
	crash(t, inst)
	r.await(t, "exit", func(inst *pb.InstanceReport) bool { return inst.GetState() == "exited" })

	if l, err := net.Listen("tcp", inst.GetAddress()); err == nil {
		l.Close()
		t.Error("another program can listen on the slot's port")
	}
	if c, err := net.Dial("tcp", inst.GetAddress()); err == nil {
		c.Close()
		t.Error("the reserved port accepts connections")
	}
}
