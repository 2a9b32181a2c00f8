package logs

import (
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// lossReportedFor is how long a failure that has cost lines stays a problem, so that somebody sees it.
const lossReportedFor = 15 * time.Minute

// problems holds the failures that the host reports to the leader. It is safe for concurrent use.
type problems struct {
	log *slog.Logger

	mu      sync.Mutex
	lasting map[fleet.ProblemReason]string // the first cause of each, until it ends
	losses  map[fleet.ProblemReason]loss   // the latest of each
}

type loss struct {
	cause string
	at    time.Time
}

func newProblems(log *slog.Logger) *problems {
	return &problems{log: log, lasting: map[fleet.ProblemReason]string{}, losses: map[fleet.ProblemReason]loss{}}
}

// set records the result of the latest attempt at something that is retried.
func (p *problems) set(reason fleet.ProblemReason, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	_, failing := p.lasting[reason]
	switch {
	case err != nil && !failing:
		p.lasting[reason] = err.Error()
		p.log.Warn("the logs of instances have a problem", "reason", reason, "error", err)
	case err == nil && failing:
		delete(p.lasting, reason)
		p.log.Info("a problem with the logs of instances has ended", "reason", reason)
	}
}

// lose records a failure that is not retried.
func (p *problems) lose(reason fleet.ProblemReason, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.losses[reason].at) >= lossReportedFor {
		p.log.Warn("lines in the logs of instances were lost", "reason", reason, "error", err)
	}
	p.losses[reason] = loss{err.Error(), time.Now()}
}

// Problems returns the store's current failures, in a stable order.
func (s *Store) Problems() (all []fleet.HostProblem) {
	p := s.problems
	p.mu.Lock()
	defer p.mu.Unlock()
	causes := map[fleet.ProblemReason]string{}
	for reason, l := range p.losses {
		if time.Since(l.at) < lossReportedFor {
			causes[reason] = l.cause
		}
	}
	maps.Copy(causes, p.lasting)
	for _, reason := range slices.Sorted(maps.Keys(causes)) {
		all = append(all, fleet.HostProblem{Reason: reason, Cause: causes[reason]})
	}
	return all
}
