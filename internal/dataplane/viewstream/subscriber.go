package viewstream

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/acks"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/platform/validate"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// helloTimeout bounds how long a stream may stay without its first message.
	helloTimeout = 15 * time.Second
	// stuckTimeout is how long a sender is waited for when its stream is over;
	// one that is stuck in a stalled stream is let go by returning.
	stuckTimeout = 200 * time.Millisecond
	// mostWaiting services and refusals wait to be told; who asks for more
	// without taking any is let go.
	mostWaiting = 20_000
)

// subscriber is one stream. Its handler waits for the end; a reader obeys what
// the subscriber says, and a sender sends, and nobody else does once it runs.
// What it holds is guarded by the server's lock.
type subscriber struct {
	acks.Subscriber
	s      *Server
	stream pb.SubscriptionService_SubscribeServer
	ctx    context.Context // ends with the stream, or when it is ended from here
	cancel context.CancelFunc
	wake   chan struct{} // holds one: there is something to send

	hello   *pb.SubscribeHello
	epoch   view.Epoch // of the welcome
	open    bool       // from enter until it leaves or is replaced
	left    bool
	heard   time.Time
	holds   map[string]*holding // :: service → what is held of it
	urgent  []*holding          // services of which there may be something to send
	rest    []*holding
	refused []*pb.RefusedRoute

	welcomed bool               // under epoch
	doors    bool               // what changed of them is to be told
	claims   bool               // it said that it holds nothing, and was sent nothing yet
	state    *pb.RelayState     // of a relay; nil until it is said
	asks     []*pb.RosterWanted // of a relay
	stirred  time.Duration      // when it was given something while it had nothing to send; 0 is not
	sending  atomic.Int64       // since when it sends a view, as a time.Duration; 0 is not

	closing atomic.Bool // it half-closed the stream and will not reconnect

	once    sync.Once
	refusal *pb.FollowRefusal // why it was ended from here, written before cancel
}

// holding is what a subscriber holds of one service.
type holding struct {
	sub   *subscriber
	topic *topic

	listed        bool // among the topic's holders, between these two
	before, after *holding
	dropped       bool // no longer wanted

	refusedAtRelay int32 // for a relay: its subscribers that the service's policy refuses

	version view.Version // as it said, or as was sent since
	digest  viewdiff.Digest
	sent    *view.Service // nil: what it holds is only known by what it said
	waits   bool          // in urgent or rest
	hurries bool          // in urgent

	barred bool          // by the service's policy: nothing is sent, and nothing owed
	since  time.Duration // that it is; it may pick by what it applied still

	progress  acks.Subscription
	objection string
}

// Subscribe serves one subscriber until either side ends it.
func (s *Server) Subscribe(stream pb.SubscriptionService_SubscribeServer) error {
	role, name, err := s.cfg.Peer(stream.Context())
	if err != nil {
		return status.Errorf(codes.Unauthenticated, "cannot tell who subscribes: %v", err)
	}
	if err := stream.SendHeader(nil); err != nil { // says that this control lives
		return err
	}
	sub := &subscriber{s: s, Subscriber: acks.Subscriber{Role: role, Name: name}, stream: stream, wake: make(chan struct{}, 1), holds: map[string]*holding{}}
	sub.ctx, sub.cancel = context.WithCancel(stream.Context())
	defer sub.cancel()
	defer s.leave(sub)
	greeted, read := make(chan struct{}), make(chan error, 1)
	go func() { read <- sub.read(greeted) }()
	timer := time.NewTimer(helloTimeout)
	defer timer.Stop()
	select { // it says hello, says something else, or says nothing
	case <-greeted:
	case err := <-read:
		return sub.over(err)
	case <-timer.C:
		return status.Errorf(codes.DeadlineExceeded, "no hello within %s", helloTimeout)
	}
	return sub.serve(read)
}

// serve waits for the end: the subscriber leaves, the stream breaks, or it is
// ended from here.
func (sub *subscriber) serve(read <-chan error) error {
	sent := make(chan error, 1)
	go func() { sent <- sub.send() }()
	var err error
	select {
	case err = <-read:
	case err = <-sent:
		return sub.over(err)
	case <-sub.ctx.Done():
	}
	sub.cancel()
	timer := time.NewTimer(stuckTimeout)
	defer timer.Stop()
	select {
	case <-sent:
	case <-timer.C:
	}
	return sub.over(err)
}

// read obeys until the stream ends. Greeted is closed once hello was taken.
func (sub *subscriber) read(greeted chan<- struct{}) error {
	first, err := sub.stream.Recv()
	if err != nil {
		return err
	}
	hello := first.GetHello()
	switch {
	case hello == nil:
		return status.Error(codes.InvalidArgument, "the first message must be hello")
	case hello.GetName() != sub.Name:
		return status.Errorf(codes.PermissionDenied, "%q may not subscribe as %q", sub.Name, hello.GetName())
	}
	if !sub.s.turnAway(sub, hello) {
		if err := sub.s.Admission.admit(sub.Role, hello); err != nil {
			return err
		}
		sub.s.enter(sub, hello)
	}
	close(greeted)
	for {
		m, err := sub.stream.Recv()
		if err != nil {
			sub.closing.Store(errors.Is(err, io.EOF))
			return err
		}
		if err := sub.s.obey(sub, m); err != nil {
			return err
		}
	}
}

// over is what the subscriber is told when its stream is over.
func (sub *subscriber) over(err error) error {
	sub.once.Do(func() {}) // from here on the refusal does not change
	switch {
	case sub.refusal != nil:
		return status.Error(codes.Aborted, sub.refusal.GetReason())
	case errors.Is(err, io.EOF):
		return nil
	case err != nil && status.Code(err) != codes.Unknown:
		return err
	}
	return status.Error(codes.Canceled, "the stream ended")
}

// end ends the stream from here; it does not wait. The refusal is sent by
// whoever sends, where that is not stuck.
func (sub *subscriber) end(r *pb.FollowRefusal) {
	sub.once.Do(func() {
		sub.refusal = r
		sub.cancel()
	})
}

// enter makes a stream its subscriber's only one, or ends it where no views are
// published.
func (s *Server) enter(sub *subscriber, hello *pb.SubscribeHello) {
	leader := s.cfg.Leader()
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	now := s.cfg.Clock()
	sub.hello, sub.heard, sub.epoch = hello, now, s.index.epoch
	if sub.left { // it said hello too late
		return
	}
	if r := s.elsewhereLocked(sub, leader); r != nil {
		sub.end(r)
		return
	}
	if old := s.index.subscribers[sub.key()]; old != nil {
		old.end(&pb.FollowRefusal{Reason: "another stream of this subscriber replaced this one"})
	}
	s.index.forgetLocked(now)
	s.index.replaceLocked(sub)
	sub.Session = sessionID(sub.key())
	sub.open, sub.claims = true, hello.GetHoldsNothing()
	s.index.open++
	if sub.IsRelay() {
		s.index.relaysOpen++
	}
	s.Admission.countLocked()
	s.cfg.Log.Info("a subscriber is connected", "role", sub.Role, "name", sub.Name, "library", hello.GetLibrary())
}

// key tells subscribers apart. Each gateway and relay has a name of its own; of a
// caller or a service there may be many processes under one.
func (sub *subscriber) key() string {
	switch sub.Role {
	case "gateway", "relay":
		return sub.Identity()
	}
	return sub.Identity() + "/" + sub.hello.GetSession()
}

// leave keeps what is known of a subscriber, for people.
func (s *Server) leave(sub *subscriber) {
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	if sub.left = true; sub.open {
		s.releaseLocked(sub)
		s.index.gone[sub.Identity()] = append(s.index.gone[sub.Identity()], sub.key())
		s.cfg.Log.Info("a subscriber is no longer connected", "role", sub.Role, "name", sub.Name)
	}
}

// releaseLocked has nothing more sent to a subscriber.
func (s *Server) releaseLocked(sub *subscriber) {
	sub.open, sub.urgent, sub.rest, sub.refused, sub.asks = false, nil, nil, nil, nil
	sub.stirred = 0
	if sub.IsRelay() {
		s.Acks.ExpectReconnect(&sub.Subscriber, int(min(sub.state.GetSubscribers(), mostAtRelay)))
	} else if !sub.closing.Load() {
		s.Acks.ExpectReconnect(&sub.Subscriber, 1)
	}
	s.index.open--
	if sub.IsRelay() {
		s.index.relaysOpen--
	}
	if s.Admission.relays[sub.Name] == sub {
		delete(s.Admission.relays, sub.Name)
	}
	s.Admission.countLocked()
	s.Inspector.unaskLocked(sub)
	for name, h := range sub.holds {
		h.sent = nil
		s.unlistLocked(name, h)
	}
}

// unlistLocked has nothing more sent of a service.
func (s *Server) unlistLocked(service string, h *holding) {
	t := h.topic
	s.Acks.Leave(&h.progress, !h.version.Zero())
	t.holders.remove(h)
	delete(t.barred, h.sub)
	if s.index.topics[service] == t && s.index.dropLocked(service, t) {
		s.cfg.Left(service)
	}
}

// obey takes in one message of a stream that is open.
func (s *Server) obey(sub *subscriber, m *pb.SubscribeRequest) error {
	if m.GetApplied() != nil || m.GetBeat() != nil {
		s.hear(sub, m.GetApplied().GetViews())
		return nil
	}
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	if !sub.open {
		return nil
	}
	sub.heard = s.cfg.Clock()
	if !sub.IsRelay() && (m.GetTally() != nil || m.GetRelay() != nil || m.GetRoster() != nil) {
		return status.Errorf(codes.PermissionDenied, "%s is not a relay and cannot report for other subscribers", sub.Identity())
	}
	switch m := m.GetMessage().(type) {
	case *pb.SubscribeRequest_Edit:
		return s.editLocked(sub, m.Edit)
	case *pb.SubscribeRequest_Tally:
		sub.applyTallyLocked(s.Acks, m.Tally)
	case *pb.SubscribeRequest_Relay:
		s.Admission.stateLocked(sub, m.Relay)
	case *pb.SubscribeRequest_Roster:
		s.Inspector.rosterLocked(sub, m.Roster)
	case *pb.SubscribeRequest_Hello:
		return status.Error(codes.InvalidArgument, "hello is said once")
	}
	return nil
}

// hear takes in that a subscriber lives, and what it picks by now.
func (s *Server) hear(sub *subscriber, applied []*pb.AppliedView) {
	s.index.mu.RLock()
	defer s.index.mu.RUnlock()
	if !sub.open {
		return
	}
	sub.heard = s.cfg.Clock()
	for _, a := range applied {
		s.appliedLocked(sub, a)
	}
}

func (s *Server) editLocked(sub *subscriber, e *pb.SubscriptionEdit) error {
	for _, name := range e.GetDrop() {
		if h := sub.holds[name]; h != nil {
			s.unlistLocked(name, h)
			h.dropped = true
			delete(sub.holds, name)
		}
	}
	for _, a := range e.GetAdd() {
		if sub.claims && a.GetHeld() != nil {
			return status.Errorf(codes.InvalidArgument, "it said that it holds nothing, and names a view of %s that it holds", a.GetService())
		}
		if no := s.mayLocked(sub, a.GetService()); no != nil {
			sub.refused = append(sub.refused, no)
			continue
		}
		s.addLocked(sub, a)
	}
	if len(sub.refused)+len(sub.rest) > mostWaiting {
		return status.Errorf(codes.ResourceExhausted, "more than %d answers wait to be taken", mostWaiting)
	}
	if len(sub.refused) > 0 {
		sub.stir()
	}
	return nil
}

// roomAgain is after how long one asks again for what there was no room for.
const roomAgain = 10 * time.Second

// mayLocked says why a service cannot be had; nil where it can.
func (s *Server) mayLocked(sub *subscriber, service string) *pb.RefusedRoute {
	full := func(why string) *pb.RefusedRoute {
		return &pb.RefusedRoute{Service: service, Reason: why, Retry: durationpb.New(roomAgain)}
	}
	switch {
	case service == "":
		return &pb.RefusedRoute{Reason: "it has no name"}
	case validate.Identifier(service) != nil:
		return &pb.RefusedRoute{Reason: "the service name is too long or not printable"}
	case sub.holds[service] == nil && len(sub.holds) >= MostServices && (!sub.IsRelay() || len(sub.holds) >= mostOfARelay):
		return full("a subscriber holds at most 2,000 services")
	}
	if s.cfg.Has != nil {
		if err := s.cfg.Has(service); err != nil {
			return full(err.Error())
		}
	}
	return nil
}

func (s *Server) addLocked(sub *subscriber, a *pb.Subscription) {
	t := s.index.topicLocked(a.GetService())
	h := sub.holds[a.GetService()]
	if h == nil {
		h = &holding{sub: sub, topic: t}
		sub.holds[a.GetService()] = h
	}
	h.version, h.sent, h.objection, h.barred = wire.Version(a.GetHeld().GetVersion()), nil, "", false
	var err error
	if h.digest, err = viewdiff.ParseDigest(a.GetHeld().GetDigest()); err != nil || h.version.Incarnation != s.index.epoch.Incarnation {
		h.version = view.Version{} // it holds something that is not known here
	}
	if !s.admittedLocked(sub, t, a.GetService()) {
		s.Acks.Ack(&h.progress, h.version) // not joined, so this only records the version
		return
	}
	s.Acks.Join(&h.progress, &sub.Subscriber, t.name, h.version)
	t.holders.add(h)
	if h.queueLocked(false, s.Acks.Now()) {
		sub.stir()
	}
}

func (s *Server) appliedLocked(sub *subscriber, a *pb.AppliedView) {
	h := sub.holds[a.GetService()]
	if h == nil || h.topic.newest == nil {
		return
	}
	t := h.topic
	v := view.Version{Region: s.index.region, Incarnation: sub.epoch.Incarnation, Epoch: a.GetEpoch(), Counter: a.GetCounter()}
	if v.Against(t.newest.Version) == view.Newer || h.barred && v.Against(h.version) == view.Newer {
		return
	}
	if h.barred { // outside the tracker, and read by topic.refusedLocked
		t.mu.Lock()
		defer t.mu.Unlock()
	}
	h.objection = a.GetObjection()
	s.Acks.Ack(&h.progress, v)
}

// sessionID identifies a subscriber process at every server. The key includes the authenticated
// identity, so a subscriber cannot return or close on behalf of another identity.
func sessionID(key string) uint64 {
	sum := sha256.Sum256([]byte(key))
	return binary.BigEndian.Uint64(sum[:])
}
