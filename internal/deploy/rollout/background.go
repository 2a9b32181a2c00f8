package rollout

import "github.com/fairlead-platform/fairlead/internal/deploy/service"

// otherWatched returns the unverified revisions that have traffic, and that the rollout does not cover.
func otherWatched(s *service.Snapshot) (names []string) {
	if s.Stopped() {
		return nil
	}
	c := &s.Catalog.Value
	canceled := c.Rollout.Phase == service.PhaseCanceled && c.Rollout.Reason == service.ReasonAborted
	for _, p := range c.Traffic {
		covered := p.Revision == c.Rollout.Revision && !canceled
		if p.Percent > 0 && !covered && s.Releases().AwaitsVerification(p.Revision) {
			names = append(names, p.Revision)
		}
	}
	return names
}

// watchOthers watches the other unverified revisions that have traffic, such as the one that keeps it after a
// deploy without traffic. Their state is not stored until one needs more attention than r, whose place it then
// takes. The result is the rollout to store.
func (r *release) watchOthers() *release {
	for _, name := range otherWatched(r.s) {
		record := r.s.Releases().NewWatch(name)
		if r.Phase != service.PhaseRolledBack {
			record.Checks = r.Checks // so that two revisions cannot take turns forever
		}
		other := newRelease(r.s, record, r.cs, r.observer)
		other.background, other.verified, other.working = true, r.verified, r.working
		other.watch()
		reclaimsRecord := other.isLatest() && r.mayReturnRecord()
		if reclaimsRecord || other.urgency() > r.urgency() {
			return other
		}
		r.verified, r.working = other.verified, other.working
		if r.Reason == service.ReasonNoTraffic && r.verified != name {
			r.Message += " " + other.Message
		}
	}
	return r
}

func (r *release) isLatest() bool { return r.Latest == "" }

// mayReturnRecord reports whether r has taken the record from the latest revision, and needs it no longer.
func (r *release) mayReturnRecord() bool {
	return !r.isLatest() && r.urgency() == calm && !awaitsAttention(r.s, r.Rollout)
}

// urgency ranks a rollout by the attention that it needs.
type urgency int

const (
	calm urgency = iota
	alerting
	movingTraffic
)

func (r *release) urgency() urgency {
	switch {
	case r.SetsTraffic(), r.Active() && r.Experiment().Running():
		return movingTraffic
	case r.brokenCaller != "":
		return alerting
	case r.Phase == service.PhaseComplete && !r.suspected:
		return calm
	case r.Reason == service.ReasonSuspected, r.Reason == service.ReasonBothFailing, r.Reason == service.ReasonSlower:
		return alerting
	}
	return calm
}
