// Package status combines the alerts of leader election, deployment, discovery and the store.
package status

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/explain"
	"github.com/fairlead-platform/fairlead/internal/deploy/jobcontroller"
	"github.com/fairlead-platform/fairlead/internal/deploy/taskqueue"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/server/auditlog"
	"github.com/fairlead-platform/fairlead/internal/server/carotation"
	"github.com/fairlead-platform/fairlead/internal/server/evacuation"
	"github.com/fairlead-platform/fairlead/internal/server/peering"
	"github.com/fairlead-platform/fairlead/internal/server/rebuilddrill"
	"github.com/fairlead-platform/fairlead/internal/server/signals"
	"github.com/fairlead-platform/fairlead/internal/server/sinks"
	"github.com/fairlead-platform/fairlead/internal/server/standby"
)

// Reader provides this replica's leadership status and alerts to the API.
type Reader struct {
	*leader.Elector
	*controller.Controller
	Store         store.Store
	Discovery     *engine.Engine
	Sources       *orchestrator.Manager
	Sinks         *sinks.Manager
	Evacuations   *evacuation.Manager
	Peering       *peering.Manager
	Audit         *auditlog.Sealer
	RebuildDrills *rebuilddrill.Manager
	Signals       *signals.Manager
	Jobs          *jobcontroller.Controller
	Queues        *taskqueue.Manager
	Rotation      *carotation.Manager
	ClockRefusals *ClockRefusals
	GatewayStates func() []routing.GatewayState
}

// Alerts returns the alerts that concern the whole cluster or this replica.
func (r Reader) Alerts() []alert.Alert {
	return slices.Concat(r.replicaAlerts(), r.Sources.Alerts(), r.Sinks.Alerts())
}

// replicaAlerts is like Alerts, without those about sources and sinks, which affect only some services.
func (r Reader) replicaAlerts() []alert.Alert {
	out := alert.List(append(r.ClockRefusals.explain(r.Controller.Alerts()), r.Discovery.Alerts()...))
	out = append(out, r.Evacuations.Alerts()...)
	out = append(out, r.Peering.Alerts()...)
	out = append(out, r.Audit.Alerts()...)
	out = append(out, r.RebuildDrills.Alerts()...)
	out = append(out, r.Signals.Alerts()...)
	out = append(out, r.Jobs.Alerts()...)
	out = append(out, explain.CertificateFileAlerts(r.GatewayStates())...)
	out = append(out, r.Queues.Alerts()...)
	out = append(out, r.Rotation.Alerts()...)
	if r.Suspended() {
		out.Add("DrillRunning", "The control plane is suspended for a drill. To end it, run `fairlead cluster drill end`.")
	} else if !r.Leading() {
		info := r.Leader()
		out = append(out, alert.Alert{Reason: "NotLeader", Message: standby.DescribeLeader(info), Details: map[string]string{"leader": info.Holder}})
	}
	if disk, ok := r.Store.(interface{ ReserveUsedUp() bool }); ok && disk.ReserveUsedUp() {
		out.Add("StoreFull", "The store's disk is full, and its reserve is used up. All changes, including rollbacks and deletions, can fail until you free space.")
	} else if disk, ok := r.Store.(interface{ DiskFull() bool }); ok && disk.DiskFull() {
		out.Add("StoreFull", "The store's disk is full. Existing services can still be changed, rolled back and deleted, while a small reserve lasts. "+
			"Most other changes are refused until you free space, and a host on the same disk accepts no additional instances.")
	}
	if st, ok := r.Store.(interface{ Health() error }); ok {
		if err := st.Health(); err != nil {
			out.Add("StoreUnhealthy", "The store is unhealthy: {error}", err)
		}
	}
	return out
}
