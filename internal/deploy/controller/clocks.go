package controller

import (
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// clocks hold since when the leader has seen things, by its own monotonic
// clock. A new term begins them again.
type clocks struct {
	mu           sync.Mutex
	waiting      map[string]waited    // :: saga identity → its wait
	unreferenced map[string]time.Time // :: revision → since when nothing refers to it
	ends         map[string]ends      // :: service.StrayKey of a slot → what the history tells of it
	polls        map[string]polled    // :: host name → who last said that it polls
}

// polled is the last word of a gateway that a host polls it.
type polled struct {
	gateway string
	at      time.Time
}

// ends of a slot's processes that happened by themselves.
type ends struct {
	told int
	at   time.Time // of the last telling; zero means none
}

type waited struct {
	attempt int32
	undo    bool      // what it did is to be undone
	wanted  int32     // generation under which that was tried last
	retryAt time.Time // as recorded: another one is another wait
	until   time.Time
}

func newClocks() clocks {
	return clocks{waiting: map[string]waited{}, unreferenced: map[string]time.Time{}, ends: map[string]ends{}, polls: map[string]polled{}}
}

// due says that a saga has waited its back-off since the leader first saw it wait.
// An undo stands in the way of what is asked for: each generation has it tried
// again once without waiting.
func (c *clocks) due(r saga.Record, generation int32) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	w, ok := c.waiting[r.ID]
	if !ok || w.attempt != r.Attempt || !w.retryAt.Equal(r.RetryAt) {
		if !w.undo {
			w.wanted = generation
		}
		w = waited{attempt: r.Attempt, undo: r.State == saga.Compensating, wanted: w.wanted, retryAt: r.RetryAt, until: time.Now().Add(r.Backoff)}
	}
	if w.undo && generation > w.wanted {
		w.wanted, w.until = generation, time.Now()
	}
	c.waiting[r.ID] = w
	return !time.Now().Before(w.until)
}

// until is when a saga that waits is due, as due has seen it; zero where it has not.
func (c *clocks) until(id string) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.waiting[id].until
}

// hurry ends the waits of what is to be undone.
func (c *clocks) hurry() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, w := range c.waiting {
		if w.undo {
			w.until = time.Now()
			c.waiting[id] = w
		}
	}
}

func (c *clocks) unreferencedFor(revision string) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	since, ok := c.unreferenced[revision]
	if !ok {
		c.unreferenced[revision] = time.Now()
		return 0
	}
	return time.Since(since)
}

// Strays and what is warm are kept under names that no revision can have.
const (
	strayPrefix = "stray "
	warmPrefix  = "warm "
)

// strayFor is for how long nobody has been seen to ask for a life of a slot.
// One that somebody asks for again begins anew by forgetting, see forget.
func (c *clocks) strayFor(key string) time.Duration {
	return c.unreferencedFor(strayPrefix + key)
}

// warmFor is for how long a revision has been seen to be kept warm.
func (c *clocks) warmFor(revision string) time.Duration {
	return c.unreferencedFor(warmPrefix + revision)
}

// untold says how many of all the ends in a slot are to be told of now. What a
// leader finds when it begins was told by the one before.
func (c *clocks) untold(key string, all int, begins bool) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	e, known := c.ends[key]
	switch {
	case !known && begins:
		c.ends[key] = ends{told: all}
		return 0
	case all < e.told: // counted anew, as for another round
		e = ends{at: e.at}
		c.ends[key] = e
	}
	if !e.at.IsZero() && time.Since(e.at) < service.EndsEvery {
		return 0
	}
	return all - e.told
}

func (c *clocks) tell(key string, all int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ends[key] = ends{told: all, at: time.Now()}
}

// polling says which hosts poll a gateway, by the word of those that are heard.
// A word stands for pollsFor, so that a gateway that starts anew, or follows
// anew, takes nothing back before its hosts have found it again.
func (c *clocks) polling(gateways []service.KnownGateway) map[string]string {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	for host, gateway := range service.Polls(gateways) {
		c.polls[host] = polled{gateway: gateway, at: now}
	}
	out := map[string]string{}
	for host, p := range c.polls {
		if now.Sub(p.at) < pollsFor {
			out[host] = p.gateway
		} else {
			delete(c.polls, host)
		}
	}
	return out
}

// see ends what a snapshot says has ended.
func (c *clocks) see(s *service.Snapshot) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range s.Revisions {
		for _, slot := range r.Value.Slots {
			delete(c.unreferenced, strayPrefix+service.StrayKey(slot.ID, r.Value.Minted))
		}
		if s.Catalog.Value.Warm != r.Value.Name {
			delete(c.unreferenced, warmPrefix+r.Value.Name)
		}
		if s.KeptBy(r.Value) != "" || r.Value.State == service.RevisionRetired && len(r.Value.Slots)+len(r.Value.Leaving) == 0 {
			delete(c.unreferenced, r.Value.Name)
		}
	}
	for _, r := range s.Sagas {
		if !r.Value.Open() {
			delete(c.waiting, r.Value.ID)
		}
	}
}

// forget ends the clocks of revisions and sagas that are no more.
func (c *clocks) forget(revision, record func(name string) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name := range c.unreferenced {
		slot, stray := strings.CutPrefix(name, strayPrefix)
		if stray { // long enough for its host to have ended it, after which nobody asks
			if time.Since(c.unreferenced[name]) > absenceRule {
				delete(c.unreferenced, strayPrefix+slot)
			}
		} else if !revision(strings.TrimPrefix(name, warmPrefix)) {
			delete(c.unreferenced, name)
		}
	}
	for k := range c.ends {
		slot, _, _ := strings.Cut(k, " ")
		if !revision(slot[:max(strings.LastIndexByte(slot, '.'), 0)]) {
			delete(c.ends, k)
		}
	}
	for id := range c.waiting {
		if !record(id) {
			delete(c.waiting, id)
		}
	}
}
