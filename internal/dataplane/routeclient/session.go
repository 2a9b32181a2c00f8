package routeclient

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/reconnect"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
)

// goodbye asks the running session to end the membership.
type goodbye struct{ done chan error }

// Goodbye ends the membership: this follower serves no more. It waits until
// the plane has taken it, and Run then ends. The error says why it was not taken.
func (h *Client) Goodbye(ctx context.Context) error {
	g := &goodbye{done: make(chan error, 1)}
	select {
	case h.goodbyes <- g:
	case <-ctx.Done():
		return fmt.Errorf("cannot say goodbye, no control is connected: %w", ctx.Err())
	}
	select {
	case err := <-g.done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("cannot tell whether goodbye was taken: %w", ctx.Err())
	}
}

// session is one stream to one control. Two goroutines share it: one receives
// and obeys, the other sends.
type session struct {
	h       *Client
	address string
	stream  pb.ViewService_FollowClient
	watch   *time.Timer // ends the stream when nothing is heard
	rules   routetable.Rules
	took    bool
	welcome chan struct{} // closed when the control has welcomed this follower
	leaving *goodbye      // written by the sender before it says goodbye, read after it has ended
}

// session follows one control until the stream ends. It says whether a table was taken.
func (h *Client) session(ctx context.Context, address string) (took bool, err error) {
	options := append([]grpc.DialOption{
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(reconnect.MaxMessageSize)),
	}, h.cfg.Dial...)
	conn, err := grpc.NewClient(reconnect.DialTarget(address), options...)
	if err != nil {
		return false, fmt.Errorf("cannot dial control %s: %w", address, err)
	}
	ctx, cancel := context.WithCancel(ctx)
	s := &session{h: h, address: address, welcome: make(chan struct{}), watch: time.AfterFunc(reconnect.IdleTimeout, cancel)}
	defer s.watch.Stop()
	sent := make(chan struct{})
	if s.stream, err = pb.NewViewServiceClient(conn).Follow(ctx); err == nil {
		go func() {
			defer close(sent)
			defer cancel()
			s.send(ctx)
		}()
		err = s.receive(ctx)
	} else {
		close(sent)
	}
	cancel()
	<-sent
	return s.took, errors.Join(s.farewell(err), conn.Close())
}

// farewell answers who asked for a goodbye.
func (s *session) farewell(err error) error {
	if s.leaving == nil {
		return err
	}
	if errors.Is(err, io.EOF) {
		s.leaving.done <- nil
		return reconnect.ErrStop
	}
	s.leaving.done <- fmt.Errorf("cannot say goodbye: %w", err)
	return err
}

// send says hello, then acknowledges and beats. An error is seen by who receives.
func (s *session) send(ctx context.Context) {
	if s.stream.Send(s.h.hello()) != nil {
		return
	}
	beat := time.NewTicker(reconnect.HeartbeatInterval)
	defer beat.Stop()
	var goodbyes chan *goodbye // nil until welcomed
	welcome := s.welcome
	for {
		var m *pb.FollowRequest
		select {
		case <-welcome:
			welcome, goodbyes = nil, s.h.goodbyes
			continue
		case <-s.h.ack:
			m = s.h.acknowledgement()
		case <-beat.C:
			m = s.h.beat()
		case g := <-goodbyes:
			s.leaving, goodbyes = g, nil
			m = &pb.FollowRequest{Message: &pb.FollowRequest_Goodbye{Goodbye: &pb.FollowGoodbye{}}}
		case <-ctx.Done():
			return
		}
		if s.stream.Send(m) != nil {
			return
		}
	}
}

func (s *session) receive(ctx context.Context) error {
	if _, err := s.stream.Header(); err != nil {
		return err
	}
	s.watch.Reset(reconnect.AdmissionTimeout)
	welcomed := false
	for {
		m, err := s.stream.Recv()
		if err != nil {
			return err
		}
		s.watch.Reset(reconnect.IdleTimeout)
		s.h.hear()
		switch m := m.GetMessage().(type) {
		case *pb.FollowResponse_Welcome:
			if err := s.welcomed(ctx, m.Welcome, welcomed); err != nil {
				return err
			}
			welcomed = true
		case *pb.FollowResponse_Routes:
			if !welcomed {
				return errors.New("a table came before the welcome")
			}
			if err := s.routes(ctx, m.Routes); err != nil {
				return err
			}
		case *pb.FollowResponse_Refusal:
			return reconnect.Rejection{Reason: m.Refusal.GetReason(), Leader: m.Refusal.GetLeader()}
		}
	}
}

func (s *session) welcomed(ctx context.Context, w *pb.FollowWelcome, again bool) error {
	if again {
		return errors.New("welcome was said twice")
	}
	p, ok := peer.FromContext(s.stream.Context())
	s.rules = routetable.Rules{Authenticated: ok && s.h.cfg.Authenticated(p), Refuse: s.h.cfg.Refuse}
	if err := s.h.heed(ctx, wire.Epoch(w.GetEpoch()), s.rules); err != nil {
		return err
	}
	s.h.arrived(s.address)
	close(s.welcome)
	notify.Signal(s.h.ack) // objections and the disk's state are not in hello
	return nil
}

func (s *session) routes(ctx context.Context, p *pb.RouteDelta) error {
	d, err := wire.Delta(p)
	if err != nil {
		return fmt.Errorf("%w: %w", viewdiff.ErrDigest, err)
	}
	if err := s.h.heed(ctx, d.Epoch, s.rules); err != nil {
		return err
	}
	if err := s.h.take(d, s.rules); err != nil {
		return err
	}
	s.took = true
	s.watch.Reset(reconnect.IdleTimeout) // applying may have taken long
	return nil
}

func (h *Client) hear() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.heard = time.Now()
}

func (h *Client) arrived(address string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.connected = address
	h.cfg.Log.Info("a control is followed", "control", address, "away", h.away.Back(time.Now()).Round(time.Millisecond))
	h.changed.Notify()
}

// hello says who follows and what is held. A digest is left out to ask for a full table.
func (h *Client) hello() *pb.FollowRequest {
	h.mu.Lock()
	defer h.mu.Unlock()
	m := &pb.FollowHello{
		Name: h.cfg.Name, Session: h.cfg.Session,
		PollAddress: h.cfg.PollAddress, PublicAddress: h.cfg.PublicAddress, Library: h.cfg.Library,
		Serves: heldProto(h.applied), Keeps: heldProto(h.kept), Epoch: wire.EpochProto(h.held.Epoch()),
	}
	if h.show != "" {
		m.Epoch = wire.EpochProto(h.held.EpochOf(h.show))
	}
	if h.askFull && m.Serves != nil {
		m.Serves.Digest = ""
	}
	return &pb.FollowRequest{Message: &pb.FollowRequest_Hello{Hello: m}}
}

func (h *Client) beat() *pb.FollowRequest {
	b := &pb.FollowBeat{}
	if h.cfg.Polled != nil {
		b.Hosts = h.cfg.Polled()
	}
	if h.cfg.Waiting != nil {
		waiting := h.cfg.Waiting()
		for _, service := range slices.Sorted(maps.Keys(waiting)) {
			b.Waiting = append(b.Waiting, &pb.WaitingRequests{Service: service, Requests: int32(min(waiting[service], math.MaxInt32))})
		}
	}
	return &pb.FollowRequest{Message: &pb.FollowRequest_Beat{Beat: b}}
}

func heldProto(h *routetable.Held) *pb.Held {
	t := h.Told()
	if t == nil {
		return nil
	}
	return wire.HeldProto(t.Version, t.Digest.String())
}

func (h *Client) acknowledgement() *pb.FollowRequest {
	h.mu.Lock()
	defer h.mu.Unlock()
	m := &pb.FollowAck{Serves: heldProto(h.applied), Keeps: heldProto(h.kept)}
	objections, orphaned := h.applied.Objections(), h.applied.Orphaned()
	for _, service := range slices.Sorted(maps.Keys(objections)) {
		m.Refused = append(m.Refused, &pb.RefusedRoute{
			Service: service, Reason: objections[service], Orphaned: slices.Contains(orphaned, service),
		})
	}
	if h.keepErr != nil {
		m.KeepError = h.keepErr.Error()
	}
	return &pb.FollowRequest{Message: &pb.FollowRequest_Ack{Ack: m}}
}
