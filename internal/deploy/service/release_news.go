package service

import (
	"cmp"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// ReleaseNews says which revision has all of the traffic, if one does, and whether the latest deploy has failed. It omits
// a release that was rolled back, because an alert reports that.
func (s *Snapshot) ReleaseNews() (news condition.Alerts) {
	if s.Desired.Value.Deleted {
		return nil
	}
	c := s.Catalog.Value
	if live := Primary(c.Traffic); live != "" && c.sendsAllTrafficTo(live) {
		by := s.deployer(s.Revision(live).Value)
		news = append(news, condition.ReleaseLive.Raise("{revision} is live.", live).AppendIf(by != "", " It was deployed by {deployed_by}.", by))
	}
	if len(s.Revisions) == 0 {
		return news
	}
	latest := slices.MaxFunc(s.Revisions, func(a, b Doc[Revision]) int { return cmp.Compare(a.Value.Number, b.Value.Number) }).Value
	rolledBack := c.Rollout.Revision == latest.Name && (c.Rollout.Phase == PhaseRollingBack || c.Rollout.Phase == PhaseRolledBack)
	if latest.State == RevisionFailed && !rolledBack {
		news.Raise(condition.ReleaseFailed, "The deploy of {revision} has failed: {cause}. Run `fairlead explain {service}`.",
			latest.Name, strings.TrimSuffix(latest.Reason, "."), s.Service)
	}
	return news
}

// deployer returns who deployed r, or "" if that is no longer known.
func (s *Snapshot) deployer(r Revision) string {
	for _, c := range s.Desired.Value.Changes {
		if c.Generation == r.Generation {
			return c.By
		}
	}
	return ""
}
