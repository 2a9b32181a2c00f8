package peering

import (
	"context"
	"crypto/x509"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/stream/viewwatch"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// pollInterval is the time between checks of the state that has no notifications.
	pollInterval         = 500 * time.Millisecond
	heartbeatInterval    = time.Second
	declarationsInterval = 2 * time.Second
	verifyInterval       = time.Minute
	// firstViewTimeout is how long a new leader may take to publish a view before peers drop the old one.
	firstViewTimeout = 15 * time.Second
	// batchBytes is the size at which a message is sent although more changes are waiting.
	batchBytes = 64 << 10
)

// localViews holds the views that this region has published. Peers' views never enter it, so they cannot
// be exported again.
type localViews struct {
	changed notify.Broadcast

	mu     sync.Mutex
	epoch  view.Epoch // zero until the leader publishes views
	since  time.Time  // when it began to
	latest map[string]*view.Service
}

func (lv *localViews) consumer() viewwatch.Consumer {
	update := func(change func()) {
		lv.mu.Lock()
		defer lv.mu.Unlock()
		change()
		lv.changed.Notify()
	}
	lv.latest = map[string]*view.Service{}
	return viewwatch.Consumer{
		Begin:   func(e view.Epoch) { update(func() { lv.epoch, lv.since = e, time.Now() }) },
		Publish: func(v *view.Service, _ viewdiff.ChangeKind) { update(func() { lv.latest[v.Name] = v }) },
		Forget:  func(service string) { update(func() { delete(lv.latest, service) }) },
		End:     func() { update(func() { lv.epoch, lv.latest = view.Epoch{}, map[string]*view.Service{} }) },
	}
}

func (lv *localViews) get(service string) *view.Service {
	lv.mu.Lock()
	defer lv.mu.Unlock()
	return lv.latest[service]
}

func (lv *localViews) term() (_ view.Epoch, since time.Time) {
	lv.mu.Lock()
	defer lv.mu.Unlock()
	return lv.epoch, lv.since
}

// sender writes one stream to a peer. It sends only the latest state, so a slow peer needs no queue.
type sender struct {
	term   *term
	link   *link
	chain  []*x509.Certificate
	stream interface {
		Send(*pb.WatchPeerResponse) error
	}

	epoch    view.Epoch
	config   *config
	exported []string // according to config

	// The state that the peer has.
	services     map[string]sentService
	summary      *pb.PeerSummary
	declarations map[string]string

	verifiedWith                       *pb.PeerSummary
	sentAt, verifiedAt, declarationsAt time.Time
}

// sentService is zero if the peer may have a view from an earlier stream.
type sentService struct {
	local, shared  *view.Service // shared is local without the attributes that stay in this region
	healthyPercent int
}

func (s *sender) run(ctx context.Context) error {
	// The evacuations are in the State before the first views are published.
	if s.epoch, _ = s.term.views.term(); s.epoch.IsZero() {
		return leader.ErrNotLeading
	}
	s.config = s.term.config.Load()
	s.exported, s.services = s.config.exportedTo(s.link.region), map[string]sentService{}
	for _, name := range s.exported {
		s.services[name] = sentService{}
	}
	m := &pb.WatchPeerResponse{Hello: &pb.PeerHello{Epoch: wire.EpochProto(s.epoch), ExportedServices: s.exported}}
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for poll := true; ; m = (&pb.WatchPeerResponse{}) {
		viewsChanged := s.term.views.changed.Wait()
		state, stateChanged := s.term.cfg.State.Get()
		if c := s.term.config.Load(); c != s.config {
			s.config, s.exported = c, c.exportedTo(s.link.region)
		}
		if err := s.verify(); err != nil {
			return err
		}
		if admit := uint32(state.AdmitPercent(s.term.cfg.Region)); poll || admit != s.summary.AdmitPercent || state.SignalSequence != s.summary.SignalSequence {
			if err := s.addSummary(m, admit, state.SignalSequence); err != nil {
				return err
			}
		}
		if err := s.sendServices(ctx, m, poll); err != nil {
			return err
		}
		if err := s.sendDeclarations(ctx); err != nil {
			return err
		}
		poll = false
		select {
		case <-ctx.Done():
			return leader.ErrNotLeading
		case <-tick.C:
			poll = true
		case <-viewsChanged:
		case <-stateChanged:
		case <-s.config.replaced:
		}
	}
}

// verify ends the stream once the peer's certificate has expired, or its root is retired.
func (s *sender) verify() error {
	summary := s.link.snapshot().summary
	if summary == s.verifiedWith && time.Since(s.verifiedAt) < verifyInterval {
		return nil
	}
	s.verifiedWith, s.verifiedAt = summary, time.Now()
	return errcode.Wrap(errcode.Forbidden, "", s.link.verify(s.chain))
}

func (s *sender) send(ctx context.Context, m *pb.WatchPeerResponse) error {
	// Views and health are reset when the epoch ends, and the peer must not see that.
	if epoch, _ := s.term.views.term(); epoch != s.epoch || ctx.Err() != nil {
		return leader.ErrNotLeading
	}
	s.sentAt = time.Now()
	s.link.sentBytes.Add(uint64(proto.Size(m)))
	return s.stream.Send(m)
}

func (s *sender) addSummary(m *pb.WatchPeerResponse, admitPercent uint32, signalSequence uint64) error {
	own, err := s.term.cfg.Credential.Current()
	if err != nil {
		return err
	}
	revoked, _ := s.term.cfg.Revoked.List()
	revoked = slices.DeleteFunc(revoked, func(subject string) bool { return !crossesRegions(subject) })
	// An unusable address would make the peer reject the whole summary.
	gateways := slices.DeleteFunc(slices.Clone(s.term.exposure.GatewayListeners().Peer), func(a string) bool { return checkAddresses([]string{a}, 1) != nil })
	summary := &pb.PeerSummary{
		Identity: s.term.ownIdentity(own), Gateways: gateways[:min(len(gateways), maxGateways)], Revoked: revoked,
		AdmitPercent: admitPercent, SignalSequence: signalSequence,
	}
	if !proto.Equal(summary, s.summary) {
		s.summary, m.Summary = summary, summary
	}
	return nil
}

func (s *sender) sendDeclarations(ctx context.Context) error {
	if time.Since(s.declarationsAt) < declarationsInterval {
		return nil
	}
	s.declarationsAt = time.Now()
	values := s.term.cfg.Declarations(s.link.region)
	if values == nil || s.declarations != nil && maps.Equal(values, s.declarations) {
		return nil
	}
	s.declarations = values
	set := &pb.PeerDeclarationSet{Values: values}
	if size := proto.Size(set); size > maxDeclarationBytes {
		s.term.cfg.Log.Warn("the declarations are too large to send; the peer keeps its last copy", "peer", s.link.region, "bytes", size)
		return nil
	}
	return s.send(ctx, &pb.WatchPeerResponse{Declarations: set})
}

// sendServices adds the changes of services to m and sends it, unless it is empty and no heartbeat is due.
func (s *sender) sendServices(ctx context.Context, m *pb.WatchPeerResponse, pollHealth bool) error {
	_, since := s.term.views.term()
	for name, sent := range s.services {
		_, exported := slices.BinarySearch(s.exported, name)
		v := s.term.views.get(name)
		awaited := v == nil && sent.local == nil && time.Since(since) < firstViewTimeout
		if !exported || !shareable(v) && !awaited {
			delete(s.services, name)
			m.WithdrawnServices = append(m.WithdrawnServices, name)
		}
	}
	size := 0
	for _, name := range s.exported {
		if u := s.serviceUpdate(name, pollHealth); u != nil {
			m.Services = append(m.Services, u)
			if size += proto.Size(u); size >= batchBytes {
				if err := s.send(ctx, m); err != nil {
					return err
				}
				m, size = &pb.WatchPeerResponse{}, 0
			}
		}
	}
	// The margin keeps timer jitter from postponing a heartbeat to the next poll.
	if proto.Size(m) == 0 && time.Since(s.sentAt) < heartbeatInterval-pollInterval/2 {
		return nil
	}
	return s.send(ctx, m)
}

func shareable(v *view.Service) bool { return v != nil && !v.Deleted }

// serviceUpdate returns nil if the peer is up to date.
func (s *sender) serviceUpdate(name string, pollHealth bool) *pb.PeerServiceUpdate {
	sent, v := s.services[name], s.term.views.get(name)
	if !shareable(v) || v == sent.local && !pollHealth {
		return nil
	}
	next := sentService{v, sent.shared, min(max(s.term.cfg.HealthyPercent(name), 0), 100)}
	if s.term.exposure.IsHidden(name) {
		next.healthyPercent = 0 // its instances are of no use to the peer
	}
	if next == sent {
		return nil
	}
	u := &pb.PeerServiceUpdate{Service: name, HealthyPercent: uint32(next.healthyPercent)}
	if v != sent.local {
		next.shared = new(*v)
		viewdiff.SetAttributes(next.shared, sharedAttributes(v.Attributes))
		u.Change = wire.ChangeProto(viewdiff.NewChange(sent.shared, next.shared), s.epoch)
	}
	s.services[name] = next
	return u
}

// sharedAttributes omits what only local clients need. Failover would disclose the state of third regions.
func sharedAttributes(a view.Attributes) view.Attributes {
	a.Failover, a.Gateways, a.Revoked, a.Rules = view.Failover{}, nil, nil, ""
	return a
}
