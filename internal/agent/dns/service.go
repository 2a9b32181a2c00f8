package dns

import (
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/view"
)

// answerLifetime is how long clients may use an answer. It allows a second for delivery and rounding.
const answerLifetime = ttlSeconds*time.Second + time.Second

// service is one subscription: its view, the records computed from it, and its delayed
// acknowledgements. It is safe for concurrent use.
type service struct {
	name    string
	created time.Time
	loaded  chan struct{} // closed when state leaves Loading

	mu        sync.Mutex
	state     downstream.State
	view      *view.Service // the latest view; served only while state is Ready
	records   map[recordKey]*recordSet
	lastQuery time.Time
	// answersExpire is when the last answer that named an instance expires.
	answersExpire time.Time
	acks          []pendingAck // ordered by version and by time
}

// pendingAck is a version to acknowledge at a certain time.
type pendingAck struct {
	version view.Version
	due     time.Time
}

// current returns the service's state, and its view if that is Ready. It counts as a query.
func (s *service) current(now time.Time) (*view.Service, downstream.State) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lastQuery = now; s.state != downstream.Ready {
		return nil, s.state
	}
	return s.view, s.state
}

// recordsFor returns the records for an answer that is about to be sent. It selects the view and
// extends answersExpire in one step, so that update accounts for every answer from the previous view.
func (s *service) recordsFor(key recordKey, clientZone string, now time.Time) *recordSet {
	s.mu.Lock()
	defer s.mu.Unlock()
	set := s.records[key]
	if set == nil {
		inZone := func(e view.Endpoint) bool { return strings.EqualFold(e.Zone, key.zone) }
		if key.zone != "" && !slices.ContainsFunc(s.view.Endpoints, inZone) {
			return &recordSet{} // not cached, because a client can send any number of zone names
		}
		set = buildRecords(s.view, key, clientZone)
		s.records[key] = set
	}
	if expires := now.Add(answerLifetime); set.namesInstances && expires.After(s.answersExpire) {
		s.answersExpire = expires
	}
	return set
}

// update applies a result of [downstream.Client.Lookup] and schedules the view's acknowledgement.
func (s *service) update(v *view.Service, state downstream.State) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if state == downstream.Loading {
		return
	}
	if s.state == downstream.Loading {
		close(s.loaded)
	}
	if s.state = state; v == nil {
		return
	}
	ack := pendingAck{version: v.Version}
	if s.view != nil && mayStopInstance(s.view, v) {
		ack.due = s.answersExpire
	}
	// An acknowledgement covers all earlier versions, so it cannot overtake a delayed one.
	if n := len(s.acks); n > 0 && !ack.due.After(s.acks[n-1].due) {
		s.acks[n-1].version = v.Version
	} else {
		s.acks = append(s.acks, ack)
	}
	s.view = v
	clear(s.records)
}

// mayStopInstance reports whether next drops an endpoint of old that may be waiting for a planned stop.
// The reason is unknown if views were skipped in between.
func mayStopInstance(old, next *view.Service) bool {
	gone := map[string]bool{}
	for _, r := range next.Removed {
		gone[r.ID] = r.Reason == view.RemovedBySource
	}
	return slices.ContainsFunc(old.Endpoints, func(e view.Endpoint) bool {
		_, listed := next.Endpoint(e.ID)
		return !listed && !gone[e.ID]
	})
}

// sendAcks acknowledges the versions that are due. It returns when the next one is due, or zero.
func (s *service) sendAcks(client *downstream.Client, now time.Time) (next time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for ; len(s.acks) > 0; s.acks = s.acks[1:] {
		if s.acks[0].due.After(now) {
			return s.acks[0].due
		}
		client.Ack(s.name, s.acks[0].version, "")
	}
	return time.Time{}
}

// usage describes how much a subscription is needed.
type usage struct {
	state downstream.State
	idle  time.Duration // since the last query
	named bool          // an unexpired answer names an instance
}

func (s *service) usage(now time.Time) usage {
	s.mu.Lock()
	defer s.mu.Unlock()
	return usage{state: s.state, idle: now.Sub(s.lastQuery), named: s.answersExpire.After(now)}
}

// dropRecords frees the computed records.
func (s *service) dropRecords() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.records)
}
