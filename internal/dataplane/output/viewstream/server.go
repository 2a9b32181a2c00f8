// Package viewstream streams views (services' versioned endpoint lists) to subscribers as deltas, and
// records their acknowledgements. Every stream has its own sender, which skips to the newest view, so
// a stalled subscriber does not delay others.
package viewstream

import (
	"cmp"
	"context"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/acks"
	"github.com/fairlead-platform/fairlead/internal/dataplane/admission"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/model/viewwatch"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/view"
)

// Config configures a Server. Its functions must be safe for concurrent use.
type Config struct {
	// Views supplies the endpoint lists to stream, and Acks must be a tracker that observes Views. If
	// both are nil, the server creates its own.
	Views *viewwatch.Watch
	Acks  *acks.Tracker
	// Peer returns the identity in a stream's client certificate, which the hello message must match.
	Peer func(ctx context.Context) (role, name string, err error)
	// OnDenied, if set, is called for each subscription that a caller policy denies.
	OnDenied func(err error)
	// Leader, if set, returns the leader's address for redirects, or "" if it is unknown.
	Leader func() string
	// Clock must be monotonic; nil means time.Now.
	Clock func() time.Time
	// Relay is set on relays, which receive their connection rate limits from the leader and may serve
	// views published by earlier leaders.
	Relay bool
	// Age returns the time since a relay's last contact with the control plane. It is nil on the
	// leader.
	Age func() time.Duration
	// Reserve, if set, is called for each subscription, and returns an error if there is no capacity
	// for the service. It must not call the Server.
	Reserve func(service string) error
	// Release, if set, is called when a reserved service with no view loses its last subscriber. It
	// must not call the Server.
	Release func(service string)
	// Floor is the region's lowest connection rate limit. Relays receive it from the leader.
	Floor admission.Floor
	// Unlimited disables admission rate limiting.
	Unlimited bool
	// HeartbeatInterval defaults to 1s. It is lengthened when there are many subscribers.
	HeartbeatInterval time.Duration
	// Log may be nil.
	Log *slog.Logger
}

// Limits on the subscriptions of one client and of one relay.
const (
	MaxServices      = 2000
	maxRelayServices = 20_000
)

// Server streams services' endpoint lists (views) to subscribers over gRPC, and manages their streams
// and subscriptions. It accepts subscribers only between Views.Begin and Views.End.
type Server struct {
	pb.UnimplementedSubscriptionServiceServer

	Views     *viewwatch.Watch
	Acks      *acks.Tracker
	Admission *Admission
	Inspector *Inspector

	cfg    Config
	index  *index
	sender *sender

	// Guarded by index.mu.
	serving  bool
	draining *drainState // set by Drain
}

// New returns a Server that is attached to cfg.Views.
func New(cfg Config) *Server {
	if cfg.OnDenied == nil {
		cfg.OnDenied = func(error) {}
	}
	if cfg.Release == nil {
		cfg.Release = func(string) {}
	}
	if cfg.Leader == nil {
		cfg.Leader = func() string { return "" }
	}
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	cfg.HeartbeatInterval = cmp.Or(cfg.HeartbeatInterval, time.Second)
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	if cfg.Views == nil {
		cfg.Views = &viewwatch.Watch{AllowEarlierEpochs: cfg.Relay, Log: cfg.Log}
		cfg.Acks = acks.New(cfg.Views, acks.Config{Clock: cfg.Clock, Relay: cfg.Relay})
	}
	ix := &index{topics: map[string]*topic{}, subscribers: map[string]*subscriber{}, closed: map[string][]string{}}
	s := &Server{
		cfg: cfg, index: ix, Views: cfg.Views, Acks: cfg.Acks,
		Admission: &Admission{index: ix, acks: cfg.Acks, atRelay: cfg.Relay, floor: cfg.Floor, relays: map[string]*subscriber{}},
		Inspector: &Inspector{index: ix, acks: cfg.Acks, clock: cfg.Clock, queries: map[uint64]*rosterQuery{}},
		sender:    &sender{index: ix, acks: cfg.Acks, heartbeat: cfg.HeartbeatInterval, viewAge: cfg.Age},
	}
	if !cfg.Unlimited {
		s.Admission.gate.limiter = admission.New(cfg.Floor.Limit(0))
	}
	cfg.Acks.AddOutput(s.sender.load)
	// The server coalesces changes per stream and never waits for one, so it needs no queue.
	cfg.Views.Attach(viewwatch.Consumer{Begin: s.begin, Publish: s.broadcast, Forget: s.forget, End: s.end})
	return s
}

// Collector exports the number of open streams.
func (s *Server) Collector() prometheus.Collector {
	opts := prometheus.GaugeOpts{Name: "fairlead_views_streams", Help: "Client connections that receive endpoint updates from this server."}
	return prometheus.NewGaugeFunc(opts, func() float64 {
		s.index.mu.RLock()
		defer s.index.mu.RUnlock()
		return float64(s.index.open)
	})
}

// Register registers the gRPC service with r.
func (s *Server) Register(r grpc.ServiceRegistrar) { pb.RegisterSubscriptionServiceServer(r, s) }

// SetRegion sets the region name that is announced to subscribers and used in view versions.
func (s *Server) SetRegion(region string) {
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	s.index.region = region
}

// begin starts accepting subscribers under leader epoch e, and announces e on the open streams.
func (s *Server) begin(e view.Epoch) {
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	for _, t := range s.index.topics {
		clear(t.frames)
	}
	s.serving, s.index.epoch = true, e
	for _, sub := range s.index.subscribers {
		sub.wakeSender()
	}
}

// broadcast queues v for its subscribers and wakes their streams.
func (s *Server) broadcast(v *view.Service, kind viewdiff.ChangeKind) {
	for _, sub := range s.publish(v, viewdiff.DigestOf(v), kind) { // wake senders after unlocking, because they need the lock
		sub.wakeSender()
	}
}

// publish queues v for its subscribers, and returns those whose sending goroutines must be woken.
func (s *Server) publish(v *view.Service, digest viewdiff.Digest, kind viewdiff.ChangeKind) (toWake []*subscriber) {
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	t := s.index.ensureTopicLocked(v.Name)
	policyChanged := t.newest == nil || !slices.Equal(t.newest.Callers, v.Callers)
	now := s.Acks.Now()
	t.publish(v, digest, kind, now)
	if policyChanged {
		s.reauthorizeLocked(t)
	}
	toWake = make([]*subscriber, 0, t.subscriptions.count)
	for h := range t.subscriptions.all() {
		if h.queueLocked(kind.Urgent(), now) {
			toWake = append(toWake, h.sub)
		}
	}
	return toWake
}

// forget drops a service's views, and with them its caller policy. Subscribers keep their copies.
func (s *Server) forget(service string) {
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	t := s.index.ensureTopicLocked(service)
	t.newest, t.recent = nil, nil
	clear(t.frames)
	for sub := range t.denied {
		s.allowLocked(sub, t, sub.subscriptions[service])
	}
	s.index.dropLocked(service, t)
}

// end runs when this server stops publishing. It redirects all streams and discards all state.
func (s *Server) end() {
	leader := s.cfg.Leader()
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	s.serving = false
	for _, sub := range s.index.subscribers {
		sub.abort(&pb.StreamRejection{Reason: "this server has stopped publishing endpoint updates", Leader: leader})
		sub.open = false // its state is released below
	}
	clear(s.Admission.relays)
	s.index.open, s.index.relaysOpen = 0, 0
	for _, t := range s.index.topics {
		for h := range t.subscriptions.all() {
			s.Acks.Leave(&h.progress, false) // it may have joined after the tracker ended
		}
	}
	clear(s.index.topics)
	clear(s.index.subscribers)
	clear(s.index.closed)
}

// redirect aborts a stream that belongs on another server, and reports whether it did. It runs before
// admission, so that redirects do not count towards the limit.
func (s *Server) redirect(sub *subscriber, hello *pb.SubscribeHello) bool {
	leader := s.cfg.Leader()
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	sub.hello = hello
	r := s.redirectionLocked(sub, leader)
	if r != nil {
		sub.abort(r)
	}
	return r != nil
}

// redirectionLocked returns a rejection if this server is not serving, or if the client should try a
// relay first. Otherwise it returns nil.
func (s *Server) redirectionLocked(sub *subscriber, leader string) *pb.StreamRejection {
	switch {
	case !s.serving && s.cfg.Relay:
		return &pb.StreamRejection{Reason: "this relay has no endpoints because it has not reached the control plane yet"}
	case !s.serving:
		return &pb.StreamRejection{Reason: "this replica is not the leader, or is still starting", Leader: leader}
	case s.draining != nil:
		return &pb.StreamRejection{Reason: "this relay is shutting down", Alternatives: s.draining.others}
	case s.cfg.Relay || isPriorityRole(sub.Role) || sub.hello.GetRelaysFailed() || len(s.index.params.Relays) == 0:
		return nil
	}
	return &pb.StreamRejection{Reason: "redirected to a relay", Alternatives: s.index.params.Relays}
}

// drainState holds the addresses that a draining server redirects to.
type drainState struct{ others []string }

// Drain redirects all streams to the servers at the addresses in others, in random order over period.
// New streams are redirected immediately. If ctx is done early, the remaining streams close at once,
// and each client is told to wait for its turn before reconnecting.
func (s *Server) Drain(ctx context.Context, period time.Duration, others []string) {
	s.index.mu.Lock()
	s.draining = &drainState{others: others}
	var all []*subscriber
	for _, sub := range s.index.subscribers {
		if sub.open {
			all = append(all, sub)
		}
	}
	s.index.mu.Unlock()
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	start := s.Acks.Now()
	for i, sub := range all {
		due := start + period*time.Duration(i)/time.Duration(len(all))
		retry.Sleep(ctx, due-s.Acks.Now())
		r := &pb.StreamRejection{Reason: "this relay is shutting down", Alternatives: others}
		if wait := due - s.Acks.Now(); wait > 0 {
			r.Retry = durationpb.New(wait)
		}
		sub.abort(r)
	}
}

// Drained reports whether all streams have closed.
func (s *Server) Drained() bool {
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	return s.index.open == 0
}

// SubscribedServices returns the services that have a subscriber.
func (s *Server) SubscribedServices() []string {
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	var out []string
	for name, t := range s.index.topics {
		if t.subscriptions.count > 0 {
			out = append(out, name)
		}
	}
	return out
}

// Connected returns the number of directly connected subscribers, excluding relays.
func (s *Server) Connected() int {
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	return s.index.open - s.index.relaysOpen
}
