package state

import (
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

// This file derives the progress and result of a change from the controller's records.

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
	if d.Generation == t.Generation {
		f.asked = d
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
	// asked is the desired state of the watched generation, unless that was replaced before the watch began.
	asked   service.Desired
	catalog service.Doc[service.Catalog]
	sagas   map[string]saga.Record // keyed by saga ID
	// continued is the ID of an earlier generation's deploy that the watched one did not replace, and must wait for.
	continued string
	// lastFailed is the newest failed saga up to the watched generation.
	lastFailed saga.Record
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
			if err := wt.noteContinued(ctx, d); err != nil {
				return 0, err
			}
			wt.applySaga(d)
		}
		wt.catalog.Value, wt.catalog.Version, _, err = records.Get(ctx, wt.store, service.KindCatalog, wt.service)
		if err != nil || max(wt.desired.Version, wt.catalog.Version) <= sequence {
			return sequence, err
		}
	}
}

// noteContinued sets wt.continued if d is such a deploy. None can begin once the watched generation exists.
func (wt *watcher) noteContinued(ctx context.Context, doc store.Document) error {
	var r saga.Record
	d := wt.desired.Value
	if json.Unmarshal(doc.Body, &r) != nil || r.Owner != wt.service || r.Kind != service.WorkDeploy || r.State != saga.Running ||
		r.Generation >= wt.generation || r.Generation <= d.AbortedGeneration || d.Deleted {
		return nil
	}
	rev, _, found, err := records.Get(ctx, wt.store, service.KindRevision, r.Subject)
	if found && rev.Force == d.Force && rev.Template.Equal(d.Template) {
		wt.continued = r.ID
	}
	return records.IgnoreCorrupt(err)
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

// applySaga updates the watcher from a stored saga record, if it concerns the watched change.
func (wt *watcher) applySaga(d store.Document) (changed bool) {
	var r saga.Record
	if saga.OwnerOf(d.Name) != wt.service || json.Unmarshal(d.Body, &r) != nil {
		return false
	}
	if r.State == saga.Failed && wt.lastFailed.Generation < r.Generation && r.Generation <= wt.generation {
		wt.lastFailed, changed = r, true
	}
	if r.Owner != wt.service || r.Kind == service.WorkCollect {
		return false
	}
	_, tracked := wt.sagas[d.Name]
	if !wt.applies(r) && r.ID != wt.continued && !wt.affectsSaga(r, tracked) && (!tracked || wt.kind != "") {
		return changed
	}
	wt.sagas[d.Name] = r
	return true
}

// stillRequested reports whether later changes, such as scaling, have left the watched one in place.
func (wt *watcher) stillRequested() bool {
	d := &wt.desired.Value
	if !wt.desired.Exists() || d.Deleted || d.RolloutGeneration() > wt.generation {
		return false
	}
	switch wt.kind {
	case service.WorkRestart:
		return d.RestartGeneration >= wt.generation
	case service.WorkTraffic:
		return d.TrafficGeneration == wt.generation && wt.catalog.Value.Rollout.RollbackGeneration < wt.generation
	case service.WorkScale:
		return wt.asked.Generation != 0 && d.Instances == wt.asked.Instances && d.Autoscaling == wt.asked.Autoscaling
	}
	return wt.kind == "" && d.RolloutGeneration() == wt.generation
}

// applies reports whether saga r applies the watched change. A saga has the generation that was current when it
// began, which is a later one if the change had to wait.
func (wt *watcher) applies(r saga.Record) bool {
	rollsOut := r.Kind == service.WorkDeploy || r.Kind == service.WorkTraffic && wt.desired.Value.TrafficGeneration <= wt.generation
	if wt.runsBesideDeploy() {
		rollsOut = r.Kind == wt.kind
	}
	return r.Generation == wt.generation || r.Generation > wt.generation && rollsOut && wt.stillRequested()
}

// Kinds of change that act on a rollout started by an earlier generation.
const (
	kindPause  = "pause"
	kindResume = "resume"
	kindAbort  = "abort"
)

func (wt *watcher) watchesPauseResumeOrAbort() bool {
	return wt.kind == kindPause || wt.kind == kindResume || wt.kind == kindAbort
}

// affectsSaga reports whether the watched change pauses, resumes or aborts saga r. It ignores a
// finished saga unless alreadyTracked is true.
func (wt *watcher) affectsSaga(r saga.Record, alreadyTracked bool) bool {
	if !wt.watchesPauseResumeOrAbort() || r.Generation > wt.generation || !alreadyTracked && !r.Open() {
		return false
	}
	switch r.Kind {
	case service.WorkDeploy, service.WorkTraffic:
		return true
	case service.WorkScale, service.WorkRestart:
		return wt.kind == kindAbort
	}
	return false
}

// currentSaga returns the newest saga that applies the watched change, if any.
func (wt *watcher) currentSaga() (saga.Record, bool) {
	all := slices.Collect(maps.Values(wt.sagas))
	if wt.runsBesideDeploy() {
		all = slices.DeleteFunc(all, func(r saga.Record) bool { return r.ID == wt.continued && r.Generation != wt.generation })
	}
	candidates := slices.DeleteFunc(slices.Clone(all), func(r saga.Record) bool { return r.Kind != wt.kind })
	// A service without traffic must finish its first deploy before any other kind of change.
	if wt.kind == "" || wt.watchesPauseResumeOrAbort() || len(candidates) == 0 && len(wt.catalog.Value.Traffic) == 0 {
		candidates = all
	}
	if len(candidates) == 0 {
		return saga.Record{}, false
	}
	newest := slices.MaxFunc(candidates, saga.Record.Compare)
	for _, r := range candidates { // other sagas come and go while a deploy is suspended
		failed := r.State == saga.Waiting || r.State == saga.Parked || wt.desired.Value.BlockedBy(r)
		if wt.kind == "" && r.Kind == service.WorkDeploy && newest.Kind != service.WorkDeploy && failed {
			return r, true // a later repair does not apply the generation
		}
		if wt.kind != "" || r.Kind != service.WorkDeploy || newest.Kind == service.WorkDeploy ||
			r.ID != wt.continued && r.Step(service.StepRelease).Name+r.Step(service.StepDepends).Name == "" {
			continue
		}
		if r.State == saga.Running || r.State == saga.Compensating || r.Ended.After(newest.Started) && (r.State != saga.Done || newest.State == saga.Done) {
			return r, true
		}
	}
	return newest, true
}

// runsBesideDeploy reports whether the watched change applies to the serving revisions, whatever becomes of a deploy.
func (wt *watcher) runsBesideDeploy() bool {
	return wt.kind == service.WorkScale || wt.kind == service.WorkRestart || wt.kind == service.WorkTraffic
}

// sendProgress sends any new progress and reports whether the change has finished.
func (wt *watcher) sendProgress(send func(Progress) error) (bool, error) {
	r, hasSaga := wt.currentSaga()
	msg := Progress{Revision: r.Subject, Attempt: r.Attempt, Result: wt.result(r, hasSaga)}
	if hasSaga {
		msg.Steps = wt.changedSteps(r)
	} else if deploy, ok := wt.sagas[wt.continued]; ok {
		// A change that needs no saga of its own is applied after the deploy, so say what that waits for.
		deploy.Steps = slices.DeleteFunc(slices.Clone(deploy.Steps), func(s saga.Step) bool {
			sent := wt.sentSteps[stepKey(deploy, s)].Name != ""
			return !sent && s.State != "running" || s.Name != service.StepRelease && s.Name != service.StepDepends
		})
		deploy.PauseReason = ""
		msg.Revision, msg.Attempt, msg.Steps = deploy.Subject, deploy.Attempt, wt.changedSteps(deploy)
	}
	if len(msg.Steps) == 0 && msg.Result == nil {
		return false, nil
	}
	return msg.Result != nil, send(msg)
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
