package daemon

import (
	"cmp"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/alerting"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/paging"
	"github.com/fairlead-platform/fairlead/view"
)

// hostFaults has the alerts of a host that can make its instances fail, as [paging.Instance.HostProblem] words them.
var hostFaults = map[alert.Reason]string{
	condition.HostUnreachable.Reason:   "is unreachable",
	condition.HostUnhealthy.Reason:     "fails instances that work on other hosts",
	condition.HostUnschedulable.Reason: "has a full or unusable disk",
}

// addOrigins finds the likeliest origin of each alert that can share a page.
func (r statusReader) addOrigins(alerts []alerting.Alert) {
	c := clueCache{reader: r, hostProblems: map[string]string{}, byService: map[string]paging.Clues{}}
	for _, a := range alerts {
		if problem := hostFaults[a.Reason]; problem != "" {
			c.hostProblems[a.Details["host"]] = problem
		}
	}
	for i, a := range alerts {
		switch {
		case !a.Condition().SharesPage:
		case a.Service == "":
			alerts[i].Origin = paging.OfHost(a.Details["host"])
		default:
			alerts[i].Origin = paging.Trace(a.Service, cmp.Or(a.Since, time.Now()), c.of)
		}
	}
}

// clueCache reads the clues about each service at most once.
type clueCache struct {
	reader       statusReader
	hostProblems map[string]string
	deployed     map[string]*service.Snapshot // nil until it is needed
	byService    map[string]paging.Clues
}

func (c *clueCache) of(name string) paging.Clues {
	clues, known := c.byService[name]
	if !known {
		clues.Requests, clues.Callees = c.calls(name)
		clues.Instances, clues.Changes = c.instances(name), c.changes(name)
		c.byService[name] = clues
	}
	return clues
}

func (c *clueCache) calls(name string) (served paging.Requests, callees []paging.Callee) {
	incoming, outgoing := c.reader.Discovery.Calls(name)
	for _, x := range incoming {
		served = served.Plus(paging.Requests{Total: x.Requests, Failed: x.Errors})
	}
	for _, x := range outgoing {
		i := slices.IndexFunc(callees, func(callee paging.Callee) bool { return callee.Name == x.Service })
		if i < 0 {
			i, callees = len(callees), append(callees, paging.Callee{Name: x.Service})
		}
		callees[i].Calls = callees[i].Calls.Plus(paging.Requests{Total: x.Requests, Failed: x.Errors})
		callees[i].Missing = callees[i].Missing || x.Missing
	}
	return served, callees
}

func (c *clueCache) instances(name string) (all []paging.Instance) {
	if len(c.hostProblems) == 0 {
		return nil
	}
	c.reader.Discovery.VisitVerdicts(name, func(s *engine.InstanceStatus) {
		if !s.Terminating {
			all = append(all, paging.Instance{Host: s.Host, HostProblem: c.hostProblems[s.Host], Healthy: s.Verdict == view.Eligible})
		}
	})
	return all
}

func (c *clueCache) changes(name string) (all []paging.Change) {
	if c.deployed == nil {
		c.deployed = c.reader.Controller.Services()
	}
	s, cluster := c.deployed[name], c.reader.Controller.ClusterState()
	if s == nil || cluster == nil {
		return nil
	}
	log := s.ChangeLog()
	harmless := []service.ChangeKind{service.ChangePause, service.ChangeAbort, service.ChangeAutoRollback}
	for _, x := range s.Desired.Value.Changes {
		beforeRestore, repeated := cluster.LostPeriod.EndedAfter(x.At), x.SameRelease && len(x.Diff) == 0
		if !beforeRestore && !repeated && !slices.Contains(harmless, x.Kind) {
			all = append(all, paging.Change{Kind: string(x.Kind), By: x.By, At: x.At, Undone: log.UndoneAt(x), First: x.Generation == 1})
		}
	}
	return all
}

// Releases implements [alerting.Config.Releases].
func (r statusReader) Releases() (out []alerting.Alert) {
	for name, s := range r.Controller.Services() {
		for _, a := range s.ReleaseNews() {
			out = append(out, alerting.Alert{Alert: a, Service: name})
		}
	}
	return slices.DeleteFunc(out, r.concernsPreview)
}

// Watched reports whether a revision is still being judged, so that its suspected regression stays open.
func (r statusReader) Watched(name, revision string) bool {
	s := r.Controller.Services()[name]
	return s != nil && s.Catalog.Value.Watches(revision)
}

// OwnerOf implements [alerting.Config.OwnerOf].
func (r statusReader) OwnerOf(service string) string {
	policy, _ := r.Discovery.Policy(service)
	return policy.Owner
}
