package host_test

import (
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

func TestDrain_LimitsDrainingRevisions(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "one")
	r := startHost(t)
	r.setGateways(t, g)
	running := func() map[string]string { // instance IDs by revision
		out := map[string]string{}
		for _, inst := range r.Reports() {
			out[inst.GetRevision()] = inst.GetId()
		}
		return out
	}
	name := func(n int) string { return fmt.Sprintf("hello-%05d", n) }
	defer func() { // close the connections even on failure, or shutdown waits for the one-hour drain
		ids := running()
		g.mu.Lock()
		defer g.mu.Unlock()
		for _, id := range ids {
			if err := g.returnLocked(id, g.busy[id]); err != nil {
				t.Error(err)
			}
			g.busy[id] = 0
		}
	}()
	for n := 1; n <= 7; n++ { // each revision has a long-lived connection and is replaced by the next
		a := assignment(tenCreditTemplate())
		a.Slot, a.Revision, a.Group = name(n)+".0", name(n), name(n)
		if err := r.Assign(a); err != nil {
			t.Fatal(err)
		}
		waitFor(t, a.Revision+" has credits", func() bool { id := running()[a.Revision]; return id != "" && g.balance(id) == 10 })
		g.mu.Lock()
		g.busy[running()[a.Revision]] = 1
		g.mu.Unlock()
		if n == 7 {
			break
		}
		if err := r.Stop(workload.Stop{Slot: a.Slot, Drain: time.Hour}); err != nil {
			t.Fatal(err)
		}
		waitFor(t, a.Revision+" drains", func() bool { return r.OutstandingCredits(running()[a.Revision]) == 1 || n == 6 })
	}
	waitFor(t, "the oldest revision exits", func() bool { return running()[name(1)] == "" })
	for n := 2; n <= 7; n++ {
		if running()[name(n)] == "" {
			t.Errorf("%s was stopped too", name(n))
		}
	}
}

func TestDrain_PlannedStopWaitsForDirectConnections(t *testing.T) {
	t.Parallel()
	stop := func(reason string) func(*fixture, workload.Assignment) error {
		return func(r *fixture, a workload.Assignment) error {
			return r.Stop(workload.Stop{Slot: a.Slot, Drain: a.Template.ScaleDownDrainTime(), Reason: reason})
		}
	}
	sleep := func(r *fixture, a workload.Assignment) error {
		a.Sleep = a.Sleep.Sleep()
		return r.Assign(a)
	}
	restart := func(r *fixture, a workload.Assignment) error {
		a.RestartGeneration++
		return r.Assign(a)
	}
	for _, tt := range []struct {
		name    string
		stop    func(*fixture, workload.Assignment) error
		timeout time.Duration
		waits   bool
	}{
		{"scale-down", stop(workload.StopScaledDown), time.Hour, true},
		{"sleep", sleep, time.Hour, true},
		{"scale-down past the deadline", stop(workload.StopScaledDown), time.Millisecond, false},
		{"sleep past the deadline", sleep, time.Millisecond, false},
		{"replacement", stop("replaced"), time.Hour, true},
		{"replacement past the deadline", stop("replaced"), time.Millisecond, false},
		{"restart", restart, time.Hour, true},
		{"restart past the deadline", restart, time.Millisecond, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r, a := startHost(t), assignment(tenCreditTemplate())
			a.Template.Drain, a.Template.RequestTimeout = time.Millisecond, tt.timeout
			if strings.HasPrefix(tt.name, "restart") { // the others' stops have their own limit
				a.Template.Drain = tt.timeout
			}
			r.assign(t, a.Template)
			first := r.awaitLive(t)
			address := first.GetAddress()
			reported := func(states ...string) bool {
				return slices.ContainsFunc(r.Reports(), func(i *pb.InstanceReport) bool {
					return i.GetId() == first.GetId() && slices.Contains(states, i.GetState())
				})
			}
			conn, err := net.Dial("tcp", address)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if err := tt.stop(r, a); err != nil {
				t.Fatal(err)
			}
			waitFor(t, "the process is withdrawn", func() bool { return !reported("live") })
			if tt.waits {
				time.Sleep(500 * time.Millisecond)
				get(t, address, "/")
				conn.Close()
			}
			waitFor(t, "the process exits", func() bool { return !reported("draining") })
		})
	}
}

// The leader may ask to keep a process because it has not heard that the process is draining.
func TestDrain_OfAReplacedProcessContinuesAfterTheHostRestarts(t *testing.T) {
	dir, a := filepath.Join(t.TempDir(), "host"), assignment(tenCreditTemplate())
	a.Template.Drain = time.Hour
	r := startHostIn(t, dir, func(c *host.Config) { c.KeepInstances = true })
	r.assign(t, a.Template)
	old := r.awaitLive(t)
	conn, err := net.Dial("tcp", old.GetAddress()) // prolongs the drain
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	a.RestartGeneration++
	if err := r.Assign(a); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the drain is recorded", func() bool {
		records := host.InstanceRecords(dir)
		return len(records) == 2 && records[0].Replaced != records[1].Replaced
	})
	next := r.awaitLive(t)
	a.KeepInstance = old.GetId()
	if err := r.Assign(a); err != nil {
		t.Fatal(err)
	}
	r.shutdown(t)

	r = startHostIn(t, dir, nil)
	first := r.await(t, "a process to drain", func(i *pb.InstanceReport) bool { return i.GetState() == "draining" })
	conn.Close()
	if first.GetId() != old.GetId() {
		t.Fatalf("%s is draining, want the replaced process, %s", first.GetId(), old.GetId())
	}
	waitFor(t, "the replaced process exits", func() bool { return len(host.InstancePIDs(old.GetId())) == 0 })
	if got := r.awaitLive(t); got.GetId() != next.GetId() {
		t.Errorf("%s is live, want the replacement, %s", got.GetId(), next.GetId())
	}
}

func TestDrain_GivesCallersOfAnExclusiveTCPServiceTimeToPause(t *testing.T) {
	t.Parallel()
	r, a := startHost(t), assignment(tenCreditTemplate())
	a.Template.Protocol, a.Template.Handover = view.TCP, workload.HandoverExclusive
	r.assign(t, a.Template)
	first, started := r.awaitLive(t), time.Now()
	if err := r.Stop(workload.Stop{Slot: a.Slot, Reason: "replaced"}); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the process exits", func() bool { return host.Exited(int(first.GetPid())) })
	if waited := time.Since(started); waited < time.Second { // a slow machine can only lengthen this
		t.Errorf("the process exited after %s, want at least a second", waited)
	}
}

// Clients keep their connections during a handover, because the successor takes over the address.
func TestDrain_DirectConnectionsDoNotDelayAHandover(t *testing.T) {
	for name, exclusive := range map[string]bool{"successor on another host": true, "only the successor is exclusive": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r, old := startHost(t), assignment(tenCreditTemplate())
			next := old
			next.Slot, next.Revision, next.Template.Handover = "hello-00002.0", "hello-00002", workload.HandoverExclusive
			if exclusive {
				old.Template = next.Template
			}
			r.assign(t, old.Template)
			first := r.awaitLive(t)
			conn, err := net.Dial("tcp", first.GetAddress())
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if next.Replaces = []workload.Stop{{Slot: old.Slot, Drain: time.Hour}}; exclusive {
				err = r.Stop(next.Replaces[0])
			} else {
				err = r.Assign(next)
			}
			if err != nil {
				t.Fatal(err)
			}
			waitFor(t, "the process exits", func() bool {
				return !slices.ContainsFunc(r.Reports(), func(i *pb.InstanceReport) bool { return i.GetId() == first.GetId() })
			})
		})
	}
}

// An exclusive handover starts the next revision once a stopped slot reports no process.
func TestStop_ReportsProcessThatWasBeingLaunched(t *testing.T) {
	t.Parallel()
	r := startHost(t)
	for delay := range 12 {
		a := assignment(workload.Template{Command: []string{"sleep", "60"}})
		if err := r.Assign(a); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Duration(delay) * time.Millisecond) // vary the stage of the launch
		if err := r.Stop(workload.Stop{Slot: a.Slot, RevisionUID: a.RevisionUID}); err != nil {
			t.Fatal(err)
		}
		known := len(r.Reports())
		for end := time.Now().Add(100 * time.Millisecond); known == 0 && time.Now().Before(end); time.Sleep(100 * time.Microsecond) {
			if late := r.Reports(); len(late) > 0 {
				t.Fatalf("instance %s appeared after its stop was acknowledged", late[0].GetId())
			}
		}
		waitFor(t, "the instance stops", func() bool { return len(r.Reports()) == 0 })
	}
}
