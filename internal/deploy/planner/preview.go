package planner

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Preview lists the operations that would bring the service to the snapshot's desired state, if they began now. It ends with
// the first step of a gradual rollout.
func Preview(s *service.Snapshot, cs *service.ClusterState) (ops alert.List) {
	latest := s.EffectiveLatestRevision()
	if r := s.Revision(latest); !r.Exists() || !s.MatchesDesired(r.Value) {
		return previewDeploy(s, cs)
	}
	ops = previewTraffic(s, latest)
	placements, err := placement.PlaceActive(s.Scaling(), cs)
	if err != nil {
		ops.Add("AwaitCapacity", "wait for a host: {error}", err)
	}
	for _, p := range placements {
		ops = append(ops, operationsOf(p)...)
	}
	return ops
}

func previewDeploy(s *service.Snapshot, cs *service.ClusterState) (ops alert.List) {
	d := s.Desired.Value
	number := s.NextRevisionNumber(cs)
	r := service.Revision{
		Name: workload.RevisionName(s.Service, number), Service: s.Service, Number: number, State: service.RevisionPending, Generation: d.Generation,
		Digest: s.DesiredDigest, Force: d.Force, Template: d.Template, UserNumber: d.UserNumber, Strategy: d.Strategy.With(d.StrategyOverride),
	}
	ops.Add("CreateRevision", "create revision {revision}", r.Name)
	if len(r.Template.ReleaseCommand) > 0 && !d.DefersRelease() && s.ReleasedAs(r) == "" {
		ops.Add("RunReleaseCommand", "run its release command")
	}
	next := *s
	next.Revisions = append(slices.Clip(s.Revisions), service.Doc[service.Revision]{Value: r, Version: 1})
	shares, _ := next.Routing().DesiredShares(r.Name) // the deploy has been validated
	count := next.Scaling().StartingCount(d, r, service.PercentOf(shares, r.Name), cs)
	exclusive := next.HandoverIsExclusive(r.Name)
	for _, old := range s.Revisions {
		if slots := old.Value.Slots; exclusive && len(slots) > 0 {
			ops = append(ops, alert.New("StopInstances", "stop {instances} of {revision}", slotsText(slots), old.Value.Name).
				AppendIf(!s.IsPool(), ", while gateways queue requests"))
		}
	}
	ops = append(ops, operationsOf(placement.Place(r, placement.IncomingGoal(&next, r, count, cs), cs))...)
	if d.NeedsSmokeTest() {
		ops.Add("RunSmokeTest", "run its smoke test")
	}
	return append(ops, previewTraffic(&next, r.Name)...)
}

func previewTraffic(s *service.Snapshot, latest string) (ops alert.List) {
	shares, err := s.Routing().DesiredShares(latest)
	hostNames, c := s.DesiredFor(latest).AllHostNames(), s.Catalog.Value
	if err != nil || s.IsPool() || slices.Equal(shares, c.Traffic) && slices.Equal(hostNames, c.HostNames) {
		return nil
	}
	ops.Add("PublishRoutes", "route {host_names}: {routes}", hostNames, service.RouteText(s.Routing().BuildRoute(shares, hostNames)))
	return ops
}

// operationsOf lists what it takes to reach the placement.
func operationsOf(p placement.Result) (ops alert.List) {
	if p.Shortage != nil {
		ops.Add("AwaitCapacity", "wait for a host: {error}", p.Shortage)
		return ops
	}
	if len(p.Added) > 0 {
		ops.Add("StartInstances", "start {instances} of {revision}", slotsText(p.Added), p.Revision.Name)
	}
	if removed := p.RemovedFor(placement.CauseSurplus, placement.CauseDraining, placement.CauseLost); len(removed) > 0 {
		ops.Add("StopInstances", "stop {instances} of {revision}", slotsText(removed), p.Revision.Name)
	}
	return ops
}

// slotsText returns a text such as "3 instances (on a, b)".
func slotsText(slots []service.Slot) string {
	hosts := slices.Sorted(slices.Values(placement.HostsOf(slots)))
	if more := len(hosts) - service.MaxListedHosts; more > 0 {
		hosts = append(hosts[:service.MaxListedHosts], fmt.Sprintf("%d more", more))
	}
	noun := "instances"
	if len(slots) == 1 {
		noun = "instance"
	}
	return fmt.Sprintf("%d %s (on %s)", len(slots), noun, strings.Join(hosts, ", "))
}
