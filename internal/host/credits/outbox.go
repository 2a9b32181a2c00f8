package credits

import (
	"sync"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
)

// outbox queues updates for one gateway without blocking. Updates for the same instance are merged,
// so a stalled gateway costs at most one entry per instance.
type outbox struct {
	mu      sync.Mutex
	open    bool                      // updates are dropped while there is no stream
	order   []string                  // keys of pending, oldest first
	pending map[string]*pendingUpdate // by instance ID; the key "" marks the end of the initial state
	ready   chan struct{}             // signaled when an update is queued
	contact *pb.LeaderContact         // the unsent change of the host's contact with the leader, or nil
}

// pendingUpdate combines the unsent updates for one instance.
type pendingUpdate struct {
	offer     *instance     // the instance to announce to the gateway, or nil
	grant     int           // credits to give the gateway
	recall    int           // credits that the gateway should return
	terminate bool          // the gateway must stop using the instance
	drain     time.Duration // time allowed for requests in flight
	handover  bool          // a successor waits for the instance to exit
	exited    bool
}

func newOutbox() *outbox {
	return &outbox{pending: map[string]*pendingUpdate{}, ready: make(chan struct{}, 1)}
}

// reset discards all entries when a stream opens or closes. Each new stream gets the full state.
func (o *outbox) reset(streamOpen bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.open, o.order, o.contact = streamOpen, nil, nil
	clear(o.pending)
}

// queueUpdate calls modify on the instance's pending update, creating the update if needed.
func (o *outbox) queueUpdate(instance string, modify func(*pendingUpdate)) {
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
	modify(d)
	notify.Signal(o.ready)
}

// queueOffer queues a message that announces the instance and grants credits for it.
func (o *outbox) queueOffer(inst *instance, credits int) {
	o.queueUpdate(inst.ID, func(d *pendingUpdate) { d.offer, d.grant = inst, d.grant+credits })
}

// queueRecall queues a message that asks the gateway to return n of the instance's credits.
func (o *outbox) queueRecall(instance string, n int) {
	o.queueUpdate(instance, func(d *pendingUpdate) { d.recall += n })
}

// queueWithdrawal queues a message that asks the gateway to stop using the instance.
func (o *outbox) queueWithdrawal(instance string, drainTimeout time.Duration, handover bool) {
	o.queueUpdate(instance, func(d *pendingUpdate) { d.terminate, d.drain, d.handover = true, drainTimeout, handover })
}

func (o *outbox) queueExitNotice(instance string) {
	o.queueUpdate(instance, func(d *pendingUpdate) { d.exited = true })
}

// queueSynced queues the message that marks the end of the initial state on a new stream.
func (o *outbox) queueSynced() { o.queueUpdate("", func(*pendingUpdate) {}) }

// queueLeaderContact queues a message that says whether the host has a leader.
func (o *outbox) queueLeaderContact(hasLeader bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.contact = &pb.LeaderContact{Lost: !hasLeader}
	notify.Signal(o.ready)
}

// pop removes the oldest entry and returns its messages, or nil if the outbox is empty.
func (o *outbox) pop() []*pb.ExchangeRequest {
	o.mu.Lock()
	defer o.mu.Unlock()
	if c := o.contact; c != nil {
		o.contact = nil
		return []*pb.ExchangeRequest{{Message: &pb.ExchangeRequest_LeaderContact{LeaderContact: c}}}
	}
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

// messages converts an instance's unsent updates to gateway messages, in protocol order. If the
// instance has exited, it returns only the exit notice.
func (u *pendingUpdate) messages(instanceID string) []*pb.ExchangeRequest {
	if u.exited {
		return []*pb.ExchangeRequest{{Message: &pb.ExchangeRequest_Exited{Exited: &pb.InstanceExited{Instance: instanceID}}}}
	}
	var out []*pb.ExchangeRequest
	if u.offer != nil {
		a := u.offer.Assignment
		out = append(out, &pb.ExchangeRequest{Message: &pb.ExchangeRequest_Offer{Offer: &pb.InstanceOffer{
			Instance: instanceID, Service: a.Service, Revision: a.Revision, RevisionUid: a.RevisionUID, Group: a.Group,
			Address: u.offer.Addr.String(), Grant: int32(u.grant), Slot: a.Slot, AssignmentToken: u.offer.Token(),
			Protocol: string(a.Template.EffectiveProtocol()), Mtls: a.Template.ServesMTLS(), Unready: u.offer.unready.Load(),
		}}})
	}
	if u.terminate {
		out = append(out, &pb.ExchangeRequest{Message: &pb.ExchangeRequest_Terminating{Terminating: &pb.InstanceTerminating{
			Instance: instanceID, DrainMillis: u.drain.Milliseconds(), Handover: u.handover,
		}}})
	}
	if u.recall > 0 {
		out = append(out, &pb.ExchangeRequest{Message: &pb.ExchangeRequest_Recall{Recall: &pb.CreditRecall{Instance: instanceID, Credits: int32(u.recall)}}})
	}
	return out
}
