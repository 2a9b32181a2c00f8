package credits

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/reconnect"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/host/process"
)

// gatewayLink is the host's connection to one gateway. It reconnects until the gateway is removed.
type gatewayLink struct {
	name, addr string
	out        *outbox
	cancel     context.CancelFunc
	connected  bool // the stream is open and past the handshake; guarded by Broker.mu
	retired    bool // the gateway is unlisted and revoked, so the link only makes it forget the instances
	unlisted   atomic.Bool
	outage     logthrottle.Throttle
}

// creditStream is the gRPC stream on which the host grants credits and a gateway returns them.
type creditStream = grpc.BidiStreamingClient[pb.ExchangeRequest, pb.ExchangeResponse]

// startLink starts connecting to a gateway in the background. Call the link's cancel function to stop.
func (b *Broker) startLink(name, addr string, retired bool) *gatewayLink {
	ctx, cancel := context.WithCancel(b.ctx)
	l := &gatewayLink{name: name, addr: addr, out: newOutbox(), cancel: cancel, retired: retired}
	l.outage.Grace = logthrottle.ReconnectGrace
	b.workers.Go(func() { b.runLink(ctx, l) })
	return l
}

// runLink keeps a stream open to the link's gateway, reconnecting until ctx is done.
func (b *Broker) runLink(ctx context.Context, l *gatewayLink) {
	defer l.cancel()
	conns := &reconnect.ConnCache{Options: b.cfg.DialOptions(l.name)}
	defer conns.Close()
	for ctx.Err() == nil {
		err := conns.Use(ctx, l.addr, func(conn *grpc.ClientConn) error { return b.runStream(ctx, l, conn) })
		if ctx.Err() != nil {
			return
		}
		if now := time.Now(); !l.unlisted.Load() && l.outage.RecordFailure(now) {
			b.log.Warn("gateway is unreachable; "+
				"reconnecting (any request capacity still reserved for it on this host is unavailable to other gateways)",
				"gateway", l.name, "address", l.addr, "error", err, "for", l.outage.Downtime(now).Round(time.Second))
		}
		retry.Sleep(ctx, retry.FullJitter(b.cfg.MaxRedialDelay))
	}
}

// runStream opens a stream to a gateway and serves it until it closes.
func (b *Broker) runStream(ctx context.Context, l *gatewayLink, conn *grpc.ClientConn) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := pb.NewCreditServiceClient(conn).Exchange(ctx)
	if err != nil {
		return fmt.Errorf("cannot open a stream to gateway %q: %w", l.name, err)
	}
	if err := stream.Send(&pb.ExchangeRequest{Message: &pb.ExchangeRequest_Hello{Hello: b.cfg.Hello}}); err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("cannot send the handshake to gateway %q: %w", l.name, err)
	}
	timeout := time.AfterFunc(handshakeTimeout, cancel)
	first, err := stream.Recv()
	timeout.Stop()
	if err != nil {
		return fmt.Errorf("no handshake response from gateway %q: %w", l.name, err)
	}
	welcome := first.GetWelcome()
	if welcome == nil || welcome.GetGateway() != l.name {
		return fmt.Errorf("expected gateway %q, but the peer identified itself as %q", l.name, welcome.GetGateway())
	}
	if l.retired {
		return dismiss(l, stream)
	}
	p := welcome.GetProcess()
	peer := process.OpenPeer(p.GetBoot(), p.GetNamespace(), int(p.GetPid()))
	if !b.handleWelcome(l, welcome, peer) {
		if peer != nil {
			peer.Close()
		}
		return nil
	}
	defer b.handleDisconnect(l)
	sent := make(chan error, 1)
	b.workers.Go(func() {
		sent <- sendLoop(ctx, l.out, stream, func() { b.balances.save(b.strictBalances) })
		cancel()
	})
	err = b.receive(l, stream)
	cancel()
	if serr := <-sent; serr != nil && !errors.Is(serr, context.Canceled) && !errors.Is(serr, io.EOF) {
		err = errors.Join(err, serr)
	}
	return err
}

// dismiss tells a retired gateway that the host has no instances, and ends the link once it has seen that.
func dismiss(l *gatewayLink, stream creditStream) error {
	if err := errors.Join(stream.Send(&pb.ExchangeRequest{Message: &pb.ExchangeRequest_Synced{Synced: &pb.Synced{}}}), stream.CloseSend()); err != nil {
		return err
	}
	for {
		if _, err := stream.Recv(); errors.Is(err, io.EOF) {
			l.cancel()
			return nil
		} else if err != nil {
			return err
		}
	}
}

// sendLoop sends the outbox's messages. It is the stream's only sender. It sends no heartbeats, because
// both sides detect a dead connection by gRPC keepalives.
func sendLoop(ctx context.Context, out *outbox, stream creditStream, beforeGrant func()) error {
	for {
		batch := out.pop()
		for _, m := range batch {
			if m.GetOffer().GetGrant() > 0 {
				beforeGrant()
			}
			if err := stream.Send(m); err != nil {
				return err
			}
		}
		if len(batch) > 0 {
			continue
		}
		select {
		case <-out.ready:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// handleWelcome completes the handshake with a gateway. It reconciles the credits that the gateway
// holds, and announces this host's instances to it. gatewayProc is nil for a gateway on another
// machine. The result is false if the broker no longer uses link.
func (b *Broker) handleWelcome(link *gatewayLink, w *pb.CreditWelcome, gatewayProc *process.Handle) bool {
	defer b.notify()
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.links[link.name] != link {
		return false
	}
	held := map[string]int{} // keyed by instance ID
	for _, h := range w.GetBalances() {
		held[h.GetInstance()] += int(h.GetCredits())
	}
	link.connected = true
	b.updateLedgerLocked()
	b.watchGatewayLocked(link.name, gatewayProc)
	link.out.reset(true)
	link.out.queueLeaderContact(b.hasLeader)
	messages := b.ledger.connect(link.name, held)
	for _, inst := range b.instances {
		if !inst.announced {
			continue
		}
		link.out.queueOffer(inst, 0)
		if inst.withdrawing {
			delete(inst.withdrawalAcks, link.name)
			link.out.queueWithdrawal(inst.ID, inst.Drain, inst.handover)
		}
	}
	for id := range held {
		if b.instances[id] == nil {
			link.out.queueExitNotice(id)
		}
	}
	for id := range b.exits {
		link.out.queueExitNotice(id)
	}
	b.sendLocked(messages)
	link.out.queueSynced()
	b.log.Info("connected to gateway", "gateway", link.name,
		"session", w.GetSession(), "disconnected_for", link.outage.RecordSuccess(time.Now()).Round(time.Millisecond))
	return true
}

func (b *Broker) handleDisconnect(l *gatewayLink) {
	defer b.notify()
	b.mu.Lock()
	defer b.mu.Unlock()
	l.connected = false
	l.out.reset(false)
	if b.links[l.name] == l {
		b.ledger.disconnect(l.name)
		b.updateLedgerLocked()
	}
}

// receive handles a gateway's messages until the stream closes.
func (b *Broker) receive(l *gatewayLink, stream creditStream) error {
	for {
		m, err := stream.Recv()
		if err != nil {
			return fmt.Errorf("stream to gateway %q closed: %w", l.name, err)
		}
		if e := m.GetExitAck(); e != nil {
			b.acknowledgeExit(l.name, e.GetInstance())
			continue
		}
		b.handleMessage(l, m)
		if d := m.GetDemand(); d.GetWaiting() > 0 {
			b.cfg.OnDemand(d.GetGroup())
		}
	}
}

// handleMessage applies a message from a gateway, unless the link has been replaced.
func (b *Broker) handleMessage(l *gatewayLink, m *pb.ExchangeResponse) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.links[l.name] != l {
		return
	}
	var id string
	switch {
	case m.GetReturned() != nil:
		id = m.GetReturned().GetInstance()
		b.sendLocked(b.ledger.returnCredits(l.name, id, int(m.GetReturned().GetCredits())))
	case m.GetDemand() != nil:
		b.sendLocked(b.ledger.setQueueLength(l.name, m.GetDemand().GetGroup(), int(m.GetDemand().GetWaiting())))
		notify.Signal(b.unbalanced)
	case m.GetWithdrawn() != nil:
		id = m.GetWithdrawn().GetInstance()
		if inst := b.instances[id]; inst != nil && inst.withdrawing {
			inst.withdrawalAcks[l.name] = true
		}
	case m.GetRefused() != nil:
		id = m.GetRefused().GetInstance()
		b.log.Warn("instance refused a connection from a gateway", "gateway", l.name, "instance", id, "reason", m.GetRefused().GetReason())
		b.sendLocked(b.ledger.suspendGrants(l.name, id, int(m.GetRefused().GetCredits())))
		if inst := b.instances[id]; inst != nil {
			inst.Recheck()
		}
	}
	if inst := b.instances[id]; inst != nil && inst.withdrawing {
		b.changed.Notify()
	}
}
