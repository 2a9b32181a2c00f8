package engine

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// This file combines a service's deployed revisions and its other sources into the route of its view.

// viewRoute returns the route from which the service's view is built. ok is false if there is none yet.
func (s *serviceState) viewRoute(name string) (_ routing.Route, ok bool) {
	deployed := s.route.WithoutShares(s.failedGroups)
	if s.routed && !s.sources.External() {
		return deployed, true
	}
	r := routing.Route{Service: name}
	if !s.sources.Weighted {
		allowed := slices.DeleteFunc(s.usableRevisions(), func(revision string) bool {
			_, listed := s.sources.Get(registry.GroupOf(revision))
			return s.sources.Declared() && !listed
		})
		r.Splits = []routing.Split{{Percent: 100, Group: name, Allowed: allowed}}
		return r, len(s.revisions) > 0
	}
	var weights []float64
	for _, source := range s.sources.List {
		percent := source.Percent
		if slices.Contains(s.failedSources, source.Name) {
			percent = 0
		}
		if source.Type != policy.DeployedSource {
			if source.Percent == 0 && source.Tag == "" {
				continue // like a revision without traffic, it is not listed
			}
			allowed := slices.DeleteFunc(s.usableRevisions(), func(revision string) bool { return registry.GroupOf(revision) != source.Name })
			r.Splits = append(r.Splits, routing.Split{Revision: source.Name, Group: routing.SourceGroup(source.Name), Allowed: allowed, Tag: source.Tag})
			weights = append(weights, float64(percent*100))
			continue
		}
		for _, split := range deployed.Splits {
			if _, taken := s.sources.Find(func(x policy.Source) bool { return x.Tag == split.Tag }); taken {
				split.Tag = ""
			}
			if source.Percent > 0 || split.Tag != "" {
				r.Splits, weights = append(r.Splits, split), append(weights, float64(percent*split.Percent))
			}
		}
	}
	for i, percent := range policy.Apportion(weights) {
		r.Splits[i].Percent = percent
	}
	return r, true
}

// sourceOf returns the name of the listed source that has the revision, or "".
func (s *serviceState) sourceOf(revision string) string {
	if slices.Contains(s.revisions, revision) {
		return registry.GroupOf(revision)
	}
	deployed, _ := s.sources.Deployed()
	return deployed.Name
}

// updateViewRoute passes on the route of a service's view, after its sources, its deployed route or the
// revisions of its instances have changed.
func (m serviceMap) updateViewRoute(eval *evaluate.Evaluator, name string) {
	s := m[name]
	r, ok := s.viewRoute(name)
	if !ok {
		return
	}
	if s.analyzedAs = nil; s.sources.Weighted {
		s.analyzedAs = map[string]string{}
		for _, split := range r.Splits {
			for _, revision := range split.Allowed {
				s.analyzedAs[revision] = routing.SourceGroup(s.sourceOf(revision))
			}
		}
	}
	eval.SetRoute(r)
}

// routeExternalServices follows the changes in the sources that services list, and in their instances that
// Fairlead does not deploy. It also adopts the settings that those declare. It runs after the sources'
// lists have been applied, so that one view has both the instances' new groups and the new shares.
func (sh *shard) routeExternalServices() {
	for name := range sh.redeclared {
		sh.inventory.Regroup(name)
	}
	changed := sh.inventory.TakeExternalRevisions()
	for name, s := range sh.services {
		revisions, ok := changed[name]
		redeclared := sh.redeclared[name]
		if !ok && !redeclared {
			continue
		}
		reroute := redeclared || !slices.Equal(s.revisions, revisions)
		if s.sources = sh.inputs.declared.Sources[name]; ok {
			s.revisions = revisions
		}
		if redeclared {
			_, s.failedSources = sh.idleSources(name, s)
		}
		if redeclared || s.declared != sh.sourceSettings(name) {
			sh.reconfigure(name)
		}
		if reroute {
			sh.services.updateViewRoute(sh.eval, name)
		}
		if s.awaitsSources = false; redeclared {
			sh.eval.PublishTogether(name)
		}
	}
	clear(sh.redeclared)
}

// defaultPorts returns the numbers of a service's further ports, by group and then by port name.
func defaultPorts(sources policy.Sources, ports []view.Port) map[string]map[string]int {
	if len(ports) < 2 {
		return nil
	}
	out := map[string]map[string]int{}
	for _, source := range append([]policy.Source{{}}, sources.List...) {
		out[source.Name] = map[string]int{}
		for _, p := range ports[1:] {
			number, _ := strconv.Atoi(source.Ports[p.Name])
			out[source.Name][p.Name] = cmp.Or(number, p.Number)
		}
	}
	return out
}

// withDeployed returns the attributes of a service's view, given those from its settings and those that its
// deployment, if any, has replaced.
func (s *serviceState) withDeployed(own, deployed view.Attributes) view.Attributes {
	if !s.sources.External() || !deployed.Deployed {
		return deployed
	}
	source, _ := s.sources.Deployed()
	a := deployed
	a.Deployed, a.ScaledToZero, a.DrainSeconds = source.Percent > 0, false, own.DrainSeconds
	a.Concurrency, a.TimeoutMillis, a.Idempotent = 0, 0, false // they do not describe the other sources
	a.Labels, a.Protocol, a.Protocols = maps.Collect(maps.All(deployed.Labels)), own.Protocol, nil
	maps.Copy(a.Labels, own.Labels)
	for _, split := range s.route.Splits {
		for _, revision := range split.Allowed {
			if p := deployed.ProtocolOf(revision); p != a.ProtocolOf(revision) {
				a.Protocols = append(a.Protocols, view.RevisionProtocol{Revision: revision, Protocol: p})
			}
		}
	}
	slices.SortFunc(a.Protocols, func(x, y view.RevisionProtocol) int { return cmp.Compare(x.Revision, y.Revision) })
	return a
}

// SourceHealth returns the health of the sources that a service lists, by name. If it lists none, its
// instances count under the empty name. The result is nil unless this replica leads and has had time to
// hear from the sources.
func (e *Engine) SourceHealth(service string) (out map[string]policy.SourceHealth) {
	e.query(service, func(sh *shard) {
		if !sh.isSettling() || sh.eval.View(service) != nil {
			out = sh.services.sourceHealth(sh.eval, service)
		}
	})
	return out
}

// AwaitSources waits, for a few seconds at most, until [Engine.SourceHealth] describes the service's stored sources.
// The tick after a change adopts them. Until then, a name may stand for an earlier source.
func (e *Engine) AwaitSources(service string) {
	for deadline := time.Now().Add(3 * time.Second); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		behind := false
		e.query(service, func(sh *shard) {
			stored, s := table.Get(sh.leader.Snapshot(), policy.KindSources, service).Value, sh.services[service]
			behind = s != nil && !reflect.DeepEqual(s.sources.WithPercents(nil), stored.WithPercents(nil))
		})
		if !behind {
			return
		}
	}
}

func (m serviceMap) sourceHealth(eval *evaluate.Evaluator, service string) map[string]policy.SourceHealth {
	s, out := m.get(service), map[string]policy.SourceHealth{}
	for _, source := range s.sources.List {
		out[source.Name] = policy.SourceHealth{}
	}
	deployed, _ := s.sources.Deployed()
	health := eval.Health(service)
	for instance := range health.Instances() {
		x, rule := instance.Record, instance.State.Rule
		name := x.Group
		if x.Source == registry.Host {
			name = deployed.Name
		}
		if x.Gone || x.Terminating || name == registry.Unlisted {
			continue
		}
		h := out[name]
		switch h.Instances++; {
		case instance.Overridden, rule == eligibility.Standby:
		case rule == eligibility.Starting:
			h.Starting++
		case instance.State.Verdict == eligibility.Ineligible:
			if h.Unhealthy++; !rule.IsHardFailure() && instance.RequestsSucceed() {
				h.Answering++
			}
			if rule.IsHardFailure() {
				h.Refusing++
			}
			if instance.Recovering() {
				h.Recovering++
			}
		default:
			if h.Healthy++; health.HealthUnknown(instance) {
				h.Unknown++
			}
			if instance.FailsCheck() {
				h.Overruled++
			}
		}
		out[name] = h
	}
	return out
}

// idleSourceTicks allows for the start of a source's first instances.
const idleSourceTicks = 15

// idleSources returns the sources that have a share of the traffic, but no healthy instance. failed has those
// whose share goes to the others, although the fraction guard would keep their instances in rotation.
func (sh *shard) idleSources(name string, s *serviceState) (idle, failed []string) {
	if !s.sources.Weighted || len(s.sources.List) < 2 {
		return nil, nil
	}
	health, othersServe := sh.services.sourceHealth(sh.eval, name), false
	_, checkCanPass := s.sources.Find(func(x policy.Source) bool { return x.Percent > 0 && health[x.Name].PassesCheck() })
	for _, source := range s.sources.List {
		switch h := health[source.Name]; {
		case source.Percent == 0:
		case h.Healthy > 0:
			othersServe = true
		case h.Answering > 0 && !checkCanPass: // the others do no better, and may be too small for its share
		// The guard would admit a starting instance as soon as it failed. Deployed instances may need requests to wake.
		case h.Unhealthy > 0, h.Starting > 0 && source.Type != policy.DeployedSource:
			failed = append(failed, source.Name)
			fallthrough
		default:
			idle = append(idle, source.Name)
		}
	}
	if !othersServe || sh.inputs.policy(name).Guard.Mode == policy.HoldForOperator {
		return idle, nil
	}
	return idle, failed
}

// checkSourceShares takes the traffic away from a service's failed sources, and raises an alert.
func (sh *shard) checkSourceShares(name string, s *serviceState) {
	idle, failed := sh.idleSources(name, s)
	if !slices.Equal(failed, s.failedSources) {
		s.failedSources = failed
		sh.services.updateViewRoute(sh.eval, name)
		sh.eval.PublishTogether(name)
	}
	if s.idleSourceTicks++; len(idle) == 0 {
		s.idleSourceTicks = 0
	}
	if s.idleSourceTicks < idleSourceTicks {
		sh.alerts.resolve(name, condition.SourceUnavailable)
		return
	}
	sh.alerts.raise(name, condition.SourceUnavailable.Raise(
		"These sources have a share of the traffic, but no healthy instance: {sources}. Run `fairlead instances {service}`.", idle, name))
}

// rollbackGrace is how long after the store has returned a revision's failure still counts as part of the outage.
const rollbackGrace = 30 * time.Second

// checkRevisionShares takes the traffic away from a service's failed revisions while the store is unavailable, and until
// they recover. No rollback is possible then, and the fraction guard would keep a failed canary in rotation. It reports
// whether the shares have changed.
func (sh *shard) checkRevisionShares(name string, s *serviceState) (changed bool) {
	var failed []string
	inOutage := time.Since(sh.lastOutage) < rollbackGrace
	if (inOutage || len(s.failedGroups) > 0) && sh.inputs.policy(name).Guard.Mode != policy.HoldForOperator {
		v := sh.eval.View(name)
		failed = slices.DeleteFunc(s.route.FailedGroups(v), func(g string) bool {
			return !slices.Contains(s.failedGroups, g) && !(inOutage && listsGroup(v, s.route, g))
		})
	}
	if slices.Equal(failed, s.failedGroups) {
		return false
	}
	s.failedGroups = failed
	sh.services.updateViewRoute(sh.eval, name)
	sh.eval.PublishTogether(name)
	var revisions []string
	for _, split := range s.route.Splits {
		if slices.Contains(failed, split.Group) && !slices.Contains(revisions, split.Revision) {
			revisions = append(revisions, split.Revision)
		}
	}
	if len(revisions) == 0 {
		sh.alerts.resolve(name, condition.RevisionBypassed)
		return true
	}
	sh.alerts.raise(name, condition.RevisionBypassed.Raise("These revisions lost all healthy instances while the store was unavailable, "+
		"so the others serve their share of the traffic: {revisions}.", revisions))
	return true
}

// listsGroup reports whether v has a share for a revision of one of r's request groups. It has none while it lags
// behind a new route, as it does under overload, and then says nothing about the group's health.
func listsGroup(v *view.Service, r routing.Route, group string) bool {
	return slices.ContainsFunc(r.Splits, func(split routing.Split) bool {
		lists := func(share view.Share) bool { return slices.Contains(share.Revisions, split.Revision) }
		return split.Group == group && slices.ContainsFunc(v.Shares, lists)
	})
}
