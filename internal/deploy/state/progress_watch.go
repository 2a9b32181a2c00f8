package state

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// This file follows the records from which [service.ChangeLog] tells the progress and result of a change.

// Target identifies the change to watch by the generation of the desired state that requested it.
type Target struct {
	Service    string
	Generation int32
	Kind       string // such as "deploy" or "pause"; empty waits for all of the generation's work
}

// Progress is one update from Watch.
type Progress struct {
	Revision string
	Attempt  int32
	Steps    []saga.Step // the steps that changed since the previous update
	Result   *Result     // set in the last update
}

// Watch calls send as the controller records progress, until the change ends. It starts with an
// empty update to confirm the watch, unless the service is already deleted.
func Watch(ctx context.Context, st store.Store, retries RetrySchedule, t Target, send func(Progress) error) error {
	if t.Generation < 1 {
		return errcode.New(errcode.Invalid, "use the generation returned by the request that made the change",
			"invalid generation %d: must be at least 1", t.Generation)
	}
	d, _, found, err := records.Get(ctx, st, service.KindDesired, t.Service)
	switch {
	case err != nil:
		return err
	case !found:
		return send(Progress{Result: &Result{Outcome: "deleted", Reason: t.Service + " has been deleted", Deleted: true}})
	case d.Generation < t.Generation:
		return errcode.New(errcode.NotFound, "", "generation %d of %s does not exist; the latest is %d", t.Generation, d.Service, d.Generation)
	}
	if err := send(Progress{}); err != nil {
		return err
	}
	f := &watcher{
		store: st, retries: retries, service: t.Service, generation: t.Generation, kind: t.Kind,
		isPool: d.IsPool(), sentSteps: map[string]saga.Step{},
	}
	return f.run(ctx, send)
}

// watcher tracks the rollout of one generation of a service.
type watcher struct {
	store      store.Store
	retries    RetrySchedule
	service    string
	generation int32
	// kind is the kind of change to wait for, such as "deploy". Empty means all kinds.
	kind   string
	isPool bool

	desired service.Doc[service.Desired]
	catalog service.Doc[service.Catalog]
	sagas   map[string]saga.Record // keyed by saga ID
	// shown is the ID of the saga whose steps were sent last.
	shown string
	// sentSteps has the last reported state of each step, keyed by saga, attempt and step name.
	sentSteps map[string]saga.Step
}

// run reads a snapshot and then watches the store. It starts over if the watch falls behind.
func (wt *watcher) run(ctx context.Context, send func(Progress) error) error {
	for {
		from, err := wt.loadSnapshot(ctx)
		if err != nil {
			return err
		}
		if finished, err := wt.sendProgress(send); finished || err != nil {
			return err
		}
		finished, err := wt.watchCommits(ctx, from, send)
		if finished || !errors.Is(err, store.ErrTooOld) {
			return err
		}
	}
}

// watchCommits sends progress updates for the store commits that follow lastSequence. It returns true
// once the watched change has finished.
func (wt *watcher) watchCommits(ctx context.Context, lastSequence uint64, send func(Progress) error) (bool, error) {
	w, err := wt.store.Watch(ctx, lastSequence)
	if err != nil {
		return false, err
	}
	defer w.Close()
	for {
		c, err := w.Next(ctx)
		if err != nil {
			return false, err
		}
		if !wt.applyCommit(c) {
			continue
		}
		if finished, err := wt.sendProgress(send); finished || err != nil {
			return finished, err
		}
	}
}

// loadSnapshot loads the service's records as of a single commit, and returns its sequence number. Mixing
// commits could make the watcher report completion before it has reported the last steps.
func (wt *watcher) loadSnapshot(ctx context.Context) (uint64, error) {
	for {
		docs, sequence, err := wt.store.List(ctx, store.Query{Kind: service.KindSaga.Name, Prefix: wt.service + "."})
		if err != nil {
			return 0, err
		}
		if wt.desired.Value, wt.desired.Version, _, err = records.Get(ctx, wt.store, service.KindDesired, wt.service); err != nil {
			return 0, err
		}
		wt.sagas = map[string]saga.Record{}
		for _, d := range docs {
			wt.applySaga(d)
		}
		wt.catalog.Value, wt.catalog.Version, _, err = records.Get(ctx, wt.store, service.KindCatalog, wt.service)
		if err != nil || max(wt.desired.Version, wt.catalog.Version) <= sequence {
			return sequence, err
		}
	}
}

// applyCommit applies a store commit and reports whether it changed any watched record.
func (wt *watcher) applyCommit(c store.Commit) bool {
	changed := false
	for _, ch := range c.Changes {
		switch {
		case ch.Kind == service.KindDesired.Name && ch.Name == wt.service:
			changed = applyChange(&wt.desired, ch) || changed
		case ch.Kind == service.KindCatalog.Name && ch.Name == wt.service:
			changed = applyChange(&wt.catalog, ch) || changed
		case ch.Kind == service.KindSaga.Name && ch.Deleted:
			// A saga's result is reported before its record is removed. The exception is a delete saga,
			// which completes by being removed.
			if wt.sagas[ch.Name].Kind == service.WorkDelete {
				delete(wt.sagas, ch.Name)
				changed = true
			}
		case ch.Kind == service.KindSaga.Name:
			changed = wt.applySaga(ch.Document) || changed
		}
	}
	return changed
}

// applyChange updates record from ch. It returns false if ch is corrupt, which the controller reports.
func applyChange[T any](record *service.Doc[T], ch store.Change) bool {
	var next service.Doc[T]
	if !ch.Deleted {
		if json.Unmarshal(ch.Body, &next.Value) != nil {
			return false
		}
		next.Version = ch.Version
	}
	*record = next
	return true
}

// applySaga updates the watcher from a stored saga record, if that is one of the service's.
func (wt *watcher) applySaga(d store.Document) (changed bool) {
	var r saga.Record
	if saga.OwnerOf(d.Name) != wt.service || json.Unmarshal(d.Body, &r) != nil || r.Owner != wt.service {
		return false
	}
	r.ID = d.Name
	wt.sagas[d.Name] = r
	return true
}

// sendProgress sends any new progress and reports whether the change has finished.
func (wt *watcher) sendProgress(send func(Progress) error) (bool, error) {
	if !wt.desired.Exists() {
		return true, send(wt.deletionProgress())
	}
	log := service.ChangeLog{Desired: &wt.desired.Value, Catalog: &wt.catalog.Value, Sagas: slices.Collect(maps.Values(wt.sagas))}
	change := log.Desired.ChangeAt(wt.generation, service.ChangeKind(wt.kind))
	outcome, r := log.Outcome(change)
	msg := Progress{Result: wt.result(change, outcome, r)}
	if r.ID == "" || outcome.State == service.ChangeBlocked {
		r = wt.awaitedDeploy(change)
	}
	msg.Revision, msg.Attempt, msg.Steps = r.Subject, r.Attempt, wt.changedSteps(r)
	wt.shown = cmp.Or(r.ID, wt.shown)
	if len(msg.Steps) == 0 && msg.Result == nil {
		return false, nil
	}
	return msg.Result != nil, send(msg)
}

// deletionProgress returns the last update for a service whose desired state is gone.
func (wt *watcher) deletionProgress() Progress {
	r := wt.sagas[wt.shown]
	if r.State == saga.Superseded {
		return Progress{Result: wt.deletedServiceResult("superseded", r, "superseded by the deletion of "+wt.service)}
	}
	return Progress{Result: wt.deletedServiceResult("deleted", r, wt.service+" has been deleted")}
}

// awaitedDeploy returns the open-ended steps of the earlier deploy after which a change without a saga of its own is applied.
func (wt *watcher) awaitedDeploy(c service.Change) (deploy saga.Record) {
	for _, r := range wt.sagas {
		goesOn := r.Generation < c.Generation && wt.desired.Value.StandingOf(r.Generation).SameRelease()
		if r.Kind == service.WorkDeploy && goesOn && r.Compare(deploy) > 0 {
			deploy = r
		}
	}
	deploy.Steps = slices.DeleteFunc(slices.Clone(deploy.Steps), func(s saga.Step) bool {
		sent := wt.sentSteps[stepKey(deploy, s)].Name != ""
		return !sent && s.State != "running" || s.Name != service.StepRelease && s.Name != service.StepDepends
	})
	deploy.PauseReason = ""
	return deploy
}

// routeSteps are the saga steps that do nothing for a pool.
var routeSteps = map[string]bool{"routes": true, "publish": true, "withdraw": true}

func stepKey(r saga.Record, s saga.Step) string {
	return fmt.Sprintf("%s/%d/%s", r.ID, r.Attempt, s.Name)
}

// changedSteps returns the steps whose state or text changed since the last call, in order.
func (wt *watcher) changedSteps(r saga.Record) []saga.Step {
	var out []saga.Step
	for _, s := range r.Steps {
		key := stepKey(r, s)
		sent := wt.sentSteps[key]
		if s.Waiting != "" {
			s.State, s.Text = "pending", s.Waiting
		}
		if wt.isPool && routeSteps[s.Name] && s.State != "failed" {
			continue
		}
		if s.State == "" || sent.State == s.State && sent.Text == s.Text {
			continue
		}
		wt.sentSteps[key] = s
		if s.State == "failed" && r.Kind == service.WorkDelete {
			s.State, s.Text = "waiting", s.Text+"; retrying automatically"
		} else if s.State == "failed" && r.Code == "" { // superseded or aborted; a later saga may still apply the change
			s.State = "interrupted"
		}
		out = append(out, s)
	}
	if r.PauseReason != "" && r.Open() {
		paused := saga.Step{Name: r.CurrentStep(), State: "paused", Text: r.PauseReason}
		if key := r.ID + "/paused"; wt.sentSteps[key].Text != paused.Text {
			wt.sentSteps[key] = paused
			out = append(out, paused)
		}
	}
	return out
}
