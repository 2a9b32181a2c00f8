package leader

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// This file runs the parts of a control-plane replica. A component is any value that implements
// some of the interfaces that [Components.Add] lists, so a feature's work, RPCs, alerts and metrics are added in
// one place.

// Alerter is a component with alerts that concern the cluster or this replica. Alerts must read only
// memory, and must work on a standby.
type Alerter interface{ Alerts() condition.Alerts }

// Instrumented is a component with metrics, which is not itself a [prometheus.Collector].
type Instrumented interface{ Collector() prometheus.Collector }

// Maintainer is a component with obsolete records to delete. The leader calls it every five minutes.
type Maintainer interface {
	Maintain(context.Context) error
}

// RPCServer is a component that serves a Connect service. Routes must pass opts to the generated
// handler, because they apply authorization, auditing and limits.
type RPCServer interface {
	Routes(opts ...connect.HandlerOption) (path string, _ http.Handler)
}

const maintenanceInterval = 5 * time.Minute

// Components is an ordered list of components. It is safe for concurrent use once all have been added.
type Components struct {
	Metrics prometheus.Registerer
	Log     *slog.Logger

	leaders     []Component
	servers     []RPCServer
	alerters    []Alerter
	maintainers []Maintainer
}

// Add appends components. Each must implement at least one of [Component], [RPCServer],
// [Alerter], [Maintainer], [Instrumented] and [prometheus.Collector].
func (s *Components) Add(components ...any) {
	for _, c := range components {
		if _, undeclared := c.(interface{ Alerts() alert.List }); undeclared { // they would be lost without a trace
			panic(fmt.Sprintf("the Alerts method of %T must return condition.Alerts", c))
		}
		var instrumented []Instrumented
		var collectors []prometheus.Collector
		roles := []bool{
			collect(&s.leaders, c), collect(&s.servers, c), collect(&s.alerters, c), collect(&s.maintainers, c),
			collect(&instrumented, c), collect(&collectors, c),
		}
		if !slices.Contains(roles, true) {
			panic(fmt.Sprintf("%T is not a component", c))
		}
		for _, x := range instrumented {
			collectors = append(collectors, x.Collector())
		}
		s.Metrics.MustRegister(collectors...)
	}
}

func collect[T any](list *[]T, component any) bool {
	v, ok := component.(T)
	if ok {
		*list = append(*list, v)
	}
	return ok
}

// Leaders returns what the leader must run, in the order in which to start it.
func (s *Components) Leaders() []Component {
	return append(slices.Clip(s.leaders), Func(s.maintain))
}

// RPCServers returns the components whose services the API must serve.
func (s *Components) RPCServers() []RPCServer { return s.servers }

func (s *Components) maintain(ctx context.Context, _ *Term) {
	for retry.Sleep(ctx, maintenanceInterval) {
		for _, m := range s.maintainers {
			if err := m.Maintain(ctx); err != nil && ctx.Err() == nil {
				s.Log.Warn("cannot delete obsolete records; will retry", "component", fmt.Sprintf("%T", m), "error", err)
			}
		}
	}
}

// Alerts returns the alerts of all components.
func (s *Components) Alerts() (out condition.Alerts) {
	for _, a := range s.alerters {
		out = append(out, a.Alerts()...)
	}
	return out
}
