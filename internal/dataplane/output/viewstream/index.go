package viewstream

import (
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/slo"
	"github.com/fairlead-platform/fairlead/view"
)

// index holds the server's topics (one per service), its client streams and their subscriptions.
type index struct {
	// mu is held for reading while a stream takes changes or acknowledges them, so that streams do
	// not wait for each other. They then write only their own state, or hold the topic's lock.
	// The lock order is: view watch, index, topic, tracker.
	mu sync.RWMutex

	// Sent to each stream in its welcome.
	epoch  view.Epoch
	region string
	params AdmissionParams

	topics      map[string]*topic      // by service
	subscribers map[string]*subscriber // the latest stream by key, open or not
	closed      map[string][]string    // keys of closed streams, by identity
	prunedAt    time.Time              // when closed streams were last pruned
	open        int                    // number of open streams
	relaysOpen  int                    // number of open streams from relays
}

func (ix *index) ensureTopicLocked(service string) *topic {
	t := ix.topics[service]
	if t == nil {
		t = &topic{name: service, frames: map[frameKey]*frame{}, denied: map[*subscriber]struct{}{}}
		ix.topics[service] = t
	}
	return t
}

// dropLocked deletes service's topic t, and returns true, if it has no view and no subscribers.
func (ix *index) dropLocked(service string, t *topic) (gone bool) {
	if gone = t.newest == nil && t.subscriptions.count == 0; gone {
		delete(ix.topics, service)
	}
	return gone
}

// replaceLocked adds sub and discards closed streams of the same identity, so that a restarting
// process is listed once.
func (ix *index) replaceLocked(sub *subscriber) {
	for _, key := range ix.closed[sub.Identity()] {
		ix.eraseLocked(key)
	}
	delete(ix.closed, sub.Identity())
	ix.subscribers[sub.key()] = sub
}

// eraseLocked removes a subscriber unless it has reconnected.
func (ix *index) eraseLocked(key string) {
	if sub := ix.subscribers[key]; sub != nil && !sub.open {
		delete(ix.subscribers, key)
	}
}

// closedRetention is how long a disconnected subscriber stays in status output.
const closedRetention = time.Hour

// pruneInterval limits how often closed streams are scanned, because connections arrive in bursts.
const pruneInterval = time.Minute

func (ix *index) pruneClosedStreamsLocked(now time.Time) {
	if now.Sub(ix.prunedAt) < pruneInterval {
		return
	}
	ix.prunedAt = now
	for key, sub := range ix.subscribers {
		if !sub.open && now.Sub(sub.lastSeen) > closedRetention {
			ix.eraseLocked(key)
		}
	}
	for identity, keys := range ix.closed {
		if ix.closed[identity] = slices.DeleteFunc(keys, func(key string) bool { return ix.subscribers[key] == nil }); len(ix.closed[identity]) == 0 {
			delete(ix.closed, identity)
		}
	}
}

// fullVersion expands n to a view.Version by adding the server's region and store ID.
func (ix *index) fullVersion(n slo.Number) view.Version {
	return view.Version{Region: ix.region, Incarnation: ix.epoch.Incarnation, Epoch: n.Epoch, Counter: n.Counter}
}
