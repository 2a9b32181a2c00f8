package controller

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/planner"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// hostMonitor lets hosts finish shutting down, and stops instances that have no assignment.
type hostMonitor struct {
	*shared
	alerts *alertSet
}

// watchHosts triggers reconciliation as soon as a host shuts down or stops accepting instances. It
// also lets hosts that are shutting down exit once their instances have moved.
func (m *hostMonitor) watchHosts(ctx context.Context) {
	var table *hostTable
	var leaving []string
	seen := ""
	for ctx.Err() == nil {
		changed := m.hosts.Changed()
		if current := m.cluster.tracker.current(); current != table {
			table = current
			var fingerprint string
			if leaving, fingerprint = unschedulableHosts(table.hosts); fingerprint != seen {
				seen = fingerprint
				m.cache.markAllDirty()
				m.cache.wakeReconciler()
			}
		}
		m.permitExits(ctx, leaving)
		var recheck <-chan time.Time // a host's permission to exit also depends on the store
		if len(leaving) > 0 {
			recheck = time.After(pollInterval + memberCheckInterval)
		}
		retry.Sleep(ctx, pollInterval*time.Duration(min(1+len(table.hosts)/100, 10))) // coalesce bursts of reports
		select {
		case <-changed:
		case <-recheck:
		case <-ctx.Done():
		}
	}
}

// unschedulableHosts returns the connected hosts that are shutting down, and a string that changes when
// any host starts or stops accepting instances.
func unschedulableHosts(hosts map[string]fleet.HostState) (leaving []string, fingerprint string) {
	var lines []string
	for name, h := range hosts {
		if h.Leaving || h.Left || h.UnschedulableReason != "" {
			lines = append(lines, fmt.Sprintln(name, h.Leaving, h.Left, h.UnschedulableReason != ""))
		}
		if h.Leaving && h.Connected {
			leaving = append(leaving, name)
		}
	}
	slices.Sort(lines)
	slices.Sort(leaving)
	return leaving, strings.Join(lines, "")
}

// permitExits lets each host that is shutting down exit once it has no instances left, or if no other
// host can take them.
func (m *hostMonitor) permitExits(ctx context.Context, leaving []string) {
	for _, name := range leaving {
		h := m.cluster.tracker.index.host(name)
		r, ok := m.mayExit(h)
		if !ok {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, reportTimeout)
		err := m.hosts.PermitExit(limited, m.leadership.Epoch(), h.Name, r)
		cancel()
		m.warn(ctx, err, "cannot notify a host that it may finish shutting down", "host", h.Name)
	}
}

// mayExit reports whether a host that is shutting down may exit, and returns the command to send.
func (m *hostMonitor) mayExit(h fleet.HostState) (workload.ExitPermission, bool) {
	if !h.Reported || !h.Leaving {
		return workload.ExitPermission{}, false
	}
	running := len(h.Instances) - count(h.Instances, hasExited)
	slots := m.cache.usage.storedSlotsOn(h.Name)
	if slots == 0 && running == 0 {
		return workload.ExitPermission{Empty: true}, true
	}
	if err := placement.CheckCapacity(m.cluster.clusterState()); err != nil && slots > 0 && !errors.Is(err, placement.ErrMassOutage) {
		return workload.ExitPermission{Reason: err.Error()}, true
	}
	if slots > 0 && slots == running && m.allTiedToHost(h) {
		return workload.ExitPermission{Reason: "the data of their volumes is on this host"}, true
	}
	return workload.ExitPermission{}, false
}

// allTiedToHost reports whether none of the host's running instances can move, because of their volumes.
func (m *hostMonitor) allTiedToHost(h fleet.HostState) bool {
	return !slices.ContainsFunc(h.Instances, func(i *fleet.Instance) bool {
		mounts := m.cache.snapshot(i.Service).Revision(i.Revision).Value.Template.AllVolumes()
		return !hasExited(i) && !slices.ContainsFunc(mounts, func(v workload.VolumeMount) bool { return m.cache.volume(v.Name).Value.Host == h.Name })
	})
}

// watchUnauthorized raises alerts for, and stops, instances that hosts cannot prove were assigned to
// them. Such instances are forged, or predate a replacement of the CA. It runs in its own goroutine,
// so that they cannot delay rollouts.
func (m *hostMonitor) watchUnauthorized(ctx context.Context) {
	for retry.Sleep(ctx, reportTimeout) {
		var alerts condition.Alerts
		rejected := map[string][]fleet.Instance{}
		for _, h := range m.cluster.tracker.current().hosts {
			if !h.Connected || len(h.Rejected) == 0 {
				continue
			}
			alerts = append(alerts, condition.InvalidAssignment.Raise(
				"Host {host} reports instances without a valid assignment from the control plane, "+
					"so they are ignored. See the control plane's log for the reason.",
				h.Name))
			for _, i := range h.Rejected {
				rejected[i.Service] = append(rejected[i.Service], i)
			}
		}
		if len(alerts) > 0 {
			m.stopUnauthorized(ctx, rejected)
		}
		m.alerts.replace(alerts...)
	}
}

// stopUnauthorized stops the given instances, which their hosts cannot prove were assigned to them.
// It skips those that were only just noticed, or that a gateway may still depend on.
func (m *hostMonitor) stopUnauthorized(ctx context.Context, byService map[string][]fleet.Instance) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	w := m.cluster.clusterState()
	w.Observer = rejectedReports{w.Observer, byService}
	w.LostPeriod = service.LostPeriod{} // these instances cannot prove when they were created
	var strays []fleet.Instance
	for name := range byService {
		strays = append(strays, planner.StraysToStop(m.cache.snapshot(name), w)...)
	}
	err := forEachParallel(m.cluster.commands, strays, func(i fleet.Instance) error {
		stop := workload.Stop{Slot: i.Slot, RevisionUID: i.RevisionUID, Reason: "no valid assignment"}
		return m.hosts.Stop(ctx, m.leadership.Epoch(), i.Host, stop)
	})
	if err != nil {
		m.log.Warn("cannot stop unassigned instances", "error", err)
	}
}

// rejectedReports presents the instances that hosts cannot prove to be assigned as the only ones.
type rejectedReports struct {
	service.Observer
	byService map[string][]fleet.Instance
}

func (o rejectedReports) Reports(name string) *service.Reports {
	return service.NewReports(o.byService[name])
}
