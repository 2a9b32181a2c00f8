package taskqueue

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

func TestHandler_ChangesAQueueOnlyAfterTheCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := tabletest.Open(t, memory.Open(memory.Options{}))
		elector := leader.New(leader.Config{Store: db, Tables: db, ExclusiveStore: true})
		m := New(elector, Config{Store: db})
		h := &Handler{Queues: m, DB: db, IfUnused: func(_ context.Context, _ string, remove func() error) error { return remove() }}
		var running sync.WaitGroup
		running.Go(func() { elector.Run(t.Context(), m, h) })
		t.Cleanup(running.Wait)
		expect := func(want string) {
			t.Helper()
			time.Sleep(time.Minute)
			names, err := h.Names(t.Context())
			pending, _, _ := db.List(t.Context(), store.Query{Kind: kindChange.Name})
			if got := strings.Join(names, " "); err != nil || got != want || len(pending) > 0 {
				t.Errorf("queues = %q with %d pending changes, %v; want %q", got, len(pending), err, want)
			}
		}
		expect("")

		ctx, _ := db.Begin(t.Context())
		if err := h.Apply(ctx, &resource.Change[*pb.QueueSettings]{Name: "uncommitted", New: &pb.QueueSettings{}}); err != nil {
			t.Fatal(err)
		}
		expect("")

		// These are what a leader leaves if it stops just after a commit.
		for _, step := range []struct {
			change
			want string
		}{{change{Spec: &Spec{Name: "mail"}}, "mail"}, {change{}, ""}} {
			var tx records.Tx
			records.Overwrite(&tx, kindChange, "mail", step.change)
			if err := tx.Commit(t.Context(), db); err != nil {
				t.Fatal(err)
			}
			if names, err := h.Names(t.Context()); err != nil || step.Spec != nil && !slices.Contains(names, "mail") {
				t.Errorf("while the change is pending, queues = %v, %v", names, err)
			}
			expect(step.want)
		}
	})
}
