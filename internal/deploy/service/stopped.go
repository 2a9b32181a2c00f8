package service

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// A service or pool with a fixed count of zero is stopped. It keeps its revisions and its traffic split, and
// changes to them run as usual, with no instances. Unlike one that sleeps, no request starts it.

// Stopped reports whether the workload has a fixed count of zero.
func (s *Snapshot) Stopped() bool {
	d := &s.Desired.Value
	return d.MayBeStopped() && s.Desired.Exists() && !d.Deleted && s.EffectiveDesired().Instances == 0
}

// MayBeStopped reports whether the count is zero, or would be if the latest deploy failed.
func (d *Desired) MayBeStopped() bool {
	return d.Instances == 0 || d.PreviousSettings != nil && d.PreviousSettings.Instances == 0
}

// UnconfirmedStop names the unreachable hosts on which a stopped workload may still run. It is "" if there are none.
func (s *Snapshot) UnconfirmedStop(cs *ClusterState) string {
	var hosts []string
	for _, doc := range s.Revisions {
		hosts = append(hosts, doc.Value.HostsWithUnconfirmedStops(cs)...)
	}
	hosts = slices.Compact(slices.Sorted(slices.Values(hosts)))
	if len(hosts) == 0 || !s.Stopped() {
		return ""
	}
	return "it may still run, and write, on these unreachable hosts: " + strings.Join(hosts, ", ")
}

// HostsWithUnconfirmedStops returns the unreachable host of each instance that is marked to stop.
func (r Revision) HostsWithUnconfirmedStops(cs *ClusterState) (hosts []string) {
	for _, slot := range r.Leaving {
		if !cs.Hosts[slot.Host].Reachable() && !cs.IsRetired(slot.Host) {
			hosts = append(hosts, slot.Host)
		}
	}
	return hosts
}

// WasStopped reports whether the count that was last applied is zero.
func (s *Snapshot) WasStopped() bool {
	return s.Catalog.Value.Latest != "" && s.Catalog.Value.Instances == 0
}

// Starting reports whether the first attempt to start a stopped service is in progress.
func (s *Snapshot) Starting() bool {
	return s.Catalog.Value.Instances == 0 && s.Operations().AnySagaRunning(func(r saga.Record) bool { return r.Kind == WorkScale && r.Attempt <= 1 })
}

// Size is a fixed instance count, or autoscaling settings with their minimum.
type Size struct {
	Instances   int         `json:"instances,omitempty"`
	Autoscaling Autoscaling `json:"autoscaling,omitzero"`
}

// resize sets the count and the autoscaling settings. It remembers those that a stop replaces.
func (d *Desired) resize(instances int, a Autoscaling) {
	if instances == 0 && d.Instances > 0 {
		d.BeforeStop = Size{d.Instances, d.Autoscaling}
	}
	if d.Autoscaling.Enabled() && !a.Enabled() {
		d.PreviousAutoscaling = d.Autoscaling
	}
	d.Instances, d.Autoscaling = instances, a
}

// startWithDeploy makes the count of a deploy apply to a stopped workload's present revisions too. Otherwise a
// rollback of that deploy would stop the workload again.
func (d *Desired) startWithDeploy(c Catalog, revs []Revision) {
	before := d.PreviousSettings
	if before == nil || before.Instances > 0 {
		return
	}
	before.Instances, before.Autoscaling = d.Instances, d.Autoscaling
	if slices.ContainsFunc(revs, func(r Revision) bool { return c.Referenced(r.Name) && d.CheckInstanceCount(r.Template) != nil }) {
		before.Instances, before.Autoscaling = 1, Autoscaling{}
	}
}

// StartCommand returns the command that gives a stopped workload the size that it had before.
func (d Desired) StartCommand() string {
	command, a := "fairlead scale "+d.Service, d.BeforeStop.Autoscaling
	if !a.Enabled() {
		return fmt.Sprint(command, " ", max(d.BeforeStop.Instances, 1))
	}
	command += fmt.Sprintf(" --min-instances %d --max-instances %d", a.Min, a.Max)
	if a.TargetConcurrency != 0 {
		command += fmt.Sprint(" --target-concurrency ", a.TargetConcurrency)
	}
	if a.TargetRPS != 0 {
		command += fmt.Sprint(" --target-rps ", a.TargetRPS)
	}
	if a.TargetCPUPercent != 0 {
		command += fmt.Sprint(" --target-cpu ", a.TargetCPUPercent)
	}
	if a.TargetBacklog != 0 {
		command += fmt.Sprint(" --target-backlog ", a.TargetBacklog)
	}
	if a.IdleTimeout != 0 {
		command += fmt.Sprint(" --idle-timeout ", a.IdleTimeout)
	}
	return command
}

// HasExitingProcess reports whether a connected host still runs a process whose slot has been removed.
func (s *Snapshot) HasExitingProcess(cs *ClusterState) bool {
	slots := s.SlotFinder()
	return slices.ContainsFunc(cs.InstancesOf(s.Service), func(i fleet.Instance) bool {
		return i.State.HasProcess() && !slots.IsCurrent(i) && !s.Lingers(i) && cs.Hosts[i.Host].Connected
	})
}
