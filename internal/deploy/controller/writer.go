package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// writer commits to the store, then waits for the cache to catch up so that reads see the commit.
type writer struct {
	leadership *leader.Term
	cache      *storeCache
	ids        *idGenerator
}

// apply applies items in one transaction and returns its sequence number. Each item is a
// store.Write, []store.Write or store.Check. On a conflict, commit waits for the
// cache to catch up and returns saga.ErrStale.
func (w *writer) apply(ctx context.Context, items ...any) (uint64, error) {
	// Recovery may need any operation, so all may use the space that the store reserves for a full disk.
	// They need little, because each service's history is trimmed.
	tx := store.Transaction{Essential: true}
	for _, x := range items {
		switch x := x.(type) {
		case store.Write:
			tx.Writes = append(tx.Writes, x)
		case []store.Write:
			tx.Writes = append(tx.Writes, x...)
		case store.Check:
			tx.Checks = append(tx.Checks, x)
		default:
			panic(fmt.Sprintf("controller: cannot stage a %T", x))
		}
	}
	sequence, err := w.leadership.Apply(ctx, tx)
	if conflict := store.AsConflict(err); conflict != nil {
		return 0, cmp.Or(w.leadership.WaitIndexed(ctx, conflict.Current.Version), fmt.Errorf("%w: %w", saga.ErrStale, err))
	}
	if err != nil {
		return 0, err
	}
	return sequence, w.leadership.WaitIndexed(ctx, sequence)
}

// eventWrite builds a store write that adds an event about saga r to the service's history.
func (w *writer) eventWrite(serviceName string, r saga.Record, kind string, message alert.Alert) store.Write {
	return put(alert.KindEvent, serviceName+"."+w.ids.next(), 0, alert.Event{
		Service: serviceName, At: time.Now(), Generation: r.Generation,
		Revision: r.Subject, Attempt: r.Attempt, Kind: kind,
	}.WithAlert(message))
}

// serviceEventWrite builds a store write that adds an event to the service's history.
func (w *writer) serviceEventWrite(serviceName, kind string, message alert.Alert) store.Write {
	return w.eventWrite(serviceName, saga.Record{Generation: w.cache.snapshot(serviceName).Desired.Value.Generation}, kind, message)
}

// put returns a write that stores v as JSON if the record is still at expectedVersion. Zero requires
// that the record does not exist.
func put[T any](k kind.Of[T], name string, expectedVersion uint64, v T) store.Write {
	w := records.Replacement(k, name, v)
	w.Unconditional, w.Expect = false, expectedVersion
	return w
}

// deleteDoc returns a write that deletes the record if it is still at expectedVersion.
func deleteDoc(k kind.Any, name string, expectedVersion uint64) store.Write {
	return store.Write{Key: records.Key(k, name), Expect: expectedVersion, Delete: true}
}

// putRevision returns a write that stores the revision if its record is still at d.Version.
func putRevision(d service.Doc[service.Revision]) store.Write {
	return put(service.KindRevision, d.Value.Name, d.Version, d.Value)
}

// putCatalog returns a write that stores the catalog if its record is still at d.Version.
func putCatalog(d service.Doc[service.Catalog]) store.Write {
	return put(service.KindCatalog, d.Value.Service, d.Version, d.Value)
}

// requireUnchanged returns a precondition that d is unchanged in the store.
func requireUnchanged[T any](k kind.Of[T], name string, d service.Doc[T]) store.Check {
	return store.Check{Key: records.Key(k, name), Version: d.Version}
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

// commit is like apply for callers that need no sequence number. It does nothing without items.
func (w *writer) commit(ctx context.Context, items ...any) (err error) {
	if len(items) > 0 {
		_, err = w.apply(ctx, items...)
	}
	return err
}

// retryStale repeats attempt, which must read the records again, until it meets no conflicting write.
func retryStale(attempt func() error) error {
	for {
		if err := attempt(); !errors.Is(err, saga.ErrStale) {
			return err
		}
	}
}
