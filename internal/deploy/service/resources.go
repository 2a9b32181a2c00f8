package service

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// reservation is the capacity that one revision's instances hold on their hosts.
type reservation struct {
	service string
	slots   []Slot
	perSlot workload.Capacity
	// preemptible is set for a standby revision, which runs only to make a rollback fast. It does not
	// block placement, and is stopped if its capacity is needed.
	preemptible bool
}

// addTo adds the reservation to byHost. A sign of -1 subtracts it.
func (res reservation) addTo(byHost map[string]workload.Capacity, sign int) {
	for _, s := range res.slots {
		if byHost[s.Host] = byHost[s.Host].Plus(sign, res.perSlot); byHost[s.Host].IsZero() {
			delete(byHost, s.Host)
		}
	}
}

// Reservations holds the cluster's reservations of memory and CPU.
type Reservations struct {
	byRevision        map[string]reservation
	firm, preemptible map[string]workload.Capacity // by host
}

// NewReservations returns an empty set of reservations.
func NewReservations() *Reservations {
	return &Reservations{map[string]reservation{}, map[string]workload.Capacity{}, map[string]workload.Capacity{}}
}

// Clone returns an independent copy.
func (rs *Reservations) Clone() *Reservations {
	return &Reservations{maps.Clone(rs.byRevision), maps.Clone(rs.firm), maps.Clone(rs.preemptible)}
}

// Set records r's current placement.
func (rs *Reservations) Set(r Revision, preemptible bool) {
	rs.Remove(r.Name)
	if each := r.Template.Reserved(); !each.IsZero() {
		res := reservation{service: r.Service, slots: r.Slots, perSlot: each, preemptible: preemptible}
		rs.byRevision[r.Name] = res
		res.addTo(rs.totals(res), 1)
	}
}

// Remove drops the named revision's reservation, if it has one.
func (rs *Reservations) Remove(revision string) {
	res := rs.byRevision[revision]
	res.addTo(rs.totals(res), -1)
	delete(rs.byRevision, revision)
}

func (rs *Reservations) totals(res reservation) map[string]workload.Capacity {
	if res.preemptible {
		return rs.preemptible
	}
	return rs.firm
}

// AddService records the placement of a service's revisions, except those that are being stopped.
func (rs *Reservations) AddService(s *Snapshot) {
	for _, doc := range s.Revisions {
		switch r, catalog := doc.Value, s.Catalog.Value; {
		case r.State == RevisionPending || catalog.Referenced(r.Name) || s.Desired.Value.TargetsRevision(r.Name):
			rs.Set(r, false)
		case r.Name == catalog.Warm:
			rs.Set(r, true)
		}
	}
}

// OnHost returns the reserved capacity on a host, including preemptible reservations.
func (rs *Reservations) OnHost(host string) workload.Capacity {
	return rs.firm[host].Plus(1, rs.preemptible[host])
}

// hostFilter decides which hosts can run instances of one revision.
type hostFilter struct {
	cluster  *ClusterState
	template workload.Template
	serving  bool                         // the revision has been deployed successfully
	reserved map[string]workload.Capacity // what other revisions need, by host
	failing  map[string]bool              // see [FailureLog.Avoided]
	tooSmall map[string]bool              // see [FailureLog.DoesNotFit]
	ejecting map[string]bool              // see [RunningRevision.failingHosts]
	refuges  []string                     // see [hostFilter.findRefuges]

	commandHost    string // see [Revision.commandHost]
	needsIsolation bool   // see [workload.UserNumber]
}

func (f hostFilter) avoids(host string) bool {
	return f.failing[host] || f.tooSmall[host] || f.ejecting[host] || f.cluster.avoided[host]
}

func newHostFilter(r Revision, cs *ClusterState) hostFilter {
	f := hostFilter{cluster: cs, template: r.Template, serving: r.State == RevisionServing, failing: cs.Failures.Avoided(r)}
	f.commandHost, f.tooSmall = r.commandHost(cs), cs.Failures.tooSmall(r, cs.Hosts)
	f.ejecting, f.reserved = r.In(cs).failingHosts(), r.reservedByOthers(cs)
	f.needsIsolation = r.UserNumber.NeedsIsolation
	f.refuges = f.findRefuges(r)
	return f
}

// reservedByOthers returns what other revisions need on each host, or nil if r needs nothing.
func (r Revision) reservedByOthers(cs *ClusterState) map[string]workload.Capacity {
	if r.Template.Reserved().IsZero() {
		return nil
	}
	all, exclusive := cs.Reservations(), r.Exclusive()
	reserved := maps.Clone(all.firm)
	for name, res := range all.byRevision {
		stopsFirst := exclusive && res.service == r.Service
		if !res.preemptible && (name == r.Name || stopsFirst) {
			res.addTo(reserved, -1)
		}
	}
	return reserved
}

// rejection returns why a host that has n of the revision's instances cannot take another, or "".
func (f hostFilter) rejection(host string, n int) string {
	switch runtime, h := f.template.KubernetesRuntime(), f.cluster.Hosts[host]; {
	case h.Kubernetes != (runtime != "") || h.Kubernetes && host != runtime:
		return "another runtime"
	case h.Kubernetes: // the cluster checks the rest
		return cmp.Or(f.cluster.UnschedulableReason(host), f.missingVolume(host))
	}
	if f.serving && f.lacksRuntime(host) {
		return "no container runtime"
	}
	unschedulable := f.cluster.UnschedulableReason(host)
	if unschedulable != "" && (f.cluster.volumeHolding(f.template, host) != "" || slices.Contains(f.refuges, host)) {
		unschedulable = f.cluster.Hosts[host].UnschedulableReason // it can run nowhere else, so a drain must not keep it down
	}
	return cmp.Or(unschedulable, f.missingLabel(host), f.missingVolume(host), f.missingConfinement(host), f.shortage(host, n))
}

func (f hostFilter) lacksRuntime(host string) bool {
	return f.template.IsContainer() && f.cluster.Hosts[host].NoContainerRuntime
}

// missingLabel describes a label that the revision requires and a host lacks, or returns "".
func (f hostFilter) missingLabel(host string) string {
	missing := ""
	for key, want := range f.template.HostSelector {
		if got, ok := f.cluster.Hosts[host].Labels[key]; (!ok || got != want) && (missing == "" || key < missing) {
			missing = key
		}
	}
	if missing == "" {
		return ""
	}
	return fmt.Sprintf("missing label: start the host with --host-label %s=%s", missing, f.template.HostSelector[missing])
}

// shortage describes what a host that has n of the revision's instances lacks for another, or returns "". A host
// whose capacity is unknown lacks nothing.
func (f hostFilter) shortage(host string, n int) string {
	need := f.template.Reserved()
	if need.IsZero() {
		return ""
	}
	total := f.cluster.capacityOf(host)
	switch free := total.Plus(-1, f.reserved[host]).Plus(-n, need); {
	case need.MemoryBytes > 0 && total.MemoryBytes > 0 && free.MemoryBytes < need.MemoryBytes:
		return fmt.Sprintf("insufficient memory: the next instance needs %s, and %s of %s is unreserved",
			workload.FormatMemory(need.MemoryBytes), workload.FormatMemory(max(free.MemoryBytes, 0)), workload.FormatMemory(total.MemoryBytes))
	case need.MilliCPU > 0 && total.MilliCPU > 0 && free.MilliCPU < need.MilliCPU:
		return fmt.Sprintf("insufficient CPU: the next instance needs %dm, and %dm of %dm is unreserved",
			need.MilliCPU, max(free.MilliCPU, 0), total.MilliCPU)
	}
	return ""
}

func (cs *ClusterState) capacityOf(host string) workload.Capacity {
	return workload.Capacity{MemoryBytes: cs.Hosts[host].MemoryBytes, MilliCPU: cs.Hosts[host].MilliCPU}
}

// maxMinorPenalty is the highest penalty of a host that can run the revision, in a zone that is not evacuated.
const maxMinorPenalty = 2

// penalty ranks hosts for placement; the lowest is preferred. A host without a container runtime is
// a new revision's last resort, so that the deploy fails with that host's own explanation.
// Next come the hosts on which it fails. Otherwise, the limit on the host's zone outweighs the
// condition of the host.
func (f hostFilter) penalty(host string) int {
	h := f.cluster.Hosts[host]
	zone := 3 * f.cluster.ZoneLimits.withheld(h.Zone)
	switch {
	case f.lacksRuntime(host):
		return math.MaxInt
	case f.failing[host]:
		return math.MaxInt - 1
	case f.avoids(host):
		return math.MaxInt - 2
	case f.template.Limited() && h.NoLimitsReason != "":
		return zone + 2
	case f.cluster.UnhealthyReason(host) != "":
		return zone + 1
	}
	return zone
}

// Fits reports whether each host on which placed has more instances than before still has
// enough memory and CPU for them. Another service may have taken it since the hosts were chosen.
func Fits(before, placed Revision, cs *ClusterState) bool {
	f := newHostFilter(placed, cs)
	_, previous := countSlots(before.Slots)
	_, current := countSlots(placed.Slots)
	for host, n := range current {
		if n > previous[host] && f.shortage(host, n-1) != "" {
			return false
		}
	}
	return true
}

// OnOvercommittedHost reports whether r reserves a resource on a host that has less of it than is reserved.
func OnOvercommittedHost(r Revision, cs *ClusterState) bool {
	own := r.Template.Reserved()
	if own.IsZero() {
		return false
	}
	reservations := cs.Reservations()
	return slices.ContainsFunc(r.Slots, func(s Slot) bool {
		total, reserved := cs.capacityOf(s.Host), reservations.OnHost(s.Host)
		return own.MemoryBytes > 0 && total.MemoryBytes > 0 && reserved.MemoryBytes > total.MemoryBytes ||
			own.MilliCPU > 0 && total.MilliCPU > 0 && reserved.MilliCPU > total.MilliCPU
	})
}

// LimitWarnings returns warnings for the first hosts that run r without enforcing its resource limits.
func LimitWarnings(r Revision, cs *ClusterState) (out alert.List) {
	if !r.Template.Limited() {
		return nil
	}
	warned := map[string]bool{}
	for _, s := range r.Slots {
		if cause := cs.Hosts[s.Host].NoLimitsReason; cause != "" && !warned[s.Host] && len(warned) < maxListedHosts {
			warned[s.Host] = true
			out.Add("LimitsNotEnforced", "The resource limits of {revision} are not enforced on host {host}: {cause}. "+
				"Run the host as root, or in a delegated cgroup v2 subtree.", r.Name, s.Host, cause)
		}
	}
	return out
}

// HostWarnings returns the problems that a connected host found when it started, or reports now.
func HostWarnings(h fleet.HostState) (out condition.Alerts) {
	if h.Connected && len(h.DeniedNamespaces) > 0 {
		out.Raise(condition.NamespaceDenied, "Runtime {host} is not allowed to read these namespaces: {namespaces}. It cannot start, stop or replace "+
			"pods there, and those that it knows of keep their traffic. Restore its Role and RoleBinding there.", h.Name, h.DeniedNamespaces)
	}
	return append(out, problemAlerts(h)...)
}
