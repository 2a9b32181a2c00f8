package service

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
)

// Kinds of saga.
const (
	WorkDeploy  = "deploy"
	WorkTraffic = "traffic"
	WorkScale   = "scale"
	WorkRestart = "restart"
	WorkDelete  = "delete"
	WorkCollect = "collect" // stop unused instances and retire unused revisions
)

// PendingRestart returns the generation of the restart that has yet to finish, or 0. A finished restart
// does not apply to a revision that gets traffic later.
func (s Operations) PendingRestart() int32 {
	if requested := s.Desired.Value.RestartGeneration; requested > s.Catalog.Value.FinishedRestart {
		return requested
	}
	return 0
}

// OpenSagas returns the sagas that are unfinished. Most services have none.
func (s Operations) OpenSagas() (open []Doc[saga.Record]) {
	for i := range s.Sagas {
		if s.Sagas[i].Value.Open() {
			open = append(open, s.Sagas[i])
		}
	}
	return open
}

// HasUnfinishedSaga reports whether any saga other than revision cleanup is unfinished.
func (s Operations) HasUnfinishedSaga() bool {
	return slices.ContainsFunc(s.OpenSagas(), func(d Doc[saga.Record]) bool { return d.Value.Kind != WorkCollect })
}
