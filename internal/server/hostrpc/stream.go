package hostrpc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	beatEvery = time.Second
	// queued messages that wait for one stream's sender.
	queued = 64
)

type stream = grpc.BidiStreamingServer[pb.AttachRequest, pb.AttachResponse]

// conn is one stream of one host. It has one sender, so that a host that
// stalls delays only itself.
type conn struct {
	name string
	out  chan *pb.AttachResponse
	gone chan struct{} // closed when the stream is to end
	once sync.Once
	why  string // told to the host before the end; empty means nothing

	ip       string            // of the host's instances
	verified map[string][]byte // payloads by token; used only by the receiving goroutine

	pending sync.Map // pendingCommand by command ID
}

func newConn(name string) *conn {
	return &conn{
		name: name, out: make(chan *pb.AttachResponse, queued), gone: make(chan struct{}),
		verified: map[string][]byte{},
	}
}

// end has the stream ended with a reason; only the first one counts.
func (c *conn) end(why string) {
	c.once.Do(func() {
		c.why = why
		close(c.gone)
	})
}

// Attach serves one host's stream.
func (s *Server) Attach(st stream) error {
	h, hello, err := s.hello(st)
	if err != nil {
		return err
	}
	kept := wire.Epoch(hello.GetEpoch())
	epoch, turn, err := s.admit(st.Context(), h, kept)
	if err != nil {
		level := slog.LevelWarn
		if errors.Is(err, errcode.Unavailable) {
			level = slog.LevelDebug // this control does not lead: the host asks the next, or again
		}
		s.log.Log(st.Context(), level, "a host is refused", "name", h.Name, "error", err)
		return st.Send(refusal(err.Error()))
	}
	if err := st.Send(&pb.AttachResponse{Message: &pb.AttachResponse_Welcome{Welcome: &pb.HostWelcome{Epoch: wire.EpochProto(epoch), Relays: s.relays()}}}); err != nil {
		return err
	}
	c := s.join(h, hello, turn)
	if c == nil {
		return st.Send(refusal("this control leads no more"))
	}
	defer s.leave(c)
	received := make(chan error, 1)
	go func() { received <- s.receive(st, c) }() // ends with the stream, which ends when this handler returns
	return s.send(st, c, received)
}

func refusal(reason string) *pb.AttachResponse {
	return &pb.AttachResponse{Message: &pb.AttachResponse_Refusal{Refusal: &pb.HostRefusal{Reason: reason}}}
}

// hello reads who comes, and holds it against the peer's identity.
func (s *Server) hello(st stream) (workload.Host, *pb.HostHello, error) {
	peer, err := s.cfg.PeerName(st.Context())
	if err != nil {
		return workload.Host{}, nil, errcode.ToGRPC(errcode.New(errcode.Unauthenticated, "", "cannot tell who attaches: %w", err))
	}
	m, err := st.Recv()
	if err != nil {
		return workload.Host{}, nil, err
	}
	hello := m.GetHello()
	switch {
	case hello == nil:
		err = errcode.New(errcode.Invalid, "", "cannot attach without a hello")
	case hello.GetName() != peer:
		err = errcode.New(errcode.Forbidden, "", "cannot attach as host %q: the identity is %q", hello.GetName(), peer)
	case hello.GetIp() != "" && net.ParseIP(hello.GetIp()) == nil:
		err = errcode.New(errcode.Invalid, "", "cannot attach: %.64q is not an IP address", hello.GetIp())
	}
	ip := hello.GetIp()
	h := workload.Host{Name: hello.GetName(), Zone: hello.GetZone(), IP: ip, IPConfirmed: connectsFrom(st.Context(), ip)}
	return h, hello, errcode.ToGRPC(err)
}

func (s *Server) admit(ctx context.Context, h workload.Host, kept view.Epoch) (view.Epoch, int, error) {
	s.mu.Lock()
	deposed, turn := s.deposed, s.turn
	s.mu.Unlock()
	if deposed != "" {
		return view.Epoch{}, 0, errcode.New(errcode.Unavailable, "", "%s", deposed)
	}
	epoch, err := s.cfg.Admit(ctx, h, kept)
	return epoch, turn, err
}

func (s *Server) relays() []string {
	if s.cfg.Relays == nil {
		return nil
	}
	return s.cfg.Relays()
}

// send is the stream's one sender. It returns when the receiver has, or when
// the stream is to end.
func (s *Server) send(st stream, c *conn, received <-chan error) error {
	beat := time.NewTicker(beatEvery)
	defer beat.Stop()
	for {
		var m *pb.AttachResponse
		// Something to send, the second is over, the host went away, or the
		// stream is to end.
		select {
		case m = <-c.out:
		case <-beat.C:
			m = &pb.AttachResponse{Message: &pb.AttachResponse_Beat{Beat: &pb.HostBeat{Relays: s.relays()}}}
		case err := <-received:
			return err
		case <-c.gone:
			if c.why == "" {
				return nil
			}
			return st.Send(refusal(c.why))
		}
		if err := st.Send(m); err != nil {
			return err
		}
	}
}

func (s *Server) receive(st stream, c *conn) error {
	for {
		m, err := st.Recv()
		if err != nil {
			return err
		}
		switch {
		case m.GetReport() != nil:
			s.report(c, m.GetReport())
		case m.GetResult() != nil:
			if p, ok := c.pending.LoadAndDelete(m.GetResult().GetId()); ok {
				p.(pendingCommand).answer <- m.GetResult()
			}
		}
		s.updateHost(c, m.GetBeat().GetRoom(), m.GetLeaving())
	}
}

// put queues a message for the sender; an error means that it was not sent.
func (c *conn) put(ctx context.Context, m *pb.AttachResponse) error {
	select {
	case <-c.gone:
		return unreachable(c.name, ErrAbsent)
	default:
	}
	select {
	case c.out <- m:
		return nil
	case <-c.gone:
		return unreachable(c.name, ErrAbsent)
	case <-ctx.Done():
		return errcode.New(errcode.Unavailable, "", "cannot reach host %q, which does not take what is sent: %w", c.name, ctx.Err())
	}
}

// FetchArtifact sends an artifact's bytes.
func (s *Server) FetchArtifact(r *pb.FetchArtifactRequest, st grpc.ServerStreamingServer[pb.FetchArtifactResponse]) error {
	if s.cfg.Artifacts == nil {
		return errcode.ToGRPC(errcode.New(errcode.NotFound, "", "cannot find artifact %q: there are none", r.GetDigest()))
	}
	if err := s.authorizeArtifact(st.Context(), r.GetDigest()); err != nil {
		return errcode.ToGRPC(err)
	}
	body, err := s.cfg.Artifacts(st.Context(), r.GetDigest())
	if err != nil {
		return errcode.ToGRPC(err)
	}
	defer body.Close()
	buf := make([]byte, 256<<10)
	for {
		n, err := body.Read(buf)
		if n > 0 {
			if serr := st.Send(&pb.FetchArtifactResponse{Chunk: buf[:n]}); serr != nil {
				return serr
			}
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return errcode.ToGRPC(fmt.Errorf("cannot read artifact %q: %w", r.GetDigest(), err))
		}
	}
}

// authorizeArtifact checks pending commands first, because a host prepares a revision before its
// slots are recorded.
func (s *Server) authorizeArtifact(ctx context.Context, digest string) error {
	if s.cfg.AuthorizeArtifact == nil {
		return nil
	}
	host, err := s.cfg.PeerName(ctx)
	if err != nil {
		return errcode.Wrap(errcode.Unauthenticated, "", err)
	}
	if c := s.connOf(host); c != nil {
		for _, pending := range c.pending.Range {
			if digest != "" && pending.(pendingCommand).artifact == digest {
				return nil
			}
		}
	}
	return s.cfg.AuthorizeArtifact(ctx, host, digest)
}
