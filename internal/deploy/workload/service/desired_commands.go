package service

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
)

// LatestRevision is the alias that commands accept for a service's latest revision.
const LatestRevision = "LATEST"

// The commands in this file return the next generation of the desired state; the caller sets its
// author. They return an input error if the command is invalid or would change nothing.

// SetTraffic returns d with a new traffic split and tags. parts is the new split, which must add up
// to 100%; if empty, the split is kept. tags maps each tag to change to a revision, or to "" to
// remove it. Each revision must be in known, the service's revisions, or be [LatestRevision].
func SetTraffic(d Desired, parts []Target, tags map[string]string, known []Revision) (Desired, error) {
	if err := d.checkExists(); err != nil {
		return Desired{}, err
	}
	if len(parts)+len(tags) == 0 {
		return Desired{}, naming.Invalidf("use REVISION=PERCENT, e.g. "+LatestRevision+"=100", "no traffic percentages or tags specified")
	}
	list, err := d.editedTraffic(parts, tags, known)
	if err != nil {
		return Desired{}, err
	}
	next := d.nextInRelease(Author{})
	next.Traffic, next.TrafficGeneration = list, next.Generation
	if err := next.checkGroupConflicts(known); err != nil {
		return Desired{}, err
	}
	changes := !slices.Equal(next.Traffic, d.Traffic)
	if d.PreviousSettings != nil {
		before := *d.PreviousSettings
		// Removing a tag that only the pending deploy adds fails here, which is harmless.
		if list, err := d.withSettings(&before).editedTraffic(parts, tags, known); err == nil {
			changes = changes || !slices.Equal(list, before.Traffic)
			before.Traffic = list
		}
		next.PreviousSettings = &before
	}
	if !changes {
		return Desired{}, naming.Invalidf("", "service %s already has the requested traffic settings", d.Service)
	}
	return next, next.Validate()
}

// editedTraffic returns d.Traffic with the new split (parts) and the tag changes applied. known lists
// the service's revisions.
func (d Desired) editedTraffic(parts []Target, tags map[string]string, known []Revision) ([]Target, error) {
	list, err := d.resolveTargets(parts, known)
	if err != nil {
		return nil, err
	}
	for _, tag := range slices.Sorted(maps.Keys(tags)) {
		if list, err = d.moveTag(list, tag, tags[tag], known); err != nil {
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

// resolveTargets checks the requested split (parts) against the service's revisions (known), and
// returns it with d's existing tags added. If parts is empty, it returns the current split.
func (d Desired) resolveTargets(parts []Target, known []Revision) ([]Target, error) {
	current := d.Traffic
	if len(current) == 0 {
		current = []Target{{Percent: 100}}
	}
	if len(parts) == 0 {
		return slices.Clone(current), nil
	}
	var out []Target
	sum := 0
	for _, p := range parts {
		name, err := d.resolveTargetName(p.Revision, known)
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
		return nil, naming.Invalidf("list every revision that should receive traffic, including unchanged ones", "traffic percentages add up to %d, not 100", sum)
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
func (d Desired) resolveTargetName(name string, known []Revision) (string, error) {
	if name == "" || name == LatestRevision {
		return "", nil
	}
	r, ok := findRevision(known, name)
	if !ok {
		return "", naming.Invalidf("to list revisions, run: fairlead rollout history "+d.Service, "revision %q not found", name)
	}
	switch r.State {
	case RevisionFailed:
		return "", naming.Invalidf("deploy again, or choose another revision", "cannot send traffic to failed revision %s: %s", name, cmp.Or(r.Reason, "its deploy did not finish"))
	case RevisionRetired:
		return "", naming.Invalidf("to restore the revision and its configuration, run: fairlead rollback "+r.Service+" --to "+name, "revision %s is retired (%s)", name, cmp.Or(r.Reason, "no longer in use"))
	case RevisionPending:
		return "", naming.Invalidf("wait for the deploy to finish, or use "+LatestRevision, "revision %s is still being deployed", name)
	}
	return name, nil
}

func findRevision(known []Revision, name string) (Revision, bool) {
	i := slices.IndexFunc(known, func(r Revision) bool { return r.Name == name })
	if i < 0 {
		return Revision{}, false
	}
	return known[i], true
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
func (d Desired) moveTag(list []Target, tag, revision string, known []Revision) ([]Target, error) {
	if err := naming.CheckTag(d.Service, tag); err != nil {
		return nil, err
	}
	exists := slices.ContainsFunc(list, func(t Target) bool { return t.Tag == tag })
	if revision == "" && !exists {
		return nil, naming.Invalidf("", "service %s has no tag %q to remove", d.Service, tag)
	}
	list = slices.Clone(list)
	for i := range list {
		if list[i].Tag == tag {
			list[i].Tag = ""
		}
	}
	if revision == "" {
		return list, nil
	}
	name, err := d.resolveTargetName(revision, known)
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

// checkGroupConflicts rejects routing to two revisions that share a request group (a gateway queue),
// because a queued request does not record which revision it is for.
func (d Desired) checkGroupConflicts(known []Revision) error {
	revisionByGroup := map[string]string{}
	for _, t := range d.Traffic {
		name, group := cmp.Or(t.Revision, LatestRevision), d.Template.Group
		if r, ok := findRevision(known, t.Revision); ok {
			group = r.Template.Group
		}
		if t.Revision == newest(known, RevisionServing).Name && t.Revision != "" && group == d.Template.Group {
			name = LatestRevision
		}
		if d.Template.Handover == HandoverExclusive {
			group = "(" + HandoverExclusive + ")" // exclusive revisions conflict regardless of group
		}
		if group == "" || t.Percent == 0 && t.Tag == "" {
			continue
		}
		if other, taken := revisionByGroup[group]; taken && other != name {
			if d.Template.Handover == HandoverExclusive {
				return naming.Invalidf("send all traffic to one revision", "revisions %s and %s cannot run at the same time because the handover mode is %s", other, cmp.Or(t.Revision, LatestRevision), HandoverExclusive)
			}
			return naming.Invalidf("to split traffic, use a separate request group for each revision",
				"cannot split traffic between revisions %s and %s: they share request group %q", other, cmp.Or(t.Revision, LatestRevision), group)
		}
		revisionByGroup[group] = name
	}
	return nil
}

// newest returns the newest revision in the given state, or the zero value.
func newest(known []Revision, state RevisionState) Revision {
	var out Revision
	for _, r := range known {
		if r.State == state && r.Number > out.Number {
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

// ChooseRollback selects the revision to roll back to. A revision named by to must exist, not be
// deploying, and not already have all traffic pinned to it. If to is empty, only revisions older than
// the newest serving one qualify, so repeated rollbacks keep moving backward. It picks the one with
// the most traffic or, if none has any, the one that most recently had the largest share.
func ChooseRollback(d Desired, c Catalog, revs []Revision, to string) (RollbackChoice, error) {
	if err := d.checkExists(); err != nil {
		return RollbackChoice{}, err
	}
	if to != "" {
		return chooseNamed(d, c, revs, to)
	}
	current := c.newestServing(revs)
	if current.Name == "" {
		return RollbackChoice{}, naming.Invalidf("", "cannot roll back %s: no revision is serving yet", d.Service)
	}
	if older, percent := c.olderPrimary(current, revs); percent > 0 {
		reason := fmt.Sprintf("it still serves %s of traffic alongside %s", percentText(percent), current.Name)
		return RollbackChoice{Revision: older.Name, Code: "StillServing", Reason: reason, Warm: older.isWarm(d)}, nil
	}
	for _, e := range c.Earlier {
		r, ok := findRevision(revs, e.Revision)
		if !ok || r.Number >= current.Number || r.State == RevisionFailed || r.State == RevisionPending {
			continue
		}
		reason := fmt.Sprintf("it served until %s, before %s", e.Ended.UTC().Format("2006-01-02 15:04:05"), current.Name)
		return RollbackChoice{Revision: r.Name, Code: "ServedBefore", Reason: reason, Warm: r.isWarm(d)}, nil
	}
	return RollbackChoice{}, naming.Invalidf("choose a revision with --to; to list them, run: fairlead rollout history "+d.Service,
		"cannot roll back: found no revision that served before %s", current.Name)
}

// chooseNamed validates a rollback to the revision that the user named in to.
func chooseNamed(d Desired, c Catalog, revs []Revision, to string) (RollbackChoice, error) {
	r, ok := findRevision(revs, to)
	switch {
	case !ok:
		return RollbackChoice{}, naming.Invalidf("to list revisions, run: fairlead rollout history "+d.Service, "revision %q not found", to)
	case r.State == RevisionPending:
		return RollbackChoice{}, naming.Invalidf("wait for the deploy to finish, or run: fairlead abort "+d.Service, "revision %s is still being deployed", to)
	case c.servesAll(to) && d.pinnedTo(to):
		return RollbackChoice{}, naming.Invalidf("", "all traffic is already pinned to revision %s", to)
	}
	served := slices.ContainsFunc(c.Earlier, func(e PastPrimary) bool { return e.Revision == to }) || c.Serves(to)
	code, reason := alert.Reason("Requested"), "it was requested explicitly"
	switch {
	case r.State == RevisionFailed:
		code, reason = "RequestedFailed", reason+", although its deploy failed: "+cmp.Or(r.Reason, "unknown reason")
	case !served:
		code, reason = "RequestedNeverServed", reason+", although it has never served traffic"
	}
	return RollbackChoice{Revision: to, Code: code, Reason: reason, Warm: r.isWarm(d)}, nil
}

// isWarm reports whether the revision still has enough instances to take all traffic immediately.
func (r Revision) isWarm(d Desired) bool {
	return r.State == RevisionServing && len(r.Slots) >= max(d.Instances, 1)
}

// olderPrimary returns the revision with the most traffic among those older than current, and its
// percentage, which is zero if there is none.
func (c Catalog) olderPrimary(current Revision, revs []Revision) (older Revision, percent int) {
	for _, p := range c.Traffic {
		if r, ok := findRevision(revs, p.Revision); ok && r.Number < current.Number && p.Percent > percent {
			older, percent = r, p.Percent
		}
	}
	return older, percent
}

// newestServing returns the newest revision that receives traffic.
func (c Catalog) newestServing(revs []Revision) Revision {
	var out Revision
	for _, p := range c.Traffic {
		if r, ok := findRevision(revs, p.Revision); ok && p.Percent > 0 && r.Number > out.Number {
			out = r
		}
	}
	return out
}

// Serves reports whether the revision receives traffic.
func (c Catalog) Serves(revision string) bool {
	return slices.ContainsFunc(c.Traffic, func(p TrafficShare) bool { return p.Revision == revision && p.Percent > 0 })
}

// servesAll reports whether the revision receives all traffic.
func (c Catalog) servesAll(revision string) bool {
	return c.Serves(revision) && !slices.ContainsFunc(c.Traffic, func(p TrafficShare) bool { return p.Revision != revision && p.Percent > 0 })
}

// TargetsRevision reports whether a traffic target or tag refers to the revision by name.
func (d Desired) TargetsRevision(revision string) bool {
	return slices.ContainsFunc(d.Traffic, func(t Target) bool { return t.Revision == revision })
}

func (d Desired) pinnedTo(revision string) bool {
	return slices.ContainsFunc(d.Traffic, func(t Target) bool { return t.Revision == revision && t.Percent == 100 })
}

// Rollback pins all traffic to the chosen revision and restores its template. It preserves tags and
// discards the changes of an unfinished deploy.
func Rollback(d Desired, c Catalog, choice RollbackChoice, revs []Revision) Desired {
	if d.rolloutPending(c, revs) {
		d = d.withSettings(d.PreviousSettings)
	}
	next := d.next(Author{})
	next.Paused, next.Aborted, next.PreviousSettings = false, 0, d.settings()
	next.Traffic = []Target{{Revision: choice.Revision, Percent: 100}}
	for _, t := range d.Traffic {
		if t.Tag != "" {
			next.Traffic = addTag(next.Traffic, t.Tag, t.Revision)
		}
	}
	if r, ok := findRevision(revs, choice.Revision); ok {
		next.Template, next.Force = r.Template.clone(), r.Force
	}
	return next
}

// Abort returns a desired state that cancels the operations in progress and discards a failed deploy.
// The operations are undone and not retried. What they changed reverts to what is serving: the
// template and settings for a deploy, the split for a traffic change, and the instance count for a
// scale. c is the last applied state, and open lists the service's operations.
func Abort(d Desired, c Catalog, revs []Revision, open []saga.Record) (Desired, error) {
	if err := d.checkExists(); err != nil {
		return Desired{}, err
	}
	kinds, aborting := map[string]bool{}, false
	for _, r := range open {
		switch {
		case d.BlockedBy(r):
			kinds[r.Kind] = true
		case !r.Open() || r.Kind != WorkDeploy && r.Kind != WorkTraffic && r.Kind != WorkScale && r.Kind != WorkRestart:
		case r.Generation <= d.Aborted:
			aborting = true
		default:
			kinds[r.Kind] = true
		}
	}
	if len(kinds) == 0 {
		if aborting {
			return Desired{}, naming.Invalidf("", "the operation on service %s is already being aborted", d.Service)
		}
		return Desired{}, naming.Invalidf("to see whether there is a revision to roll back to, run: fairlead rollout history "+d.Service, "service %s has no operation in progress to abort", d.Service)
	}
	if kinds[WorkScale] && len(kinds) == 1 && (c.Instances == 0 || c.Instances == d.Instances) {
		return Desired{}, naming.Invalidf("set the instance count explicitly: fairlead scale "+d.Service+" N",
			"cannot abort scaling service %s to %d instances: there is no previous count to restore", d.Service, d.Instances)
	}
	next := d.next(Author{})
	next.Aborted, next.Paused = d.Generation, false
	if latest, ok := findRevision(revs, c.Latest); ok && (kinds[WorkDeploy] || d.rolloutPending(c, revs)) {
		next = next.withSettings(d.PreviousSettings)
		next.Template, next.Force, next.PreviousSettings = latest.Template.clone(), latest.Force, nil
	}
	if kinds[WorkScale] && c.Instances > 0 {
		next.Instances = c.Instances
	}
	if kinds[WorkTraffic] && len(c.Traffic) > 0 {
		next.Traffic = c.targets()
	}
	if kinds[WorkRestart] {
		next.RestartGeneration = c.RestartGeneration
	}
	return next, next.Validate()
}

// targets expresses the last applied traffic split as a value for Desired.Traffic.
func (c Catalog) targets() []Target {
	if len(c.Traffic) == 1 && c.servesAll(c.Latest) && c.Traffic[0].Tag == "" {
		return nil
	}
	return pinnedTargets(c)
}

// Pause suspends the rollout before its next step. A new deploy clears the pause.
func Pause(d Desired) (Desired, error) {
	if err := d.checkExists(); err != nil {
		return Desired{}, err
	}
	if d.Paused {
		return Desired{}, naming.Invalidf("to continue, run: fairlead rollout resume "+d.Service, "service %s is already paused", d.Service)
	}
	next := d.nextInRelease(Author{})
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
	next := d.nextInRelease(Author{})
	next.Paused = false
	return next, nil
}
