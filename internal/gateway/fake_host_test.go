package gateway_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type instance struct {
	ID, Service, Revision, RevisionUID, Group, Address, Slot, Protocol string

	MTLS, Unready bool
}

// fakeHost is the host side of a real credit stream. It tracks the credits that it grants.
type fakeHost struct {
	t      testing.TB
	name   string
	conn   *grpc.ClientConn
	stream grpc.BidiStreamingClient[pb.ExchangeRequest, pb.ExchangeResponse]
	cancel context.CancelFunc
	done   chan struct{}

	sendMu sync.Mutex
	mu     sync.Mutex
	cond   *sync.Cond
	granted,
	returned map[string]int // keyed by instance ID
	refused              map[string]int
	withdrawn, exitAcked map[string]bool
	demand               map[string]int
	balances             map[string]int
	session              string
	err                  error
}

func (r *fixture) host(name string) *fakeHost {
	r.t.Helper()
	creds := insecure.NewCredentials()
	if r.hostTLS {
		creds = credentials.NewTLS(&tls.Config{InsecureSkipVerify: true})
	}
	conn, err := grpc.NewClient(r.g.HostAddr().String(), grpc.WithTransportCredentials(creds))
	if err != nil {
		r.t.Fatal(err)
	}
	h := &fakeHost{
		t: r.t, name: name, conn: conn, done: make(chan struct{}),
		granted: map[string]int{}, returned: map[string]int{}, refused: map[string]int{},
		withdrawn: map[string]bool{}, exitAcked: map[string]bool{}, demand: map[string]int{}, balances: map[string]int{},
	}
	h.cond = sync.NewCond(&h.mu)
	ctx, cancel := context.WithCancel(context.Background())
	h.cancel = cancel
	if h.stream, err = pb.NewCreditServiceClient(conn).Exchange(ctx); err != nil {
		r.t.Fatal(err)
	}
	h.send(&pb.ExchangeRequest{Message: &pb.ExchangeRequest_Hello{Hello: &pb.CreditHello{Host: name, Zone: "a", Session: "1"}}})
	go h.receive()
	r.t.Cleanup(h.hangUp)
	h.await("the welcome", func() bool { return h.session != "" })
	return h
}

// hangUp closes the stream and leaves the instances running.
func (h *fakeHost) hangUp() {
	h.cancel()
	h.conn.Close()
	<-h.done
}

func (h *fakeHost) receive() {
	defer close(h.done)
	for {
		m, err := h.stream.Recv()
		h.mu.Lock()
		if err != nil {
			h.err = err
			h.cond.Broadcast()
			h.mu.Unlock()
			return
		}
		h.record(m)
		h.cond.Broadcast()
		h.mu.Unlock()
	}
}

func (h *fakeHost) record(m *pb.ExchangeResponse) {
	switch m := m.GetMessage().(type) {
	case *pb.ExchangeResponse_Welcome:
		h.session = m.Welcome.GetSession()
		for _, k := range m.Welcome.GetBalances() {
			h.balances[k.GetInstance()] = int(k.GetCredits())
		}
	case *pb.ExchangeResponse_Returned:
		h.returned[m.Returned.GetInstance()] += int(m.Returned.GetCredits())
	case *pb.ExchangeResponse_Refused:
		h.refused[m.Refused.GetInstance()] += int(m.Refused.GetCredits())
	case *pb.ExchangeResponse_Withdrawn:
		h.withdrawn[m.Withdrawn.GetInstance()] = true
	case *pb.ExchangeResponse_ExitAck:
		h.exitAcked[m.ExitAck.GetInstance()] = true
	case *pb.ExchangeResponse_Demand:
		h.demand[m.Demand.GetGroup()] = int(m.Demand.GetWaiting())
	}
}

// await waits until ok returns true. It calls ok with h.mu held.
func (h *fakeHost) await(desc string, ok func() bool) {
	h.t.Helper()
	late := time.AfterFunc(20*time.Second, func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		if h.err == nil {
			h.err = fmt.Errorf("timed out after 20s")
		}
		h.cond.Broadcast()
	})
	defer late.Stop()
	h.mu.Lock()
	defer h.mu.Unlock()
	for !ok() {
		if h.err != nil {
			h.t.Errorf("host %s: waiting for %s: %v", h.name, desc, h.err)
			return
		}
		h.cond.Wait()
	}
}

func (h *fakeHost) send(m *pb.ExchangeRequest) {
	h.sendMu.Lock()
	defer h.sendMu.Unlock()
	if err := h.stream.Send(m); err != nil {
		h.t.Errorf("cannot send: %v", err)
	}
}

func (h *fakeHost) offer(in instance, grant int) {
	if in.Group == "" {
		in.Group = in.Revision
	}
	h.mu.Lock()
	h.granted[in.ID] += grant
	h.mu.Unlock()
	h.send(&pb.ExchangeRequest{Message: &pb.ExchangeRequest_Offer{Offer: &pb.InstanceOffer{
		Instance: in.ID, Service: in.Service, Revision: in.Revision, RevisionUid: in.RevisionUID, Group: in.Group, Address: in.Address, Grant: int32(grant),
		Protocol: in.Protocol,
		Slot:     in.Slot,
		Mtls:     in.MTLS,
		Unready:  in.Unready,
	}}})
}

func (h *fakeHost) terminating(id string) {
	h.send(&pb.ExchangeRequest{Message: &pb.ExchangeRequest_Terminating{Terminating: &pb.InstanceTerminating{Instance: id}}})
}

func (h *fakeHost) exited(id string) {
	h.send(&pb.ExchangeRequest{Message: &pb.ExchangeRequest_Exited{Exited: &pb.InstanceExited{Instance: id}}})
}

func (h *fakeHost) recall(id string, n int) {
	h.send(&pb.ExchangeRequest{Message: &pb.ExchangeRequest_Recall{Recall: &pb.CreditRecall{Instance: id, Credits: int32(n)}}})
}

func (h *fakeHost) loseLeader() {
	h.send(&pb.ExchangeRequest{Message: &pb.ExchangeRequest_LeaderContact{LeaderContact: &pb.LeaderContact{Lost: true}}})
}

// synced sends Synced and waits until the gateway has processed all earlier messages.
func (h *fakeHost) synced() {
	h.t.Helper()
	h.send(&pb.ExchangeRequest{Message: &pb.ExchangeRequest_Synced{Synced: &pb.Synced{}}})
	h.barrier()
}

// barrier makes a round trip by withdrawing an unknown instance, which is acknowledged immediately.
func (h *fakeHost) barrier() {
	h.t.Helper()
	h.mu.Lock()
	id := fmt.Sprintf("barrier-%d", len(h.withdrawn))
	h.mu.Unlock()
	h.terminating(id)
	h.await("the barrier", func() bool { return h.withdrawn[id] })
}

// tryHost performs the handshake as the named host and returns its error.
func (r *fixture) tryHost(name string) error {
	r.t.Helper()
	conn, err := grpc.NewClient(r.g.HostAddr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		r.t.Fatal(err)
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	s, err := pb.NewCreditServiceClient(conn).Exchange(ctx)
	if err != nil {
		return err
	}
	if err := s.Send(&pb.ExchangeRequest{Message: &pb.ExchangeRequest_Hello{Hello: &pb.CreditHello{Host: name}}}); err != nil {
		return err
	}
	_, err = s.Recv()
	return err
}
