package viewstream

import (
	"cmp"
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
	"github.com/fairlead-platform/fairlead/internal/base/validate"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/stream/acks"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// helloTimeout limits the wait for a stream's first message.
	helloTimeout = 15 * time.Second
	// senderExitTimeout limits how long a closing stream waits for its last message to be sent. The gRPC
	// handler then returns, which unblocks a stalled Send.
	senderExitTimeout = 200 * time.Millisecond
	// maxQueued limits a stream's unsent views and rejections. A subscriber that exceeds it is
	// disconnected.
	maxQueued = 20_000
)

// subscriber is the server's side of one client's stream. It is shared by the gRPC handler, a reading
// goroutine and the scheduler's workers. The server's index.mu guards the mutable fields, except where
// noted. The fields that every update touches come first, to share cache lines.
type subscriber struct {
	slot slot // guarded by the scheduler

	// Guarded by sender.queueMu, unless index.mu is write-locked.
	urgentQueue   fifo[*subscription] // sent before deferredQueue
	deferredQueue fifo[*subscription]

	// lastSent has the first subscriptions of the last message, which the next acknowledgement usually names.
	lastSent [4]atomic.Pointer[subscription]

	open             bool // admitted and not yet disconnected
	welcomed         bool // the handshake reply was sent
	paramsChanged    bool // the relay list and rate limits must be resent
	claimsEmptyCache bool // reported on connecting; cleared when a view is sent
	unsentRejections []*pb.ServiceRejection
	rosterRequests   []*pb.RosterRequest // unsent requests for a relay's subscriber list
	epoch            view.Epoch          // last announced to the client
	lastSeen         time.Time
	subscriptions    map[string]*subscription // keyed by service

	server *Server
	// stream is set only while messages are sent. A subscriber stays in the index long after it has
	// disconnected, and must not keep its connection's buffers and TLS state.
	stream pb.SubscriptionService_SubscribeServer
	out    output

	acks.Subscriber
	ctx    context.Context // canceled when the stream closes or is aborted
	cancel context.CancelFunc

	hello           *pb.SubscribeHello
	handlerReturned bool
	downstream      downstreamSet  // an agent's xDS and DNS clients
	relayState      *pb.RelayState // nil until a relay reports it
	share           int            // a relay's admission limit; zero means AdmissionParams.Share
	busyUntil       time.Duration  // when the subscribers that a relay rejected should have retried

	takesOutcomes bool        // immutable
	closing       atomic.Bool // the client half-closed the stream and will not reconnect

	abortOnce sync.Once
	rejection *pb.StreamRejection // set by abort before cancel
}

// subscription is one subscriber's state for one service.
type subscription struct {
	sub   *subscriber
	topic *topic

	lane         lane // in which its stream was last scheduled for it
	queued       bool // waiting in one of the subscriber's send queues
	urgent       bool // in the urgent queue
	denied       bool // the subscriber may not call the service, so gets no views
	unsubscribed bool
	listed       bool  // in topic.subscriptions
	claimsCache  bool  // the subscriber named a cached view, which does not prove that it has one
	position     int32 // in topic.subscriptions

	deniedAtRelay int32 // a relay's clients that may not call the service

	sent    *view.Service // nil until a view is sent
	version view.Version  // last sent, or else reported by the subscriber
	digest  viewdiff.Digest

	progress   acks.Subscription
	nackReason string

	deniedAt  time.Duration // uptime at which access was denied
	rejection string        // the reason for the denial, once it has been queued for sending
}

// Subscribe serves one subscriber until either side closes the stream.
func (s *Server) Subscribe(stream pb.SubscriptionService_SubscribeServer) error {
	role, name, err := s.cfg.Peer(stream.Context())
	if err != nil {
		return status.Errorf(codes.Unauthenticated, "cannot authenticate the subscriber: %v", err)
	}
	if err := stream.SendHeader(nil); err != nil { // shows the client that the server is reachable
		return err
	}
	sub := &subscriber{server: s, Subscriber: acks.Subscriber{Role: role, Name: name}, subscriptions: map[string]*subscription{}}
	sub.takesOutcomes = s.cfg.NewOutcomeReceiver != nil && !sub.isHost() // hosts may not call ReportOutcomes either
	sub.ctx, sub.cancel = context.WithCancel(context.Background())       // the stream's context refers to its connection
	defer sub.cancel()
	defer context.AfterFunc(stream.Context(), sub.cancel)()
	defer s.disconnect(sub)
	greeted, read := make(chan struct{}), make(chan error, 1)
	go func() { read <- sub.receiveLoop(stream, greeted) }()
	select {
	case <-greeted:
	case err := <-read:
		return sub.finalStatus(err)
	case <-time.After(helloTimeout):
		return status.Errorf(codes.DeadlineExceeded, "no hello message received within %s", helloTimeout)
	}
	return sub.serve(stream, read)
}

// serve sends messages until the stream closes. readErr delivers the reader's result.
func (sub *subscriber) serve(stream pb.SubscriptionService_SubscribeServer, readErr <-chan error) error {
	sub.stream = stream
	if sub.ctx.Err() == nil { // otherwise the stream was rejected before the welcome message
		sub.startSending()
		defer sub.out.heartbeatTimer.Stop()
	}
	var err error
	select {
	case err = <-readErr:
	case <-sub.ctx.Done():
	}
	sub.cancel()
	stopped := make(chan error, 1)
	go func() { stopped <- sub.stopSending() }()
	select {
	case sendErr := <-stopped:
		err = cmp.Or(err, sendErr)
	case <-time.After(senderExitTimeout):
	}
	return sub.finalStatus(err)
}

// receiveLoop handles requests until the stream closes. It closes helloDone after the first one.
func (sub *subscriber) receiveLoop(stream pb.SubscriptionService_SubscribeServer, helloDone chan<- struct{}) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	hello := first.GetHello()
	switch {
	case hello == nil:
		return status.Error(codes.InvalidArgument, "protocol error: the first message must be hello")
	case hello.GetName() != sub.Name:
		return status.Errorf(codes.PermissionDenied, "the certificate is for %q, but the hello message names %q", sub.Name, hello.GetName())
	}
	if !sub.server.redirect(sub, hello) {
		if err := sub.server.Admission.Admit(sub.Role, hello.GetCacheEmpty()); err != nil {
			return err
		}
		sub.server.addSubscriber(sub, hello)
	}
	close(helloDone)
	var receiveOutcomes func([]byte)
	if sub.takesOutcomes {
		receiveOutcomes = sub.server.cfg.NewOutcomeReceiver(sub.Identity())
	}
	for m := new(request); ; m.reset() {
		if err := stream.RecvMsg(m); err != nil {
			sub.closing.Store(errors.Is(err, io.EOF))
			return err
		}
		if sub.IsRelay() {
			sub.server.Acks.RecordMessage(&sub.Subscriber)
		}
		if m.buffer != nil {
			sub.server.handleDecodedAcks(sub, m.acks)
		} else if err := sub.server.handleRequest(sub, &m.SubscribeRequest); err != nil {
			return err
		}
		if len(m.Outcomes) > 0 && sub.takesOutcomes {
			sub.slot.recordReport()
			receiveOutcomes(m.Outcomes)
		}
	}
}

// finalStatus returns the gRPC status with which the stream closes.
func (sub *subscriber) finalStatus(err error) error {
	sub.abortOnce.Do(func() {}) // prevents later writes to rejection
	switch {
	case sub.rejection != nil:
		return status.Error(codes.Aborted, sub.rejection.GetReason())
	case errors.Is(err, io.EOF):
		return nil
	case err != nil && status.Code(err) != codes.Unknown:
		return err
	}
	return status.Error(codes.Canceled, "stream closed")
}

// abort cancels the stream without waiting. The rejection is sent unless the stream is stalled.
func (sub *subscriber) abort(rejection *pb.StreamRejection) {
	sub.abortOnce.Do(func() {
		sub.rejection = rejection
		sub.cancel()
	})
}

// addSubscriber registers a stream that passed the rate limit, replacing any earlier one from the
// same process. It redirects the stream instead if it now belongs on another server.
func (s *Server) addSubscriber(sub *subscriber, hello *pb.SubscribeHello) {
	leader := s.cfg.Leader()
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	now := s.cfg.Clock()
	sub.hello, sub.lastSeen, sub.epoch = hello, now, s.index.epoch
	if sub.handlerReturned { // the handler has already returned
		return
	}
	if r := s.redirectionLocked(sub, leader); r != nil {
		sub.abort(r)
		return
	}
	if old := s.index.subscribers[sub.processKey()]; old != nil {
		old.abort(&pb.StreamRejection{Reason: "replaced by a newer stream from the same subscriber"})
	}
	s.index.pruneClosedStreamsLocked(now)
	s.index.addSubscriberLocked(sub)
	sub.Session = sessionID(sub.processKey())
	sub.open, sub.claimsEmptyCache = true, hello.GetCacheEmpty()
	s.index.open++
	s.index.arrivals++
	s.sender.scheduler.add(sub, s.index.arrivals, isPriorityRole(sub.Role))
	s.sender.scheduler.setStreams(s.index.open)
	if sub.IsRelay() {
		s.index.relaysOpen++
	}
	s.Admission.recomputeLocked()
	s.cfg.Log.Info("client subscribed to endpoint updates", "role", sub.Role, "name", sub.Name, "library", hello.GetLibrary())
}

// processKey identifies the client's process. It includes the session ID, except for gateways and
// relays, whose names are already unique.
func (sub *subscriber) processKey() string {
	switch sub.Role {
	case acks.RoleGateway, acks.RoleRelay:
		return sub.Identity()
	}
	return sub.Identity() + "/" + sub.hello.GetSession()
}

// disconnect releases a stream and retains its record for status output.
func (s *Server) disconnect(sub *subscriber) {
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	if sub.handlerReturned = true; sub.open {
		s.closeStreamLocked(sub)
		s.index.closed[sub.Identity()] = append(s.index.closed[sub.Identity()], sub.processKey())
		s.cfg.Log.Info("client disconnected from endpoint updates", "role", sub.Role, "name", sub.Name)
	}
}

// closeStreamLocked marks a stream as closed and detaches its subscriptions.
func (s *Server) closeStreamLocked(sub *subscriber) {
	sub.open, sub.unsentRejections, sub.rosterRequests = false, nil, nil
	sub.urgentQueue, sub.deferredQueue = fifo[*subscription]{}, fifo[*subscription]{}
	if sub.IsRelay() {
		s.Acks.ExpectReconnect(&sub.Subscriber, int(min(sub.relayState.GetSubscribers(), maxRelaySubscribers)))
	} else if !sub.closing.Load() {
		s.Acks.ExpectReconnect(&sub.Subscriber, 1)
	}
	sub.downstream.removeAll(s.Acks, true) // they keep routing without the agent
	s.index.open--
	s.sender.scheduler.setStreams(s.index.open)
	if sub.IsRelay() {
		s.index.relaysOpen--
	}
	if s.Admission.relays[sub.Name] == sub {
		delete(s.Admission.relays, sub.Name)
	}
	s.Admission.recomputeLocked()
	s.Inspector.markRelayLostLocked(sub)
	for name, h := range sub.subscriptions {
		h.sent = nil
		s.detachSubscriptionLocked(name, h)
	}
}

// detachSubscriptionLocked stops sending views to a subscription and tracking its acknowledgements.
func (s *Server) detachSubscriptionLocked(service string, h *subscription) {
	t := h.topic
	s.Acks.Leave(&h.progress, !h.version.IsZero())
	t.subscriptions.remove(h)
	delete(t.denied, h.sub)
	if s.index.topics[service] == t && s.index.dropTopicIfUnusedLocked(service, t) {
		s.cfg.Release(service)
	}
}

// handleRequest processes one client message after the handshake.
func (s *Server) handleRequest(sub *subscriber, m *pb.SubscribeRequest) error {
	if m.GetApplied() != nil || m.GetHeartbeat() != nil || m.GetMessage() == nil {
		s.handleDownstream(sub, m.GetApplied().GetClients())
		s.handleUnlisted(sub, m.GetApplied().GetUnlisted())
		s.handleAcks(sub, m.GetApplied().GetViews())
		return nil
	}
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	if !sub.open {
		return nil
	}
	sub.lastSeen = s.cfg.Clock()
	if !sub.IsRelay() && (m.GetTally() != nil || m.GetRelay() != nil || m.GetRoster() != nil) {
		return status.Errorf(codes.PermissionDenied, "%s is not a relay and cannot report for other subscribers", sub.Identity())
	}
	switch m := m.GetMessage().(type) {
	case *pb.SubscribeRequest_Edit:
		return s.editSubscriptionsLocked(sub, m.Edit)
	case *pb.SubscribeRequest_Tally:
		if d := m.Tally.GetDeferredFor(); d != nil {
			s.Admission.recordRejectionsLocked(sub, d.AsDuration())
		}
		sub.applyTallyLocked(s.Acks, m.Tally)
	case *pb.SubscribeRequest_Relay:
		s.Admission.setRelayStateLocked(sub, m.Relay)
	case *pb.SubscribeRequest_Roster:
		s.Inspector.handleRosterLocked(sub, m.Roster)
	case *pb.SubscribeRequest_Hello:
		return status.Error(codes.InvalidArgument, "duplicate hello message")
	}
	return nil
}

// handleAcks updates the last-seen time and records acknowledgements.
func (s *Server) handleAcks(sub *subscriber, applied []*pb.AppliedView) {
	s.index.mu.RLock()
	defer s.index.mu.RUnlock()
	if !sub.open {
		return
	}
	sub.lastSeen = s.cfg.Clock()
	for _, a := range applied {
		version := slo.VersionKey{Epoch: a.GetEpoch(), Counter: a.GetCounter()}
		s.recordAckLocked(sub.subscriptions[a.GetService()], version, a.GetHeldMs(), a.GetNackReason())
		sub.slot.recordAck()
	}
}

// handleDecodedAcks records acknowledgements that the codec decoded without allocating.
func (s *Server) handleDecodedAcks(sub *subscriber, applied []plainAck) {
	s.index.mu.RLock()
	defer s.index.mu.RUnlock()
	if !sub.open {
		return
	}
	sub.lastSeen = s.cfg.Clock()
	for _, a := range applied {
		s.recordAckLocked(sub.findSubscriptionLocked(a.service), a.version, a.heldMillis, "")
		sub.slot.recordAck()
	}
}

// findSubscriptionLocked returns the subscription to a service, or nil. It avoids the map if possible,
// because with many subscribers a lookup misses the CPU's caches several times.
func (sub *subscriber) findSubscriptionLocked(service []byte) *subscription {
	for i := range sub.lastSent {
		if h := sub.lastSent[i].Load(); h != nil && h.topic.name == string(service) && !h.unsubscribed {
			return h
		}
	}
	return sub.subscriptions[string(service)]
}

func (s *Server) editSubscriptionsLocked(sub *subscriber, e *pb.SubscriptionEdit) error {
	for _, name := range e.GetDrop() {
		if h := sub.subscriptions[name]; h != nil {
			s.detachSubscriptionLocked(name, h)
			h.unsubscribed = true
			delete(sub.subscriptions, name)
		}
	}
	for _, a := range e.GetAdd() {
		if sub.claimsEmptyCache && a.GetCached() != nil {
			return status.Errorf(codes.InvalidArgument, "the subscriber reported an empty cache but has a cached view of %s", a.GetService())
		}
		if rejection := s.checkSubscriptionLocked(sub, a.GetService()); rejection != nil {
			sub.unsentRejections = append(sub.unsentRejections, rejection)
			continue
		}
		s.addSubscriptionLocked(sub, a)
	}
	if len(sub.unsentRejections)+sub.deferredQueue.len() > maxQueued {
		return status.Errorf(codes.ResourceExhausted, "the subscriber is not reading: more than %d responses are queued", maxQueued)
	}
	if len(sub.unsentRejections) > 0 {
		sub.wakeSender()
	}
	return nil
}

// limitRetryAfter is the retry delay for a subscription rejected by a capacity limit.
const limitRetryAfter = 10 * time.Second

// checkSubscriptionLocked returns a rejection if the name is invalid or a limit is reached, and
// otherwise nil.
func (s *Server) checkSubscriptionLocked(sub *subscriber, service string) *pb.ServiceRejection {
	full := func(reason string) *pb.ServiceRejection {
		return &pb.ServiceRejection{Service: service, Reason: reason, Retry: durationpb.New(limitRetryAfter)}
	}
	switch {
	case service == "":
		return &pb.ServiceRejection{Reason: "the service name is empty"}
	case validate.Identifier(service) != nil:
		return &pb.ServiceRejection{Reason: "the service name is too long or not printable"}
	case sub.subscriptions[service] == nil && sub.IsRelay() && len(sub.subscriptions) >= maxRelayServices:
		return full("the limit of 20,000 services per relay is reached")
	case sub.subscriptions[service] == nil && sub.Role == acks.RoleGateway && len(sub.subscriptions) >= maxRelayServices:
		return full("the limit of 20,000 services per gateway is reached")
	case sub.subscriptions[service] == nil && !sub.IsRelay() && sub.Role != acks.RoleGateway && len(sub.subscriptions) >= MaxServices:
		return full("the limit of 2,000 services per subscriber is reached")
	}
	if s.cfg.Reserve != nil {
		if err := s.cfg.Reserve(service); err != nil {
			return full(err.Error())
		}
	}
	return nil
}

func (s *Server) addSubscriptionLocked(sub *subscriber, a *pb.Subscription) {
	t := s.index.ensureTopicLocked(a.GetService())
	h := sub.subscriptions[a.GetService()]
	if h == nil {
		h = &subscription{sub: sub, topic: t}
		sub.subscriptions[a.GetService()] = h
	}
	h.version, h.sent, h.nackReason, h.denied = wire.Version(a.GetCached().GetVersion()), nil, "", false
	h.rejection, h.claimsCache = "", a.GetCached() != nil
	var err error
	if h.digest, err = viewdiff.ParseDigest(a.GetCached().GetDigest()); err != nil || h.version.Incarnation != s.index.epoch.Incarnation {
		h.version = view.Version{} // unusable as a delta base
	}
	if !s.authorizeLocked(sub, t, a.GetService()) {
		s.Acks.Ack(&h.progress, h.version) // not joined, so this only records the version
		return
	}
	if !sub.isHost() {
		s.Acks.Join(&h.progress, &sub.Subscriber, t.name, h.version)
	}
	t.subscriptions.add(h)
	h.queueLocked(false)
	sub.wakeSender()
}

// recordAckLocked records an acknowledgement of a view, ignoring unpublished versions. h may be nil.
func (s *Server) recordAckLocked(h *subscription, n slo.VersionKey, heldMillis uint32, nackReason string) {
	if h == nil {
		return
	}
	t := h.topic
	v := view.Version{Region: s.index.region, Incarnation: h.sub.epoch.Incarnation, Epoch: n.Epoch, Counter: n.Counter}
	if newest := t.newestView(); newest == nil || v.Compare(newest.Version) == view.Newer || h.denied && v.Compare(h.version) == view.Newer {
		return
	}
	if h.denied { // outside the tracker, and read by topic.deniedCountLocked
		t.mu.Lock()
		defer t.mu.Unlock()
	}
	h.nackReason = nackReason
	s.Acks.AckHeld(&h.progress, v, time.Duration(heldMillis)*time.Millisecond)
}

// sessionID hashes processKey into an ID that is the same at every server. The key includes the
// authenticated identity, so a client cannot resume or close another identity's session.
func sessionID(processKey string) uint64 {
	sum := sha256.Sum256([]byte(processKey))
	return binary.BigEndian.Uint64(sum[:])
}
