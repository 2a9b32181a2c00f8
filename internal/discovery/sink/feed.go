package sink

import (
	"slices"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewwatch"
	"github.com/fairlead-platform/fairlead/view"
)

// Feed passes each view to the reconcilers of its service only. It is safe for concurrent use.
type Feed struct {
	mu          sync.Mutex
	latest      map[string]*view.Service
	reconcilers map[string][]*Reconciler // by service
}

// NewFeed returns a Feed of the views published to watch.
func NewFeed(watch *viewwatch.Watch) *Feed {
	f := &Feed{latest: map[string]*view.Service{}, reconcilers: map[string][]*Reconciler{}}
	watch.Attach(viewwatch.Consumer{
		Publish: func(v *view.Service, _ viewdiff.ChangeKind) { f.set(v.Name, v) },
		Forget:  func(service string) { f.set(service, nil) },
		End:     f.reset,
	})
	return f
}

// Latest returns a service's view, or nil.
func (f *Feed) Latest(service string) *view.Service {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.latest[service]
}

func (f *Feed) set(service string, v *view.Service) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.latest[service] = v; v == nil {
		delete(f.latest, service)
	}
	for _, r := range f.reconcilers[service] {
		r.setView(v)
	}
}

func (f *Feed) reset() {
	f.mu.Lock()
	defer f.mu.Unlock()
	clear(f.latest)
}

func (f *Feed) add(service string, r *Reconciler) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.reconcilers[service] = append(f.reconcilers[service], r)
	r.setView(f.latest[service])
}

func (f *Feed) remove(service string, r *Reconciler) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.reconcilers[service] = slices.DeleteFunc(f.reconcilers[service], func(other *Reconciler) bool { return other == r })
	if len(f.reconcilers[service]) == 0 {
		delete(f.reconcilers, service)
	}
}
