package controller

import (
	"cmp"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
)

// Reasons for the alerts that the controller raises.
const (
	ReasonGatewayUnreachable   alert.Reason = "GatewayUnreachable"
	ReasonGatewayPersistFailed alert.Reason = "GatewayPersistFailed"
	ReasonGatewayDiskFull      alert.Reason = "GatewayDiskFull"
	ReasonGatewayRouteDrift    alert.Reason = "GatewayRouteDrift"
	ReasonHostUnreachable      alert.Reason = "HostUnreachable"
	ReasonHostPartitioned      alert.Reason = "HostPartitioned"
	ReasonHostRevoked          alert.Reason = "HostRevoked"
	ReasonHostUnhealthy        alert.Reason = service.ReasonHostUnhealthy
	ReasonHostUnschedulable    alert.Reason = "HostUnschedulable"
	ReasonInvalidAssignment    alert.Reason = "InvalidAssignment"
	ReasonOrphanedService      alert.Reason = "OrphanedService"
	ReasonUnreadableRecord     alert.Reason = "UnreadableRecord"
	ReasonStoreRestored        alert.Reason = "StoreRestored"
	ReasonRestorePending       alert.Reason = "RestorePending"
	ReasonNeedsOperator        alert.Reason = "NeedsOperator"
)

// Alerts returns the active cluster-wide alerts, sorted by message.
func (c *Controller) Alerts() alert.List {
	out := c.restoreAlert.list()
	if t := c.term.Load(); t != nil {
		out = slices.Concat(out, t.members.alerts.list(), t.recovery.alerts.list(), t.hostMonitor.alerts.list())
		out = append(out, unschedulableAlerts(t.cluster.clusterState())...)
		out = t.recovery.addOrphanAlerts(out)
		unhealthy := t.cluster.unhealthyHosts()
		out = append(out, slices.DeleteFunc(t.cluster.failures.Alerts(""), func(a alert.Alert) bool { return unhealthy[a.Details["host"]] != "" })...)
		for host, message := range unhealthy {
			out = append(out, alert.Alert{Reason: ReasonHostUnhealthy, Message: message, Details: details{"host": host}})
		}
	}
	slices.SortFunc(out, func(a, b alert.Alert) int { return cmp.Compare(a.Message, b.Message) })
	return out
}

// QueueOf returns the name of the queue from which a pool leases tasks, or "".
func (c *Controller) QueueOf(name string) string {
	if t := c.term.Load(); t != nil {
		return t.cache.snapshot(name).Desired.Value.Template.Queue
	}
	return ""
}

// AllServiceAlerts returns an entry for every deployed service or, if only is not empty, for that one. It
// has the alerts that follow from the service's records and the state of the hosts. It also returns the
// known gateways.
func (c *Controller) AllServiceAlerts(only string) (map[string][]alert.Alert, []service.KnownGateway) {
	t := c.term.Load()
	if t == nil {
		return nil, nil
	}
	out, w := map[string][]alert.Alert{}, t.cluster.observe()
	var snapshots []*service.Snapshot
	if only == "" {
		t.alertFree.prune()
		snapshots = t.cache.serviceSnapshots()
	} else if s := t.cache.snapshot(only); !s.Empty() {
		snapshots = append(snapshots, s)
	}
	for _, s := range snapshots {
		var alerts []alert.Alert
		if !t.alertFree.has(s, w) {
			if alerts = s.Alerts(w.ClusterState); len(alerts) == 0 {
				t.alertFree.add(s, w)
			}
		}
		alerts = slices.Concat(alerts, c.scalingAlerts(s.Service), t.cluster.rollouts.alerts(s, func() *service.ClusterState { return w.ClusterState }))
		if message := cmp.Or(c.NeedsOperator(s.Service), s.Catalog.Value.NeedsOperator); message != "" {
			alerts = append(alerts, alert.Alert{Reason: ReasonNeedsOperator, Message: message, Details: details{"service": s.Service}})
		}
		out[s.Service] = alerts
	}
	return out, w.Gateways
}

// details holds the machine-readable fields of an alert or step result, such as "host".
type details = map[string]string

// newAlert builds an alert from template, replacing each $key with fields[key].
func newAlert(reason alert.Reason, fields details, template string) alert.Alert {
	message := os.Expand(template, func(key string) string { return fields[key] })
	return alert.Alert{Reason: reason, Details: fields, Message: message}
}

// alertSet holds the active alerts of one component and logs changes to them.
type alertSet struct {
	log *slog.Logger
	// done is closed when leadership ends. The set then ignores updates, so that the expected
	// disconnects of hosts and gateways raise no alerts.
	done <-chan struct{}

	mu     sync.Mutex
	active map[alertKey]alert.Alert
}

type alertKey struct {
	reason  alert.Reason
	subject string // the record, service, host or gateway that the alert is about
}

// replace makes alerts the active set. Those that were already active keep their start time.
func (s *alertSet) replace(alerts ...alert.Alert) {
	select {
	case <-s.done:
		return
	default:
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	previous := s.active
	s.active = map[alertKey]alert.Alert{}
	for _, a := range alerts {
		d := a.Details
		k := alertKey{a.Reason, cmp.Or(d["record"], d["service"], d["host"], d["gateway"])}
		if a.Message != previous[k].Message {
			s.log.Error("alert", "reason", a.Reason, "message", a.Message)
		}
		a.Since = cmp.Or(previous[k].Since, time.Now())
		s.active[k] = a
		delete(previous, k)
	}
	for k := range previous {
		s.log.Info("alert resolved", "reason", k.reason, "subject", k.subject)
	}
}

// resolveGateway immediately clears the alerts about the named gateway.
func (s *alertSet) resolveGateway(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.active, func(_ alertKey, a alert.Alert) bool { return a.Details["gateway"] == name })
}

func (s *alertSet) list() []alert.Alert {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.active))
}

// gatewayAlerts returns alerts for unreachable gateways and for problems with their routes.
func gatewayAlerts(cache *storeCache, w *service.ClusterState) (out []alert.Alert) {
	orphans := map[string][]string{} // gateways by service
	for _, g := range w.Gateways {
		if g.Stale() {
			out = append(out, newAlert(ReasonGatewayUnreachable, details{"gateway": g.Name},
				"Gateway $gateway is unreachable, so instances that it may route to keep running. "+
					"Restart it, or run `fairlead gateways retire $gateway`."))
		}
		if g.State == nil {
			continue
		}
		if err := g.State.PersistError; err != "" {
			out = append(out, newAlert(ReasonGatewayPersistFailed, details{"gateway": g.Name, "error": err},
				"Gateway $gateway cannot save its routes: $error. Instances in its last saved routes "+
					"keep running. Check its data directory."))
		} else if g.State.DiskFull {
			out = append(out, newAlert(ReasonGatewayDiskFull, details{"gateway": g.Name},
				"The disk of gateway $gateway is full, so it is using up a small reserve to save its routes. "+
					"Free space in its data directory."))
		}
		if g.State.Drifted {
			d := details{"gateway": g.Name, "count": fmt.Sprint(g.State.Drifts)}
			out = append(out, newAlert(ReasonGatewayRouteDrift, d,
				"Gateway $gateway has routes that differ from the published ones (occurrence $count). "+
					"No instances are stopped until it has reloaded the route table."))
		}
		for name := range g.State.Rejected {
			if g.HasOrphanedRoute(name) && !cache.snapshot(name).Desired.Exists() {
				orphans[name] = append(orphans[name], g.Name)
			}
		}
	}
	for name, gateways := range orphans {
		d := details{"service": name, "gateways": strings.Join(gateways, ", ")}
		out = append(out, newAlert(ReasonOrphanedService, d,
			"Service $service is not in the store, but gateway $gateways still routes to it. "+
				"Deploy it again, or run `fairlead delete $service`."))
	}
	return out
}

// hostAlerts returns alerts for revoked, unreachable and partitioned hosts, and the number that are
// unreachable. termAge is the time since this replica became the leader.
func hostAlerts(cache *storeCache, w *service.ClusterState, termAge time.Duration) (out []alert.Alert, unreachable int) {
	for _, name := range cache.hostNames() {
		absent := termAge
		if h, seen := w.Hosts[name]; seen {
			absent = min(absent, h.SinceLastSeen)
		}
		if w.Revoked[name] && !w.IsRetired(name) {
			out = append(out, newAlert(ReasonHostRevoked, details{"host": name}, service.RevokedHostAdvice(name)))
		} else if absent >= reportTimeout && w.HostUnreachable(name) {
			unreachable++
			out = append(out, newAlert(ReasonHostUnreachable, details{"host": name},
				"Host $host is unreachable. Restart it, or run `fairlead hosts retire $host`."))
		}
	}
	for name := range w.GatewayByHost {
		if g := w.ReachableOnlyVia(name); g != "" && termAge >= reportTimeout {
			out = append(out, newAlert(ReasonHostPartitioned, details{"host": name, "gateway": g},
				"Host $host is disconnected from the control plane, but gateway $gateway last reported it as connected. Its instances "+
					"may still be serving, but cannot be stopped or replaced. Check that `fairlead host` is running there, then its network."))
		}
	}
	return out, unreachable
}

// unschedulableAlerts returns an alert for each host that refuses new instances, as it does when its
// disk is full. They are not kept in an alertSet, which would log each change of the free space.
func unschedulableAlerts(w *service.ClusterState) (out alert.List) {
	for name, h := range w.Hosts {
		if h.Connected && h.UnschedulableReason != "" {
			out.Add(ReasonHostUnschedulable, "Host {host} accepts no new instances, and may fail to restart its own: {cause}. "+
				"Free disk space there, or run `fairlead hosts drain {host}`.", name, h.UnschedulableReason)
		}
	}
	return out
}

func corruptRecordAlerts(cache *storeCache) (out []alert.Alert) {
	for k, problem := range cache.corruptRecords() {
		out = append(out, newAlert(ReasonUnreadableRecord, details{"record": k.String(), "error": problem},
			"Store record $record cannot be read: $error."))
	}
	for _, s := range cache.serviceSnapshots() {
		if message := s.CorruptRoutesMessage(); message != "" {
			d := details{"record": key(service.KindRoutes.Name, s.Service).String(), "service": s.Service}
			out = append(out, alert.Alert{Reason: ReasonUnreadableRecord, Message: message, Details: d})
		}
	}
	return out
}
