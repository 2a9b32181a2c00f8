package ownership

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Tracker claims a service name when the service's first instance record is stored, and releases the
// name when the last is deleted. Create and delete instance records only through the Tracker, and
// never reuse their keys. It is safe for concurrent use, but deletions must not overlap.
type Tracker struct {
	store  store.Store
	commit func(context.Context, []store.Write) error

	mu      sync.Mutex
	owners  map[store.Key]Record // service and source of each instance record that may exist
	counts  map[Record]int       // number of instance records per service and source
	claimed map[Record]bool      // name claims that are stored and not being released
}

// NewTracker returns a Tracker of service name ownership. It reads from st and writes with commit.
func NewTracker(st store.Store, commit func(context.Context, []store.Write) error) *Tracker {
	return &Tracker{
		store: st, commit: commit,
		owners: map[store.Key]Record{}, counts: map[Record]int{}, claimed: map[Record]bool{},
	}
}

// Track notes that key holds an instance record of owner.Service. The service's name stays reserved
// for owner.Source while that record exists.
func (t *Tracker) Track(owner Record, key store.Key) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, ok := t.owners[key]; !ok {
		t.owners[key] = owner
		t.counts[owner]++
	}
}

// Create commits the instance record w, and claims the service name for owner if necessary. After an
// error the record may exist, so the caller must delete it through Commit.
func (t *Tracker) Create(ctx context.Context, owner Record, w store.Write) error {
	t.Track(owner, w.Key) // from here on, no release starts
	for {
		t.mu.Lock()
		claimed := t.claimed[owner]
		t.mu.Unlock()
		if claimed {
			return t.commit(ctx, []store.Write{w})
		}
		var claim records.Tx
		err := Claim(ctx, t.store, &claim, owner.Service, owner.Source)
		if err != nil {
			return err
		}
		if err = t.commit(ctx, append(claim.Writes, w)); err == nil {
			t.mu.Lock()
			t.claimed[owner] = true
			t.mu.Unlock()
		}
		if !isOwnershipConflict(err) {
			return err
		}
	}
}

// Commit applies writes to the store, and frees the names of services left with no instances.
func (t *Tracker) Commit(ctx context.Context, writes []store.Write) error {
	all := slices.Clip(writes)
	for owner := range t.unclaimEmptiedServices(writes) {
		stored, version, _, err := records.Get(ctx, t.store, Kind, owner.Service)
		if err != nil && !errors.Is(err, errcode.NeedsOperator) {
			return err
		}
		// Check again, because the version may be that of a concurrent Create. A later Create
		// rewrites the record, so either it or this release conflicts.
		if stored == owner && t.unclaimEmptiedServices(writes)[owner] {
			all = append(all, store.Write{Key: records.Key(Kind, owner.Service), Expect: version, Delete: true})
		}
	}
	if err := t.commit(ctx, all); isOwnershipConflict(err) {
		return t.Commit(ctx, writes)
	} else if err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, w := range writes {
		if owner, ok := t.owners[w.Key]; ok && w.Delete {
			delete(t.owners, w.Key)
			if t.counts[owner]--; t.counts[owner] == 0 {
				delete(t.counts, owner)
			}
		}
	}
	return nil
}

// unclaimEmptiedServices returns the services that would have no instance records after writes. It
// drops their name reservations from the in-memory cache, but not from the store.
func (t *Tracker) unclaimEmptiedServices(writes []store.Write) map[Record]bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	deleted, vacated := map[Record]int{}, map[Record]bool{}
	for _, w := range writes {
		if owner, ok := t.owners[w.Key]; ok && w.Delete {
			if deleted[owner]++; deleted[owner] == t.counts[owner] {
				vacated[owner] = true
				delete(t.claimed, owner)
			}
		}
	}
	return vacated
}

func isOwnershipConflict(err error) bool {
	conflict := store.AsConflict(err)
	return conflict != nil && (conflict.Key.Kind == Kind.Name || conflict.Key.Kind == policy.KindExposure.Name)
}
