package credits

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/platform/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

// link maintains the stream on which the host shares instance capacity with one gateway. It
// reconnects until the gateway is removed. A disconnected gateway keeps the capacity it was given.
type link struct {
	name, addr string
	out        *outbox
	cancel     context.CancelFunc
	connected  bool // the stream is open and past the handshake; guarded by Broker.mu
	outage     logthrottle.Throttle
}

type creditStream = grpc.BidiStreamingClient[pb.ExchangeRequest, pb.ExchangeResponse]

// newLink starts connecting to a gateway in the background. Call the link's cancel function to stop.
func (b *Broker) newLink(name, addr string) *link {
	ctx, cancel := context.WithCancel(b.ctx)
	l := &link{name: name, addr: addr, out: newOutbox(), cancel: cancel, outage: logthrottle.Throttle{Grace: logthrottle.ReconnectGrace}}
	b.workers.Go(func() { b.runLink(ctx, l) })
	return l
}

// runLink keeps a stream open to the link's gateway, reconnecting until ctx is done.
func (b *Broker) runLink(ctx context.Context, l *link) {
	defer l.cancel()
	for ctx.Err() == nil {
		err := b.runStream(ctx, l)
		if ctx.Err() != nil {
			return
		}
		if now := time.Now(); l.outage.Failed(now) {
			b.log.Warn("gateway is unreachable; its share of request capacity stays reserved", "gateway", l.name, "address", l.addr, "error", err, "for", l.outage.Downtime(now).Round(time.Second))
		}
		retry.Sleep(ctx, retry.FullJitter(b.cfg.Redial))
	}
}

// runStream connects to a gateway and serves the stream until it closes.
func (b *Broker) runStream(ctx context.Context, l *link) error {
	conn, err := grpc.NewClient(l.addr, b.cfg.Dial(l.name)...)
	if err != nil {
		return fmt.Errorf("cannot dial gateway %q: %w", l.name, err)
	}
	defer conn.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := pb.NewCreditServiceClient(conn).Exchange(ctx)
	if err != nil {
		return fmt.Errorf("cannot open a stream to gateway %q: %w", l.name, err)
	}
	if err := stream.Send(&pb.ExchangeRequest{Message: &pb.ExchangeRequest_Hello{Hello: b.cfg.Hello}}); err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("cannot send the handshake to gateway %q: %w", l.name, err)
	}
	timeout := time.AfterFunc(welcomeTimeout, cancel)
	first, err := stream.Recv()
	timeout.Stop()
	if err != nil {
		return fmt.Errorf("no handshake response from gateway %q: %w", l.name, err)
	}
	welcome := first.GetWelcome()
	if welcome == nil || welcome.GetGateway() != l.name {
		return fmt.Errorf("expected gateway %q, but the peer identified itself as %q", l.name, welcome.GetGateway())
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
		sent <- sendAll(ctx, l.out, stream)
		cancel()
	})
	err = b.receive(l, stream)
	cancel()
	if serr := <-sent; serr != nil && !errors.Is(serr, context.Canceled) && !errors.Is(serr, io.EOF) {
		err = errors.Join(err, serr)
	}
	return err
}

// sendAll sends the outbox's messages and a heartbeat every second. It is the stream's only sender.
func sendAll(ctx context.Context, out *outbox, stream creditStream) error {
	heartbeat := time.NewTicker(time.Second)
	defer heartbeat.Stop()
	for {
		batch := out.pop()
		for _, m := range batch {
			if err := stream.Send(m); err != nil {
				return err
			}
		}
		if len(batch) > 0 {
			continue
		}
		select {
		case <-out.ready:
		case <-heartbeat.C:
			if err := stream.Send(&pb.ExchangeRequest{Message: &pb.ExchangeRequest_Heartbeat{Heartbeat: &pb.CreditHeartbeat{}}}); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// handleWelcome records the capacity that a newly connected gateway says it holds, and tells it which
// instances are available, draining or exited. If peer, the gateway's local process, is not nil, it
// is watched for exit. The result is false if the link has been removed.
func (b *Broker) handleWelcome(l *link, w *pb.CreditWelcome, peer *process.Handle) bool {
	defer b.notify()
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.links[l.name] != l {
		return false
	}
	balances := map[string]int{} // keyed by instance ID
	for _, h := range w.GetBalances() {
		balances[h.GetInstance()] += int(h.GetCredits())
	}
	l.connected = true
	b.watchGatewayLocked(l.name, peer)
	l.out.reset(true)
	transfers := b.ledger.connect(l.name, balances)
	for _, in := range b.instances {
		if !in.offered {
			continue
		}
		l.out.offer(in, 0)
		if in.retiring {
			delete(in.withdrawn, l.name)
			l.out.terminate(in.ID, in.Drain)
		}
	}
	for id := range balances {
		if b.instances[id] == nil {
			l.out.exited(id)
		}
	}
	for id := range b.exits {
		l.out.exited(id)
	}
	b.sendLocked(transfers)
	l.out.synced()
	b.log.Info("connected to gateway", "gateway", l.name, "session", w.GetSession(), "disconnected_for", l.outage.Recovered(time.Now()).Round(time.Millisecond))
	return true
}

func (b *Broker) handleDisconnect(l *link) {
	defer b.notify()
	b.mu.Lock()
	defer b.mu.Unlock()
	l.connected = false
	l.out.reset(false)
	if b.links[l.name] == l {
		b.ledger.disconnect(l.name)
	}
}

// receive handles a gateway's messages until the stream closes.
func (b *Broker) receive(l *link, stream creditStream) error {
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
	}
}

// handleMessage applies a message from a gateway, unless the link has been replaced.
func (b *Broker) handleMessage(l *link, m *pb.ExchangeResponse) {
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
		b.sendLocked(b.ledger.setDemand(l.name, m.GetDemand().GetGroup(), int(m.GetDemand().GetWaiting())))
	case m.GetWithdrawn() != nil:
		id = m.GetWithdrawn().GetInstance()
		if in := b.instances[id]; in != nil && in.retiring {
			in.withdrawn[l.name] = true
		}
	case m.GetRefused() != nil:
		id = m.GetRefused().GetInstance()
		b.log.Warn("instance refused a connection from a gateway", "gateway", l.name, "instance", id, "reason", m.GetRefused().GetReason())
		b.sendLocked(b.ledger.suspend(l.name, id, int(m.GetRefused().GetCredits())))
		if in := b.instances[id]; in != nil {
			in.Recheck()
		}
	}
	if in := b.instances[id]; in != nil && in.retiring {
		b.changed.Notify()
	}
}
