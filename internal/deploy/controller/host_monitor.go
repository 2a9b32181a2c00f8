package controller

import (
	"context"
	"fmt"
	"log/slog"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

// hostMonitor releases hosts that are shutting down and stops instances that have no assignment.
type hostMonitor struct {
	lead    *leader.Term
	mirror  *mirror
	cluster *cluster
	hosts   Hosts
	alerts  *alertSet
	log     *slog.Logger
}

// watchHosts notices at once which hosts leave, have left or take no more
// instances, so that what they run need not wait for the next whole pass; and
// it lets those end that leave, once nothing keeps them.
func (m *hostMonitor) watchHosts(ctx context.Context) {
	seen := ""
	for ctx.Err() == nil {
		changed := m.hosts.Changed()
		states := m.hosts.States()
		if now := whatHostsTake(states); now != seen {
			seen = now
			m.mirror.markAll()
			m.mirror.wakeReconciler()
		}
		m.letGo(ctx, states)
		retry.Sleep(ctx, settleEvery) // reports come in many small pieces
		waits, cancel := context.WithTimeout(ctx, memberEvery)
		select {
		case <-changed:
		case <-waits.Done():
		}
		cancel()
	}
}

// whatHostsTake tells apart what hosts say of what they take.
func whatHostsTake(states []workload.HostState) string {
	var b strings.Builder
	for _, h := range states {
		if h.Leaving || h.Left || h.Refuses != "" {
			fmt.Fprintf(&b, "%s %v %v %v\n", h.Name, h.Leaving, h.Left, h.Refuses != "")
		}
	}
	return b.String()
}

// letGo lets hosts end that leave and run nothing any more, or whose
// instances nothing else can take.
func (m *hostMonitor) letGo(ctx context.Context, states []workload.HostState) {
	for _, h := range states {
		if !h.Leaving || !h.Connected {
			continue
		}
		r, may := m.mayLeave(h)
		if !may {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, reportWait)
		err := m.hosts.Release(limited, m.lead.Epoch(), h.Name, r)
		cancel()
		if err != nil && ctx.Err() == nil {
			m.log.Warn("cannot let a host end that leaves", "host", h.Name, "error", err)
		}
	}
}

// mayLeave says whether a host that leaves may end, and why.
func (m *hostMonitor) mayLeave(h workload.HostState) (service.Release, bool) {
	if !h.Reported {
		return service.Release{}, false
	}
	running := 0
	for _, i := range h.Instances {
		if !ended(i) {
			running++
		}
	}
	slots := m.mirror.slotsOn(h.Name)
	if slots == 0 && running == 0 {
		return service.Release{Empty: true}, true
	}
	if err := m.cluster.world().Room(); err != nil && slots > 0 {
		return service.Release{Reason: err.Error()}, true
	}
	return service.Release{}, false
}

// watchRejected raises an alert for instances without a valid assignment token, and stops them by
// the rules for strays. Honest hosts have such instances after the authority was replaced. This
// runs outside the workers, so that forged reports cannot delay a service's operations.
func (m *hostMonitor) watchRejected(ctx context.Context) {
	for retry.Sleep(ctx, reportWait) {
		var alerts []alert.Alert
		rejected := map[string][]workload.Instance{}
		for _, h := range m.hosts.States() {
			if !h.Connected || len(h.Rejected) == 0 {
				continue
			}
			alerts = append(alerts, newAlert(ReasonInvalidAssignment, details{"host": h.Name},
				"Ignoring instances without a valid assignment on host $host. The control log has the reason."))
			for _, i := range h.Rejected {
				rejected[i.Service] = append(rejected[i.Service], i)
			}
		}
		if len(alerts) > 0 {
			m.stopRejected(ctx, rejected)
		}
		m.alerts.replace(alerts...)
	}
}

func (m *hostMonitor) stopRejected(ctx context.Context, byService map[string][]workload.Instance) {
	ctx, cancel := context.WithTimeout(ctx, reportWait)
	defer cancel()
	w := m.cluster.world()
	w.Of = byService
	var strays []workload.Instance
	for name := range byService {
		strays = append(strays, m.mirror.snapshot(name).Strays(w)...)
	}
	err := each(strays, func(i workload.Instance) error {
		stop := service.Stop{Slot: i.Slot, Minted: i.Minted, Reason: "no valid assignment"}
		return m.hosts.Stop(ctx, m.lead.Epoch(), i.Host, stop)
	})
	if err != nil {
		m.log.Warn("cannot stop unassigned instances", "error", err)
	}
}
