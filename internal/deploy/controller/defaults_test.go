package controller

import (
	"cmp"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

// NewForTest is like New, but it substitutes inert implementations for missing dependencies.
func NewForTest(elector *leader.Elector, cfg Config) *Controller {
	cfg.Verdicts = cmp.Or[Verdicts](cfg.Verdicts, noopVerdicts{})
	cfg.Callers = cmp.Or[Callers](cfg.Callers, noopCallers{})
	cfg.Requests = cmp.Or[Requests](cfg.Requests, noRequests{})
	cfg.Analyzer = cmp.Or[Analyzer](cfg.Analyzer, noAnalyzer{})
	cfg.Federation = cmp.Or(cfg.Federation, &federation.Holder{})
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	cfg.Metrics = cmp.Or(cfg.Metrics, prometheus.NewRegistry())
	if cfg.SetGateways == nil {
		cfg.SetGateways = func(view.Epoch, []service.Gateway) {}
	}
	if cfg.Backlog == nil {
		cfg.Backlog = func(string) (int, bool) { return 0, false }
	}
	if cfg.HasSink == nil {
		cfg.HasSink = func(string) bool { return false }
	}
	for _, busy := range []*func(string) []string{&cfg.BusyInstances, &cfg.BusyWorkers} {
		if *busy == nil {
			*busy = func(string) []string { return nil }
		}
	}
	return New(elector, cfg)
}

// noopVerdicts treats every instance as ready.
type noopVerdicts struct{}

func (noopVerdicts) Lookup(service, instance string) Verdict {
	return Verdict{Ready: true, WasReady: true}
}

func (noopVerdicts) Changed() <-chan struct{} { return nil }

// noopCallers implements Callers for a cluster in which all requests go through gateways.
type noopCallers struct{}

// ViewReflects always reports that the service's view includes the given store commit.
func (noopCallers) ViewReflects(service string, commit uint64) (reason string, ok bool) {
	return "", true
}

// Withdraw does nothing, since there is no view to remove the instances from.
func (noopCallers) Withdraw(service string, instances []string) {}

func (noopCallers) Reinstate(service, instance string) {}

// StaleCallers returns no callers, since none caches a view.
func (noopCallers) StaleCallers(string, []string) routing.StaleCallers { return routing.StaleCallers{} }

func (noopCallers) Changed() <-chan struct{} { return nil }

// noRequests implements Requests for a cluster in which nothing reports.
type noRequests struct{}

func (noRequests) Concurrency(string) (_, _ map[string]float64) { return nil, nil }

func (noRequests) LastRequest(string) time.Time { return time.Time{} }

func (noRequests) GatewayReporting(string) bool { return false }

// noAnalyzer implements Analyzer for a cluster in which no client reports its requests.
type noAnalyzer struct{}

func (noAnalyzer) Compare(canary.Key, canary.Options) canary.Result { return canary.Result{} }

func (noAnalyzer) Suspect(_, _, _ string, _ canary.Options) canary.Suspicion {
	return canary.Suspicion{}
}

func (noAnalyzer) Rehearsals(_, _ string) canary.RehearsalState { return canary.RehearsalsOver }

func (noAnalyzer) Accusation(_, _, _ string) canary.Accusation { return canary.Accusation{} }

func (noAnalyzer) CallersOf(string) []string               { return nil }
func (noAnalyzer) Recent(string) canary.Seconds            { return nil }
func (noAnalyzer) SlowStart(string) ([]int, time.Duration) { return nil, 0 }

func key(kind, name string) store.Key { return store.Key{Kind: kind, Name: name} }

func putKey(k store.Key, version uint64, v any) store.Write {
	return put(kind.Of[any]{Name: k.Kind}, k.Name, version, v)
}
