package viewstream

import (
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/slo"
	"github.com/fairlead-platform/fairlead/view"
)

// index holds the topics, the streams and the subscriptions that link them.
type index struct {
	// mu is held for reading while a stream takes changes or acknowledges them, so that streams do
	// not wait for each other. They then write only their own state, or hold the topic's lock.
	// The lock order is: view watch, index, topic, tracker.
	mu sync.RWMutex

	// Sent to each stream in its welcome.
	epoch  view.Epoch
	region string
	doors  Doors

	topics      map[string]*topic      // by service
	subscribers map[string]*subscriber // the latest stream by key, open or not
	gone        map[string][]string    // keys of closed streams, by identity
	forgot      time.Time              // when closed streams were last pruned
	open        int                    // number of open streams
	relaysOpen  int                    // number of open streams from relays
}

func (ix *index) topicLocked(service string) *topic {
	t := ix.topics[service]
	if t == nil {
		t = &topic{name: service, frames: map[frameKey]*frame{}, barred: map[*subscriber]struct{}{}}
		ix.topics[service] = t
	}
	return t
}

// dropLocked forgets a topic that has neither a view nor subscribers.
func (ix *index) dropLocked(service string, t *topic) (gone bool) {
	if gone = t.newest == nil && t.holders.count == 0; gone {
		delete(ix.topics, service)
	}
	return gone
}

// replaceLocked enters a subscriber in the place of those of its name that left:
// whoever starts again and again under new sessions is remembered once.
func (ix *index) replaceLocked(sub *subscriber) {
	for _, key := range ix.gone[sub.Identity()] {
		ix.eraseLocked(key)
	}
	delete(ix.gone, sub.Identity())
	ix.subscribers[sub.key()] = sub
}

// eraseLocked forgets one that left, unless it came back.
func (ix *index) eraseLocked(key string) {
	if sub := ix.subscribers[key]; sub != nil && !sub.open {
		delete(ix.subscribers, key)
	}
}

// remembered is for how long it is known what a subscriber held that left.
const remembered = time.Hour

// forgetEvery is how often those are looked for that left long ago: many come at
// once.
const forgetEvery = time.Minute

func (ix *index) forgetLocked(now time.Time) {
	if now.Sub(ix.forgot) < forgetEvery {
		return
	}
	ix.forgot = now
	for key, sub := range ix.subscribers {
		if !sub.open && now.Sub(sub.heard) > remembered {
			ix.eraseLocked(key)
		}
	}
	for who, keys := range ix.gone {
		if ix.gone[who] = slices.DeleteFunc(keys, func(key string) bool { return ix.subscribers[key] == nil }); len(ix.gone[who]) == 0 {
			delete(ix.gone, who)
		}
	}
}

func (ix *index) version(n slo.Number) view.Version {
	return view.Version{Region: ix.region, Incarnation: ix.epoch.Incarnation, Epoch: n.Epoch, Counter: n.Counter}
}
