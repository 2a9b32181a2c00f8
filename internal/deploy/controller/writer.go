package controller

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/event"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// writer commits to the store, then waits for the in-memory mirror so that reads see the commit.
type writer struct {
	leadership *leader.Term
	mirror     *mirror
	ids        *idGenerator
}

// apply commits the staged writes and checks atomically and returns the commit's sequence. After
// a conflict it waits until the mirror has the conflicting document and returns saga.ErrStale.
func (w *writer) apply(ctx context.Context, staged ...any) (uint64, error) {
	var a store.Apply
	for _, x := range staged {
		switch x := x.(type) {
		case store.Write:
			a.Writes = append(a.Writes, x)
		case []store.Write:
			a.Writes = append(a.Writes, x...)
		case store.Check:
			a.Checks = append(a.Checks, x)
		case essential:
			a.Essential = true
		default:
			panic(fmt.Sprintf("controller: cannot stage a %T", x))
		}
	}
	sequence, err := w.leadership.Apply(ctx, a)
	if conflict := store.AsConflict(err); conflict != nil {
		return 0, cmp.Or(w.leadership.Wait(ctx, conflict.Current.Version), fmt.Errorf("%w: %w", saga.ErrStale, err))
	}
	if err != nil {
		return 0, err
	}
	return sequence, w.leadership.Wait(ctx, sequence)
}

// eventWrite returns a write that adds an event of saga r to the named service's history.
func (w *writer) eventWrite(name string, r saga.Record, kind string, a alert.Alert) store.Write {
	return put(key(event.KindEvent, name+"."+w.ids.next()), 0, event.Event{
		Service: name, At: time.Now(), Generation: r.Generation,
		Revision: r.Subject, Attempt: r.Attempt, Kind: kind,
	}.With(a))
}

// serviceEventWrite builds the write that records a in the service's history, outside any saga.
func (w *writer) serviceEventWrite(name, kind string, a alert.Alert) store.Write {
	return w.eventWrite(name, saga.Record{Generation: w.mirror.snapshot(name).Desired.Value.Generation}, kind, a)
}

// essential marks a commit that is needed for recovery and may use the store's reserved disk space.
type essential struct{}

// put returns a write that stores v as JSON if the record is still at version. Version zero requires
// that the record does not exist.
func put(key store.Key, version uint64, v any) store.Write {
	b, err := json.Marshal(v)
	if err != nil { // all record types are encodable
		panic("controller: cannot encode " + key.String() + ": " + err.Error())
	}
	return store.Write{Key: key, Expect: version, Body: b}
}

// drop returns a write that deletes the record if it is still at version.
func drop(key store.Key, version uint64) store.Write {
	return store.Write{Key: key, Expect: version, Delete: true}
}

func key(kind, name string) store.Key { return store.Key{Kind: kind, Name: name} }

// putRevision returns a write that stores the revision if its record is still at d.Version.
func putRevision(d service.Doc[service.Revision]) store.Write {
	return put(key(service.KindRevision, d.Value.Name), d.Version, d.Value)
}

// putCatalog returns a write that stores a service's applied state if it is still at d.Version.
func putCatalog(d service.Doc[service.Catalog]) store.Write {
	return put(key(service.KindCatalog, d.Value.Service), d.Version, d.Value)
}

// checkDoc returns a precondition that d is unchanged in the store.
func checkDoc[T any](kind, name string, d service.Doc[T]) store.Check {
	return store.Check{Key: key(kind, name), Version: d.Version}
}

// idGenerator creates ULIDs that sort in the order of their creation.
type idGenerator struct {
	mu                  sync.Mutex
	rand, monotonicRand io.Reader
}

func (g *idGenerator) next() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	id, err := ulid.New(ulid.Timestamp(time.Now()), g.monotonicRand)
	if errors.Is(err, ulid.ErrMonotonicOverflow) {
		g.monotonicRand = ulid.Monotonic(g.rand, 0)
		id, err = ulid.New(ulid.Timestamp(time.Now()), g.monotonicRand)
	}
	if err != nil { // unique IDs are impossible without randomness
		panic("controller: cannot generate an ID: " + err.Error())
	}
	return id.String()
}
