package relay_test

import (
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

// liveHeap returns the size of the reachable objects. The second collection empties every sync.Pool.
func liveHeap() int {
	time.Sleep(time.Minute) // timers refer to recently closed connections
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// visit subscribes at the first relay on a new connection, reports a request to every instance of service
// "a", and drops the connection.
func (r *region) visit(t *testing.T, name, session string) {
	conn, err := grpc.NewClient("passthrough:///"+r.relays[0].address, r.net.dial("caller", name)...)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	s := openStreamOn(t.Context(), t, conn, name, &pb.SubscribeHello{Name: name, Session: session})
	s.add("a")
	report := &pb.ReportOutcomesRequest{Sequence: 1, Revision: session}
	for _, e := range s.change().Put {
		report.Rows = append(report.Rows, &pb.InstanceOutcomes{Instance: e.ID, Ok: 1})
	}
	outcomes, err := pb.NewEvidenceServiceClient(conn).ReportOutcomes(t.Context())
	if err == nil {
		err = outcomes.Send(report)
	}
	if err != nil {
		t.Fatal(err)
	}
	time.Sleep(time.Second)
	for len(r.control.merged) > 0 {
		<-r.control.merged
	}
}

// A relay lists disconnected subscribers for an hour. Their records must not keep their connections.
func TestRelay_ReleasesConnectionsOfDisconnectedSubscribers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const subscribers, limit = 50, 8 << 10
		r := newRegion(t, 0, 1, 1)
		r.visit(t, "first", "s")
		before := liveHeap()
		for i := range subscribers {
			r.visit(t, fmt.Sprint("visitor", i), "s")
		}
		if each := (liveHeap() - before) / subscribers; each > limit {
			t.Errorf("each disconnected subscriber keeps %d bytes, want at most %d", each, limit)
		}
		if listed := len(r.relays[0].Server().Inspector.Subscribers()); listed != subscribers+2 {
			t.Errorf("%d subscribers are listed, want %d", listed, subscribers+2)
		}
	})
}
