package controller_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// fullStore simulates a full disk: it accepts only deletes and essential writes.
type fullStore struct {
	store.Store
	full *atomic.Bool
}

func (f fullStore) Apply(ctx context.Context, a store.Transaction) (store.Result, error) {
	if f.full.Load() && !a.Essential && !a.OnlyDeletes() {
		return store.Result{}, store.ErrFull
	}
	return f.Store.Apply(ctx, a)
}

func TestDelete_SucceedsOnFullDisk(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		var full atomic.Bool
		r.start(options{wrap: func(s store.Store) store.Store { return fullStore{s, &full} }})
		r.deploy("hello", "one")
		r.deploy("other", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.awaitServing(10*time.Second, "other", "other-00001")
		full.Store(true)
		r.deploy("hello", "two")
		r.write("other", func(d *service.Desired) { d.Deleted = true })
		r.within(60*time.Second, "the deletion is done", func() bool {
			_, err := r.disk.Open().Get(t.Context(), store.Key{Kind: service.KindDesired.Name, Name: "other"})
			return errors.Is(err, store.ErrNotFound)
		})
		if n := len(r.live("other-00001")); n != 0 {
			t.Errorf("live instances of the deleted service = %d, want 0", n)
		}
		if problem := r.inconsistency("hello"); problem != "" {
			t.Errorf("the serving service is inconsistent: %s", problem)
		}
		full.Store(false)
		r.awaitServing(60*time.Second, "hello", "hello-00002")
		if s := r.deploySaga("hello"); s.State != saga.Done {
			t.Errorf("saga state = %s, want done", s.State)
		}
	})
}

func TestScale_LeavesAHostThatCannotSaveAssignments(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.hosts.SetBehaviour(func(host string, _ workload.Assignment) hosttest.Behaviour {
			if host == "b" {
				return hosttest.Behaviour{RejectReason: "read-only file system", RejectCode: errcode.Exhausted}
			}
			return hosttest.Behaviour{}
		})
		r.scaleTo("hello", 4)
		r.within(2*time.Minute, "scaling is done", func() bool { return len(r.live("hello-00001")) == 4 && r.catalog("hello").Instances == 4 })
	})
}
