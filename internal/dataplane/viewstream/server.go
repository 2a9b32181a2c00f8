// Package viewstream is the server's side of the stream of service views: it sends
// each subscriber the views of the services that it names, each as one change
// from the version that it holds, and knows what each picks by. What is
// published is handed to it; it decides nothing. A stalled subscriber has a
// sender of its own, which takes the newest whenever it can send, and delays no
// other. Read [Server] first.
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

// Config joins a Server to its process. Functions are called from many
// goroutines at once.
type Config struct {
	// Views supplies the views, and Acks must be attached to it. If both are nil, the server is the
	// only output and creates its own.
	Views *viewwatch.Watch
	Acks  *acks.Tracker
	// Peer says who is at the other end of a stream, by its certificate. What a
	// subscriber says of itself must equal it.
	Peer func(ctx context.Context) (role, name string, err error)
	// Refused is told of each subscription that a service's policy forbids; nil
	// need not know.
	Refused func(err error)
	// Leader is the address of another control that leads, for who is refused
	// here; nil, or an empty one, knows of none.
	Leader func() string
	// Clock must be monotonic; nil means time.Now.
	Clock func() time.Time
	// Relay says that what is published here comes from elsewhere: doors and
	// population are told and not counted, and views may be of earlier epochs.
	Relay bool
	// Age is how long ago the control was heard that what is sent comes from;
	// nil means that it is this one.
	Age func() time.Duration
	// Has says why there is no room for a service here; nil has room for every one.
	// It is called with each subscription, and calls nothing of the server.
	Has func(service string) error
	// Left is told of each service that Has had room for, when its last subscriber
	// has left and there is no view of it; nil need not know. It calls nothing of the
	// server.
	Left func(service string)
	// Floor is the minimum admission rate of the region. Relays receive it from the leader.
	Floor admission.Floor
	// Unlimited lets everyone in at once, however many come.
	Unlimited bool
	// Beat is how often one is sent; zero means 1 s. Where there are many
	// subscribers, they are sent one less often.
	Beat time.Duration
	// Log may be nil.
	Log *slog.Logger
}

// MostServices that one subscriber may hold; a relay holds those of many.
const (
	MostServices = 2000
	mostOfARelay = 20_000
)

// Server serves SubscriptionService while the view watch is between Begin and End. It manages the
// lifetime of streams and subscriptions.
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
	leads   bool
	leaving *leaving // set by Drain
}

// New makes a Server; Register puts it on a gRPC server.
func New(cfg Config) *Server {
	if cfg.Refused == nil {
		cfg.Refused = func(error) {}
	}
	if cfg.Left == nil {
		cfg.Left = func(string) {}
	}
	if cfg.Leader == nil {
		cfg.Leader = func() string { return "" }
	}
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	cfg.Beat = cmp.Or(cfg.Beat, time.Second)
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	if cfg.Views == nil {
		cfg.Views = &viewwatch.Watch{AllowEarlierEpochs: cfg.Relay, Log: cfg.Log}
		cfg.Acks = acks.New(cfg.Views, acks.Config{Clock: cfg.Clock, Relay: cfg.Relay})
	}
	ix := &index{topics: map[string]*topic{}, subscribers: map[string]*subscriber{}, gone: map[string][]string{}}
	s := &Server{
		cfg: cfg, index: ix, Views: cfg.Views, Acks: cfg.Acks,
		Admission: &Admission{index: ix, acks: cfg.Acks, atRelay: cfg.Relay, floor: cfg.Floor, relays: map[string]*subscriber{}},
		Inspector: &Inspector{index: ix, acks: cfg.Acks, clock: cfg.Clock, asks: map[uint64]*ask{}},
		sender:    &sender{index: ix, acks: cfg.Acks, heartbeat: cfg.Beat, viewAge: cfg.Age},
	}
	if !cfg.Unlimited {
		s.Admission.gate.rule = admission.New(cfg.Floor.Limit(0))
	}
	cfg.Acks.AddOutput(s.sender.load)
	// The server coalesces changes per stream and never waits for one, so it needs no queue.
	cfg.Views.Attach(viewwatch.Consumer{Begin: s.begin, Publish: s.broadcast, Forget: s.forget, End: s.end})
	return s
}

// Collector exports the number of open streams.
func (s *Server) Collector() prometheus.Collector {
	opts := prometheus.GaugeOpts{Name: "fairlead_views_streams", Help: "Open view streams on this server."}
	return prometheus.NewGaugeFunc(opts, func() float64 {
		s.index.mu.RLock()
		defer s.index.mu.RUnlock()
		return float64(s.index.open)
	})
}

// Register puts the service on a gRPC server.
func (s *Server) Register(r grpc.ServiceRegistrar) { pb.RegisterSubscriptionServiceServer(r, s) }

// SetRegion says of which region the views are that follow.
func (s *Server) SetRegion(region string) {
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	s.index.region = region
}

// begin accepts subscribers under epoch e. Open streams stay open and are welcomed again.
func (s *Server) begin(e view.Epoch) {
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	for _, t := range s.index.topics {
		clear(t.frames)
	}
	s.leads, s.index.epoch = true, e
	for _, sub := range s.index.subscribers {
		sub.stir()
	}
}

// broadcast queues v for its subscribers and wakes their streams.
func (s *Server) broadcast(v *view.Service, nature viewdiff.ChangeKind) {
	for _, sub := range s.publish(v, viewdiff.DigestOf(v), nature) { // without the lock, which all who are woken take
		sub.stir()
	}
}

// publish returns who has something to send now.
func (s *Server) publish(v *view.Service, digest viewdiff.Digest, nature viewdiff.ChangeKind) (stirred []*subscriber) {
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	t := s.index.topicLocked(v.Name)
	admits := t.newest == nil || !slices.Equal(t.newest.Callers, v.Callers)
	now := s.Acks.Now()
	t.publish(v, digest, nature, now)
	if admits {
		s.admitLocked(t)
	}
	stirred = make([]*subscriber, 0, t.holders.count)
	for h := range t.holders.all() {
		if h.queueLocked(nature.Urgent(), now) {
			stirred = append(stirred, h.sub)
		}
	}
	return stirred
}

// forget drops a service's views, and with them its caller policy. Subscribers keep their copies.
func (s *Server) forget(service string) {
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	t := s.index.topicLocked(service)
	t.newest, t.recent = nil, nil
	clear(t.frames)
	for sub := range t.barred {
		s.letInLocked(sub, t, sub.holds[service])
	}
	s.index.dropLocked(service, t)
}

// end ends every stream with a refusal, and forgets everything: what another
// leader publishes is not known here.
func (s *Server) end() {
	leader := s.cfg.Leader()
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	s.leads = false
	for _, sub := range s.index.subscribers {
		sub.end(&pb.FollowRefusal{Reason: "no views are published here any more", Leader: leader})
		sub.open = false // nothing is left of what it would release
	}
	clear(s.Admission.relays)
	s.index.open, s.index.relaysOpen = 0, 0
	for _, t := range s.index.topics {
		for h := range t.holders.all() {
			s.Acks.Leave(&h.progress, false) // it may have joined after the tracker ended
		}
	}
	clear(s.index.topics)
	clear(s.index.subscribers)
	clear(s.index.gone)
}

// turnAway ends a stream of one who is not served here. It comes before
// admission: who is sent elsewhere takes nobody's place.
func (s *Server) turnAway(sub *subscriber, hello *pb.SubscribeHello) bool {
	leader := s.cfg.Leader()
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	sub.hello = hello
	r := s.elsewhereLocked(sub, leader)
	if r != nil {
		sub.end(r)
	}
	return r != nil
}

// elsewhereLocked says where one is served who is not served here: nobody is
// where no views are published, and callers are not while relays serve, unless
// these were tried.
func (s *Server) elsewhereLocked(sub *subscriber, leader string) *pb.FollowRefusal {
	switch {
	case !s.leads && s.cfg.Relay:
		return &pb.FollowRefusal{Reason: "no views are held here: this relay has not heard control yet"}
	case !s.leads:
		return &pb.FollowRefusal{Reason: "no views are published here: this control does not lead, or has only just begun to", Leader: leader}
	case s.leaving != nil:
		return &pb.FollowRefusal{Reason: "this relay is about to end", Others: s.leaving.others}
	case s.cfg.Relay || roleFirst(sub.Role) || sub.hello.GetRelaysFailed() || len(s.index.doors.Relays) == 0:
		return nil
	}
	return &pb.FollowRefusal{Reason: "subscribe at a relay", Others: s.index.doors.Relays}
}

// leaving is what is told to who subscribes where nobody is served any more.
type leaving struct{ others []string }

// Drain ends every stream with a goodbye that names others, one after the other
// in an order of chance, over a time; who comes meanwhile is sent there at once.
// When ctx ends the rest is told at once, and to come back over what was left.
func (s *Server) Drain(ctx context.Context, over time.Duration, others []string) {
	s.index.mu.Lock()
	s.leaving = &leaving{others: others}
	var all []*subscriber
	for _, sub := range s.index.subscribers {
		if sub.open {
			all = append(all, sub)
		}
	}
	s.index.mu.Unlock()
	slices.SortFunc(all, func(a, b *subscriber) int { return cmp.Compare(a.Name, b.Name) })
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	began := s.Acks.Now()
	for i, sub := range all {
		due := began + over*time.Duration(i)/time.Duration(len(all))
		retry.Sleep(ctx, due-s.Acks.Now())
		r := &pb.FollowRefusal{Reason: "this relay is about to end", Others: others}
		if wait := due - s.Acks.Now(); wait > 0 {
			r.Retry = durationpb.New(wait)
		}
		sub.end(r)
	}
}

// Left says whether every stream has ended.
func (s *Server) Left() bool {
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	return s.index.open == 0
}

// Wanted are the services that somebody subscribes to.
func (s *Server) Wanted() []string {
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	var out []string
	for name, t := range s.index.topics {
		if t.holders.count > 0 {
			out = append(out, name)
		}
	}
	return out
}

// Connected is how many subscribers are connected here, relays apart.
func (s *Server) Connected() int {
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	return s.index.open - s.index.relaysOpen
}
