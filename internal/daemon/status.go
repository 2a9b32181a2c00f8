package daemon

import (
	"context"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/standby"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/explain"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/sinks"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// This file combines the alerts of leader election, deployment, discovery and the store.

// statusReader provides this replica's leadership status and alerts to the API.
type statusReader struct {
	*leader.Elector
	*controller.Controller
	*controller.Moves
	*controller.Templates
	Store         store.Store
	Discovery     *engine.Engine
	Sources       *orchestrator.Manager
	Sinks         *sinks.Manager
	Components    leader.Alerter
	ClockRefusals *clockRefusals
	GatewayStates func() []routing.GatewayState
	InPreview     func(workload string) bool
}

// Alerts returns the alerts that concern the whole cluster or this replica.
func (r statusReader) Alerts() condition.Alerts {
	return slices.Concat(r.replicaAlerts(), r.Sources.ServiceAlerts(""), r.Sinks.ServiceAlerts(""))
}

// replicaAlerts is like Alerts, without those about sources and sinks, which affect only some services.
func (r statusReader) replicaAlerts() condition.Alerts {
	out := condition.Alerts(r.ClockRefusals.explain(r.Components.Alerts()))
	out = append(out, explain.CertificateFileAlerts(r.GatewayStates())...)
	if r.Suspended() {
		out.Raise(condition.DrillRunning, "The control plane is suspended for a drill. To end it, run `fairlead cluster drill end`.")
	} else if !r.Leading() {
		info := r.Leader()
		out = append(out, condition.NotLeader.RaiseWith(alert.Alert{Message: standby.DescribeLeader(info), Details: map[string]string{"leader": info.Holder}}))
	}
	if outage := r.StoreOutage(); outage > 0 {
		out.Raise(condition.StoreUnreachable, "The leader has been unable to write to the store for {duration}. Health checks and endpoint updates "+
			"continue, but deploys, scaling, the replacement of instances and all other changes wait.", outage.Round(time.Second))
	}
	if disk, ok := r.Store.(interface{ ReserveUsedUp() bool }); ok && disk.ReserveUsedUp() {
		out.Raise(condition.StoreFull, "The store's disk is full, and its reserve is used up. "+
			"All changes, including rollbacks and deletions, can fail until you free space.")
	} else if disk, ok := r.Store.(interface{ DiskFull() bool }); ok && disk.DiskFull() {
		out.Raise(condition.StoreFull, "The store's disk is full. Existing services can still be changed, rolled back and deleted, while a small reserve lasts. "+
			"Most other changes are refused until you free space, and a host on the same disk accepts no additional instances.")
	}
	if st, ok := r.Store.(interface{ Health() error }); ok {
		if err := st.Health(); err != nil {
			out.Raise(condition.StoreUnhealthy, "The store is unhealthy: {error}", err)
		}
	}
	return out
}

// gatewayLister lists the cluster's gateways: from memory on the leader, and from the store on a standby.
type gatewayLister struct{ c *controlRole }

// States returns each gateway's live state if this replica is the leader. Otherwise it reads the
// gateways from the store and reports them as disconnected.
func (g gatewayLister) States() []routing.GatewayState {
	if g.c.elector.Leading() {
		return g.c.gateways.States()
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	stored, err := records.List(ctx, g.c.store, service.KindGateway, "")
	if err != nil {
		g.c.p.log.Warn("cannot list the gateways", "error", err)
	}
	out := make([]routing.GatewayState, 0, len(stored))
	for _, known := range stored {
		out = append(out, routing.GatewayState{
			Name: known.Name, HostAddress: known.HostAddress,
			PublicAddress: known.Public, Serving: known.Serving, Persisted: known.Persisted,
		})
	}
	return out
}
