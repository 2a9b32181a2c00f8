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

// link is the poll stream to one gateway, dialled again as long as the gateway
// is known. A broken stream is silence: the gateway keeps its credits.
type link struct {
	name, addr string
	out        *outbox
	cancel     context.CancelFunc
	connected  bool // under Broker.mu: welcomed, and the stream is up
	away       logthrottle.Outage
}

type pollStream = grpc.BidiStreamingClient[pb.PollRequest, pb.PollResponse]

// newLink starts one. Its cancel ends the goroutine, which waits for no other.
func (b *Broker) newLink(name, addr string) *link {
	ctx, cancel := context.WithCancel(b.ctx)
	l := &link{name: name, addr: addr, out: newOutbox(), cancel: cancel, away: logthrottle.Outage{After: logthrottle.Moment}}
	b.workers.Go(func() { b.pollOn(ctx, l) })
	return l
}

func (b *Broker) pollOn(ctx context.Context, l *link) {
	defer l.cancel()
	for ctx.Err() == nil {
		err := b.poll(ctx, l)
		if ctx.Err() != nil {
			return
		}
		if now := time.Now(); l.away.Failed(now) {
			b.log.Warn("no stream to a gateway; it keeps its credits", "gateway", l.name, "address", l.addr, "error", err, "for", l.away.For(now).Round(time.Second))
		}
		if !retry.Sleep(ctx, retry.FullJitter(b.cfg.Redial)) {
			return
		}
	}
}

// poll runs one stream to its end.
func (b *Broker) poll(ctx context.Context, l *link) error {
	conn, err := grpc.NewClient(l.addr, b.cfg.Dial(l.name)...)
	if err != nil {
		return fmt.Errorf("cannot dial gateway %q: %w", l.name, err)
	}
	defer conn.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := pb.NewPollServiceClient(conn).Poll(ctx)
	if err != nil {
		return fmt.Errorf("cannot poll gateway %q: %w", l.name, err)
	}
	if err := stream.Send(&pb.PollRequest{Message: &pb.PollRequest_Hello{Hello: b.cfg.Hello}}); err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("cannot greet gateway %q: %w", l.name, err)
	}
	late := time.AfterFunc(welcomeTimeout, cancel)
	first, err := stream.Recv()
	late.Stop()
	if err != nil {
		return fmt.Errorf("gateway %q gave no welcome: %w", l.name, err)
	}
	welcome := first.GetWelcome()
	if welcome == nil || welcome.GetGateway() != l.name {
		return fmt.Errorf("cannot poll gateway %q: who answers there is %q", l.name, welcome.GetGateway())
	}
	p := welcome.GetProcess()
	peer := process.OpenPeer(p.GetBoot(), p.GetNamespace(), int(p.GetPid()))
	if !b.welcomed(l, welcome, peer) {
		if peer != nil {
			peer.Close()
		}
		return nil
	}
	defer b.silent(l)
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

// sendAll is the one sender of a stream. It beats each second.
func sendAll(ctx context.Context, out *outbox, stream pollStream) error {
	beat := time.NewTicker(time.Second)
	defer beat.Stop()
	for {
		batch := out.take()
		for _, m := range batch {
			if err := stream.Send(m); err != nil {
				return err
			}
		}
		if len(batch) > 0 {
			continue
		}
		// Something to tell, the second is over, or the stream ended.
		select {
		case <-out.some:
		case <-beat.C:
			if err := stream.Send(&pb.PollRequest{Message: &pb.PollRequest_Beat{Beat: &pb.PollBeat{}}}); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// welcomed takes what the gateway says it holds, and tells it all: instances,
// withdrawals, ends. From then on its process is waited for, if it could be
// held. False means that the gateway is no longer known.
func (b *Broker) welcomed(l *link, w *pb.PollWelcome, peer *process.Handle) bool {
	defer b.notify()
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.links[l.name] != l {
		return false
	}
	holdings := map[string]int{} // :: instance → credits
	for _, held := range w.GetHoldings() {
		holdings[held.GetInstance()] += int(held.GetCredits())
	}
	l.connected = true
	b.watchGatewayLocked(l.name, peer)
	l.out.reset(true)
	moves := b.ledger.connect(l.name, holdings)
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
	for id := range holdings {
		if b.instances[id] == nil {
			l.out.end(id)
		}
	}
	for id := range b.endings {
		l.out.end(id)
	}
	b.sendLocked(moves)
	l.out.synced()
	b.log.Info("gateway is polled", "gateway", l.name, "session", w.GetSession(), "away", l.away.Back(time.Now()).Round(time.Millisecond))
	return true
}

// silent notes that the stream ended.
func (b *Broker) silent(l *link) {
	defer b.notify()
	b.mu.Lock()
	defer b.mu.Unlock()
	l.connected = false
	l.out.reset(false)
	if b.links[l.name] == l {
		b.ledger.disconnect(l.name)
	}
}

func (b *Broker) receive(l *link, stream pollStream) error {
	for {
		m, err := stream.Recv()
		if err != nil {
			return fmt.Errorf("the stream of gateway %q ended: %w", l.name, err)
		}
		if e := m.GetEnded(); e != nil {
			b.acknowledged(l.name, e.GetInstance())
			continue
		}
		b.heard(l, m)
	}
}

// heard applies one message. One of a stream that was replaced changes nothing.
func (b *Broker) heard(l *link, m *pb.PollResponse) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.links[l.name] != l {
		return
	}
	var about string
	switch {
	case m.GetReturned() != nil:
		about = m.GetReturned().GetInstance()
		b.sendLocked(b.ledger.returned(l.name, about, int(m.GetReturned().GetCredits())))
	case m.GetDemand() != nil:
		b.sendLocked(b.ledger.demand(l.name, m.GetDemand().GetGroup(), int(m.GetDemand().GetWaiting())))
	case m.GetWithdrawn() != nil:
		about = m.GetWithdrawn().GetInstance()
		if in := b.instances[about]; in != nil && in.retiring {
			in.withdrawn[l.name] = true
		}
	case m.GetRefused() != nil:
		about = m.GetRefused().GetInstance()
		b.log.Warn("a gateway was refused a connection", "gateway", l.name, "instance", about, "reason", m.GetRefused().GetReason())
		b.sendLocked(b.ledger.refuse(l.name, about, int(m.GetRefused().GetCredits())))
		if in := b.instances[about]; in != nil {
			in.Recheck()
		}
	}
	if in := b.instances[about]; in != nil && in.retiring {
		b.changed.Notify()
	}
}
