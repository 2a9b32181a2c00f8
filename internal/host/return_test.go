package host_test

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// judge is a control plane that answers a hello, or hangs if answer returns nil.
type judge struct {
	pb.UnimplementedHostControlServiceServer
	answer    func(*pb.HostHello) *pb.AttachResponse
	connected func(from string) // may be nil
}

func (j judge) Attach(stream grpc.BidiStreamingServer[pb.AttachRequest, pb.AttachResponse]) error {
	if p, ok := peer.FromContext(stream.Context()); ok && j.connected != nil {
		j.connected(p.Addr.String())
	}
	m, err := stream.Recv()
	if answer := j.answer(m.GetHello()); err == nil && answer != nil {
		err = stream.Send(answer)
	}
	for err == nil {
		_, err = stream.Recv()
	}
	return nil
}

// serve starts the replica, and returns its address.
func (j judge) serve(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	pb.RegisterHostControlServiceServer(server, j)
	go func() { _ = server.Serve(l) }()
	t.Cleanup(server.Stop)
	return l.Addr().String()
}

// welcome answers as a leader. If obsolete is set, the host must give up the slots that are not running.
func welcome(obsolete bool) func(*pb.HostHello) *pb.AttachResponse {
	return func(hello *pb.HostHello) *pb.AttachResponse {
		w := &pb.HostWelcome{Epoch: &pb.Epoch{Incarnation: "i", Number: 1, Nonce: "n"}}
		for _, s := range hello.GetStoredSlots() {
			if obsolete && !s.GetRunning() {
				w.ObsoleteSlots = append(w.ObsoleteSlots, s.GetSlot())
			}
		}
		return &pb.AttachResponse{Message: &pb.AttachResponse_Welcome{Welcome: w}}
	}
}

func standby(*pb.HostHello) *pb.AttachResponse {
	return &pb.AttachResponse{Message: &pb.AttachResponse_Rejection{Rejection: &pb.HostRejection{Reason: "standby"}}}
}

func TestRun_FindsTheLeaderBehindALoadBalancer(t *testing.T) {
	t.Parallel()
	var mu sync.Mutex
	var peers []string
	balancer := judge{connected: func(from string) {
		mu.Lock()
		defer mu.Unlock()
		peers = append(peers, from)
	}, answer: standby}
	address := balancer.serve(t)
	startHostIn(t, t.TempDir(), func(c *host.Config) { c.Control = []string{address} })
	waitFor(t, "the host has tried three times", func() bool {
		mu.Lock()
		defer mu.Unlock()
		if len(peers) > 2 && peers[1] == peers[2] {
			t.Fatal("the host tried again on the connection to the standby")
		}
		return len(peers) > 2
	})
}

func TestRun_AsksLeaderBeforeStartingStoredSlots(t *testing.T) {
	t.Parallel()
	hangs := func(*pb.HostHello) *pb.AttachResponse { return nil }
	for name, tc := range map[string]struct {
		replicas []judge
		timeout  time.Duration
		starts   bool
	}{
		"still assigned":    {[]judge{{answer: welcome(false)}}, time.Hour, true},
		"obsolete":          {[]judge{{answer: standby}, {answer: welcome(true)}}, time.Hour, false},
		"no leader":         {[]judge{{answer: standby}}, time.Hour, true},
		"the replica hangs": {[]judge{{answer: hangs}}, time.Millisecond, true},
	} {
		t.Run(name, func(t *testing.T) {
			r := startHost(t)
			r.assign(t, hosttest.TemplateOf(hosttest.Serves))
			slot := r.awaitLive(t).GetSlot()
			r.shutdown(t)
			var addresses []string
			for _, j := range tc.replicas {
				addresses = append(addresses, j.serve(t))
			}
			r = startHostIn(t, r.dir, func(c *host.Config) { c.Control, c.Timing.FirstContactTimeout = addresses, tc.timeout })
			if tc.starts {
				r.awaitLive(t)
				return
			}
			waitFor(t, "the slot is deleted", func() bool {
				if reports := r.Reports(); len(reports) > 0 {
					t.Fatalf("the host started %v", reports)
				}
				_, err := os.Stat(filepath.Join(r.dir, "slots", slot+".json"))
				return os.IsNotExist(err)
			})
		})
	}
}

// A disk that was read-only lacks the stops of that time, and looks like one that has lost power.
func TestRun_ExclusiveSlotNeedsALeaderAfterAnUncleanShutdown(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		handover                     string
		clean, besideStore, obsolete bool
		waits                        bool
	}{
		"stopped meanwhile": {handover: workload.HandoverExclusive, obsolete: true, waits: true},
		"still assigned":    {handover: workload.HandoverExclusive, waits: true},
		"clean shutdown":    {handover: workload.HandoverExclusive, clean: true},
		"beside the store":  {handover: workload.HandoverExclusive, besideStore: true},
		"not exclusive":     {},
	} {
		t.Run(name, func(t *testing.T) {
			r, template := startHost(t), hosttest.TemplateOf(hosttest.Serves)
			template.Handover = tc.handover
			r.assign(t, template)
			r.awaitLive(t)
			r.shutdown(t)
			r = startHostIn(t, r.dir, nil) // the earlier, clean shutdown must not count for the next
			file := filepath.Join(r.dir, "slots", r.awaitLive(t).GetSlot()+".json")
			record, err := os.ReadFile(file)
			if r.shutdown(t); err == nil && !tc.clean {
				err = os.WriteFile(file, record, 0o600)
			}
			if err != nil {
				t.Fatal(err)
			}
			var leads atomic.Bool
			var refusals atomic.Int32
			address := judge{answer: func(hello *pb.HostHello) *pb.AttachResponse {
				if leads.Load() {
					return welcome(tc.obsolete)(hello)
				}
				refusals.Add(1)
				return standby(hello)
			}}.serve(t)
			configure := func(c *host.Config) { c.Control, c.BesideStore = []string{address}, tc.besideStore }
			for run := 0; run < 2 && tc.waits; run++ { // another restart confirms nothing
				r.shutdown(t)
				refusals.Store(0)
				r = startHostIn(t, r.dir, configure)
				waitFor(t, "several attempts to connect", func() bool { return refusals.Load() > 10 })
				if reports := r.Reports(); len(reports) > 0 {
					t.Fatalf("without a leader, the host started %v", reports)
				}
			}
			if leads.Store(tc.waits); !tc.waits {
				r = startHostIn(t, r.dir, configure)
			}
			if !tc.obsolete {
				r.awaitLive(t)
				return
			}
			waitFor(t, "the slot is deleted", func() bool {
				if reports := r.Reports(); len(reports) > 0 {
					t.Fatalf("the host started %v", reports)
				}
				_, err := os.Stat(file)
				return os.IsNotExist(err)
			})
		})
	}
}

func TestAdopt_LeavesDeletionsToTheBackground(t *testing.T) {
	t.Parallel()
	r := startHost(t)
	r.assign(t, hosttest.TemplateOf(hosttest.Serves))
	r.awaitLive(t)
	r.shutdown(t)
	leftover := filepath.Join(r.dir, "work", "unknown")
	if err := os.Mkdir(leftover, 0o700); err != nil {
		t.Fatal(err)
	}
	h, err := host.New(config(r.dir))
	if err != nil {
		t.Fatal(err)
	}
	cleanUp, err := h.Adopt()
	if _, statErr := os.Stat(leftover); err != nil || statErr != nil {
		t.Fatalf("adoption: %v; the leftover: %v; want it to remain", err, statErr)
	}
	cleanUp()
	if _, err := os.Stat(leftover); !os.IsNotExist(err) {
		t.Errorf("the leftover remains after the cleanup: %v", err)
	}
	stopped, cancel := context.WithCancel(t.Context())
	cancel()
	if err := h.Run(stopped); err != nil { // releases the directory
		t.Error(err)
	}
}
