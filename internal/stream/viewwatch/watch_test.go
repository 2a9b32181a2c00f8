package viewwatch

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

var epoch = view.Epoch{Incarnation: "i", Number: 2, Nonce: "n"}

func at(service string, counter uint64) *view.Service {
	return &view.Service{Name: service, Epoch: epoch, Version: view.Version{Incarnation: "i", Epoch: 2, Counter: counter}}
}

// recorder logs events. If gate is not nil, each Publish blocks until it can receive from it.
type recorder struct {
	gate   chan struct{}
	mu     sync.Mutex
	events []string
}

func (r *recorder) add(event string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.events = append(r.events, event)
}

func (r *recorder) consumer() Consumer {
	return Consumer{
		Begin:  func(view.Epoch) { r.add("begin") },
		Forget: func(service string) { r.add("-" + service) },
		End:    func() { r.add("end") },
		Publish: func(v *view.Service, kind viewdiff.ChangeKind) {
			r.add(fmt.Sprint(v.Name, v.Version.Counter))
			if kind.Urgent() {
				r.add("urgent")
			}
			if r.gate != nil {
				<-r.gate
			}
		},
	}
}

func (r *recorder) expect(t *testing.T, want string) {
	t.Helper()
	synctest.Wait()
	r.mu.Lock()
	defer r.mu.Unlock()
	if got := strings.Join(r.events, " "); got != want {
		t.Errorf("events = %q, want %q", got, want)
	}
	r.events = nil
}

func TestSubscribe_BlockedConsumerCatchesUp(t *testing.T) {
	for name, c := range map[string]struct {
		whileBlocked func(*Watch)
		want         string
	}{
		"coalesced, urgent first": {func(w *Watch) {
			w.Publish(at("b", 2), viewdiff.Adds)
			w.Publish(at("a", 3), viewdiff.Adds)
			w.Publish(at("a", 4), viewdiff.Withdraws)
			w.Publish(at("a", 5), viewdiff.Adds)
		}, "a5 urgent b2"},
		"recreated": {func(w *Watch) {
			w.Forget("a")
			w.Publish(at("a", 2), viewdiff.Adds)
		}, "-a a2"},
		"new term": {func(w *Watch) {
			w.Publish(at("a", 2), viewdiff.Adds)
			w.EndTerm()
			w.Publish(at("a", 3), viewdiff.Adds)
			w.BeginTerm(epoch)
			w.Publish(at("b", 4), viewdiff.Adds)
		}, "end begin b4"},
		"new incarnation": {func(w *Watch) {
			w.BeginTerm(view.Epoch{Incarnation: "j", Number: 1})
			w.Publish(at("b", 2), viewdiff.Adds)
		}, "begin -a"},
		"replay": {func(w *Watch) { w.Publish(at("a", 1), viewdiff.Adds) }, ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var w Watch
				w.BeginTerm(epoch)
				w.Publish(at("a", 1), viewdiff.Adds)
				slow := &recorder{gate: make(chan struct{})}
				defer w.Subscribe(slow.consumer()).Close()
				slow.expect(t, "begin a1")
				c.whileBlocked(&w)
				close(slow.gate)
				slow.expect(t, c.want)
			})
		})
	}
}

func TestDeliver_SlowConsumerDelaysOnlyTheConfirmation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w Watch
		var fast, confirmed recorder
		slow := &recorder{gate: make(chan struct{})}
		defer close(slow.gate)
		q := w.Subscribe(slow.consumer())
		defer w.Subscribe(fast.consumer()).Close()
		for n := uint64(1); n <= 3; n++ {
			w.Deliver(at("a", n), viewdiff.Adds, func() { confirmed.add(fmt.Sprint(n)) })
			fast.expect(t, fmt.Sprint("a", n))
		}
		confirmed.expect(t, "")
		slow.gate <- struct{}{}
		confirmed.expect(t, "1")
		slow.expect(t, "a1 a3")
		q.Close()
		confirmed.expect(t, "3")
	})
}
