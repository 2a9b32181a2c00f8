package ownership

import (
	"context"
	"errors"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

var leased = Record{Service: "web", Source: Lease}

// fixture runs one-shot hooks to interleave a second operation with the first.
type fixture struct {
	store.Store
	t       *testing.T
	tracker *Tracker
	hooks   map[string]func()
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{Store: memory.Open(memory.Options{}), t: t, hooks: map[string]func(){}}
	f.tracker = NewTracker(f, f.commit)
	t.Cleanup(func() { f.must(f.Close()) })
	return f
}

func (f *fixture) runHook(name string) {
	if hook := f.hooks[name]; hook != nil {
		delete(f.hooks, name)
		hook()
	}
}

func (f *fixture) Get(ctx context.Context, k store.Key) (store.Document, error) {
	f.runHook("get")
	return f.Store.Get(ctx, k)
}

func (f *fixture) commit(ctx context.Context, writes []store.Write) error {
	f.runHook("commit")
	var tx records.Tx
	tx.Add(writes...)
	return tx.Commit(ctx, f)
}

func instance(id string) store.Key { return store.Key{Kind: "instance", Name: id} }

func (f *fixture) create(id string) error {
	return f.tracker.Create(f.t.Context(), leased, store.Write{Key: instance(id), Body: []byte("{}")})
}

func (f *fixture) remove(id string) {
	f.must(f.tracker.Commit(f.t.Context(), []store.Write{{Key: instance(id), Unconditional: true, Delete: true}}))
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) wantOwner(want string) {
	f.t.Helper()
	if got, err := Owner(f.t.Context(), f, "web"); got != want || err != nil {
		f.t.Fatalf("owner = %q, %v; want %q", got, err, want)
	}
}

func TestTracker_ReleasesWithLastRecordAfterRestart(t *testing.T) {
	f := newFixture(t)
	f.must(errors.Join(f.create("a"), f.create("b")))
	f.tracker = NewTracker(f, f.commit)
	f.tracker.Track(leased, instance("a"))
	f.tracker.Track(leased, instance("b"))
	f.remove("a")
	f.wantOwner(Lease)
	f.remove("b")
	f.wantOwner("")
}

func TestTracker_CreateDuringReleaseKeepsName(t *testing.T) {
	for _, at := range []string{"get", "commit"} {
		t.Run(at, func(t *testing.T) {
			f := newFixture(t)
			f.must(f.create("a"))
			f.hooks[at] = func() { f.must(f.create("b")) }
			f.remove("a")
			f.wantOwner(Lease)
			f.remove("b")
			f.wantOwner("")
		})
	}
}

func TestTracker_ConcurrentFirstCreatesSucceed(t *testing.T) {
	f := newFixture(t)
	f.hooks["commit"] = func() { f.must(f.create("b")) }
	f.must(f.create("a"))
	f.wantOwner(Lease)
}

func TestClaim_LoserWritesAndReleasesNothing(t *testing.T) {
	f := newFixture(t)
	var claim records.Tx
	f.must(Claim(t.Context(), f, &claim, "web", Host))
	f.hooks["commit"] = func() { f.must(f.commit(t.Context(), claim.Writes)) }
	if err := f.create("a"); !errors.Is(err, ErrTaken) {
		t.Fatalf("Create = %v, want ErrTaken", err)
	}
	if _, err := f.Get(t.Context(), instance("a")); !errors.Is(err, store.ErrNotFound) {
		t.Errorf("Get = %v, want ErrNotFound", err)
	}
	f.remove("a")
	f.wantOwner(Host)
	f.must(f.commit(t.Context(), []store.Write{Release("web")}))
	f.must(f.create("b"))
	f.wantOwner(Lease)
}
