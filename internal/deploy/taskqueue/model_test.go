package taskqueue

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

const (
	modelAttempts = 3
	modelLease    = 10 * time.Second
	modelMaxTasks = 300
)

// model is the specification of a queue: a plain list of its unfinished and failed tasks.
type model struct {
	tasks     []modelTask
	published int64
	completed int
}

type modelTask struct {
	id        int64
	run       string
	state     TaskState
	attempts  int
	holder    string
	due       time.Time // end of the lease or of the backoff
	abandoned bool
}

func (t *modelTask) fail(now time.Time, abandoned bool) {
	t.abandoned = abandoned
	t.state, t.due = TaskRetrying, now.Add(time.Second<<(t.attempts-1))
	if t.attempts >= modelAttempts {
		t.state = TaskFailed
	}
}

func (m *model) each(match func(modelTask) bool, change func(*modelTask)) {
	for i := range m.tasks {
		if match(m.tasks[i]) {
			change(&m.tasks[i])
		}
	}
}

func (m *model) add(n int, run string) {
	for range n {
		m.tasks = append(m.tasks, modelTask{id: m.published, run: run, state: TaskReady})
		m.published++
	}
}

func isLeased(t modelTask) bool { return t.state == TaskLeased }
func isFailed(t modelTask) bool { return t.state == TaskFailed }

func (t modelTask) available() bool {
	return t.state == TaskReady || t.state == TaskRetrying && !t.due.After(time.Now())
}

// modelRun applies random operations to a queue and to its model.
type modelRun struct {
	*fixture
	rand   *rand.Rand
	model  model
	leases []Task          // all that were ever issued
	active map[string]bool // the current ones
}

// operate performs one random operation, and returns the model that results if it is committed.
func (r *modelRun) operate() (next model, err error) {
	next = r.model
	next.tasks = slices.Clone(next.tasks)
	ctx, m, now := r.t.Context(), r.m(), time.Now()
	holder, run, n := "w"+strconv.Itoa(r.rand.IntN(3)), "run"+strconv.Itoa(r.rand.IntN(3)), 1+r.rand.IntN(40)
	expect := func(err error, rejected bool, reason string) error {
		if errors.Is(err, errInjected) {
			return err
		} else if rejected {
			r.wantReason(err, reason)
			return nil
		}
		return err
	}
	switch op := r.rand.IntN(100); {
	case op < 12:
		var payloads []string
		for i := range int64(n) {
			payloads = append(payloads, strconv.FormatInt(next.published+i, 10))
		}
		full := len(next.tasks)+n > modelMaxTasks
		if !full {
			next.add(n, "")
		}
		_, err = m.Publish(ctx, mail, batchOf(payloads...))
		return next, expect(err, full, ReasonQueueFull)
	case op < 15:
		next.add(n, run)
		return next, m.PublishRange(ctx, mail, Range{Run: run, Count: n})
	case op < 18:
		next.tasks = slices.DeleteFunc(next.tasks, func(t modelTask) bool { return t.run == run })
		return next, m.Withdraw(ctx, mail, run, 0)
	case op < 40:
		var want, got []int64
		limit := n
		next.each(func(t modelTask) bool { return len(want) < limit && t.available() }, func(t *modelTask) {
			if t.abandoned { // it is leased alone
				if limit = 1; len(want) > 0 {
					return
				}
			}
			t.state, t.holder, t.due, want = TaskLeased, holder, now.Add(modelLease), append(want, t.id)
			t.attempts++
		})
		tasks, err := m.Lease(ctx, mail, LeaseRequest{Holder: holder, Max: n})
		for _, t := range tasks {
			got = append(got, t.ID)
		}
		if err == nil && !slices.Equal(got, want) {
			r.t.Fatalf("leased %v, want %v", got, want)
		}
		return next, err
	case op < 85 && len(r.leases) > 0:
		var batch []Settlement
		var stale []bool
		start := max(0, len(r.leases)-1-r.rand.IntN(60))
		holder = r.leases[start].Holder
		for _, l := range r.leases[start:min(start+n, len(r.leases))] {
			if l.Holder != holder {
				continue
			}
			x := Settlement{Lease: l.Lease, Action: []Action{Complete, Complete, Fail, Extend}[r.rand.IntN(4)]}
			batch, stale = append(batch, x), append(stale, !r.active[l.Lease])
			switch i := slices.IndexFunc(next.tasks, func(t modelTask) bool { return t.id == l.ID }); {
			case !r.active[l.Lease]:
			case x.Action == Complete:
				next.tasks, next.completed = slices.Delete(next.tasks, i, i+1), next.completed+1
			case x.Action == Fail:
				next.tasks[i].fail(now, false)
			default:
				next.tasks[i].due = now.Add(modelLease)
			}
		}
		_, rejected, err := m.SettleAndLease(ctx, mail, batch, LeaseRequest{Holder: holder})
		for i := range rejected {
			r.check(expect(rejected[i], stale[i], ReasonLeaseExpired))
		}
		return next, err
	case op < 93:
		refund := r.rand.IntN(2) == 0
		next.each(func(t modelTask) bool { return isLeased(t) && t.holder == holder }, func(t *modelTask) {
			if refund {
				t.state, t.attempts = TaskReady, t.attempts-1
			} else {
				t.fail(now, true)
			}
		})
		return next, m.Release(ctx, mail, holder, refund, "crashed")
	case op < 96:
		next.each(isFailed, func(t *modelTask) { t.state, t.attempts = TaskReady, 0 })
		_, err = m.Requeue(ctx, mail, nil)
	case op < 99:
		next.tasks = slices.DeleteFunc(next.tasks, isFailed)
		_, err = m.PurgeFailed(ctx, mail, nil)
	default:
		next.tasks = nil
		_, err = m.Purge(ctx, mail)
	}
	return next, err
}

func (r *modelRun) step() {
	renew := func() { r.model.each(isLeased, func(t *modelTask) { t.due = time.Now().Add(modelLease) }) }
	switch n := r.rand.IntN(100); {
	case n < 5:
		r.restart()
		renew()
	case n < 25:
		time.Sleep(time.Duration(r.rand.IntN(8000)) * time.Millisecond)
		synctest.Wait()
		r.model.each(func(t modelTask) bool { return isLeased(t) && !t.due.After(time.Now()) }, func(t *modelTask) { t.fail(t.due, true) })
	default:
		inject, committed := n < 45, n%2 == 0
		if inject {
			r.intercept(func(_ context.Context, _ string, apply func() error) error {
				if committed {
					return cmp.Or(apply(), errInjected)
				}
				return errInjected
			})
		}
		next, err := r.operate()
		r.store.hook.Store(nil)
		if err == nil || committed {
			r.model = next
		}
		if errors.Is(err, errInjected) {
			renew()
		} else {
			r.check(err)
		}
	}
}

// compare checks the queue against the model, and records its leases.
func (r *modelRun) compare() {
	tasks, _, err := r.m().Tasks(r.t.Context(), mail, "", 0, 1000)
	r.check(err)
	if len(tasks) != len(r.model.tasks) {
		r.t.Fatalf("the queue has %d tasks, want %d", len(tasks), len(r.model.tasks))
	}
	want, active := Info{Published: r.model.published, Counts: Counts{Completed: r.model.completed}}, map[string]bool{}
	counts := map[TaskState]*int{TaskReady: &want.Ready, TaskLeased: &want.Leased, TaskRetrying: &want.Retrying, TaskFailed: &want.Failed}
	for i, got := range tasks {
		t := r.model.tasks[i]
		if got.ID != t.id || got.Run != t.run || got.State != t.state || got.Attempts != t.attempts || got.Holder != t.holder ||
			t.run == "" && string(got.Data) != strconv.FormatInt(t.id, 10) ||
			isLeased(t) && !got.ExpiresAt.Equal(t.due) || t.state == TaskRetrying && !got.RetryAt.Equal(t.due) {
			r.t.Fatalf("got task %+v, want %+v", got, t)
		}
		*counts[t.state]++
		want.Bytes += int64(len(got.Data))
		if isLeased(t) || t.available() {
			want.Backlog++
		}
		if active[got.Lease] = isLeased(t); isLeased(t) && !r.active[got.Lease] {
			if slices.ContainsFunc(r.leases, func(old Task) bool { return old.Lease == got.Lease }) {
				r.t.Fatalf("lease %s was issued twice", got.Lease)
			}
			r.leases = append(r.leases, got)
		}
	}
	r.active = active
	got := must(r.m().Get(r.t.Context(), mail))
	if got.Counts != want.Counts || got.Published != want.Published || got.Bytes != want.Bytes || got.Backlog != want.Backlog {
		r.t.Fatalf("got %+v, want %+v", got, want)
	}
}

func TestManager_MatchesModelAcrossFaultsAndLeaders(t *testing.T) {
	for seed := range uint64(8) {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			runFixture(t, func(f *fixture) {
				must(f.m().Ensure(f.t.Context(), Spec{Name: mail.Name, MaxAttempts: modelAttempts, LeaseDuration: modelLease, MaxTasks: modelMaxTasks}))
				r := &modelRun{fixture: f, rand: rand.New(rand.NewPCG(seed, 0))}
				for range 400 {
					r.step()
					r.compare()
				}
				f.check(f.m().Delete(f.t.Context(), mail))
				if left := f.records(); len(left) > 0 {
					f.t.Errorf("%s is left over", left[0].Key)
				}
			})
		})
	}
}

func TestManager_ConcurrentClientsLoseNothing(t *testing.T) {
	runFixture(t, func(f *fixture) {
		const publishers, each = 8, 100
		ctx, cancel := context.WithCancel(f.t.Context())
		must(f.m().Ensure(ctx, Spec{Name: mail.Name, MaxAttempts: 1000, LeaseDuration: time.Second}))
		f.intercept(func(_ context.Context, _ string, apply func() error) error {
			time.Sleep(5 * time.Millisecond) // other operations accumulate meanwhile
			switch rand.IntN(10) {
			case 0:
				return errInjected
			case 1:
				return cmp.Or(apply(), errInjected)
			}
			return apply()
		})
		var clients sync.WaitGroup
		var ran, accepted sync.Map
		for p := range publishers {
			clients.Go(func() {
				for i := 0; i < each; time.Sleep(10 * time.Millisecond) {
					b := batchOf(strconv.Itoa(p*each + i))
					b.Key = string(b.Payloads[0])
					if _, err := f.m().Publish(ctx, mail, b); err == nil {
						i++
					}
				}
			})
			clients.Go(func() {
				for holder := fmt.Sprint("w", p); ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
					m := f.m() // it may be deposed before the tasks are complete
					tasks, _ := m.Lease(ctx, mail, LeaseRequest{Holder: holder, Max: 3, Wait: time.Second})
					for _, task := range tasks {
						ran.Store(string(task.Data), true)
						if err := m.Complete(ctx, mail, holder, task.Lease); err == nil {
							if _, twice := accepted.LoadOrStore(string(task.Data), true); twice {
								f.t.Errorf("payload %s has two accepted results", task.Data)
							}
						} else if errors.Is(err, errcode.Forbidden) {
							f.t.Error(err)
						}
					}
				}
			})
		}
		for range 10 {
			time.Sleep(200 * time.Millisecond)
			f.elect()
		}
		for deadline := time.Now().Add(20 * time.Minute); time.Now().Before(deadline); time.Sleep(10 * time.Second) {
			if got, _ := f.m().Get(ctx, mail); got.Completed >= publishers*each {
				break
			}
		}
		cancel()
		clients.Wait()
		if got := must(f.m().Get(f.t.Context(), mail)); got.Counts != (Counts{Completed: publishers * each}) {
			f.t.Errorf("got %+v, want %d completed tasks", got.Counts, publishers*each)
		}
		for i := range publishers * each {
			if _, ok := ran.Load(strconv.Itoa(i)); !ok {
				f.t.Errorf("payload %d never ran", i)
			}
		}
	})
}
