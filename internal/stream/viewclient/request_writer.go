package viewclient

import (
	"cmp"
	"slices"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/reconnect"
)

// maxAckHold is how long an acknowledgement waits for outcomes, which are sent every second.
const maxAckHold = 1250 * time.Millisecond

// RequestWriter sends a subscriber's requests in few messages, because each costs a server far more than its
// content. It is not safe for concurrent use.
type RequestWriter struct {
	// Idle fires when SendHeartbeat must be called.
	Idle *time.Timer

	send     func(*pb.SubscribeRequest) error
	interval time.Duration // between heartbeats
	held     []*pb.AppliedView
	heldAt   []time.Time
}

// NewRequestWriter returns a writer that passes its messages to send.
func NewRequestWriter(send func(*pb.SubscribeRequest) error) *RequestWriter {
	return &RequestWriter{Idle: time.NewTimer(reconnect.HeartbeatInterval), send: send, interval: reconnect.HeartbeatInterval}
}

// SetInterval adopts the server's heartbeat interval.
func (w *RequestWriter) SetInterval(d time.Duration) {
	if d != w.interval && len(w.held) == 0 {
		w.Idle.Reset(d)
	}
	w.interval = d
}

// Acknowledge sends m. If the server has said that it can wait, and it has nothing but acknowledgements, it
// waits for the next message instead.
func (w *RequestWriter) Acknowledge(m *pb.ViewsApplied, canWait bool) error {
	isNACK := func(a *pb.AppliedView) bool { return a.GetNackReason() != "" }
	if !canWait || len(m.GetClients())+len(m.GetUnlisted()) > 0 || slices.ContainsFunc(m.GetViews(), isNACK) {
		return w.Send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Applied{Applied: m}})
	}
	if len(w.held) == 0 {
		w.Idle.Reset(maxAckHold)
	}
	for _, a := range m.GetViews() {
		w.held, w.heldAt = append(w.held, a), append(w.heldAt, time.Now())
	}
	return nil
}

// DropHeld discards the waiting acknowledgements.
func (w *RequestWriter) DropHeld() { w.held, w.heldAt = nil, w.heldAt[:0] }

// SendHeartbeat sends the waiting acknowledgements, or a heartbeat if there are none.
func (w *RequestWriter) SendHeartbeat() error {
	if len(w.held) > 0 {
		return w.Send(&pb.SubscribeRequest{})
	}
	return w.Send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Heartbeat{Heartbeat: &pb.Heartbeat{}}})
}

// Send sends m, unless it is nil. The waiting acknowledgements join or precede it, so that they never undo
// a later subscription.
func (w *RequestWriter) Send(m *pb.SubscribeRequest) error {
	switch {
	case m == nil:
		return nil
	case len(w.held) == 0:
	case m.GetMessage() != nil && m.GetApplied() == nil:
		if err := w.SendHeartbeat(); err != nil {
			return err
		}
	default:
		for i, a := range w.held {
			a.HeldMs = uint32(time.Since(w.heldAt[i]).Milliseconds())
		}
		applied := cmp.Or(m.GetApplied(), &pb.ViewsApplied{})
		applied.Views, m.Message = append(w.held, applied.Views...), &pb.SubscribeRequest_Applied{Applied: applied}
		w.DropHeld()
	}
	// Any message shows that the client is alive. A heartbeat must not just precede the next outcomes.
	if w.Idle.Reset(w.interval); len(m.GetOutcomes()) > 0 {
		w.Idle.Reset(max(w.interval, maxAckHold))
	}
	return w.send(m)
}
