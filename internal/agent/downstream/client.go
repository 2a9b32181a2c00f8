package downstream

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/view"
)

// Identity is the result of authenticating a client.
type Identity struct {
	authz.Caller
	// Anonymous clients can use only services that allow all callers, and their requests count as demand
	// but not as evidence of health. Caller then names the client, but grants nothing.
	Anonymous bool
}

// mayCall reports whether the policy in v allows the client.
func (id Identity) mayCall(v *view.Service) bool {
	if id.Anonymous {
		return authz.IsOpen(v.Callers)
	}
	return authz.Check(id.Caller, v.Name, v.Callers) == nil
}

// MayCall reports whether the client may call a service of the directory.
func (id Identity) MayCall(e view.DirectoryEntry) bool {
	return id.mayCall(&view.Service{Name: e.Name, Attributes: view.Attributes{Callers: e.Callers}})
}

// Client is one subscriber: an xDS stream, or a DNS server on behalf of all its clients. It is safe for
// concurrent use.
type Client struct {
	hub              *Hub
	id               uint64
	identity         Identity
	session, library string
	wake, evicted    chan struct{}

	// Guarded by hub.mu.
	subscriptions        map[string]*subscription
	changed              map[string]struct{} // services for TakeChanged
	unreported           map[string]struct{} // services for the next update to the control plane
	unresolved           int                 // subscriptions without a view
	reported             bool                // the control plane knows the client
	closed, mayReconnect bool
}

// subscription is one client's state for one service.
type subscription struct {
	state      State
	unresolved bool // counted towards the limits on services without a view
	// concealed is set while default deny makes the service behave as if it had no view.
	concealed bool
	wasReady  bool // the client has been allowed, so a denial reveals nothing new
	// Each client has its own timers, so that a response time does not reveal other clients' interest.
	requestedAt time.Time
	onlineSince time.Time // start of the current contact with the control plane, or zero
	// inUse is set once the client has been given a view. Planned stops then wait for it.
	inUse      bool
	reported   bool // the control plane knows that it is in use
	applied    view.Version
	nackReason string
}

// Connect adds a client. session identifies it across reconnections, and library names its software.
func (h *Hub) Connect(identity Identity, session, library string) *Client {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lastID++
	c := &Client{
		hub: h, id: h.lastID, identity: identity, session: session, library: library,
		wake: make(chan struct{}, 1), evicted: make(chan struct{}, 1),
		subscriptions: map[string]*subscription{}, changed: map[string]struct{}{}, unreported: map[string]struct{}{},
	}
	h.clients[c] = struct{}{}
	return c
}

// Limits on subscriptions without a view, which keep unknown names from filling the agent or relay.
const (
	MaxUnresolved            = 100 // for one client
	maxUnresolvedPerIdentity = 400
)

// ErrTooManyUnresolved means that a client has too many subscriptions without a view. It can subscribe
// again after some of them have received a view or been removed.
var ErrTooManyUnresolved = errors.New("too many subscriptions to unknown services")

// Subscribe starts tracking a service. It does nothing if the client is already subscribed. It fails if
// the name is invalid or a limit is reached.
func (c *Client) Subscribe(name string) error {
	if err := naming.CheckServiceName(name); err != nil && name != view.DirectoryName {
		return err
	}
	h := c.hub
	h.retainMu.Lock()
	defer h.retainMu.Unlock()
	status, _, _ := h.cfg.Status(name)
	retained, full, err := c.checkLimits(name, !status.Version.IsZero())
	if err == nil && !retained {
		err = h.cfg.Upstream.Retain(name)
	}
	if err != nil {
		return err
	}
	if concealed := c.addSubscription(name, status); concealed && full { // as for an unknown name
		if c.removeSubscription(name) {
			h.cfg.Upstream.Release(name)
		}
		return ErrTooManyUnresolved
	}
	return nil
}

// addSubscription reports whether the service is concealed from the client.
func (c *Client) addSubscription(name string, status viewclient.ViewStatus) (concealed bool) {
	h := c.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.services[name] == nil {
		h.services[name] = &service{clients: map[*Client]*subscription{}, denial: denialOf(status)}
	}
	if c.subscriptions[name] == nil {
		sub := &subscription{state: Loading, requestedAt: time.Now()}
		c.subscriptions[name], h.services[name].clients[c] = sub, sub
		if c.updateLocked(name, sub); sub.state == Loading {
			notify.Signal(h.wake)
		}
	}
	return c.subscriptions[name].concealed
}

// checkLimits reports whether the service already has a client, and whether c may subscribe to it. full is
// set if this is a new subscription and c has no room for another one without a view.
func (c *Client) checkLimits(name string, cached bool) (retained, full bool, err error) {
	h := c.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	retained = h.services[name] != nil
	full = c.subscriptions[name] == nil && (c.unresolved >= MaxUnresolved || h.unresolved[c.identity.String()] >= maxUnresolvedPerIdentity)
	switch {
	case c.closed:
		return retained, full, errors.New("the client is closed")
	case full && !cached:
		return retained, full, ErrTooManyUnresolved
	}
	return retained, full, nil
}

// updateLocked recomputes the state of a subscription.
func (c *Client) updateLocked(name string, sub *subscription) {
	v, denial := c.hub.views[name], c.hub.services[name].denial
	if v != nil {
		if use, ok := authz.Unlisted(c.identity.Caller, c.identity.Anonymous, name, v.Callers); ok {
			c.hub.cfg.OnUnlisted(use)
		}
		if denial == notDenied && !c.identity.mayCall(v) {
			if denial = deniedOpenly; authz.IsConcealed(v.Callers) {
				denial = deniedConcealed
			}
		}
	}
	if denial != notDenied && sub.state != Denied && !sub.concealed {
		c.hub.cfg.Log.Info("the service's policy denies a client", "service", name, "client", c.identity.String())
	}
	sub.concealed = denial == deniedConcealed && !sub.wasReady
	switch {
	case denial != notDenied && !sub.concealed:
		sub.state = Denied
	case denial == notDenied && v != nil:
		sub.state, sub.wasReady, sub.onlineSince = Ready, true, time.Time{}
	case sub.state == Ready || sub.state == Denied:
		sub.state = Unavailable
	}
	if sub.state == Denied && sub.inUse {
		sub.inUse, sub.applied, sub.nackReason = false, view.Version{}, ""
		c.reportLocked(name, sub)
	}
	c.setUnresolvedLocked(name, sub, v == nil || sub.concealed)
}

func (c *Client) setUnresolvedLocked(name string, sub *subscription, unresolved bool) {
	if sub.unresolved == unresolved {
		return
	}
	delta, key := -1, c.identity.String()
	if sub.unresolved = unresolved; unresolved {
		delta = 1
	}
	c.unresolved += delta
	c.hub.services[name].unresolved += delta
	if c.hub.unresolved[key] += delta; c.hub.unresolved[key] == 0 {
		delete(c.hub.unresolved, key)
	}
}

// Unsubscribe stops tracking a service. Planned stops no longer wait for the client.
func (c *Client) Unsubscribe(name string) {
	h := c.hub
	h.retainMu.Lock()
	defer h.retainMu.Unlock()
	if c.removeSubscription(name) {
		h.cfg.Upstream.Release(name)
	}
}

// removeSubscription reports whether it removed the service's last client.
func (c *Client) removeSubscription(name string) (last bool) {
	h := c.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	sub := c.subscriptions[name]
	if sub == nil {
		return false
	}
	c.setUnresolvedLocked(name, sub, false)
	sub.inUse = false
	c.reportLocked(name, sub)
	delete(c.subscriptions, name)
	delete(c.changed, name)
	delete(h.services[name].clients, c)
	if last = len(h.services[name].clients) == 0; last {
		delete(h.services, name)
	}
	return last
}

// Lookup returns a service's state and, if that is Ready, its view, which must not be modified. From
// then on, planned stops of the service's instances wait for the client to call Ack. The state is
// Unavailable if the client is not subscribed.
func (c *Client) Lookup(name string) (*view.Service, State) {
	c.hub.mu.Lock()
	defer c.hub.mu.Unlock()
	sub := c.subscriptions[name]
	if sub == nil {
		return nil, Unavailable
	}
	if sub.state != Ready {
		return nil, sub.state
	}
	if !sub.inUse && name != view.DirectoryName { // it has no instances
		sub.inUse = true
		c.reportLocked(name, sub)
	}
	return c.hub.views[name], Ready
}

// Changed returns a channel that is signaled when TakeChanged may have a result.
func (c *Client) Changed() <-chan struct{} { return c.wake }

// Evicted returns a channel that is signaled when the client should move to another server; see [Hub.Drain].
func (c *Client) Evicted() <-chan struct{} { return c.evicted }

// TakeChanged returns the subscribed services whose view or state changed since the previous call.
func (c *Client) TakeChanged() []string {
	c.hub.mu.Lock()
	defer c.hub.mu.Unlock()
	defer clear(c.changed)
	return slices.Collect(maps.Keys(c.changed))
}

// Ack records that the client routes by the given version of a service's view and no earlier one.
// nackReason explains why the client did not apply the latest view as it is, and is otherwise empty.
func (c *Client) Ack(name string, applied view.Version, nackReason string) {
	c.hub.mu.Lock()
	defer c.hub.mu.Unlock()
	if sub := c.subscriptions[name]; sub != nil && sub.inUse && (sub.applied != applied || sub.nackReason != nackReason) {
		sub.applied, sub.nackReason = applied, nackReason
		c.reportLocked(name, sub)
	}
}

// Close removes the client. If mayReconnect is set, planned stops keep waiting for a client with the same
// identity and session, because it may still route from the views that it has.
func (c *Client) Close(mayReconnect bool) {
	h := c.hub
	h.retainMu.Lock()
	defer h.retainMu.Unlock()
	h.mu.Lock()
	c.closed, c.mayReconnect = true, mayReconnect
	delete(h.clients, c)
	if delete(h.unreported, c); c.reported {
		h.unreported[c] = struct{}{}
		h.cfg.Upstream.ClientsChanged()
	}
	names := slices.Collect(maps.Keys(c.subscriptions))
	h.mu.Unlock()
	for _, name := range names {
		if c.removeSubscription(name) {
			h.cfg.Upstream.Release(name)
		}
	}
}

// reportLocked schedules an update about a subscription for the control plane, if it needs one.
func (c *Client) reportLocked(name string, sub *subscription) {
	if c.closed || !sub.inUse && !sub.reported {
		return
	}
	c.unreported[name], c.hub.unreported[c] = struct{}{}, struct{}{}
	c.hub.cfg.Upstream.ClientsChanged()
}

// resetReportLocked schedules an update with all of the client's subscriptions.
func (c *Client) resetReportLocked() {
	c.reported = false
	clear(c.unreported)
	for name, sub := range c.subscriptions {
		sub.reported = false
		c.reportLocked(name, sub)
	}
}

func (c *Client) takeUpdateLocked(incarnation string) *pb.DownstreamClient {
	m := &pb.DownstreamClient{Id: c.id, Closed: c.closed, MayReconnect: c.mayReconnect}
	if c.closed {
		return m
	}
	if !c.reported {
		m.Name, m.Session, m.Library = cmp.Or(c.identity.Workload, c.identity.String()), c.session, c.library
	}
	c.reported = true
	for name := range c.unreported {
		sub := c.subscriptions[name]
		if sub != nil {
			sub.reported = sub.inUse
		}
		if sub == nil || !sub.inUse {
			m.Dropped = append(m.Dropped, name)
			continue
		}
		row := &pb.AppliedView{Service: name, NackReason: sub.nackReason}
		if sub.applied.Incarnation == incarnation {
			row.Epoch, row.Counter = sub.applied.Epoch, sub.applied.Counter
		}
		m.Views = append(m.Views, row)
	}
	clear(c.unreported)
	return m
}
