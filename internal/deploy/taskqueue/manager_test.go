package taskqueue

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/tasklimit"
	"github.com/fairlead-platform/fairlead/internal/store"
)

func TestManager_RejectionsChangeNothing(t *testing.T) {
	runFixture(t, func(f *fixture) {
		ctx, m, other := f.t.Context(), f.m(), Ref{Name: "other"}
		publish := func(ref Ref, b Batch) error { _, err := m.Publish(ctx, ref, b); return err }
		lease := func(ref Ref) string { return must(m.Lease(ctx, ref, LeaseRequest{Holder: "w"}))[0].Lease }
		deleted := must(m.Ensure(ctx, Spec{Name: mail.Name})).Ref
		f.check(m.Delete(ctx, mail))
		must(m.Ensure(ctx, Spec{Name: mail.Name, MaxTasks: 3, MaxBytes: 10, Publishers: []string{"shop"}}))
		must(m.Ensure(ctx, Spec{Name: other.Name}))
		f.check(errors.Join(publish(mail, Batch{Payloads: batchOf("1", "2").Payloads, Key: "k"}), publish(other, batchOf("1"))))
		expired := lease(mail)
		time.Sleep(DefaultLeaseDuration + firstBackoff + time.Millisecond)
		current, foreign := lease(mail), lease(other)
		_, requeueErr := m.Requeue(ctx, mail, []int64{0})
		before := f.records()
		for _, c := range []struct {
			err    error
			reason string
		}{
			{publish(Ref{Name: "missing"}, batchOf("1")), ReasonQueueNotFound},
			{publish(deleted, batchOf("1")), ReasonGrantRevoked},
			{publish(Ref{Name: "missing", ID: deleted.ID}, batchOf("1")), ReasonGrantRevoked},
			{publish(mail, batchOf("3", "4")), ReasonQueueFull},
			{publish(mail, batchOf("123456789")), ReasonQueueFull},
			{publish(other, batchOf("1", strconv.Quote(strings.Repeat("x", tasklimit.PayloadBytes)))), tasklimit.ReasonPayloadTooLarge},
			{publish(other, batchOf(slices.Repeat([]string{strconv.Quote(strings.Repeat("x", 250<<10))}, 9)...)), tasklimit.ReasonPayloadTooLarge},
			{publish(other, batchOf("1", "{")), ReasonInvalidPayload},
			{publish(other, batchOf("")), ReasonInvalidPayload},
			{publish(other, batchOf("\"\xff\"")), ReasonInvalidPayload},
			{publish(other, batchOf(strings.Repeat("[", 9999)+strings.Repeat("]", 9999))), ReasonInvalidPayload},
			{publish(mail, Batch{Payloads: batchOf("3").Payloads, Key: "k"}), ReasonKeyReused},
			{publish(mail, Batch{Payloads: batchOf("3").Payloads, Publisher: "web"}), ReasonPublisherDenied},
			{m.Complete(ctx, mail, "w", expired), ReasonLeaseExpired},
			{m.Fail(ctx, mail, "w", expired, ""), ReasonLeaseExpired},
			{m.Complete(ctx, mail, "w", foreign), ReasonForeignLease},
			{m.Complete(ctx, mail, "thief", current), ReasonForeignLease},
			{m.Complete(ctx, mail, "w", "nonsense"), tasklimit.ReasonInvalidLease},
			{m.DeleteIfEmpty(ctx, mail), ReasonQueueNotEmpty},
			{requeueErr, ReasonTaskNotFailed},
		} {
			f.wantReason(c.err, c.reason)
		}
		f.check(m.Delete(ctx, deleted))
		if !reflect.DeepEqual(f.records(), before) {
			f.t.Error("a rejected request changed the store")
		}
	})
}

func TestManager_DeposedLeaderCannotCommit(t *testing.T) {
	runFixture(t, func(f *fixture) {
		ctx, old := f.t.Context(), f.m()
		must(old.Ensure(ctx, Spec{Name: mail.Name}))
		f.elect()
		synctest.Wait()
		if _, err := old.Publish(ctx, mail, batchOf("1")); !errors.Is(err, errcode.Unavailable) {
			f.t.Errorf("got %v, want Unavailable", err)
		}
		must(f.m().Publish(ctx, mail, batchOf("2")))
	})
}

func TestManager_BlockedOrCorruptQueueDelaysNoOther(t *testing.T) {
	runFixture(t, func(f *fixture) {
		ctx, blocked, corrupt := f.t.Context(), Ref{Name: "blocked"}, Ref{Name: "corrupt"}
		for _, q := range []Ref{mail, blocked, corrupt} {
			must(f.m().Ensure(ctx, Spec{Name: q.Name}))
			must(f.m().Publish(ctx, q, batchOf("1")))
		}
		bad := store.Write{Key: store.Key{Kind: kindPage, Name: "corrupt#0"}, Body: []byte(`[{"id": 7, "state": "ready"}]`)}
		must(f.store.Apply(ctx, store.Transaction{ID: "damage", Writes: []store.Write{bad}}))
		f.restart()
		f.intercept(func(ctx context.Context, queue string, apply func() error) error {
			if queue == blocked.Name {
				<-ctx.Done()
			}
			return apply()
		})
		go f.m().Publish(ctx, blocked, batchOf("2"))
		synctest.Wait()
		must(f.m().Publish(ctx, mail, batchOf("2")))
		_, err := f.m().Lease(ctx, corrupt, LeaseRequest{Holder: "w"})
		f.wantReason(err, ReasonQueueCorrupt)
		if _, ok := f.m().Backlog(corrupt.Name); ok {
			f.t.Error("a corrupt queue reports a backlog")
		}
		if alerts := f.m().Alerts(); len(alerts) != 1 || alerts[0].Reason != ReasonQueueCorrupt || len(must(f.m().List(ctx))) != 3 {
			f.t.Errorf("want three queues and one alert, got %v", alerts)
		}
		f.check(f.m().Delete(ctx, corrupt))
		if slices.ContainsFunc(f.records(), func(d store.Document) bool { return strings.HasPrefix(d.Name, corrupt.Name) }) {
			f.t.Error("records of the corrupt queue are left over")
		}
	})
}

func TestLease_LongPoll(t *testing.T) {
	runFixture(t, func(f *fixture) {
		ctx, m := f.t.Context(), f.m()
		must(m.Ensure(ctx, Spec{Name: mail.Name}))
		var allowed atomic.Bool
		// poll starts a long poll, calls event after a second, and checks how the poll ends.
		poll := func(event func(), wantTasks int, wantTime time.Duration) (tasks []Task) {
			f.t.Helper()
			start := time.Now()
			time.AfterFunc(time.Second, event)
			tasks = must(m.Lease(ctx, mail, LeaseRequest{Holder: "w", Wait: 20 * time.Second, Allowed: allowed.Load}))
			if took := time.Since(start); len(tasks) != wantTasks || took < wantTime || took > wantTime+allowedPollInterval {
				f.t.Fatalf("got %d tasks after %s, want %d after %s", len(tasks), took, wantTasks, wantTime)
			}
			return tasks
		}
		publish := func() { must(m.Publish(ctx, mail, batchOf("1"))) }
		allowed.Store(true)
		poll(func() {}, 0, 20*time.Second)
		first := poll(publish, 1, time.Second)[0]
		retried := poll(func() { f.check(m.Fail(ctx, mail, "w", first.Lease, "")) }, 1, time.Second+firstBackoff)[0]
		f.check(m.Complete(ctx, mail, "w", retried.Lease))
		poll(func() { allowed.Store(false); publish() }, 0, 20*time.Second)
		poll(func() { allowed.Store(true) }, 1, time.Second)
		time.AfterFunc(time.Second, func() { f.check(m.Delete(ctx, mail)) })
		_, err := m.Lease(ctx, mail, LeaseRequest{Holder: "w", Wait: time.Hour})
		f.wantReason(err, ReasonQueueNotFound)
	})
}

func TestLease_LongExtensionSurvivesLeaderChange(t *testing.T) {
	runFixture(t, func(f *fixture) {
		ctx := f.t.Context()
		must(f.m().Ensure(ctx, Spec{Name: mail.Name}))
		must(f.m().Publish(ctx, mail, batchOf(`{"a": "<&>"}`)))
		task := must(f.m().Lease(ctx, mail, LeaseRequest{Holder: "w"}))[0]
		f.check(f.m().settleOne(ctx, mail, "w", Settlement{Action: Extend, Lease: task.Lease, Duration: time.Hour}))
		f.restart()
		time.Sleep(59 * time.Minute)
		if tasks, _, err := f.m().Tasks(ctx, mail, TaskLeased, 0, 1); err != nil || len(tasks) != 1 || string(tasks[0].Data) != `{"a":"<&>"}` {
			f.t.Errorf("got %v, %v; want the task, still leased and with its payload", tasks, err)
		}
	})
}

func TestLease_SurvivesHungStore(t *testing.T) {
	runFixture(t, func(f *fixture) {
		ctx := f.t.Context()
		must(f.m().Ensure(ctx, Spec{Name: mail.Name}))
		must(f.m().Publish(ctx, mail, batchOf(`1`)))
		task := must(f.m().Lease(ctx, mail, LeaseRequest{Holder: "w"}))[0]
		f.intercept(func(_ context.Context, _ string, apply func() error) error {
			f.store.hook.Store(nil)
			time.Sleep(time.Hour)
			return apply()
		})
		must(f.m().Publish(ctx, mail, batchOf(`2`)))
		f.check(f.m().settleOne(ctx, mail, "w", Settlement{Action: Extend, Lease: task.Lease, Duration: time.Minute}))
	})
}

func TestRange_IsOneRecordAndStaysVisible(t *testing.T) {
	runFixture(t, func(f *fixture) {
		ctx := f.t.Context()
		q := must(f.m().Ensure(ctx, Spec{Name: "job/resize", Job: "resize"})).Ref
		f.check(f.m().PublishRange(ctx, q, Range{Run: "a", Count: 1, MaxAttempts: 1}))
		f.check(f.m().PublishRange(ctx, q, Range{Run: "b", Count: 1 << 40, MaxAttempts: 1}))
		lease := func(holder string) Task {
			return must(f.m().Lease(ctx, q, LeaseRequest{Holder: holder, Pinned: true}))[0]
		}
		first := lease("w1")
		f.restart()
		time.Sleep(24 * time.Hour)
		if again := lease("w1"); again.Lease != first.Lease || again.Attempts != 1 {
			f.t.Errorf("got %+v, want the same pinned lease", again)
		}
		f.check(f.m().Complete(ctx, q, "w1", first.Lease))
		lease("w2")
		f.check(f.m().Fail(ctx, q, "w1", lease("w1").Lease, "broken"))
		f.restart()
		if p := must(f.m().Scan(ctx, q, "a", 0, 5)); !p.Found || p.Counts != (Counts{Completed: 1}) || must(f.m().Scan(ctx, q, "a", 1, 5)).Found {
			f.t.Errorf("run a: got %+v", p)
		}
		p := must(f.m().Scan(ctx, q, "b", 1, 5))
		if p.Counts != (Counts{Ready: 1<<40 - 2, Leased: 1, Failed: 1}) || len(p.Tasks) != 2 || p.Tasks[0].Index != 1 || p.Tasks[0].LastError != "broken" {
			f.t.Errorf("run b: got %+v", p)
		}
		if n := len(f.records()); n != 4 {
			f.t.Errorf("got %d records, want a head, two segments and a page", n)
		}
	})
}

func TestManager_GroupsCommitsAndDropsFinishedPayloads(t *testing.T) {
	runFixture(t, func(f *fixture) {
		ctx, m := f.t.Context(), f.m()
		must(m.Ensure(ctx, Spec{Name: mail.Name, MaxAttempts: 1}))
		must(m.Publish(ctx, mail, batchOf(append(slices.Repeat([]string{`"done"`}, 99), `"poison"`)...)))
		tasks := must(m.Lease(ctx, mail, LeaseRequest{Holder: "w", Max: 100}))
		var commits atomic.Int32
		f.intercept(func(_ context.Context, _ string, apply func() error) error {
			commits.Add(1)
			time.Sleep(time.Millisecond)
			return apply()
		})
		var workers sync.WaitGroup
		for _, task := range tasks[:99] {
			workers.Go(func() { f.check(m.Complete(ctx, mail, "w", task.Lease)) })
		}
		if workers.Wait(); commits.Load() > 2 {
			f.t.Errorf("99 concurrent results took %d commits", commits.Load())
		}
		f.check(m.Fail(ctx, mail, "w", tasks[99].Lease, "broken"))
		if slices.ContainsFunc(f.records(), func(d store.Document) bool { return strings.Contains(string(d.Body), "done") }) {
			f.t.Error("a failed task keeps the payloads of completed tasks in the store")
		}
		if alerts := m.Alerts(); len(alerts) != 1 || alerts[0].Reason != condition.TasksExhausted.Reason {
			f.t.Errorf("got alerts %v", alerts)
		}
	})
}

func TestPublish_KeyExpires(t *testing.T) {
	runFixture(t, func(f *fixture) {
		ctx := f.t.Context()
		must(f.m().Ensure(ctx, Spec{Name: mail.Name}))
		publish := func(publisher, key string) Receipt {
			return must(f.m().Publish(ctx, mail, Batch{Payloads: batchOf("1").Payloads, Publisher: publisher, Key: key}))
		}
		publish("shop", "k")
		f.restart()
		if r := publish("shop", "k"); !r.Duplicate || r.First != 0 || publish("web", "k").Duplicate {
			f.t.Errorf("got %+v; a key must identify one publisher's batch", r)
		}
		time.Sleep(keyRetention + time.Second)
		if publish("shop", "k").Duplicate {
			f.t.Error("the key did not expire")
		}
	})
}

func TestLease_TaskThatCrashesWorkersDoesNotFailItsBatch(t *testing.T) {
	runFixture(t, func(f *fixture) {
		ctx, m := f.t.Context(), f.m()
		must(m.Ensure(ctx, Spec{Name: mail.Name, MaxAttempts: 2}))
		must(m.Publish(ctx, mail, batchOf("1", "2", "3", "4", "5")))
		for {
			tasks := must(m.Lease(ctx, mail, LeaseRequest{Holder: "w", Max: 10, Wait: 10 * time.Second}))
			if len(tasks) == 0 {
				break
			}
			if slices.ContainsFunc(tasks, func(t Task) bool { return string(t.Data) == "3" }) {
				f.check(m.Release(ctx, mail, "w", false, "crashed"))
				continue
			}
			for _, t := range tasks {
				f.check(m.Complete(ctx, mail, "w", t.Lease))
			}
		}
		if got := must(m.Get(ctx, mail)).Counts; got != (Counts{Completed: 4, Failed: 1}) {
			f.t.Errorf("counts = %+v, want only one task to fail", got)
		}
	})
}

func TestManager_LeavesARetryToOtherHosts(t *testing.T) {
	runFixture(t, func(f *fixture) {
		ctx, m := f.t.Context(), f.m()
		must(m.Ensure(ctx, Spec{Name: mail.Name}))
		must(m.Publish(ctx, mail, batchOf("1")))
		for _, step := range []struct {
			host        string
			alone, late bool
		}{{host: "a"}, {host: "b"}, {host: "b", late: true}, {host: "b", alone: true}} {
			start := time.Now()
			req := LeaseRequest{Holder: "w", Host: step.host, Wait: tasklimit.MaxWait, HasOtherHosts: func() bool { return !step.alone }}
			task := must(m.Lease(ctx, mail, req))[0]
			if waited := time.Since(start); waited > RetryElsewhereFor != step.late {
				f.t.Errorf("%+v: the worker waited %s", step, waited)
			}
			f.check(m.Fail(ctx, mail, "w", task.Lease, "failed"))
		}
	})
}
