package credits

import (
	"sync"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
)

// outbox queues updates for one gateway without blocking. Updates for the same instance are merged,
// so a stalled gateway costs at most one entry per instance.
type outbox struct {
	mu      sync.Mutex
	open    bool                      // updates are dropped while there is no stream
	order   []string                  // keys of pending, oldest first
	pending map[string]*pendingUpdate // keyed by instance ID; "" is the Synced message
	ready   chan struct{}             // signaled when an update is queued
}

// pendingUpdate combines the unsent updates for one instance.
type pendingUpdate struct {
	in        *instance     // set if the instance is to be announced
	grant     int           // additional concurrent requests that the gateway may send
	recall    int           // capacity, in concurrent requests, to ask it to return
	terminate bool          // the gateway must stop using the instance
	drain     time.Duration // time allowed for requests in flight
	exited    bool
}

func newOutbox() *outbox {
	return &outbox{pending: map[string]*pendingUpdate{}, ready: make(chan struct{}, 1)}
}

// reset discards all entries when a stream opens or closes. Each new stream gets the full state.
func (o *outbox) reset(open bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.open, o.order = open, nil
	clear(o.pending)
}

// put calls change on the instance's queued update, creating the update if needed.
func (o *outbox) put(instance string, change func(*pendingUpdate)) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.open {
		return
	}
	d := o.pending[instance]
	if d == nil {
		d = &pendingUpdate{}
		o.pending[instance] = d
		o.order = append(o.order, instance)
	}
	change(d)
	notify.Signal(o.ready)
}

// offer queues an announcement of the instance. grant is the number of concurrent requests to add to
// the gateway's allowance.
func (o *outbox) offer(in *instance, grant int) {
	o.put(in.ID, func(d *pendingUpdate) { d.in, d.grant = in, d.grant+grant })
}

// recall queues a message asking the gateway to give back capacity for n concurrent requests.
func (o *outbox) recall(instance string, n int) {
	o.put(instance, func(d *pendingUpdate) { d.recall += n })
}

// terminate queues a request to stop using the instance and finish its requests within drain.
func (o *outbox) terminate(instance string, drain time.Duration) {
	o.put(instance, func(d *pendingUpdate) { d.terminate, d.drain = true, drain })
}

func (o *outbox) exited(instance string) {
	o.put(instance, func(d *pendingUpdate) { d.exited = true })
}

// synced queues the message that marks the end of the initial state on a new stream.
func (o *outbox) synced() { o.put("", func(*pendingUpdate) {}) }

// pop removes the oldest entry and returns its messages, or nil if the outbox is empty.
func (o *outbox) pop() []*pb.ExchangeRequest {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.order) == 0 {
		return nil
	}
	id := o.order[0]
	o.order = o.order[1:]
	d := o.pending[id]
	delete(o.pending, id)
	if id == "" {
		return []*pb.ExchangeRequest{{Message: &pb.ExchangeRequest_Synced{Synced: &pb.Synced{}}}}
	}
	return d.messages(id)
}

// messages returns the update's messages in protocol order. An exit supersedes all others.
func (d *pendingUpdate) messages(id string) []*pb.ExchangeRequest {
	if d.exited {
		return []*pb.ExchangeRequest{{Message: &pb.ExchangeRequest_Exited{Exited: &pb.InstanceExited{Instance: id}}}}
	}
	var out []*pb.ExchangeRequest
	if d.in != nil {
		a := d.in.Assignment
		out = append(out, &pb.ExchangeRequest{Message: &pb.ExchangeRequest_Offer{Offer: &pb.InstanceOffer{
			Instance: id, Service: a.Service, Revision: a.Revision, RevisionUid: a.RevisionUID, Group: a.Group,
			Address: d.in.Addr.String(), Grant: int32(d.grant), Slot: a.Slot, AssignmentToken: d.in.Token(),
		}}})
	}
	if d.terminate {
		out = append(out, &pb.ExchangeRequest{Message: &pb.ExchangeRequest_Terminating{Terminating: &pb.InstanceTerminating{
			Instance: id, DrainMillis: d.drain.Milliseconds(),
		}}})
	}
	if d.recall > 0 {
		out = append(out, &pb.ExchangeRequest{Message: &pb.ExchangeRequest_Recall{Recall: &pb.CreditRecall{Instance: id, Credits: int32(d.recall)}}})
	}
	return out
}
