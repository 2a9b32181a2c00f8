package consul

import (
	"context"
	"errors"
	"hash/maphash"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/stream/acks"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// watchDelay is how long a client that watches gets to apply a removal. Traefik may hold it for 2 s.
	watchDelay = 3 * time.Second
	// pollLifetime is how long a client may use the answer to a query that does not block. Traefik polls
	// every 15 s by default.
	pollLifetime = acks.ConsulCacheTime
	// maxLoadWait limits how long a query that does not block waits for views.
	maxLoadWait = 5 * downstream.LoadTimeout
	// maxVersions limits the queries whose last answer is remembered.
	maxVersions = 100_000
)

// catalog answers the queries of the clients that have one identity. It is safe for concurrent use.
type catalog struct {
	hub     *downstream.Hub
	cache   *downstream.Cache[string, *listing] // by traffic tags
	pending downstream.Shared[query, sharedAnswer]
	seed    maphash.Seed

	mu        sync.Mutex
	versions  map[uint64]version // by hash of the query
	lastIndex uint64
}

// version is the hash and index of the last answer to a query.
type version struct{ sum, index uint64 }

type answer struct {
	body  []byte
	index uint64
}

// sharedAnswer lets the requests that have the same query encode each answer once.
type sharedAnswer struct {
	mu   sync.Mutex
	from inputs
	answer
}

func newCatalog(hub *downstream.Hub, id downstream.Identity) *catalog {
	return &catalog{
		hub: hub, cache: downstream.NewCache[string, *listing](hub, id, acks.ConsulLibrary, watchDelay),
		seed: maphash.MakeSeed(), versions: map[uint64]version{},
	}
}

// errLoading means that an answer depends on a view that is expected soon.
var errLoading = errcode.New(errcode.Unavailable, "retry in a few seconds", "the agent is still loading endpoints from the control plane")

var errCanceled = errcode.New(errcode.Unavailable, "", "the request was canceled")

// await returns the answer to a request, once it differs from the client's or the wait is over.
func (c *catalog) await(ctx context.Context, r request) (answer, error) {
	shared := c.pending.Acquire(r.query, 0)
	defer c.pending.Release(r.query)
	wait, lifetime := r.wait, time.Duration(0)
	if r.index == 0 {
		wait, lifetime = maxLoadWait, pollLifetime
	}
	if r.service != "" {
		// Even if the directory lacks the name, so that a denial is recorded. A failure is reported below.
		_, _ = c.cache.Subscribe(r.service)
	}
	timeout := time.NewTimer(wait)
	defer timeout.Stop()
	for expired := false; ; {
		a, changed, err := c.evaluate(r.query, shared, lifetime)
		switch {
		case expired, err == nil && r.index < a.index:
			return a, err
		case err == nil && r.index > a.index:
			// The index is from another agent, or the clock was set back. Waiting for a change could hide
			// one, and answering at once would make a client that keeps its highest index spin.
			timeout.Reset(min(wait, time.Second))
			changed = nil
		case err == nil, err == errLoading:
		case r.index == 0, errcode.CodeOf(err) != errcode.Unavailable:
			return a, err
		}
		select {
		case <-changed:
		case <-timeout.C:
			expired = true
		case <-ctx.Done():
			return a, errCanceled
		}
	}
}

// evaluate returns the current answer, and a channel that is closed when it may have changed.
func (c *catalog) evaluate(q query, shared *sharedAnswer, lifetime time.Duration) (_ answer, changed <-chan struct{}, err error) {
	shared.mu.Lock() // before the views are read, so that an older answer cannot replace a newer one
	defer shared.mu.Unlock()
	var in inputs
	if changed = c.cache.Changed(); q.service != "" {
		var l *listing
		if l, err = c.listing(q.service, q.tagList(), lifetime, &changed); l != nil {
			in.listings = []*listing{l}
		}
	} else {
		in, err = c.region(q.form, lifetime, &changed)
	}
	if err != nil {
		return answer{}, changed, err
	}
	if shared.body == nil || !in.equal(shared.from) {
		shared.from, shared.body = in, q.encode(in)
		shared.index = c.indexOf(q, shared.body)
	}
	return shared.answer, changed, nil
}

// indexOf returns the index of an answer: the time in microseconds at which it first differed from the
// previous one. Unlike the version of a view, that keeps growing when the store or the agent's cache is lost.
func (c *catalog) indexOf(q query, body []byte) uint64 {
	key, sum := maphash.Comparable(c.seed, q), maphash.Bytes(c.seed, body)
	c.mu.Lock()
	defer c.mu.Unlock()
	if v, found := c.versions[key]; found && v.sum == sum {
		return v.index
	}
	if len(c.versions) >= maxVersions {
		clear(c.versions) // each watcher gets one unchanged answer
	}
	c.lastIndex = max(c.lastIndex+1, uint64(max(time.Now().UnixMicro(), 0)))
	c.versions[key] = version{sum, c.lastIndex}
	return c.lastIndex
}

// region returns the inputs of a query about all services. It narrows changed if it can.
func (c *catalog) region(f form, lifetime time.Duration, changed *<-chan struct{}) (in inputs, err error) {
	entry, err := c.cache.Subscribe(view.DirectoryName)
	if err != nil {
		return in, errcode.Wrap(errcode.Exhausted, "", err)
	}
	if f == serviceNames {
		*changed = entry.Changed()
	}
	d, state := entry.Directory()
	switch {
	case state == downstream.Loading:
		return in, errLoading
	case state == downstream.Denied:
		return in, errcode.New(errcode.Forbidden, "start the agent with a token from `fairlead token create --role agent` instead of --identity",
			"the control plane does not let this agent list services")
	case d == nil:
		return in, c.unavailable("list of services")
	case f == serviceNames:
		return inputs{directory: d}, nil
	case f == nodes:
		lifetime = 0
	}
	for _, s := range d.Services {
		// Continue after an error, so that the views load together.
		switch l, listErr := c.listing(s.Name, nil, lifetime, new(<-chan struct{})); {
		case l != nil:
			in.listings = append(in.listings, l)
		case listErr == nil, errcode.CodeOf(listErr) == errcode.Forbidden: // the directory lags the policy
		case err == nil, err == errLoading:
			err = listErr
		}
	}
	return in, err
}

// listing returns a service's instances, or nil if it does not exist. If it has a view, changed becomes a
// channel that only its changes close.
func (c *catalog) listing(name string, tags []string, lifetime time.Duration, changed *<-chan struct{}) (*listing, error) {
	entry, state := c.cache.Find(name), downstream.NotFound
	if entry == nil && c.hub.Stale(name) {
		state = downstream.Unavailable
	}
	if entry != nil {
		own, now := entry.Changed(), time.Now()
		var v *view.Service
		if v, state = entry.Current(now); v != nil {
			*changed, tags = own, trafficTags(v, tags)
			key := strings.Join(tags, " ")
			return entry.Derive(key, now.Add(lifetime), func(v *view.Service) (*listing, bool) {
				l := newListing(v, tags)
				l.encodeChecks(func(states []byte) uint64 {
					return c.indexOf(query{form: checkStates, service: name, tags: key}, states)
				})
				return l, len(tags) <= 1 // there are too many combinations to keep
			}), nil
		}
	}
	if state == downstream.Denied {
		return nil, errcode.New(errcode.Forbidden, "send the token of an allowed workload; `fairlead get "+name+" --settings` shows the callers",
			"service %s does not allow this client", name)
	}
	// The control plane sends nothing for an unknown name. Neither does a leader that is slow or has just
	// been elected, so only the directory can tell that a service does not exist.
	lister, err := c.cache.Subscribe(view.DirectoryName)
	if err != nil {
		return nil, errcode.Wrap(errcode.Exhausted, "", err)
	}
	d, listState := lister.Directory()
	if entry == nil && (d.Lists(name) || listState == downstream.Denied) {
		if _, err = c.cache.Subscribe(name); err == nil {
			return c.listing(name, tags, lifetime, changed)
		} else if errors.Is(err, downstream.ErrTooManyUnresolved) {
			return nil, errLoading
		}
		return nil, errcode.Wrap(errcode.Exhausted, "", err)
	}
	switch {
	case state == downstream.Loading, state == downstream.NotFound && listState == downstream.Loading:
		return nil, errLoading
	case state == downstream.NotFound && (d != nil && !d.Lists(name) || listState == downstream.Denied):
		return nil, nil
	}
	return nil, c.unavailable("endpoints for " + name)
}

func (c *catalog) unavailable(what string) error {
	if c.hub.Stale(view.DirectoryName) {
		return errcode.New(errcode.Unavailable, "check the control plane and the network, then retry",
			"the agent has no cached %s, and the control plane is unreachable", what)
	}
	return errcode.New(errcode.Unavailable, "retry in a few seconds", "the control plane has not sent the %s yet", what)
}
