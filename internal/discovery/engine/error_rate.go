package engine

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/paging"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// errorWatches knows which services fail more calls than usual. It counts the calls that no instance answered too,
// and outlives a service whose callers remain. It is safe for concurrent use.
type errorWatches struct {
	mu      sync.Mutex
	watches map[string]*paging.ErrorWatch // by service
	stored  usualErrors
}

// usualErrors has the fraction of each service's requests that usually fails. It is stored, so that a new leader does not
// mistake an ongoing failure for the usual rate.
type usualErrors map[string]float64

const usualErrorsName = "services"

// resume continues from the rates that an earlier leader has stored.
func (w *errorWatches) resume(ctx context.Context, s store.Store) error {
	stored, _, _, err := records.Get(ctx, s, KindUsualErrors, usualErrorsName)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stored, w.watches = stored, map[string]*paging.ErrorWatch{}
	for name, rate := range stored {
		w.watches[name] = paging.ResumeErrorWatch(rate)
	}
	return records.IgnoreCorrupt(err)
}

// save stores the usual rates of the services that exist, to a tenth of a percentage point.
func (w *errorWatches) save(writer *history.Writer, services *summaryTable) {
	w.mu.Lock()
	defer w.mu.Unlock()
	rates := usualErrors{}
	for name, watch := range w.watches {
		if rate, known := watch.Usual(); known && services.handle(name) != nil {
			rates[name] = math.Round(1000*rate) / 1000
		}
	}
	w.storeLocked(writer, rates)
}

// forgetStored deletes the stored rate of a service that no longer exists. Its watch remains, for its callers' failures.
func (w *errorWatches) forgetStored(writer *history.Writer, service string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, stored := w.stored[service]; stored {
		rates := maps.Clone(w.stored)
		delete(rates, service)
		w.storeLocked(writer, rates)
	}
}

func (w *errorWatches) storeLocked(writer *history.Writer, rates usualErrors) {
	if !maps.Equal(rates, w.stored) {
		w.stored = rates
		writer.StageWrite(records.Replacement(KindUsualErrors, usualErrorsName, rates))
	}
}

// tick ends a second of calls. If that ends one of their periods, it passes them to the watches.
func (w *errorWatches) tick(calls *outcome.CallTable) {
	w.mu.Lock()
	defer w.mu.Unlock()
	sums := map[string]paging.Requests{}
	ended := calls.Tick(func(c outcome.Calls) {
		if w.watches[c.Service] == nil && !c.Missing { // a name that never had a service is only the caller's mistake
			w.watches[c.Service] = &paging.ErrorWatch{}
		}
		sums[c.Service] = sums[c.Service].Plus(paging.Requests{Total: float64(c.Requests), Failed: float64(c.Errors)})
	})
	if !ended {
		return
	}
	for name, watch := range w.watches {
		if watch.Add(sums[name]); watch.Unused() {
			delete(w.watches, name)
		}
	}
}

func (w *errorWatches) excess(service string) (_ paging.Excess, failing bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if watch := w.watches[service]; watch != nil {
		return watch.Excess()
	}
	return paging.Excess{}, false
}

func (w *errorWatches) dismiss(service string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if watch := w.watches[service]; watch != nil {
		watch.Dismiss()
	}
}

// reroute doubts a service's failures if a revision has lost all of its traffic, as it does in a rollback.
func (w *errorWatches) reroute(from, to routing.Route) {
	withdrawn := func(old routing.Split) bool {
		return old.Percent > 0 && !slices.ContainsFunc(to.Splits, func(s routing.Split) bool { return s.Revision == old.Revision && s.Percent > 0 })
	}
	if !slices.ContainsFunc(from.Splits, withdrawn) {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if watch := w.watches[to.Service]; watch != nil {
		watch.Doubt(condition.HighErrorRate.Delay)
	}
}

func (w *errorWatches) failingServices() (names []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for name, watch := range w.watches {
		if _, failing := watch.Excess(); failing {
			names = append(names, name)
		}
	}
	return names
}

// checkErrorRate raises or resolves a service's HighErrorRate alert. That of a service without instances is NoInstances.
func (sh *shard) checkErrorRate(name string, s *serviceState) {
	wasPopulated := s.populated
	s.populated = sh.hasInstances(name)
	if s.populated && !wasPopulated { // the failures so far were for lack of instances
		sh.errors.dismiss(name)
	}
	excess, failing := sh.errors.excess(name)
	if !failing || !s.populated {
		sh.alerts.resolve(name, condition.HighErrorRate)
		return
	}
	a := condition.HighErrorRate.Raise("{percent}% of requests are failing", math.Round(100*excess.Rate)).
		AppendIf(excess.UsualKnown, ", against {usual_percent}% usually", fmt.Sprintf("%.1f", 100*excess.Usual)).
		Append(". Run `fairlead explain {service}`.", name)
	a.Since = sh.startOf(excess)
	sh.alerts.raise(name, a)
}

func (sh *shard) startOf(e paging.Excess) time.Time { return sh.engine.cfg.Now().UTC().Add(-e.For) }
