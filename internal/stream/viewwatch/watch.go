// Package viewwatch distributes the latest view of each service to any number of consumers in one
// process. The discovery engine feeds it on the control plane, and the view client elsewhere. A new
// output protocol starts with [Watch.Subscribe]. See docs/adr/0038.
package viewwatch

import (
	"log/slog"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// Consumer holds the callbacks that receive view updates from a Watch. They run one at a time, and
// only Publish is required. Views are shared and must not be modified.
type Consumer struct {
	Begin   func(view.Epoch)                         // views now come from the leader with this epoch
	Publish func(*view.Service, viewdiff.ChangeKind) // a service has a new view
	Forget  func(service string)                     // the service's view was dropped
	End     func()                                   // leadership was lost, and all views were dropped
}

// Watch holds each service's latest view and passes updates on to consumers. The zero value is ready
// to use, and it is safe for concurrent use.
type Watch struct {
	// AllowEarlierEpochs lets a relay publish cached views from before the current epoch.
	AllowEarlierEpochs bool
	Log                *slog.Logger // optional

	mu        sync.Mutex
	epoch     view.Epoch // zero before BeginTerm and after EndTerm
	sequence  uint64
	latest    map[string]update
	consumers []*Consumer
	queues    []*Queue
}

// update is a published view and its position in the order of publication.
type update struct {
	view        *view.Service
	sequence    uint64
	onDelivered func() // optional; called once all consumers have processed view
}

// Attach adds a consumer that is called synchronously on each update, in order of attachment. Use it
// for in-memory state that must not lag. c must not wait for I/O or call the Watch.
func (w *Watch) Attach(c Consumer) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.attachLocked(c.withDefaults())
}

func (c Consumer) withDefaults() *Consumer {
	if c.Begin == nil {
		c.Begin = func(view.Epoch) {}
	}
	if c.Forget == nil {
		c.Forget = func(string) {}
	}
	if c.End == nil {
		c.End = func() {}
	}
	return &c
}

// attachLocked adds a consumer and sends it the current epoch and each service's latest view.
func (w *Watch) attachLocked(c *Consumer) {
	w.consumers = append(w.consumers, c)
	if !w.epoch.IsZero() {
		c.Begin(w.epoch)
	}
	for _, u := range w.latest {
		c.Publish(u.view, viewdiff.Adds)
	}
}

// BeginTerm starts accepting views from the leader with epoch e. It drops any views from another store
// incarnation.
func (w *Watch) BeginTerm(e view.Epoch) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if e == w.epoch {
		return
	}
	w.epoch = e
	for service, u := range w.latest {
		if u.view.Epoch.Incarnation != e.Incarnation {
			w.dropViewLocked(service)
		}
	}
	for _, c := range w.consumers {
		c.Begin(e)
	}
}

// Publish makes v the latest view of its service, unless it is from another epoch or not newer.
func (w *Watch) Publish(v *view.Service, kind viewdiff.ChangeKind) {
	w.mu.Lock()
	defer w.mu.Unlock()
	earlier := w.AllowEarlierEpochs && v.Epoch.Compare(w.epoch) == view.Older
	if w.epoch.IsZero() || v.Epoch != w.epoch && !earlier {
		return
	}
	if last := w.latest[v.Name].view; last == nil || v.Version.Compare(last.Version) == view.Newer {
		w.deliverLocked(v, kind, nil)
	} else if w.Log != nil {
		w.Log.Warn("ignoring an outdated endpoint update", "service", v.Name, "version", v.Version, "latest", last.Version)
	}
}

// Deliver sends v to all consumers without checking its epoch or version.
//
// onDelivered is called when the slowest consumer has processed v, so it is not called if that
// consumer skips v. It must be idempotent and must not call the Watch.
func (w *Watch) Deliver(v *view.Service, kind viewdiff.ChangeKind, onDelivered func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.deliverLocked(v, kind, onDelivered)
}

func (w *Watch) deliverLocked(v *view.Service, kind viewdiff.ChangeKind, onDelivered func()) {
	if w.latest == nil {
		w.latest = map[string]update{}
	}
	w.sequence++
	w.latest[v.Name] = update{v, w.sequence, onDelivered}
	for _, c := range w.consumers {
		c.Publish(v, kind)
	}
	w.notifyDeliveredLocked(v.Name)
}

// notifyDeliveredLocked finds which view of the service the slowest consumer processed last. It runs
// that view's onDelivered callback, if any.
func (w *Watch) notifyDeliveredLocked(service string) {
	oldest := w.latest[service]
	for _, q := range w.queues {
		if u := q.processed[service]; u.sequence < oldest.sequence {
			oldest = u
		}
	}
	if oldest.onDelivered != nil {
		oldest.onDelivered()
	}
}

// Forget drops a service's view.
func (w *Watch) Forget(service string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.latest[service].view != nil {
		w.dropViewLocked(service)
	}
}

func (w *Watch) dropViewLocked(service string) {
	delete(w.latest, service)
	for _, c := range w.consumers {
		c.Forget(service)
	}
}

// EndTerm drops all views and accepts none until BeginTerm. It means that this process has lost
// leadership, not that the services are gone.
func (w *Watch) EndTerm() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.epoch, w.latest = view.Epoch{}, nil
	for _, c := range w.consumers {
		c.End()
	}
}
