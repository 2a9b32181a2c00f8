package gateway

import (
	"sync"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
)

// outbox buffers the messages waiting to be sent to one host. Updates are merged, so its size is
// bounded by the number of instances and request queues.
type outbox struct {
	wake     chan struct{} // capacity 1
	replaced chan struct{} // closed when the host reconnects or is evicted

	mu               sync.Mutex
	welcome          *pb.CreditWelcome   // the stream's first message; nil once sent
	discardedCredits map[string]int32    // credits that the gateway cannot use and discarded, by instance ID
	returnedCredits  map[string]int32    // credits given back to the host, by instance ID
	withdrawn        map[string]struct{} // IDs of instances that get no new requests
	exited           map[string]struct{} // IDs of exited instances with no connections left
	demand           map[string]int32    // queue length by request group
}

func newOutbox() *outbox {
	return &outbox{
		wake: make(chan struct{}, 1), replaced: make(chan struct{}), discardedCredits: map[string]int32{}, returnedCredits: map[string]int32{},
		withdrawn: map[string]struct{}{}, exited: map[string]struct{}{}, demand: map[string]int32{},
	}
}

// update runs f under the outbox's lock and wakes the stream's sender.
func (o *outbox) update(f func()) {
	o.mu.Lock()
	f()
	o.mu.Unlock()
	notify.Signal(o.wake)
}

// flush empties the outbox and returns its messages in protocol order.
func (o *outbox) flush() []*pb.ExchangeResponse {
	o.mu.Lock()
	defer o.mu.Unlock()
	var out []*pb.ExchangeResponse
	if o.welcome != nil {
		out = append(out, &pb.ExchangeResponse{Message: &pb.ExchangeResponse_Welcome{Welcome: o.welcome}})
		o.welcome = nil
	}
	for id, n := range o.discardedCredits {
		out = append(out, &pb.ExchangeResponse{Message: &pb.ExchangeResponse_Refused{
			Refused: &pb.ConnectionRefused{Instance: id, Credits: n, Reason: "connection refused or offer rejected"},
		}})
	}
	for id, n := range o.returnedCredits {
		out = append(out, &pb.ExchangeResponse{Message: &pb.ExchangeResponse_Returned{Returned: &pb.CreditReturn{Instance: id, Credits: n}}})
	}
	for id := range o.withdrawn {
		out = append(out, &pb.ExchangeResponse{Message: &pb.ExchangeResponse_Withdrawn{Withdrawn: &pb.WithdrawalAck{Instance: id}}})
	}
	for id := range o.exited {
		out = append(out, &pb.ExchangeResponse{Message: &pb.ExchangeResponse_ExitAck{ExitAck: &pb.ExitAck{Instance: id}}})
	}
	for g, n := range o.demand {
		out = append(out, &pb.ExchangeResponse{Message: &pb.ExchangeResponse_Demand{Demand: &pb.Demand{Group: g, Waiting: n}}})
	}
	clear(o.discardedCredits)
	clear(o.returnedCredits)
	clear(o.withdrawn)
	clear(o.exited)
	clear(o.demand)
	return out
}
