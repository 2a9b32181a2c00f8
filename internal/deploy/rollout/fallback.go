package rollout

import (
	"cmp"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/judge"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// This file chooses the revision that a rollback returns to: the newest working predecessor, or else the last verified one.

// maxWorking is the length of [service.Catalog.Working]: the serving revision and its predecessors.
const maxWorking = 4

// reference returns the revision whose past requests show what is normal: the last verified one, if it can be
// returned to. A working predecessor could have the same small regression.
func (r *release) reference() string {
	v := r.s.Revision(r.verified)
	if v.Exists() && v.Value.State != service.RevisionFailed && v.Value.Number < r.revision(r.Revision).Number {
		return r.verified
	}
	return r.Baseline
}

// chooseBaseline makes one of the predecessors the baseline, or else the last verified revision. That also stays the
// baseline if an operator has split the traffic with it.
func (r *release) chooseBaseline(predecessors []string) {
	r.Baseline = r.reference()
	splitWithVerified := r.view().Requested() < 100 && r.share(r.verified) > 0
	if r.Baseline == r.verified && !splitWithVerified {
		r.Baseline = cmp.Or(r.s.Releases().WorkingPredecessor(r.Revision, r.verified, predecessors), r.verified)
	}
}

func (r *release) hasOlderBaseline() bool {
	return slices.Contains(r.working, r.Baseline) && r.reference() != r.Baseline
}

func (r *release) hasNewerBaseline() bool {
	first := r.s.Releases().WorkingPredecessor(r.Revision, r.verified, r.working)
	return first != "" && first != r.Baseline
}

// skipBaseline replaces the baseline by the next older one, if there is any.
func (r *release) skipBaseline() {
	if r.hasOlderBaseline() {
		r.chooseBaseline(r.working[:slices.Index(r.working, r.Baseline)])
	}
}

// giveUpBaseline is like skipBaseline, for one that is not tried again.
func (r *release) giveUpBaseline() {
	if former := r.Baseline; r.hasOlderBaseline() {
		r.skipBaseline()
		r.distrust(former)
	}
}

func (r *release) setStanding(standing judge.Standing) {
	switch standing {
	case judge.Distrusted:
		r.distrust(r.Revision)
	case judge.Promising:
		if r.Phase != service.PhaseComplete && r.verified != r.Revision {
			r.trust(r.Revision)
		}
	case judge.Fallback:
		r.becomeFallback()
	}
}

func (r *release) trust(revision string) {
	if slices.Contains(r.working, revision) {
		return
	}
	working := append(slices.Clone(r.working), revision)
	slices.SortFunc(working, func(a, b string) int { return cmp.Compare(r.revision(a).Number, r.revision(b).Number) })
	r.working = working[max(len(working)-maxWorking, 0):]
}

func (r *release) distrust(revision string) {
	r.working = slices.DeleteFunc(slices.Clone(r.working), func(name string) bool { return name == revision })
}

// becomeFallback makes the revision the last verified one, unless a newer one is.
func (r *release) becomeFallback() {
	if r.revision(r.Revision).Number > r.revision(r.verified).Number {
		r.verified = r.Revision
	}
}
