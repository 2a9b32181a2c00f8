package taskqueue

import (
	"crypto/rand"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/store"
)

func TestSuspender_HoldsUnfinishedTasksUntilRequeued(t *testing.T) {
	runFixture(t, func(f *fixture) {
		ctx, runs := f.t.Context(), Ref{Name: "j/shared"}
		lease := func(q Ref, n int) []Task { return must(f.m().Lease(ctx, q, LeaseRequest{Holder: "w", Max: n})) }
		must(f.m().Ensure(ctx, Spec{Name: mail.Name}))
		must(f.m().Publish(ctx, mail, batchOf(`"done"`, `"retrying"`, `"leased"`, `"fresh"`)))
		must(f.m().Publish(ctx, mail, batchOf(slices.Repeat([]string{"0"}, 2*pageSize)...)))
		tasks := lease(mail, 3)
		f.check(f.m().Complete(ctx, mail, "w", tasks[0].Lease))
		f.check(f.m().Fail(ctx, mail, "w", tasks[1].Lease, "error"))
		must(f.m().Ensure(ctx, Spec{Name: runs.Name, Job: "j"}))
		f.check(f.m().PublishRange(ctx, runs, Range{Run: "r", Count: 1}))
		f.stop()
		synctest.Wait()

		var x Suspender
		for _, d := range slices.Backward(f.records()) {
			x.Add(d)
		}
		changed, counts, err := x.Suspend()
		const unfinished = 3 + 2*pageSize
		if err != nil || len(counts) != 1 || counts[mail.Name] != unfinished {
			f.t.Fatalf("suspended %v, %v; want %d tasks of one queue", counts, err, unfinished)
		}
		txn := store.Transaction{ID: rand.Text()}
		for _, d := range changed {
			txn.Writes = append(txn.Writes, store.Write{Key: d.Key, Unconditional: true, Body: d.Body})
		}
		must(f.store.Apply(ctx, txn))
		f.restart()

		time.Sleep(time.Hour)
		must(f.m().Publish(ctx, mail, batchOf(`"new"`)))
		if got := lease(mail, 10); len(got) != 1 || string(got[0].Data) != `"new"` || len(lease(runs, 1)) != 1 {
			f.t.Errorf("leased %v, want only the new task, and that of the job", got)
		}
		if alerts := f.m().Alerts(); len(alerts) != 1 || alerts[0].Reason != condition.TasksSuspended.Reason {
			f.t.Errorf("alerts = %v, want only %s", alerts, condition.TasksSuspended.Reason)
		}
		if n := must(f.m().Requeue(ctx, mail, nil)); n != unfinished || len(f.m().Alerts()) != 0 {
			f.t.Errorf("requeued %d tasks, want %d; alerts = %v", n, unfinished, f.m().Alerts())
		}
		if got := lease(mail, 3); len(got) != 3 || string(got[0].Data) != `"retrying"` || string(got[2].Data) != `"fresh"` {
			f.t.Errorf("leased %v, want the first three unfinished tasks", got)
		}
	})
}

func TestRestore_LimitsRetryDelayFromWrongClock(t *testing.T) {
	runFixture(t, func(f *fixture) {
		ctx := f.t.Context()
		must(f.m().Ensure(ctx, Spec{Name: mail.Name}))
		must(f.m().Publish(ctx, mail, batchOf("1")))
		f.check(f.m().Fail(ctx, mail, "w", must(f.m().Lease(ctx, mail, LeaseRequest{Holder: "w"}))[0].Lease, "error"))
		var docs []store.Document
		for _, kind := range suspenderKinds {
			more, _, err := f.store.List(ctx, store.Query{Kind: kind})
			f.check(err)
			docs = append(docs, more...)
		}
		corrected := time.Now().Add(-11 * 24 * time.Hour)
		s := restore(mail.Name, docs, corrected)
		if s.advance(corrected.Add(firstBackoff)); s.available() != 1 {
			f.t.Errorf("the task is not due after its backoff: %+v", s.info())
		}
	})
}
