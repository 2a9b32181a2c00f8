package service

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// Bounds of resource limits.
const (
	minMemoryBytes = 4 << 20
	maxMemoryBytes = 64 << 40
	maxMilliCPU    = 4096 * 1000
	maxProcesses   = 4 << 20 // the kernel's limit
)

// Limited reports whether any limit is set.
func (r Resources) Limited() bool { return r.MemoryBytes > 0 || r.MilliCPU > 0 || r.MaxProcesses > 0 }

// ReservedMemory returns the bytes that each instance reserves on its host.
func (r Resources) ReservedMemory() int64 { return cmp.Or(r.MemoryRequestBytes, r.MemoryBytes) }

func (r Resources) validate() error {
	switch {
	case r.MemoryBytes != 0 && (r.MemoryBytes < minMemoryBytes || r.MemoryBytes > maxMemoryBytes):
		return naming.Invalidf("use a size with a unit, such as 512Mi or 2Gi",
			"invalid memory limit of %d bytes: must be between 4Mi and 64Ti", r.MemoryBytes)
	case r.MemoryRequestBytes < 0 || r.MemoryRequestBytes > cmp.Or(r.MemoryBytes, maxMemoryBytes):
		return naming.Invalidf("lower the request or raise the limit",
			"invalid memory request %s: must be positive and at most the limit", FormatMemory(r.MemoryRequestBytes))
	case r.MilliCPU < 0 || r.MilliCPU > maxMilliCPU:
		return naming.Invalidf("use a number of cores, such as 2 or 500m", "invalid CPU limit %dm", r.MilliCPU)
	case r.MaxProcesses < 0 || r.MaxProcesses > maxProcesses:
		return naming.Invalidf("", "invalid process limit %d: must be between 1 and %d", r.MaxProcesses, maxProcesses)
	}
	return nil
}

// FormatMemory formats a number of bytes as whole mebibytes, such as "512Mi".
func FormatMemory(bytes int64) string { return fmt.Sprintf("%dMi", bytes>>20) }

// reservation is the memory that one revision's instances hold on their hosts.
type reservation struct {
	service      string
	slots        []Slot
	bytesPerSlot int64
	// preemptible is set for a standby revision, which runs only to make a rollback fast. It does not
	// block placement, and is stopped if its memory is needed.
	preemptible bool
}

// addTo adds the reservation to bytesByHost. A sign of -1 subtracts it.
func (res reservation) addTo(bytesByHost map[string]int64, sign int64) {
	for _, s := range res.slots {
		if bytesByHost[s.Host] += sign * res.bytesPerSlot; bytesByHost[s.Host] == 0 {
			delete(bytesByHost, s.Host)
		}
	}
}

// Reservations holds the cluster's memory reservations.
type Reservations struct {
	byRevision        map[string]reservation
	firm, preemptible map[string]int64 // bytes by host
}

// NewReservations returns an empty set of reservations.
func NewReservations() *Reservations {
	return &Reservations{map[string]reservation{}, map[string]int64{}, map[string]int64{}}
}

// Clone returns an independent copy.
func (rs *Reservations) Clone() *Reservations {
	return &Reservations{maps.Clone(rs.byRevision), maps.Clone(rs.firm), maps.Clone(rs.preemptible)}
}

// Set records r's current placement.
func (rs *Reservations) Set(r Revision, preemptible bool) {
	rs.Remove(r.Name)
	if bytes := r.Template.Resources.ReservedMemory(); bytes > 0 {
		res := reservation{service: r.Service, slots: r.Slots, bytesPerSlot: bytes, preemptible: preemptible}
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

func (rs *Reservations) totals(res reservation) map[string]int64 {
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

// OnHost returns the reserved bytes on a host, including preemptible reservations.
func (rs *Reservations) OnHost(host string) int64 { return rs.firm[host] + rs.preemptible[host] }

// hostFilter decides which hosts can run instances of one revision.
type hostFilter struct {
	cluster  *ClusterState
	template Template
	serving  bool             // the revision has been deployed successfully
	reserved map[string]int64 // bytes that other revisions need, by host
	failing  map[string]bool  // see [FailureLog.Avoided]
}

func (f hostFilter) avoids(host string) bool { return f.failing[host] || f.cluster.avoided[host] }

func newHostFilter(r Revision, cs *ClusterState) hostFilter {
	f := hostFilter{cluster: cs, template: r.Template, serving: r.State == RevisionServing, failing: cs.Failures.Avoided(r)}
	if r.Template.Resources.ReservedMemory() == 0 {
		return f
	}
	all, exclusive := cs.Reservations(), r.Exclusive()
	f.reserved = maps.Clone(all.firm)
	for name, res := range all.byRevision {
		stopsFirst := exclusive && res.service == r.Service
		if !res.preemptible && (name == r.Name || stopsFirst) {
			res.addTo(f.reserved, -1)
		}
	}
	return f
}

// rejection returns why a host that has n of the revision's instances cannot take another, or "".
func (f hostFilter) rejection(host string, n int) string {
	if f.serving && f.lacksRuntime(host) {
		return "no container runtime"
	}
	return cmp.Or(f.cluster.UnschedulableReason(host), f.missingVolume(host), f.memoryShortage(host, n))
}

func (f hostFilter) lacksRuntime(host string) bool {
	return f.template.IsContainer() && f.cluster.Hosts[host].NoContainerRuntime
}

func (f hostFilter) memoryShortage(host string, n int) string {
	need, total := f.template.Resources.ReservedMemory(), f.cluster.Hosts[host].MemoryBytes
	free := total - f.reserved[host] - int64(n)*need
	if need == 0 || total == 0 || free >= need {
		return ""
	}
	return fmt.Sprintf("insufficient memory: the next instance needs %s, and %s of %s is unreserved",
		FormatMemory(need), FormatMemory(max(free, 0)), FormatMemory(total))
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
	case f.template.Resources.Limited() && h.NoLimitsReason != "":
		return zone + 2
	case f.cluster.UnhealthyReason(host) != "":
		return zone + 1
	}
	return zone
}

// FitsInMemory reports whether each host on which placed has more instances than before still has
// enough memory for them. Another service may have taken it since the hosts were chosen.
func FitsInMemory(before, placed Revision, cs *ClusterState) bool {
	f := newHostFilter(placed, cs)
	_, previous := countSlots(before.Slots)
	_, current := countSlots(placed.Slots)
	for host, n := range current {
		if n > previous[host] && f.memoryShortage(host, n-1) != "" {
			return false
		}
	}
	return true
}

// onOvercommittedHost reports whether r reserves memory on a host whose reservations exceed its memory.
func onOvercommittedHost(r Revision, cs *ClusterState) bool {
	if r.Template.Resources.ReservedMemory() == 0 {
		return false
	}
	reserved := cs.Reservations()
	return slices.ContainsFunc(r.Slots, func(s Slot) bool {
		total := cs.Hosts[s.Host].MemoryBytes
		return total > 0 && reserved.OnHost(s.Host) > total
	})
}

// LimitWarnings returns warnings for the first hosts that run r without enforcing its resource limits.
func LimitWarnings(r Revision, cs *ClusterState) (out alert.List) {
	if !r.Template.Resources.Limited() {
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
