package viewstream

import (
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/stream/acks"
	"github.com/fairlead-platform/fairlead/view"
)

// maxDownstreamSubscriptions limits the subscriptions that one agent can report for its clients.
const maxDownstreamSubscriptions = 20_000

// downstreamSet holds the xDS and DNS clients of one agent, or of this relay. They receive no views from
// this server, but their acknowledgements are tracked like those of subscribers. It is guarded by
// index.mu.
type downstreamSet struct {
	agent         *subscriber // nil for this relay's own clients
	clients       map[uint64]*downstreamClient
	subscriptions int
}

type downstreamClient struct {
	acks.Subscriber
	library       string
	subscriptions map[string]*downstreamSubscription // by service
}

type downstreamSubscription struct {
	progress   acks.Subscription
	nackReason string
}

// UpdateDownstream applies changes in the xDS and DNS clients of the relay that runs this server.
func (s *Server) UpdateDownstream(updates []*pb.DownstreamClient) {
	if len(updates) == 0 {
		return
	}
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	s.index.downstream.apply(s, updates)
}

// handleDownstream applies changes in the clients of an agent.
func (s *Server) handleDownstream(agent *subscriber, updates []*pb.DownstreamClient) {
	if len(updates) == 0 || isPriorityRole(agent.Role) && !agent.isHost() {
		return
	}
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	if agent.open {
		agent.downstream.agent = agent
		agent.downstream.apply(s, updates)
	}
}

func (d *downstreamSet) apply(s *Server, updates []*pb.DownstreamClient) {
	for _, m := range updates {
		c := d.clients[m.GetId()]
		if c == nil {
			c = d.add(m)
		}
		for _, service := range m.GetDropped() {
			d.leave(s.Acks, c, service)
		}
		for _, a := range m.GetViews() {
			d.recordAck(s, c, a)
		}
		if m.GetClosed() || len(d.clients) > maxDownstreamSubscriptions && d.agent != nil {
			d.remove(s.Acks, m.GetId(), m.GetMayReconnect())
		}
	}
}

func (d *downstreamSet) add(m *pb.DownstreamClient) *downstreamClient {
	c := &downstreamClient{library: m.GetLibrary(), subscriptions: map[string]*downstreamSubscription{}}
	if d.agent != nil { // an agent can only speak for its own workloads
		c.Role, c.Name = d.agent.Role, d.agent.Name+"/"+strings.TrimPrefix(m.GetName(), authz.RoleService+"/")
	} else {
		c.Role, c.Name, _ = strings.Cut(m.GetName(), "/")
	}
	switch c.library {
	case acks.ConsulLibrary:
		c.ExtraGrace, c.CacheTime = acks.PollerGrace, acks.ConsulCacheTime
	case acks.DNSLibrary:
		c.CacheTime = acks.DNSCacheTime
	}
	c.Session = sessionID(c.Identity() + "/" + m.GetSession())
	if d.clients == nil {
		d.clients = map[uint64]*downstreamClient{}
	}
	d.clients[m.GetId()] = c
	return c
}

// recordAck adds or updates a subscription. It treats an unpublished version as none.
func (d *downstreamSet) recordAck(s *Server, c *downstreamClient, a *pb.AppliedView) {
	v := s.index.fullVersion(slo.VersionKey{Epoch: a.GetEpoch(), Counter: a.GetCounter()})
	if t := s.index.topics[a.GetService()]; a.GetCounter() == 0 || t != nil && t.newest != nil && v.Compare(t.newest.Version) == view.Newer {
		v = view.Version{}
	}
	if h := c.subscriptions[a.GetService()]; h != nil {
		h.nackReason = a.GetNackReason()
		s.Acks.Ack(&h.progress, v)
		return
	}
	if d.agent != nil {
		if own := d.agent.subscriptions[a.GetService()]; own == nil || own.denied || d.subscriptions >= maxDownstreamSubscriptions {
			return
		}
	}
	h := &downstreamSubscription{nackReason: a.GetNackReason()}
	c.subscriptions[a.GetService()] = h
	d.subscriptions++
	s.Acks.Join(&h.progress, &c.Subscriber, a.GetService(), v)
}

func (d *downstreamSet) leave(tracker *acks.Tracker, c *downstreamClient, service string) {
	if h := c.subscriptions[service]; h != nil {
		tracker.Leave(&h.progress, true)
		delete(c.subscriptions, service)
		d.subscriptions--
	}
}

// remove removes a client. If mayReconnect is set, planned stops keep waiting for its session.
func (d *downstreamSet) remove(tracker *acks.Tracker, id uint64, mayReconnect bool) {
	c := d.clients[id]
	if mayReconnect {
		competing := 1
		if d.agent != nil { // only the agent is subject to the connection rate limit
			competing = 0
		}
		tracker.ExpectReconnect(&c.Subscriber, competing)
	}
	for service := range c.subscriptions {
		d.leave(tracker, c, service)
	}
	delete(d.clients, id)
}

func (d *downstreamSet) removeAll(tracker *acks.Tracker, mayReconnect bool) {
	for id := range d.clients {
		d.remove(tracker, id, mayReconnect)
	}
}

// downstreamLocked returns the status of the xDS and DNS clients that use a service.
func (in *Inspector) downstreamLocked(service string, now time.Time) (all []routing.Subscription) {
	add := func(d *downstreamSet, sinceLastSeen time.Duration) {
		for _, c := range d.clients {
			if h := c.subscriptions[service]; h != nil {
				out := routing.Subscription{
					Role: c.Role, Name: c.Name, Library: c.library, Session: c.Session, Connected: true,
					Version: h.progress.Applied(), NackReason: h.nackReason, SinceLastSeen: sinceLastSeen,
				}
				in.setLag(&out, in.index.topics[service])
				all = append(all, out)
			}
		}
	}
	add(&in.index.downstream, 0)
	for _, sub := range in.index.subscribers {
		add(&sub.downstream, now.Sub(sub.lastSeen))
	}
	return all
}
