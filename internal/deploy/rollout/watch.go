// Package rollout derives the progress and result of a change from the controller's records.
package rollout

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// Target identifies the change to watch.
type Target struct {
	Service    string
	Generation int32
	Kind       string // the kind of work to wait for; empty means all
}

// Progress is one update from Watch.
type Progress struct {
	Revision string
	Attempt  int32
	Steps    []saga.Step // those that changed since the previous update
	End      *End        // set in the last update
}

// Watch calls send as the controller records progress, until the change ends. It starts with an
// empty update to confirm the watch, unless the service is already deleted.
func Watch(ctx context.Context, st store.Store, retries RetrySchedule, t Target, send func(Progress) error) error {
	if t.Generation < 1 {
		return errcode.New(errcode.Invalid, "give the generation that the change returned", "generation %d cannot be watched", t.Generation)
	}
	d, _, found, err := records.Get[service.Desired](ctx, st, service.KindDesired, t.Service)
	switch {
	case err != nil:
		return err
	case !found:
		return send(Progress{End: &End{Outcome: "deleted", Reason: t.Service + " is gone", Deleted: true}})
	case d.Generation < t.Generation:
		return errcode.New(errcode.NotFound, "", "generation %d of %s was never written: %d stands", t.Generation, d.Service, d.Generation)
	}
	if err := send(Progress{}); err != nil {
		return err
	}
	f := &follower{
		store: st, retries: retries, service: t.Service, generation: t.Generation, kind: t.Kind,
		told: map[string]saga.Step{},
	}
	return f.run(ctx, send)
}

// follower holds what is known of one generation.
type follower struct {
	store      store.Store
	retries    RetrySchedule
	service    string
	generation int32
	// kind of change that is waited for; empty means all. See earlier.
	kind string

	desired held[service.Desired]
	catalog held[service.Catalog]
	sagas   map[string]held[saga.Record] // :: saga identity → record
	// lastFailed is the newest failed saga up to the watched generation.
	lastFailed saga.Record
	// told :: saga, attempt and step → what was last told of it
	told map[string]saga.Step
}

// held is a document at the version it was read; the zero value is none.
type held[T any] struct {
	value   T
	version uint64
	exists  bool
}

// run lists and then follows; a watcher that fell behind lists again.
func (f *follower) run(ctx context.Context, send func(Progress) error) error {
	for {
		from, err := f.snapshot(ctx)
		if err != nil {
			return err
		}
		if ended, err := f.tell(send); ended || err != nil {
			return err
		}
		ended, err := f.follow(ctx, from, send)
		if ended || !errors.Is(err, store.ErrTooOld) {
			return err
		}
	}
}

func (f *follower) follow(ctx context.Context, from uint64, send func(Progress) error) (bool, error) {
	w, err := f.store.Watch(ctx, from)
	if err != nil {
		return false, err
	}
	defer w.Close()
	for {
		c, err := w.Next(ctx)
		if err != nil {
			return false, err
		}
		if !f.take(c) {
			continue
		}
		if ended, err := f.tell(send); ended || err != nil {
			return ended, err
		}
	}
}

// snapshot reads all that counts, as of one sequence, and returns it: nothing
// that changed since is missed. A catalog that is newer than the sagas would say
// that something is done before its last steps were told.
func (f *follower) snapshot(ctx context.Context) (uint64, error) {
	for {
		sequence, err := f.read(ctx)
		if err != nil || f.desired.version <= sequence && f.catalog.version <= sequence {
			return sequence, err
		}
	}
}

// read returns the sequence at which the sagas are true; the other documents
// are as of then or later.
func (f *follower) read(ctx context.Context) (uint64, error) {
	docs, seq, err := f.store.List(ctx, store.Query{Kind: service.KindSaga, Prefix: f.service + "."})
	if err != nil {
		return 0, err
	}
	f.sagas = map[string]held[saga.Record]{}
	for _, d := range docs {
		f.takeSaga(d)
	}
	if f.desired.value, f.desired.version, f.desired.exists, err = records.Get[service.Desired](ctx, f.store, service.KindDesired, f.service); err != nil {
		return 0, err
	}
	f.catalog.value, f.catalog.version, f.catalog.exists, err = records.Get[service.Catalog](ctx, f.store, service.KindCatalog, f.service)
	return seq, err
}

// take applies a commit and says whether it was of interest.
func (f *follower) take(c store.Commit) bool {
	taken := false
	for _, ch := range c.Changes {
		switch {
		case ch.Kind == service.KindDesired && ch.Name == f.service:
			taken = renew(&f.desired, ch, c.Sequence) || taken
		case ch.Kind == service.KindCatalog && ch.Name == f.service:
			taken = renew(&f.catalog, ch, c.Sequence) || taken
		case ch.Kind == service.KindSaga && ch.Deleted:
			// How it ended was told when it was written; its erasure tells
			// nothing but of a deletion, which ends by it.
			if f.sagas[ch.Name].value.Kind == service.WorkDelete {
				delete(f.sagas, ch.Name)
				taken = true
			}
		case ch.Kind == service.KindSaga:
			taken = f.takeSaga(ch.Document) || taken
		}
	}
	return taken
}

// renew takes a newer state of a document. One that cannot be read is left as
// it was: the control role makes it visible.
func renew[T any](h *held[T], ch store.Change, sequence uint64) bool {
	if sequence <= h.version {
		return false
	}
	if ch.Deleted {
		*h = held[T]{version: sequence}
		return true
	}
	var v T
	if err := json.Unmarshal(ch.Body, &v); err != nil {
		return false
	}
	*h = held[T]{value: v, version: sequence, exists: true}
	return true
}

func (f *follower) takeSaga(d store.Document) (taken bool) {
	if saga.OwnerOf(d.Name) != f.service {
		return false
	}
	var r saga.Record
	if err := json.Unmarshal(d.Body, &r); err != nil {
		return false
	}
	if r.State == saga.Failed && f.lastFailed.Generation < r.Generation && r.Generation <= f.generation {
		f.lastFailed, taken = r, true
	}
	known := f.sagas[d.Name]
	if r.Owner != f.service || r.Kind == service.WorkCollect || known.version >= d.Version {
		return false
	}
	if of := r.Generation == f.generation || f.earlier(r, known.exists); !of {
		return taken
	}
	f.sagas[d.Name] = held[saga.Record]{value: r, version: d.Version, exists: true}
	return true
}

// Kinds of change that act on what an earlier generation began.
const (
	kindPause  = "pause"
	kindResume = "resume"
	kindAbort  = "abort"
)

// onEarlier says that the change acts on what is in progress already.
func (f *follower) onEarlier() bool {
	return f.kind == kindPause || f.kind == kindResume || f.kind == kindAbort
}

// earlier says that an earlier generation's saga is what the change acts on: one
// that is open, or was when it was first seen.
func (f *follower) earlier(r saga.Record, known bool) bool {
	if !f.onEarlier() || r.Generation > f.generation || !known && !r.Open() {
		return false
	}
	switch r.Kind {
	case service.WorkDeploy, service.WorkTraffic:
		return true
	case service.WorkScale, service.WorkRestart:
		return f.kind == kindAbort
	}
	return false
}

// current is the newest saga of the generation, of the kind that is waited for
// if there is one. Another one is given where nothing serves: then the kind
// cannot be had before that one succeeds.
func (f *follower) current() (saga.Record, bool) {
	var newest, wanted held[saga.Record]
	for _, h := range f.sagas {
		if !newest.exists || h.value.Started.After(newest.value.Started) {
			newest = h
		}
		if h.value.Kind == f.kind && (!wanted.exists || h.value.Started.After(wanted.value.Started)) {
			wanted = h
		}
	}
	if f.kind == "" || f.onEarlier() || !wanted.exists && len(f.catalog.value.Traffic) == 0 {
		return newest.value, newest.exists
	}
	return wanted.value, wanted.exists
}

// tell sends what is new, and says whether that was the end.
func (f *follower) tell(send func(Progress) error) (bool, error) {
	r, known := f.current()
	msg := Progress{Revision: r.Subject, Attempt: r.Attempt, End: f.end(r, known)}
	if known {
		msg.Steps = f.steps(r)
	}
	if len(msg.Steps) == 0 && msg.End == nil {
		return false, nil
	}
	return msg.End != nil, send(msg)
}

// steps are those whose state or text has not been told yet, in their order.
func (f *follower) steps(r saga.Record) []saga.Step {
	var out []saga.Step
	for _, s := range r.Steps {
		key := fmt.Sprintf("%s/%d/%s", r.ID, r.Attempt, s.Name)
		told := f.told[key]
		if s.State == "" || told.State == s.State && told.Text == s.Text {
			continue
		}
		f.told[key] = s
		if s.State == "failed" && r.Kind == service.WorkDelete {
			s.State, s.Text = "waiting", s.Text+"; it goes on by itself"
		}
		out = append(out, s)
	}
	if r.Held != "" && r.Open() {
		held := saga.Step{Name: r.At(), State: "held", Text: r.Held}
		if key := r.ID + "/held"; f.told[key].Text != held.Text {
			f.told[key] = held
			out = append(out, held)
		}
	}
	return out
}
