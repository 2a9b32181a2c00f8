package service

import (
	"cmp"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
)

// ExcessHistory lists the records beyond the retention limits, oldest first.
type ExcessHistory struct {
	Revisions []Doc[Revision]
	Sagas     []Doc[saga.Record]
	Events    []Doc[string]
}

// ExcessHistory returns the retired revisions, finished sagas and events beyond the retention limits.
func (s *Snapshot) ExcessHistory() ExcessHistory {
	var e ExcessHistory
	c := s.Catalog.Value
	for _, r := range s.Revisions {
		fallback := r.Value.Name == c.Verified || r.Value.Name == c.Rollout.Baseline
		if r.Value.State == RevisionRetired && len(r.Value.Slots)+len(r.Value.Leaving) == 0 && !fallback && !s.Desired.Value.TargetsRevision(r.Value.Name) {
			e.Revisions = append(e.Revisions, r)
		}
	}
	// The record of a release failure is what prevents its retry.
	newest := s.Operations().newestDeploy()
	failure, _ := s.Operations().StandingFailure()
	for _, r := range s.Sagas {
		watched := r.Value.Kind == WorkDeploy && (c.Rollout.Active() && r.Value.Subject == c.Rollout.Revision ||
			c.Serves(r.Value.Subject) && s.Releases().AwaitsVerification(r.Value.Subject))
		if !r.Value.Open() && !watched && r.Value.ID != newest && !(r.Value.State == saga.Failed && r.Value.Generation == failure.Generation) {
			e.Sagas = append(e.Sagas, r)
		}
	}
	// Versions order the records even if the clock was wrong.
	slices.SortStableFunc(e.Sagas, func(a, b Doc[saga.Record]) int {
		return cmp.Or(cmp.Compare(a.Version, b.Version), a.Value.Ended.Compare(b.Value.Ended), cmp.Compare(a.Value.ID, b.Value.ID))
	})
	e.Revisions = allButLast(e.Revisions, MaxRetiredRevisions)
	e.Sagas = allButLast(e.Sagas, MaxFinishedSagas)
	if len(s.Events) > MaxEvents {
		byVersion := func(a, b Doc[string]) int { return cmp.Compare(a.Version, b.Version) }
		e.Events = allButLast(slices.SortedStableFunc(slices.Values(s.Events), byVersion), MaxEvents)
	}
	return e
}

// newestDeploy returns the ID of the last deploy saga. Status shows it, so it is never trimmed.
func (s Operations) newestDeploy() string {
	var newest saga.Record
	for _, r := range s.Sagas {
		if r.Value.Kind == WorkDeploy && r.Value.Compare(newest) > 0 {
			newest = r.Value
		}
	}
	return newest.ID
}

func allButLast[T any](list []T, keep int) []T {
	return list[:max(0, len(list)-keep)]
}

// Cleanup delays and history limits, per service.
const (
	CollectAfter        = 10 * time.Second // how long a revision must be unused before it is stopped
	StrayGracePeriod    = time.Minute      // how long a process without a slot may keep running
	MaxRetiredRevisions = 20
	MaxFinishedSagas    = 20
	MaxEvents           = 500
)
