package controller

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

// hostMonitor lets hosts finish shutting down, and stops instances that have no assignment.
type hostMonitor struct {
	leadership *leader.Term
	mirror     *mirror
	cluster    *cluster
	hosts      Hosts
	alerts     *alertSet
	log        *slog.Logger
}

// watchHosts triggers reconciliation as soon as a host shuts down or stops accepting instances, and
// releases hosts that are ready to exit.
func (m *hostMonitor) watchHosts(ctx context.Context) {
	seen := ""
	for ctx.Err() == nil {
		changed := m.hosts.Changed()
		states := m.hosts.States()
		if now := schedulingFingerprint(states); now != seen {
			seen = now
			m.mirror.markAllDirty()
			m.mirror.wakeReconciler()
		}
		m.releaseHosts(ctx, states)
		retry.Sleep(ctx, pollInterval) // coalesce bursts of reports
		select {
		case <-changed:
		case <-time.After(memberCheckInterval):
		case <-ctx.Done():
		}
	}
}

// schedulingFingerprint returns a string that changes when a host starts or stops accepting
// instances.
func schedulingFingerprint(states []fleet.HostState) string {
	var b strings.Builder
	for _, h := range states {
		if h.Leaving || h.Left || h.UnschedulableReason != "" {
			fmt.Fprintf(&b, "%s %v %v %v\n", h.Name, h.Leaving, h.Left, h.UnschedulableReason != "")
		}
	}
	return b.String()
}

// releaseHosts lets hosts that are shutting down exit once they are empty, or if no other host can
// take their instances.
func (m *hostMonitor) releaseHosts(ctx context.Context, states []fleet.HostState) {
	for _, h := range states {
		if !h.Leaving || !h.Connected {
			continue
		}
		r, ok := m.canRelease(h)
		if !ok {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, reportTimeout)
		err := m.hosts.Release(limited, m.leadership.Epoch(), h.Name, r)
		cancel()
		if err != nil && ctx.Err() == nil {
			m.log.Warn("cannot notify a host that it may finish shutting down", "host", h.Name, "error", err)
		}
	}
}

// canRelease reports whether a host that is shutting down may exit, and returns the command to send.
func (m *hostMonitor) canRelease(h fleet.HostState) (service.Release, bool) {
	if !h.Reported {
		return service.Release{}, false
	}
	running := 0
	for _, i := range h.Instances {
		if !hasExited(i) {
			running++
		}
	}
	slots := m.mirror.slotsOn(h.Name)
	if slots == 0 && running == 0 {
		return service.Release{Empty: true}, true
	}
	if err := m.cluster.world().CheckCapacity(); err != nil && slots > 0 {
		return service.Release{Reason: err.Error()}, true
	}
	return service.Release{}, false
}

// watchRejected alerts on and stops instances whose host lacks a valid token proving that they were
// assigned to it. This happens if a report is forged, or after the CA is replaced. It runs in its own
// goroutine, so that forged reports cannot delay rollouts.
func (m *hostMonitor) watchRejected(ctx context.Context) {
	for retry.Sleep(ctx, reportTimeout) {
		var alerts []alert.Alert
		rejected := map[string][]fleet.Instance{}
		for _, h := range m.hosts.States() {
			if !h.Connected || len(h.Rejected) == 0 {
				continue
			}
			alerts = append(alerts, newAlert(ReasonInvalidAssignment, details{"host": h.Name},
				"Ignoring instances without a valid assignment on host $host. See the control plane's log for the reason."))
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

// stopRejected stops instances that their hosts cannot prove were assigned, once that is safe.
func (m *hostMonitor) stopRejected(ctx context.Context, byService map[string][]fleet.Instance) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	w := m.cluster.world()
	w.ByService = byService
	var strays []fleet.Instance
	for name := range byService {
		strays = append(strays, m.mirror.snapshot(name).Strays(w)...)
	}
	err := forEachParallel(strays, func(i fleet.Instance) error {
		stop := service.Stop{Slot: i.Slot, RevisionUID: i.RevisionUID, Reason: "no valid assignment"}
		return m.hosts.Stop(ctx, m.leadership.Epoch(), i.Host, stop)
	})
	if err != nil {
		m.log.Warn("cannot stop unassigned instances", "error", err)
	}
}
