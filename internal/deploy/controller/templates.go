package controller

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/rollout"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/podtemplate"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// TemplateAnalyzer is an [Analyzer] that also publishes the trials of pod templates.
type TemplateAnalyzer interface {
	Analyzer
	SetTemplateTrial(service string, trial podtemplate.Trial)
}

// DeploymentSource knows the Kubernetes Deployments behind discovered services.
type DeploymentSource interface {
	// Deployments returns them by service. known reports whether a source's are all included.
	Deployments() (byService map[string][]podtemplate.Deployment, known func(source string) bool)
	// RolloutChanged receives a value when the pods of one with several templates have changed.
	RolloutChanged() <-chan struct{}
	// Steer carries out an order. Its result is valid despite an error.
	Steer(context.Context, podtemplate.Order) (podtemplate.Control, error)
}

// Templates judges the rollouts of Kubernetes Deployments. It is a [leader.Component]. Kubernetes waits for nobody, so
// a decision takes effect at once, and is stored afterwards.
type Templates struct {
	Controller *Controller
	Analyzer   TemplateAnalyzer
	Source     DeploymentSource

	mu   sync.Mutex
	live map[string]rollout.TemplateDecision // by service; replaced, never modified
}

// minTemplatePause limits how often the changes of pods cause a new decision.
const minTemplatePause = 50 * time.Millisecond

// Lead implements [leader.Component].
func (ts *Templates) Lead(t *leader.Term) {
	live := map[string]rollout.TemplateDecision{}
	for r := range table.All(t.Snapshot(), rollout.KindTemplate, "") {
		live[r.Name] = rollout.TemplateDecision{Template: r.Value}
	}
	ts.setLive(live)
	observer := &rolloutObserver{Analyzer: ts.Analyzer, watchPeriod: ts.Controller.cfg.RollbackWindow, stages: map[rolloutTimer]rolloutStage{}}
	orders := newSteering(ts.Source.Steer)
	t.Go(func(ctx context.Context) {
		defer ts.setLive(nil)
		defer orders.wait()
		for retry.Sleep(ctx, minTemplatePause) {
			orders.pursue(ctx, ts.judgeAll(observer, orders))
			observer.prune()
			select {
			case <-ctx.Done():
			case <-ts.Source.RolloutChanged():
			case <-orders.answered:
			case <-time.After(time.Second):
			}
		}
	})
	t.Go(func(ctx context.Context) {
		for retry.Sleep(ctx, time.Second) {
			ts.storeAll(ctx, t)
		}
	})
}

func (ts *Templates) setLive(live map[string]rollout.TemplateDecision) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.live = live
}

func (ts *Templates) decisions() map[string]rollout.TemplateDecision {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	return ts.live
}

// judgeAll decides on every service that has a rollout or Deployments, and returns the orders for those.
func (ts *Templates) judgeAll(observer *rolloutObserver, answers *steering) (orders []podtemplate.Order) {
	deployments, known := ts.Source.Deployments()
	previous, live := ts.decisions(), map[string]rollout.TemplateDecision{}
	gateways := sync.OnceValue(ts.gateways)
	names := slices.AppendSeq(slices.Collect(maps.Keys(previous)), maps.Keys(deployments))
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		d := previous[name]
		if slices.ContainsFunc(d.Deployments, func(r podtemplate.Ref) bool { return !known(r.Source) }) {
			live[name] = d // its pods only seem to be gone
			continue
		}
		d.Control = answers.control(d.Orders(), d.Control)
		facts := rollout.TemplateFacts{Service: name, Deployments: deployments[name], Gateways: gateways(), Now: time.Now()}
		next := rollout.EvaluateTemplate(d.Template, facts, observer)
		if next.Revision+d.Revision != "" {
			ts.Analyzer.SetTemplateTrial(name, next.Trial)
		}
		if next.Revision == "" {
			continue
		}
		if next.Phase != d.Phase || next.Generation != d.Generation {
			ts.Controller.cfg.Logger.Info("rollout of a Deployment changed",
				"service", name, "revision", next.Revision, "phase", next.Phase, "reason", next.Reason, "message", next.Message)
		}
		live[name], orders = next, append(orders, next.Orders()...)
	}
	ts.setLive(live)
	return orders
}

func (ts *Templates) gateways() []service.KnownGateway {
	if t := ts.Controller.term.Load(); t != nil {
		return t.cluster.knownGateways()
	}
	return nil
}

// storeAll makes the records match the decisions. It leaves a failure to the next call.
func (ts *Templates) storeAll(ctx context.Context, t *leader.Term) {
	live, snapshot := ts.decisions(), t.Snapshot()
	var tx records.Tx
	for name, d := range live {
		if r := table.Get(snapshot, rollout.KindTemplate, name); d.MovedFrom(r.Value) {
			records.Put(&tx, rollout.KindTemplate, name, r.Version, d.Template)
		}
	}
	for r := range table.All(snapshot, rollout.KindTemplate, "") {
		if _, kept := live[r.Name]; !kept {
			tx.Delete(rollout.KindTemplate, r.Name, r.Version)
		}
	}
	if len(tx.Writes) == 0 || ctx.Err() != nil {
		return
	}
	if err := t.Commit(ctx, tx.Writes); err != nil && store.AsConflict(err) == nil {
		ts.Controller.cfg.Logger.Debug("cannot store the rollouts of Deployments; retrying", "error", err)
	}
}

// TemplateRollout returns the latest rollout of a Deployment behind the service. It is zero unless this replica leads.
func (ts *Templates) TemplateRollout(service string) rollout.TemplateDecision {
	return ts.decisions()[service]
}

// TemplateAlerts returns the alerts of the rollouts, by service.
func (ts *Templates) TemplateAlerts() map[string]condition.Alerts {
	out := map[string]condition.Alerts{}
	for name, d := range ts.decisions() {
		out[name] = d.Alerts()
	}
	return out
}
