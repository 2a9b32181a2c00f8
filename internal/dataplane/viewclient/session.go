package viewclient

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/reconnect"
	"github.com/fairlead-platform/fairlead/internal/model/fence"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/view"
)

// longestBeat is how rarely the plane may say that it lives.
const longestBeat = time.Minute

// closeTimeout limits how long shutdown waits for the server to confirm the end of the stream.
const closeTimeout = 3 * time.Second

// viewSession is one stream to one control. Two goroutines share it: one
// receives and obeys, the other sends.
type viewSession struct {
	h       *Client
	address string
	stream  pb.SubscriptionService_SubscribeClient
	watch   *time.Timer                // ends the stream when nothing is heard
	epoch   atomic.Pointer[view.Epoch] // of the last welcome
	region  string
	ready   chan struct{}      // closed when the control has welcomed this subscriber
	every   chan time.Duration // how often a beat is expected from here
	again   chan []string      // services whose whole views are to be asked for
	named   map[string]bool    // :: service → subscribed to; the sender's own
	quiet   time.Duration      // after which the stream is given up; the receiver's own
	closing <-chan struct{}    // closed when the subscriber shuts down
	took    bool
}

// caught is session, whose panics end the stream and nothing else.
func (h *Client) caught(ctx context.Context, address string) (took bool, err error) {
	if h.Panics.Catch("following "+address, func() { took, err = h.session(ctx, address) }) {
		return false, errors.New("the stream was left for a defect of this program: " + h.Panics.Last())
	}
	return took, err
}

// session subscribes at one control until the stream ends. It says whether a
// view was taken.
func (h *Client) session(parent context.Context, address string) (took bool, err error) {
	// The stream outlives parent briefly, so that it can be closed cleanly.
	ctx, cancel := context.WithCancel(context.WithoutCancel(parent))
	defer cancel()
	s := &viewSession{
		h: h, address: address, watch: time.AfterFunc(reconnect.IdleTimeout, cancel), ready: make(chan struct{}), every: make(chan time.Duration, 1),
		again: make(chan []string), named: map[string]bool{}, quiet: reconnect.IdleTimeout, closing: parent.Done(),
	}
	defer context.AfterFunc(parent, func() {
		select {
		case <-s.ready:
			time.AfterFunc(closeTimeout, cancel)
		default:
			cancel()
		}
	})()
	defer s.watch.Stop()
	conn, err := h.cfg.Connect(address, func() { s.watch.Reset(reconnect.AdmissionTimeout) })
	if err != nil {
		return false, fmt.Errorf("cannot dial control %s: %w", address, err)
	}
	sent := make(chan struct{})
	defer func() {
		cancel()
		<-sent
		err = errors.Join(err, conn.Close())
	}()
	if s.stream, err = pb.NewSubscriptionServiceClient(conn).Subscribe(ctx); err != nil {
		close(sent)
		return false, err
	}
	go func() {
		defer close(sent)
		defer cancel()
		h.Panics.Catch("sending to "+address, func() { s.send(ctx, conn) })
	}()
	err = s.receive(ctx)
	return s.took, err
}

// Conn is a connection to a control.
type Conn interface {
	grpc.ClientConnInterface
	Close() error
}

// dial calls taken once the other end has taken the connection, before they greet
// each other. Who is one of thousands that come back waits for that: to give up
// and dial again would only make them more.
func (c *Config) dial(address string, taken func()) (Conn, error) {
	options := []grpc.DialOption{grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(reconnect.MaxMessageSize))}
	if !proxied(address) { // by grpc-go itself, which does not say when
		options = append(options, grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			conn, err := connect(ctx, address)
			if err == nil {
				taken()
			}
			return conn, err
		}))
	}
	return grpc.NewClient(reconnect.DialTarget(address), append(options, c.Dial...)...)
}

// connect as grpc-go does where it is not told how.
func connect(ctx context.Context, address string) (net.Conn, error) {
	network := "tcp"
	if path, unix := strings.CutPrefix(address, "unix:"); unix {
		network, address = "unix", strings.TrimPrefix(path, "//")
	}
	return new(net.Dialer).DialContext(ctx, network, address)
}

// proxied says whether the environment names a proxy for an address.
func proxied(address string) bool {
	host := address[strings.LastIndex(address, "/")+1:]
	proxy, err := http.ProxyFromEnvironment(&http.Request{URL: &url.URL{Scheme: "https", Host: host}})
	return proxy != nil || err != nil
}

// send says hello, then what is wanted, what is applied, and that it lives. An
// error is seen by who receives.
func (s *viewSession) send(ctx context.Context, conn Conn) {
	hello := s.h.hello()
	if s.stream.Send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Hello{Hello: hello}}) != nil {
		return
	}
	beat := time.NewTicker(reconnect.HeartbeatInterval)
	defer beat.Stop()
	select {
	case <-s.ready:
	case <-ctx.Done():
		return
	}
	if f := s.h.cfg.OnConnect; f != nil {
		beside := make(chan struct{})
		defer func() { <-beside }()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		go func() {
			defer close(beside)
			s.h.Panics.Catch("on the connection to "+s.address, func() { f(ctx, conn) })
		}()
	}
	s.h.forgetAcks()
	m := s.h.edits(s.named)
	passer := passing{s.h.cfg.Passer}
	if m == nil {
		m = passer.next(true)
	} else if s.stream.Send(m) == nil {
		m = passer.next(true)
	}
	for {
		if m != nil && s.stream.Send(m) != nil {
			return
		}
		select { // each leaves something to say, but the end
		case <-s.h.edit:
			m = s.h.edits(s.named)
		case <-s.h.ack:
			m = s.h.acks(*s.epoch.Load())
		case <-passer.ready():
			m = passer.next(false)
		case services := <-s.again:
			m = s.whole(services)
		case every := <-s.every:
			beat.Reset(every)
			m = nil
		case <-beat.C:
			m = &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Beat{Beat: &pb.FollowBeat{}}}
		case <-s.closing:
			// After a half-close, planned stops do not wait for this subscriber to reconnect.
			if s.stream.CloseSend() == nil {
				<-ctx.Done()
			}
			return
		case <-ctx.Done():
			return
		}
	}
}

func (s *viewSession) receive(ctx context.Context) error {
	if _, err := s.stream.Header(); err != nil {
		return err
	}
	s.watch.Reset(reconnect.AdmissionTimeout)
	began := time.Now()
	for welcomed := false; ; {
		// Stay long enough to receive the relay's views, in case the leader rejects the stream.
		if time.Since(began) > reconnect.StableAfter {
			if err := s.h.servers.redirectToLeader(s.address); err != nil {
				return err
			}
		}
		m, err := s.stream.Recv()
		if err != nil {
			return err
		}
		if b := m.GetBeat(); b != nil {
			s.quiet = s.beat(b)
		}
		s.watch.Reset(s.quiet)
		s.h.conn.hear(m.GetBeat().GetAge().AsDuration() + m.GetWelcome().GetAge().AsDuration())
		passing{s.h.cfg.Passer}.heard(m)
		switch m := m.GetMessage().(type) {
		case *pb.SubscribeResponse_Welcome:
			if err := s.welcomed(m.Welcome, welcomed); err != nil {
				return err
			}
			welcomed = true
		case *pb.SubscribeResponse_Doors:
			s.h.servers.toldOf(m.Doors)
		case *pb.SubscribeResponse_Change:
			err = s.changes(ctx, welcomed, m.Change)
		case *pb.SubscribeResponse_Changes:
			err = s.changes(ctx, welcomed, m.Changes.GetChanges()...)
		case *pb.SubscribeResponse_Refused:
			s.h.refused(m.Refused.GetServices())
			s.askLater(ctx, m.Refused.GetServices())
		case *pb.SubscribeResponse_Refusal:
			return s.h.servers.sentAway(m.Refusal)
		}
		if err != nil {
			return err
		}
	}
}

// beat says when the next one comes, and after what silence the stream is given
// up.
func (s *viewSession) beat(b *pb.FollowBeat) (quiet time.Duration) {
	s.h.conn.sheds(time.Duration(b.GetShedMs()) * time.Millisecond)
	next := max(reconnect.HeartbeatInterval, min(time.Duration(b.GetNextMs())*time.Millisecond, longestBeat))
	select {
	case <-s.every: // it was not heeded yet
	default:
	}
	s.every <- next
	return max(reconnect.IdleTimeout, 3*next)
}

// welcomed takes a welcome. A later one of a stream has a later epoch: another
// leader is followed by who is at the other end.
func (s *viewSession) welcomed(w *pb.SubscribeWelcome, again bool) error {
	p, ok := peer.FromContext(s.stream.Context())
	e := wire.Epoch(w.GetEpoch())
	if again && e.Incarnation == "" {
		e.Incarnation, w.Region = s.epoch.Load().Incarnation, s.region
	}
	if err := s.h.heed(e, w.GetRegion(), ok && s.h.cfg.Authenticated(p)); err != nil {
		return err
	}
	s.epoch.Store(&e)
	s.region = w.GetRegion()
	if s.h.cfg.Passer != nil {
		s.h.cfg.Passer.Welcomed(e, s.region)
	}
	s.h.servers.toldOf(w.GetDoors())
	if again {
		return nil
	}
	s.h.conn.arrived(s.address)
	close(s.ready)
	return nil
}

// changes takes views, each by itself.
func (s *viewSession) changes(ctx context.Context, welcomed bool, all ...*pb.ViewChange) error {
	if !welcomed {
		return errors.New("a view came before the welcome")
	}
	for _, c := range all {
		if err := s.change(ctx, c); err != nil {
			return err
		}
		s.watch.Reset(s.quiet) // applying may have taken long
	}
	return nil
}

// change takes one view. One that does not fit what is held is asked for whole.
func (s *viewSession) change(ctx context.Context, p *pb.ViewChange) error {
	c, err := wire.Change(p, s.region, *s.epoch.Load())
	if err == nil {
		err = s.h.take(c)
	}
	switch {
	case err == nil:
		s.took = true
		return nil
	case c.Full() || !errors.Is(err, viewdiff.ErrBase) && !errors.Is(err, viewdiff.ErrDigest):
		return err
	}
	s.ask(ctx, c.Service)
	return nil
}

// ask has whole views asked for.
func (s *viewSession) ask(ctx context.Context, services ...string) {
	select {
	case s.again <- services:
	case <-ctx.Done():
	}
}

// askLater has what there was no room for asked for again, when there may be
// some. Whoever is refused at once comes back over twice that time.
func (s *viewSession) askLater(ctx context.Context, refused []*pb.RefusedRoute) {
	var services []string
	var retry time.Duration
	for _, r := range refused {
		if crowded(r) {
			services, retry = append(services, r.GetService()), max(retry, min(r.GetRetry().AsDuration(), reconnect.MaxRetryAfter))
		}
	}
	if len(services) > 0 {
		time.AfterFunc(retry+time.Duration(s.h.cfg.Jitter()*float64(retry)), func() { s.ask(ctx, services...) })
	}
}

// crowded says that there is no room for a service, whatever its policy.
func crowded(r *pb.RefusedRoute) bool { return r.GetRetry().AsDuration() > 0 }

// whole asks for the whole views of services, of those that are still wanted;
// nil where none is.
func (s *viewSession) whole(services []string) *pb.SubscribeRequest {
	e := &pb.SubscriptionEdit{}
	for _, service := range services {
		if s.named[service] {
			e.Add = append(e.Add, &pb.Subscription{Service: service})
		}
	}
	if len(e.Add) == 0 {
		return nil
	}
	return &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: e}}
}

// edits says what is wanted otherwise than the stream knows; nil is nothing.
func (h *Client) edits(named map[string]bool) *pb.SubscribeRequest {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.wanted == nil {
		return nil
	}
	e := &pb.SubscriptionEdit{}
	for service := range named {
		if !h.wanted[service] {
			delete(named, service)
			e.Drop = append(e.Drop, service)
		}
	}
	for service := range h.wanted {
		if named[service] {
			continue
		}
		named[service] = true
		sub := &pb.Subscription{Service: service}
		x := h.held[service]
		h.wakeLocked(service, x)
		// The server counts this version as acknowledged. If a consumer is behind, name its version
		// instead, without a digest so that the server sends a full view.
		if t := x.held.Told(); t != nil && (x.held == x.applied || x.held == x.fromDisk) {
			sub.Held = wire.HeldProto(t.Version, viewdiff.DigestOf(t).String())
		} else if t := x.applied.Told(); t != nil {
			sub.Held = wire.HeldProto(t.Version, "")
		}
		e.Add = append(e.Add, sub)
	}
	if len(e.Add)+len(e.Drop) == 0 {
		return nil
	}
	slices.Sort(e.Drop)
	slices.SortFunc(e.Add, func(a, b *pb.Subscription) int { return strings.Compare(a.GetService(), b.GetService()) })
	return &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: e}}
}

// forgetAcks: a new stream has heard of none.
func (h *Client) forgetAcks() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, x := range h.held {
		x.acked = nil
	}
	notify.Signal(h.ack)
}

// acks says what came into force since it was said last; nil is nothing.
func (h *Client) acks(e view.Epoch) *pb.SubscribeRequest {
	h.mu.Lock()
	defer h.mu.Unlock()
	m := &pb.ViewsApplied{}
	for service, x := range h.held {
		t := x.applied.Told()
		if t == nil || x.applied == x.acked || t.Version.Incarnation != e.Incarnation {
			continue
		}
		x.acked = x.applied
		m.Views = append(m.Views, &pb.AppliedView{
			Service: service, Epoch: t.Version.Epoch, Counter: t.Version.Counter, Objection: x.applied.Objection(),
		})
	}
	if len(m.Views) == 0 {
		return nil
	}
	return &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Applied{Applied: m}}
}

func (h *Client) refused(services []*pb.RefusedRoute) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, r := range services {
		if x := h.held[r.GetService()]; x != nil && (x.refused != r.GetReason() || x.crowded != crowded(r)) {
			x.refused, x.crowded = r.GetReason(), crowded(r)
			h.cfg.OnEvent(Event{Kind: SubscriptionRefused, Service: r.GetService(), Why: r.GetReason()})
			h.noteLocked("the view of " + r.GetService() + " is refused: " + r.GetReason())
		}
	}
}

// left records the end of a stream, and warns if the server violated the protocol.
func (h *Client) left(ctx context.Context, address string, err error) {
	h.servers.record(address, h.Connected())
	if h.conn.left(ctx, address, err); ctx.Err() != nil {
		return
	}
	for _, rule := range []error{fence.ErrOlderEpoch, fence.ErrLeft, fence.ErrRivalEpoch, fence.ErrUnauthenticated, viewdiff.ErrMalformed, fence.ErrOlderVersion, viewdiff.ErrDigest, fence.ErrOtherRegion} {
		if errors.Is(err, rule) {
			h.Warn(err.Error())
		}
	}
}

// hello says who subscribes, and how urgent it is.
func (h *Client) hello() *pb.SubscribeHello {
	away := h.conn.whileAway()
	h.mu.Lock()
	defer h.mu.Unlock()
	m := &pb.SubscribeHello{Away: away, Name: h.cfg.NameFunc(), Session: h.cfg.Session, Library: h.cfg.Library, HoldsNothing: true, RelaysFailed: h.servers.relaysFailed()}
	for _, x := range h.held {
		m.HoldsNothing = m.HoldsNothing && x.bare()
	}
	return m
}
