package service

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Preview lists the operations that would bring the service to the snapshot's desired state, if they began now. It ends with
// the first step of a gradual rollout.
func (s *Snapshot) Preview(cs *ClusterState) (ops alert.List) {
	latest := s.EffectiveLatestRevision()
	if r := s.Revision(latest); !r.Exists() || !s.MatchesDesired(r.Value) {
		return s.previewDeploy(cs)
	}
	ops = s.previewTraffic(latest)
	placements, err := s.Scaling().PlaceActive(cs)
	if err != nil {
		ops.Add("AwaitCapacity", "wait for a host: {error}", err)
	}
	for _, p := range placements {
		ops = append(ops, p.operations()...)
	}
	return ops
}

func (s *Snapshot) previewDeploy(cs *ClusterState) (ops alert.List) {
	d := s.Desired.Value
	number := s.NextRevisionNumber(cs)
	r := Revision{
		Name: workload.RevisionName(s.Service, number), Service: s.Service, Number: number, State: RevisionPending, Generation: d.Generation,
		Digest: s.DesiredDigest, Force: d.Force, Template: d.Template, UserNumber: d.UserNumber, Strategy: d.Strategy.With(d.StrategyOverride),
	}
	ops.Add("CreateRevision", "create revision {revision}", r.Name)
	if len(r.Template.ReleaseCommand) > 0 && !d.DefersRelease() && s.ReleasedAs(r) == "" {
		ops.Add("RunReleaseCommand", "run its release command")
	}
	next := *s
	next.Revisions = append(slices.Clip(s.Revisions), Doc[Revision]{Value: r, Version: 1})
	shares, _ := next.Routing().DesiredShares(r.Name) // the deploy has been validated
	count := next.Scaling().StartingCount(d, r, PercentOf(shares, r.Name), cs)
	exclusive := next.HandoverIsExclusive(r.Name)
	for _, old := range s.Revisions {
		if slots := old.Value.Slots; exclusive && len(slots) > 0 {
			ops = append(ops, alert.New("StopInstances", "stop {instances} of {revision}", slotsText(slots), old.Value.Name).
				AppendIf(!s.IsPool(), ", while gateways queue requests"))
		}
	}
	ops = append(ops, r.Place(next.IncomingGoal(r, count, cs), cs).operations()...)
	if d.NeedsSmokeTest() {
		ops.Add("RunSmokeTest", "run its smoke test")
	}
	return append(ops, next.previewTraffic(r.Name)...)
}

func (s *Snapshot) previewTraffic(latest string) (ops alert.List) {
	shares, err := s.Routing().DesiredShares(latest)
	hostNames, c := s.DesiredFor(latest).AllHostNames(), s.Catalog.Value
	if err != nil || s.IsPool() || slices.Equal(shares, c.Traffic) && slices.Equal(hostNames, c.HostNames) {
		return nil
	}
	ops.Add("PublishRoutes", "route {host_names}: {routes}", hostNames, RouteText(s.Routing().BuildRoute(shares, hostNames)))
	return ops
}

// operations lists what it takes to reach the placement.
func (p Placement) operations() (ops alert.List) {
	if p.Shortage != nil {
		ops.Add("AwaitCapacity", "wait for a host: {error}", p.Shortage)
		return ops
	}
	if len(p.Added) > 0 {
		ops.Add("StartInstances", "start {instances} of {revision}", slotsText(p.Added), p.Revision.Name)
	}
	if removed := p.RemovedFor(CauseSurplus, CauseDraining, CauseLost); len(removed) > 0 {
		ops.Add("StopInstances", "stop {instances} of {revision}", slotsText(removed), p.Revision.Name)
	}
	return ops
}

// slotsText returns a text such as "3 instances (on a, b)".
func slotsText(slots []Slot) string {
	hosts := slices.Sorted(slices.Values(HostsOf(slots)))
	if more := len(hosts) - maxListedHosts; more > 0 {
		hosts = append(hosts[:maxListedHosts], fmt.Sprintf("%d more", more))
	}
	noun := "instances"
	if len(slots) == 1 {
		noun = "instance"
	}
	return fmt.Sprintf("%d %s (on %s)", len(slots), noun, strings.Join(hosts, ", "))
}
