package downstream

import (
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/view"
)

// Entry is one subscription of a [Cache]: its view, the values computed from it, and its delayed
// acknowledgements. It is safe for concurrent use.
type Entry[K comparable, V Answer] struct {
	name    string
	created time.Time
	loaded  chan struct{} // closed when state leaves Loading
	changed notify.Broadcast

	mu        sync.Mutex
	state     State
	view      *view.Service // the latest view; served only while state is Ready
	directory *Directory    // only in the entry of the directory
	derived   map[K]V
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

// Loaded returns a channel that is closed once the state is not Loading.
func (e *Entry[K, V]) Loaded() <-chan struct{} { return e.loaded }

// Changed returns a channel that is closed when the view or state next changes.
func (e *Entry[K, V]) Changed() <-chan struct{} { return e.changed.Wait() }

// Current returns the service's state, and its view if that is Ready. It counts as a query.
func (e *Entry[K, V]) Current(now time.Time) (*view.Service, State) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.lastQuery = now; e.state != Ready {
		return nil, e.state
	}
	return e.view, e.state
}

// Answer is the data that a [Cache] computes from a view to respond to one kind of query, such as a set of
// DNS records.
type Answer interface {
	// NamesInstances reports whether clients may call an instance because of the answer.
	NamesInstances() bool
}

// Derive returns the value for an answer that is about to be sent, and that clients may use until expires.
// Call it only after Current has returned a view. build runs once for each key and view, unless it returns
// false, which it should for keys of which clients can send any number.
//
// Derive selects the view and records the answer in one step, so that the acknowledgement of the next view
// accounts for it.
func (e *Entry[K, V]) Derive(key K, expires time.Time, build func(*view.Service) (_ V, keep bool)) V {
	e.mu.Lock()
	defer e.mu.Unlock()
	value, found := e.derived[key]
	if !found {
		if value, found = build(e.view); found {
			e.derived[key] = value
		}
	}
	if value.NamesInstances() && expires.After(e.answersExpire) {
		e.answersExpire = expires
	}
	return value
}

// update applies a result of [Client.Lookup] for the clients with an identity, and schedules the view's
// acknowledgement. It reports whether anything changed.
func (e *Entry[K, V]) update(v *view.Service, state State, id Identity, ackDelay time.Duration) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if state == Loading || state == e.state && v == nil {
		return false
	}
	defer e.changed.Notify()
	if e.state == Loading {
		close(e.loaded)
	}
	if e.state = state; v == nil {
		return true
	}
	ack := pendingAck{version: v.Version}
	if e.view != nil && !e.answersExpire.IsZero() && mayStopInstance(e.view, v) {
		if ack.due = time.Now().Add(ackDelay); e.answersExpire.After(ack.due) {
			ack.due = e.answersExpire
		}
	}
	// An acknowledgement covers all earlier versions, so it cannot overtake a delayed one.
	if n := len(e.acks); n > 0 && !ack.due.After(e.acks[n-1].due) {
		e.acks[n-1].version = v.Version
	} else {
		e.acks = append(e.acks, ack)
	}
	if e.view = v; e.name == view.DirectoryName {
		e.directory = newDirectory(v, id)
	}
	clear(e.derived)
	return true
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
func (e *Entry[K, V]) sendAcks(client *Client, now time.Time) (next time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for ; len(e.acks) > 0; e.acks = e.acks[1:] {
		if e.acks[0].due.After(now) {
			return e.acks[0].due
		}
		problem := ""
		if e.view.Rules != "" {
			problem = "its " + client.library + " clients apply no HTTPRoute or GRPCRoute, and send all requests to the service's own instances"
		}
		client.Ack(e.name, e.acks[0].version, problem)
	}
	return time.Time{}
}

// usage describes how much a subscription is needed.
type usage struct {
	state State
	idle  time.Duration // since the last query
	named bool          // an unexpired answer names an instance
}

func (e *Entry[K, V]) usage(now time.Time) usage {
	e.mu.Lock()
	defer e.mu.Unlock()
	return usage{state: e.state, idle: now.Sub(e.lastQuery), named: e.answersExpire.After(now)}
}

// dropDerived frees the computed values.
func (e *Entry[K, V]) dropDerived() {
	e.mu.Lock()
	defer e.mu.Unlock()
	clear(e.derived)
}

// Directory lists the services that the clients of one [Cache] may call. It is immutable.
type Directory struct {
	Services []view.DirectoryEntry // sorted by name
	Aliases  map[string]string     // the name of each alias's service
}

func newDirectory(v *view.Service, id Identity) *Directory {
	d := &Directory{Aliases: map[string]string{}}
	for _, s := range v.Directory {
		if id.mayCall(&view.Service{Name: s.Name, Attributes: view.Attributes{Callers: s.Callers}}) {
			d.Services = append(d.Services, s)
			for _, alias := range s.Aliases {
				d.Aliases[alias] = s.Name
			}
		}
	}
	return d
}

// Lists reports whether the directory has a service. d may be nil.
func (d *Directory) Lists(name string) (found bool) {
	if d != nil {
		_, found = slices.BinarySearchFunc(d.Services, name, func(s view.DirectoryEntry, name string) int { return strings.Compare(s.Name, name) })
	}
	return found
}

// Directory returns the state of the entry for [view.DirectoryName], and its contents if that is Ready.
func (e *Entry[K, V]) Directory() (*Directory, State) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.state != Ready {
		return nil, e.state
	}
	return e.directory, e.state
}
