package controller

import (
	"maps"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/schema/canary"
)

// taskMemory is the number of attempts at which a revision's counts are halved, so that recent ones weigh most.
const taskMemory = 200

// poolAnalyzer is an [Analyzer] that also compares the revisions of pools. It counts attempts at tasks as requests.
type poolAnalyzer struct {
	Analyzer
	cache *storeCache

	mu    sync.Mutex
	tasks map[poolRevision]poolTasks
}

type poolTasks struct {
	canary.Summary
	round string // see [canary.Options]
}

type poolRevision struct{ pool, name string }

func (a *poolAnalyzer) record(pool, revision string, failed bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	s := a.tasks[poolRevision{pool, revision}]
	if s.Requests >= taskMemory {
		s.Requests, s.Errors = s.Requests/2, s.Errors/2
	}
	if s.Requests++; failed {
		s.Errors++
	}
	a.tasks[poolRevision{pool, revision}] = s
}

func (a *poolAnalyzer) summary(pool, revision string) canary.Summary {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.tasks[poolRevision{pool, revision}].Summary
}

// Suspect implements [Analyzer]. For a pool, it returns only the counts.
func (a *poolAnalyzer) Suspect(name, revision, baseline string, o canary.Options) canary.Suspicion {
	if !a.cache.snapshot(name).IsPool() {
		return a.Analyzer.Suspect(name, revision, baseline, o)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	key := poolRevision{name, revision}
	if a.tasks[key].round != o.Round {
		a.tasks[key] = poolTasks{round: o.Round}
	}
	return canary.Suspicion{Revision: a.tasks[key].Summary, Baseline: a.tasks[poolRevision{name, baseline}].Summary}
}

// prune forgets deleted revisions.
func (a *poolAnalyzer) prune() {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.tasks, func(r poolRevision, _ poolTasks) bool {
		return !a.cache.snapshot(r.pool).Revision(r.name).Exists()
	})
}
