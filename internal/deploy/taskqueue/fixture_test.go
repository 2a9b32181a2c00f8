package taskqueue

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

var (
	mail        = Ref{Name: "mail"}
	errInjected = errors.New("injected fault")
)

// commitHook replaces a commit to the named queue. apply performs it.
type commitHook func(ctx context.Context, queue string, apply func() error) error

type faultyStore struct {
	store.Store
	hook atomic.Pointer[commitHook]
}

func (s *faultyStore) Apply(ctx context.Context, txn store.Transaction) (result store.Result, err error) {
	apply := func() error {
		result, err = s.Store.Apply(ctx, txn)
		return err
	}
	if hook := s.hook.Load(); hook != nil && len(txn.Writes) > 0 && txn.Writes[0].Kind == Kind {
		err = (*hook)(ctx, txn.Writes[0].Name, apply)
	} else {
		err = apply()
	}
	return result, err
}

// fixture runs a leader in a synctest bubble.
type fixture struct {
	t       *testing.T
	store   *faultyStore
	current atomic.Pointer[Manager]
	stop    func()
}

func runFixture(t *testing.T, test func(*fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t, store: &faultyStore{Store: memory.Open(memory.Options{})}}
		f.elect()
		synctest.Wait()
		test(f)
	})
}

func (f *fixture) m() *Manager { return f.current.Load() }

func (f *fixture) intercept(hook commitHook) { f.store.hook.Store(&hook) }

// elect starts a new leader. The previous one keeps running until it finds that it is deposed.
func (f *fixture) elect() {
	ctx, cancel := context.WithCancel(f.t.Context())
	elector := leader.New(leader.Config{Store: f.store, ExclusiveStore: true, OnChange: func(leading bool) {
		if !leading {
			cancel()
		}
	}})
	m := New(elector, Config{Store: f.store})
	go elector.Run(ctx, m)
	f.current.Store(m)
	f.stop = cancel
}

func (f *fixture) restart() {
	f.stop()
	synctest.Wait()
	f.elect()
	synctest.Wait()
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func (f *fixture) check(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) wantReason(err error, reason string) {
	f.t.Helper()
	if !errcode.HasReason(err, reason) {
		f.t.Errorf("got error %v, want reason %s", err, reason)
	}
}

func batchOf(payloads ...string) (b Batch) {
	for _, p := range payloads {
		b.Payloads = append(b.Payloads, json.RawMessage(p))
	}
	return b
}

// records returns the stored documents of all queues.
func (f *fixture) records() []store.Document {
	docs, _, err := f.store.List(f.t.Context(), store.Query{})
	f.check(err)
	return slices.DeleteFunc(docs, func(d store.Document) bool { return !strings.HasPrefix(d.Kind, Kind) })
}
