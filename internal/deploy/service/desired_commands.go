package service

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/list"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// LatestRevision is the alias that commands accept for a service's latest revision.
const LatestRevision = "LATEST"

// The commands in this file return the next generation of the desired state; the caller sets its
// author. They return an input error if the command is invalid or would change nothing.

// SetTraffic returns d with a new traffic split and tags. split must add up to 100%, or be empty to
// keep the current one. tags maps a tag to its new revision, or to "" to remove the tag. Every
// revision name must be in revs or be [LatestRevision]. Unlike the other commands, it returns d itself if
// nothing would change.
func SetTraffic(d Desired, split []Target, tags map[string]string, revs []Revision) (Desired, error) {
	if err := cmp.Or(d.checkExists(), d.RequirePort("traffic")); err != nil {
		return Desired{}, err
	}
	if len(split)+len(tags) == 0 {
		return Desired{}, naming.Invalidf("use REVISION=PERCENT, e.g. "+LatestRevision+"=100", "no traffic percentages or tags specified")
	}
	d = d.WithRollbackPinMarked()
	list, err := newTrafficEditor(d, revs).editedTraffic(split, tags)
	if err != nil {
		return Desired{}, err
	}
	next := d.Next(ChangeTraffic, Author{})
	next.Traffic = list
	if len(split) > 0 {
		next.withdrawAbort(revs)
		if next.Release.Rollback {
			next.Release = Release{} // the operator's split replaces the application's rollback
		}
	}
	if err := next.checkRevisionConflicts(revs); err != nil {
		return Desired{}, err
	}
	if _, named := tags[d.DeployTag]; named {
		next.DeployTag = ""
	}
	changes := !slices.Equal(next.Traffic, d.Traffic) || next.DeployTag != d.DeployTag
	if d.PreviousSettings != nil {
		before := *d.PreviousSettings
		// Removing a tag that only the pending deploy adds fails here, which is harmless.
		if list, err := newTrafficEditor(d.withSettings(&before), revs).editedTraffic(split, tags); err == nil {
			changes = changes || !slices.Equal(list, before.Traffic)
			before.Traffic = list
		}
		next.PreviousSettings = &before
	}
	if !changes {
		return d, nil
	}
	return next, next.Validate()
}

// trafficEditor computes the traffic targets that result from a command.
type trafficEditor struct {
	service   string
	current   []Target
	revisions []Revision
}

func newTrafficEditor(d Desired, revs []Revision) trafficEditor {
	return trafficEditor{d.Service, targetsOrLatest(d.Traffic), revs}
}

// editedTraffic returns the current targets with the new split and the tag changes applied.
func (e trafficEditor) editedTraffic(split []Target, tags map[string]string) ([]Target, error) {
	list, err := e.resolveTargets(split)
	if err != nil {
		return nil, err
	}
	for _, tag := range slices.Sorted(maps.Keys(tags)) {
		if list, err = e.moveTag(list, tag, tags[tag]); err != nil {
			return nil, err
		}
	}
	return normalizeTargets(list), nil
}

// checkExists returns an error if the service was never deployed or is marked as deleted.
func (d Desired) checkExists() error {
	if d.Deleted || d.Service == "" {
		return naming.Invalidf("create the service with `fairlead deploy`", "service %q does not exist or is being deleted", d.Service)
	}
	return nil
}

// resolveTargets validates split against the service's revisions, and returns it with the existing
// tags added. If split is empty, it returns the current one.
func (e trafficEditor) resolveTargets(split []Target) ([]Target, error) {
	current := pinAliases(e.current, e.revisions)
	if len(split) == 0 {
		return current, nil
	}
	var out []Target
	sum := 0
	for _, p := range split {
		name, err := e.resolveTargetName(p.Revision)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(out, func(t Target) bool { return t.Revision == name }) {
			return nil, naming.Invalidf("list each revision once", "revision %s is listed more than once", cmp.Or(name, LatestRevision))
		}
		sum += p.Percent
		out = append(out, Target{Revision: name, Percent: p.Percent, Tag: p.Tag})
	}
	if sum != 100 {
		return nil, naming.Invalidf("list every revision that should receive traffic, including unchanged ones",
			"traffic percentages add up to %d, not 100", sum)
	}
	for _, t := range current {
		if t.Tag != "" {
			out = addTag(out, t.Tag, t.Revision)
		}
	}
	return out, nil
}

// resolveTargetName checks that a revision can receive traffic and returns its Target.Revision value,
// which is "" for the latest revision.
func (e trafficEditor) resolveTargetName(name string) (string, error) {
	if name == "" || name == LatestRevision {
		return "", nil
	}
	name = ResolveAlias(e.revisions, name)
	r, ok := findRevision(e.revisions, name)
	if !ok {
		return "", naming.Invalidf("to list revisions, run: fairlead rollout history "+e.service, "revision %q not found", name)
	}
	switch r.State {
	case RevisionFailed:
		return "", naming.Invalidf("deploy again, or choose another revision",
			"cannot send traffic to failed revision %s: %s", name, cmp.Or(r.Reason, "its deploy did not finish"))
	case RevisionRetired:
		return "", naming.Invalidf("to restore the revision and its configuration, run: fairlead rollback "+r.Service+" --to "+name,
			"revision %s is retired (%s)", name, cmp.Or(r.Reason, "no longer in use"))
	case RevisionPending:
		return "", naming.Invalidf("wait for the deploy to finish, or use "+LatestRevision, "revision %s is still being deployed", name)
	}
	return name, nil
}

func findRevision(revs []Revision, name string) (Revision, bool) {
	return list.Find(revs, func(r Revision) bool { return r.Name == name })
}

// addTag puts tag on the revision's entry in list, or appends a 0% entry if it has no untagged one.
func addTag(list []Target, tag, revision string) []Target {
	for i, t := range list {
		if t.Tag == tag {
			return list
		}
		if t.Revision == revision && t.Tag == "" {
			list[i].Tag = tag
			return list
		}
	}
	return append(list, Target{Revision: revision, Tag: tag})
}

// moveTag returns list with tag moved to revision, or removed if revision is "".
func (e trafficEditor) moveTag(list []Target, tag, revision string) ([]Target, error) {
	if err := naming.CheckTag(e.service, tag); err != nil {
		return nil, err
	}
	list, exists := slices.Clone(list), false
	for i := range list {
		if list[i].Tag == tag {
			list[i].Tag, exists = "", true
		}
	}
	if revision == "" && !exists {
		return nil, naming.Invalidf("", "service %s has no tag %q to remove", e.service, tag)
	}
	if revision == "" {
		return list, nil
	}
	name, err := e.resolveTargetName(revision)
	if err != nil {
		return nil, err
	}
	return addTag(list, tag, name), nil
}

// normalizeTargets drops targets that name a revision but give it neither traffic nor a tag. It
// returns nil for the default of 100% to the latest revision.
func normalizeTargets(list []Target) []Target {
	list = slices.DeleteFunc(slices.Clone(list), func(t Target) bool { return t.Percent == 0 && t.Tag == "" && t.Revision != "" })
	if len(list) == 1 && list[0] == (Target{Percent: 100}) {
		return nil
	}
	return list
}

// checkRevisionConflicts rejects a traffic split between revisions that must not run at the same time.
// It also rejects revisions that share a request group, since queued requests do not name a revision.
func (d Desired) checkRevisionConflicts(revs []Revision) error {
	revisionByGroup := map[string]string{}
	alone := d.Template // a template that must run alone, if there is one
	for _, t := range d.Traffic {
		if r, ok := findRevision(revs, t.Revision); ok && r.Exclusive() {
			alone = r.Template
			if err := d.CheckInstanceCount(alone); err != nil {
				return err
			}
		}
	}
	for _, t := range d.Traffic {
		name, group := cmp.Or(t.Revision, LatestRevision), d.Template.Group
		if r, ok := findRevision(revs, t.Revision); ok {
			group = r.Template.Group
		}
		if t.Revision == newestDeployed(revs).Name && t.Revision != "" && group == d.Template.Group {
			name = LatestRevision
		}
		if alone.Exclusive() {
			group = "(" + workload.HandoverExclusive + ")" // exclusive revisions conflict regardless of group
		}
		if group == "" || t.Percent == 0 && t.Tag == "" {
			continue
		}
		if other, taken := revisionByGroup[group]; taken && other != name {
			if alone.Exclusive() {
				return naming.Invalidf("send all traffic to one revision", "revisions %s and %s cannot run at the same time because the handover mode is %s%s",
					other, cmp.Or(t.Revision, LatestRevision), workload.HandoverExclusive, alone.ExclusiveCause())
			}
			return naming.Invalidf("to split traffic, use a separate request group for each revision",
				"cannot split traffic between revisions %s and %s: they share request group %q", other, cmp.Or(t.Revision, LatestRevision), group)
		}
		revisionByGroup[group] = name
	}
	return nil
}

// newestDeployed returns the newest revision in [RevisionServing], or the zero value.
func newestDeployed(revs []Revision) Revision {
	return newestRevision(revs, func(r Revision) bool { return r.State == RevisionServing })
}

// newestRevision returns the newest revision that matches, or the zero value.
func newestRevision(revs []Revision, match func(Revision) bool) (out Revision) {
	for _, r := range revs {
		if r.Number > out.Number && match(r) {
			out = r
		}
	}
	return out
}

// RollbackChoice is a rollback's target revision and the reason it was chosen.
type RollbackChoice struct {
	Revision string
	Code     alert.Reason
	// Reason is the human-readable form of Code.
	Reason string
	// Warm is true if the revision is still running, so the rollback only has to change routes.
	Warm bool
}

// Warnings returns the effects of the rollback that an operator may not expect. restored is the template that it requests.
func (choice RollbackChoice) Warnings(c Catalog, revs []Revision, restored workload.Template) alert.List {
	current := newestRevision(revs, func(r Revision) bool { return c.Serves(r.Name) })
	return SecretsRolledBack(current.Template, restored, current.Service, false)
}

// ChooseRollback selects the revision to roll back to. If target names one, it validates that choice.
// Otherwise it picks the older revision with the most traffic or, if none has any, the one that most
// recently had the largest share. While a deploy has yet to take any traffic, it picks the serving revision.
func ChooseRollback(d Desired, c Catalog, revs []Revision, target string) (RollbackChoice, error) {
	if err := d.checkExists(); err != nil {
		return RollbackChoice{}, err
	}
	if target != "" {
		return chooseNamedRollback(d, c, revs, ResolveAlias(revs, target))
	}
	// Only revisions older than this one qualify, so repeated rollbacks keep moving backward.
	current := newestRevision(revs, func(r Revision) bool { return c.Serves(r.Name) })
	if current.Name == "" {
		return RollbackChoice{}, naming.Invalidf("", "cannot roll back %s: no revision is serving yet", d.Service)
	}
	if older, percent := c.busiestOlderRevision(current, revs); percent > 0 {
		reason := fmt.Sprintf("it still serves %s of traffic alongside %s", percentText(percent), current.Name)
		return RollbackChoice{Revision: older.Name, Code: "StillServing", Reason: reason, Warm: older.hasSlotsForAllTraffic(d, c)}, nil
	}
	if d.deployUnfinished(c, revs) && c.Rollout.Phase != PhaseRollingBack {
		const reason = "it served before the deploy in progress, which the rollback cancels"
		return RollbackChoice{Revision: current.Name, Code: "StillServing", Reason: reason, Warm: current.hasSlotsForAllTraffic(d, c)}, nil
	}
	for _, e := range c.PastPrimaries {
		r, ok := findRevision(revs, e.Revision)
		unproven := r.State == RevisionFailed || r.State == RevisionPending
		if !ok || unproven || r.position() >= current.position() {
			continue
		}
		reason := fmt.Sprintf("it served until %s, before %s", e.Ended.UTC().Format("2006-01-02 15:04:05 MST"), current.Name)
		return RollbackChoice{Revision: r.Name, Code: "ServedBefore", Reason: reason, Warm: r.hasSlotsForAllTraffic(d, c)}, nil
	}
	return RollbackChoice{}, naming.Invalidf("choose a revision with --to; to list them, run: fairlead rollout history "+d.Service,
		"cannot roll back: found no revision that served before %s", current.Name)
}

// deployUnfinished reports whether d asks for a new revision that has neither been deployed nor failed for good.
func (d Desired) deployUnfinished(c Catalog, revs []Revision) bool {
	return d.rolloutPending(c, revs) && !slices.ContainsFunc(revs, func(r Revision) bool {
		failed := IsReleaseFailure(saga.Code(r.Code)) && d.StandingOf(r.Generation).SameRelease()
		restored := d.pinsAllTrafficTo(r.Name) && r.State != RevisionPending // by a rollback
		return (failed || restored) && r.Force == d.Force && r.Template.Equal(d.Template)
	})
}

// chooseNamedRollback validates a rollback to target, a revision that the user named.
func chooseNamedRollback(d Desired, c Catalog, revs []Revision, target string) (RollbackChoice, error) {
	r, ok := findRevision(revs, target)
	switch {
	case !ok:
		return RollbackChoice{}, naming.Invalidf("to list revisions, run: fairlead rollout history "+d.Service, "revision %q not found", target)
	case r.State == RevisionPending:
		return RollbackChoice{}, naming.Invalidf("wait for the deploy to finish, or run: fairlead abort "+d.Service,
			"revision %s is still being deployed", target)
	case r.lacksRelease() && !r.ReleaseDeferred:
		return RollbackChoice{}, naming.Invalidf("deploy it again, or choose another revision",
			"cannot roll back to %s: its release command has not succeeded", target)
	case c.sendsAllTrafficTo(target) && d.requests(r) && d.rolledBackTo(target):
		return RollbackChoice{}, naming.Invalidf("", "all traffic is already pinned to revision %s", target)
	}
	served := slices.ContainsFunc(c.PastPrimaries, func(e PastPrimary) bool { return e.Revision == target }) || c.Serves(target)
	code, reason := alert.Reason("Requested"), "it was requested explicitly"
	switch {
	case r.State == RevisionFailed:
		code, reason = "RequestedFailed", reason+", although its deploy failed: "+cmp.Or(r.Reason, "unknown reason")
	case !served:
		code, reason = "RequestedNeverServed", reason+", although it has never served traffic"
	}
	return RollbackChoice{Revision: target, Code: code, Reason: reason, Warm: r.hasSlotsForAllTraffic(d, c)}, nil
}

func (r Revision) hasSlotsForAllTraffic(d Desired, c Catalog) bool {
	return r.State == RevisionServing && len(r.Slots) >= max(d.CountForTraffic(&c, d.Instances), 1)
}

// busiestOlderRevision returns the revision that has the most traffic among those older than current.
// percent is zero if there is none.
func (c Catalog) busiestOlderRevision(current Revision, revs []Revision) (older Revision, percent int) {
	for _, p := range c.Traffic {
		if r, ok := findRevision(revs, p.Revision); ok && r.position() < current.position() && p.Percent > percent {
			older, percent = r, p.Percent
		}
	}
	return older, percent
}

// Serves reports whether the revision receives traffic.
func (c Catalog) Serves(revision string) bool {
	return slices.ContainsFunc(c.Traffic, func(p TrafficShare) bool { return p.Revision == revision && p.Percent > 0 })
}

func (c Catalog) sendsAllTrafficTo(revision string) bool {
	return c.Serves(revision) && !slices.ContainsFunc(c.Traffic, func(p TrafficShare) bool { return p.Revision != revision && p.Percent > 0 })
}

// TargetsRevision reports whether a traffic target or tag refers to the revision by name.
func (d Desired) TargetsRevision(revision string) bool {
	return slices.ContainsFunc(d.Traffic, func(t Target) bool { return t.Revision == revision })
}

func (d Desired) pinsAllTrafficTo(revision string) bool {
	return slices.ContainsFunc(d.Traffic, func(t Target) bool { return t.Revision == revision && t.Percent == 100 })
}

func (d Desired) rolledBackTo(revision string) bool {
	return d.pinsAllTrafficTo(revision) && !d.ExplicitlyPinned()
}

// Rollback pins all traffic to the chosen revision until the next release, and restores its template. It keeps tags, the
// instance count, autoscaling and host names, except for the changes of an unfinished deploy.
func Rollback(d Desired, c Catalog, choice RollbackChoice, revs []Revision) Desired {
	target, found := findRevision(revs, choice.Revision)
	d = d.WithRollbackPinMarked().withPinnedTag(target.Template, revs)
	if d.rolloutPending(c, revs) {
		d = d.withSettings(d.PreviousSettings)
	}
	next := d.Next(ChangeRollback, Author{})
	next.PreviousSettings = d.settings()
	next.Traffic = []Target{{Revision: choice.Revision, Percent: 100, UntilNextRelease: true}}
	next.AbortedRollout, next.Release = "", Release{}
	for _, t := range pinAliases(d.Traffic, revs) {
		if t.Tag != "" {
			next.Traffic = addTag(next.Traffic, t.Tag, t.Revision)
		}
	}
	if found {
		next.Template, next.Force, next.CopyOf = target.Template.Clone(), target.Force, target.CopyOf
	}
	return next
}

// trafficTargets expresses the last applied traffic split as a value for Desired.Traffic. Unless that divides the
// traffic, the next release gets all of it.
func (c Catalog) trafficTargets() []Target {
	if len(c.Traffic) == 1 && c.sendsAllTrafficTo(c.Latest) && c.Traffic[0].Tag == "" {
		return nil
	}
	if c.sendsAllTrafficTo(Primary(c.Traffic)) {
		return temporarily(pinnedTargets(c), nil)
	}
	return pinnedTargets(c)
}

// Pause suspends the rollout before its next step. A new deploy clears the pause.
func Pause(d Desired) (Desired, error) {
	if err := d.checkExists(); err != nil {
		return Desired{}, err
	}
	if d.IsPool() { // both revisions would keep working
		return Desired{}, naming.Invalidf("to cancel it, run: fairlead abort "+d.Service, "%s is a pool, so its rollout cannot be paused", d.Service)
	}
	if d.Paused {
		return Desired{}, naming.Invalidf("to continue, run: fairlead rollout resume "+d.Service, "service %s is already paused", d.Service)
	}
	next := d.Next(ChangePause, Author{})
	next.Paused = true
	return next, nil
}

// Resume continues a paused rollout.
func Resume(d Desired) (Desired, error) {
	if err := d.checkExists(); err != nil {
		return Desired{}, err
	}
	if !d.Paused {
		return Desired{}, naming.Invalidf("", "service %s is not paused", d.Service)
	}
	next := d.Next(ChangeResume, Author{})
	next.Paused = false
	return next, nil
}
