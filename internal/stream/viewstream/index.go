package viewstream

import (
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/view"
)

// index holds the server's topics (one per service), its client streams and their subscriptions.
type index struct {
	// mu is only read-locked to publish views, dequeue updates and record acknowledgements, so these run
	// in parallel. Under the read lock, a stream may write its own state, and state whose own lock
	// it holds. The lock order is viewwatch.Watch, index, sender, topic, acks.Tracker.
	mu sync.RWMutex

	// Announced to each client when its stream opens.
	epoch  view.Epoch
	region string
	params AdmissionParams

	topics      map[string]*topic      // by service
	subscribers map[string]*subscriber // each client process's latest stream, open or closed
	closed      map[string][]string    // client identity to its closed streams' keys in subscribers
	downstream  downstreamSet          // a relay's own xDS and DNS clients
	prunedAt    time.Time              // when closed streams were last pruned
	arrivals    uint32                 // number of streams ever opened
	open        int                    // number of open streams
	relaysOpen  int                    // number of open streams from relays
}

func (ix *index) ensureTopicLocked(service string) *topic {
	t := ix.topics[service]
	if t == nil {
		t = &topic{name: service, updateCache: map[frameKey]*frame{}, denied: map[*subscriber]struct{}{}}
		ix.topics[service] = t
	}
	return t
}

// dropTopicIfUnusedLocked deletes a service's topic if it has no view and no subscribers.
func (ix *index) dropTopicIfUnusedLocked(service string, t *topic) (dropped bool) {
	if dropped = t.newest == nil && t.subscriptions.len() == 0; dropped {
		delete(ix.topics, service)
	}
	return dropped
}

// addSubscriberLocked adds sub and discards closed streams of the same identity, so that a restarting
// process is listed once.
func (ix *index) addSubscriberLocked(sub *subscriber) {
	for _, key := range ix.closed[sub.Identity()] {
		ix.removeSubscriberIfClosedLocked(key)
	}
	delete(ix.closed, sub.Identity())
	ix.subscribers[sub.processKey()] = sub
}

func (ix *index) removeSubscriberIfClosedLocked(key string) {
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
			ix.removeSubscriberIfClosedLocked(key)
		}
	}
	for identity, keys := range ix.closed {
		if ix.closed[identity] = slices.DeleteFunc(keys, func(key string) bool { return ix.subscribers[key] == nil }); len(ix.closed[identity]) == 0 {
			delete(ix.closed, identity)
		}
	}
}

// fullVersion turns an epoch and counter into a Version with the server's region and incarnation.
func (ix *index) fullVersion(n slo.VersionKey) view.Version {
	return view.Version{Region: ix.region, Incarnation: ix.epoch.Incarnation, Epoch: n.Epoch, Counter: n.Counter}
}
