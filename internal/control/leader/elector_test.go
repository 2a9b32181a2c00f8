package leader

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

func start(ctx context.Context, cfg Config, components ...Component) *Elector {
	e := New(cfg)
	go e.Run(ctx, components...)
	synctest.Wait()
	return e
}

func TestElector_ReleasesLeaseAfterAllTasksReturn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := Config{Store: memory.Open(memory.Options{})}
		ctx, stop := context.WithCancel(t.Context())
		finish := make(chan struct{})
		first := start(ctx, cfg,
			Func(func(context.Context, *Term) {}),
			Func(func(context.Context, *Term) { <-finish }))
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

// leadFunc is a Component that, unlike a Func, runs as part of the term's start.
type leadFunc func(*Term)

func (f leadFunc) Lead(t *Term) { f(t) }

func TestElector_StartsComponentsInOrderBeforeTheirWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		events := make(chan string, 4)
		component := func(name string) Component {
			return leadFunc(func(term *Term) {
				term.Go(func(context.Context) { events <- "work" })
				time.Sleep(time.Second) // lets the work run, if it can
				events <- name
			})
		}
		start(t.Context(), Config{Store: memory.Open(memory.Options{}), ExclusiveStore: true}, component("a"), component("b"))
		if got, want := []string{<-events, <-events, <-events, <-events}, []string{"a", "b", "work", "work"}; !slices.Equal(got, want) {
			t.Errorf("events = %q, want %q", got, want)
		}
	})
}

func TestLocal_HasValueOnlyDuringTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var local Local[int]
		expectNone := func(when string) {
			if v, err := local.Get(); local.Load() != nil || !errors.Is(err, ErrNotLeading) {
				t.Errorf("%s: Get = %v, %v; want ErrNotLeading", when, v, err)
			}
		}
		expectNone("before the term")
		ctx, stop := context.WithCancel(t.Context())
		value := new(int)
		start(ctx, Config{Store: memory.Open(memory.Options{}), ExclusiveStore: true}, leadFunc(func(term *Term) {
			local.Set(term, value)
			expectNone("while components start")
		}))
		if got := local.Load(); got != value {
			t.Errorf("during the term: Load = %v, want %v", got, value)
		}
		stop()
		expectNone("after the term")
		if synctest.Wait(); local.Latest() != nil {
			t.Error("the state of the term is still in memory")
		}
	})
}

func TestElector_RequestsWaitForSuccessorToStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := Config{Store: memory.Open(memory.Options{}), Name: "first", Address: "first:7700"}
		ctx, stop := context.WithCancel(t.Context())
		start(ctx, cfg)
		elected := make(chan struct{})
		second := start(t.Context(), Config{Store: cfg.Store}, leadFunc(func(*Term) {
			close(elected)
			time.Sleep(time.Second / 2)
		}))
		if got := second.Leader().Address; got != cfg.Address {
			t.Fatalf("the standby's leader is at %q, want %s", got, cfg.Address)
		}
		stop()
		<-elected
		if got := second.Leader(); got != (Info{}) {
			t.Errorf("the successor still names %+v as the leader", got)
		}
		if second.AwaitTerm(t.Context()); !second.Leading() {
			t.Error("AwaitTerm returned before the successor had started")
		}
	})
}
