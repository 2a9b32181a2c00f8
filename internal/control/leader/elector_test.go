package leader

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/store/memory"
)

func start(ctx context.Context, cfg Config, tasks ...Task) *Elector {
	e := New(cfg)
	go e.Run(ctx, tasks...)
	synctest.Wait()
	return e
}

func TestElector_ReleasesLeaseAfterAllTasksReturn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := Config{Store: memory.Open(memory.Options{})}
		ctx, stop := context.WithCancel(t.Context())
		finish := make(chan struct{})
		first := start(ctx, cfg,
			Task{Run: func(context.Context, *Term) {}},
			Task{Run: func(context.Context, *Term) { <-finish }})
		second := start(t.Context(), cfg)
		time.Sleep(time.Minute + pollInterval/2)
		if !first.Leading() {
			t.Error("the leader lost a lease that it was renewing")
		}
		stop()
		time.Sleep(pollInterval)
		if second.Leading() {
			t.Error("the lease was released while a task was running")
		}
		close(finish)
		time.Sleep(pollInterval)
		if got := second.Epoch().Number; got != 2 {
			t.Errorf("successor's epoch = %d, want 2", got)
		}
	})
}

func TestTerm_FencedBySuccessorButNotByRaisedEpoch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cfg := t.Context(), Config{Store: memory.Open(memory.Options{}), ExclusiveStore: true}
		term := start(ctx, cfg).Term()
		if err := errors.Join(term.RaiseEpoch(ctx, 7), term.Commit(ctx, nil)); err != nil {
			t.Fatal(err)
		}
		if got := start(ctx, cfg).Epoch().Number; got != 9 {
			t.Errorf("successor's epoch = %d, want 9", got)
		}
		for _, err := range []error{term.Commit(ctx, nil), term.RaiseEpoch(ctx, 20)} {
			if !errors.Is(err, ErrDeposed) {
				t.Errorf("write by the old leader = %v, want ErrDeposed", err)
			}
		}
		<-term.Done()
	})
}
