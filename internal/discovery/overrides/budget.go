package overrides

import (
	"context"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// findTarget returns the target of an override that name asks for, and an instance that it covers. A static
// endpoint's DNS name and port cover all of its addresses, including later ones.
func (c *change) findTarget(name string) (target string, x registry.Instance, err error) {
	if !c.observing {
		return "", x, errcode.New(errcode.Unavailable, "retry in a few seconds", "instance health is not available yet: the control plane is still starting")
	}
	for _, s := range c.instances {
		if target = s.DNSName(); target != "" && !s.Gone && target == registry.HostPort(name) {
			return target, s.Instance, nil
		}
	}
	x, err = FindInstance(c.record.Service, c.instances, name)
	return x.StableName(), x, err
}

// FindInstance returns the running instance of a service with the given ID, slot, name or address.
// During a restart, it prefers the process that is not stopping.
func FindInstance(serviceName string, instances []engine.InstanceStatus, name string) (x registry.Instance, _ error) {
	hint := "run `fairlead instances " + serviceName + "`"
	matches := func(s engine.InstanceStatus) bool {
		return name != "" && !s.Gone && slices.Contains([]string{s.ID, s.StableName(), s.Name, s.Address, s.DNSName()}, name)
	}
	hasOriginal := slices.ContainsFunc(instances, func(s engine.InstanceStatus) bool { return !s.Duplicate && matches(s) })
	for _, s := range instances {
		if !matches(s) || s.Duplicate && hasOriginal {
			continue
		}
		if x.ID != "" && x.StableName() != s.StableName() {
			return x, errcode.New(errcode.Invalid, hint+" and use an ID", "%q matches several instances of %s", name, serviceName)
		}
		if x.ID == "" || x.Terminating {
			x = s.Instance
		}
	}
	if x.ID == "" {
		return x, errcode.New(errcode.NotFound, hint, "service %s has no running instance %q", serviceName, name)
	}
	return x, nil
}

// assess returns the effect of overriding target, which covers x. It makes the commit conditional on the budget
// and the placement that it used, so a drain, restart or scale operation cannot change them unnoticed.
func (c *change) assess(ctx context.Context, target string, x registry.Instance) (policy.Assessment, error) {
	name := c.record.Service
	p, version, _, err := records.Get(ctx, c.store, policy.Kind, name)
	if err != nil {
		return policy.Assessment{}, err
	}
	c.tx.RequireVersion(policy.Kind, name, version)
	states := c.targetStates(target)
	groups := []policy.BudgetGroup{{Desired: len(states), Targets: states}}
	if x.Source == registry.Host {
		groups = c.revisionGroups(x.Revision, states)
	}
	if !slices.ContainsFunc(groups, func(g policy.BudgetGroup) bool { _, member := g.Targets[x.StableName()]; return member }) {
		return policy.Assessment{}, errcode.New(errcode.Invalid, "run `fairlead status "+name+"`; to stop a rollout, run `fairlead abort "+name+"`",
			"cannot override %s: it is stopping, or its revision is not serving", target)
	}
	a := p.DisruptionBudget.Assess(groups, x.StableName())
	for _, s := range c.instances {
		if !s.Gone && s.DNSName() == target { // its addresses leave one after another
			next := p.DisruptionBudget.Assess(groups, s.StableName())
			a.After, a.Last, states[s.StableName()] = next.After, a.Last || next.Last, policy.InstanceOverridden
		}
	}
	return a, nil
}

// targetStates returns the availability of each target, without any current override of except.
// Overrides come from the record, because discovery may not have applied the latest ones yet.
func (c *change) targetStates(except string) map[string]policy.InstanceState {
	states, active := map[string]policy.InstanceState{}, c.record.Active(c.now)
	var takenOver string // an overridden duplicate replaces the other instance at its address
	for _, s := range c.instances {
		if s.Duplicate && s.StableName() == except {
			takenOver = s.Address
		}
	}
	for _, s := range c.instances {
		if s.Gone || s.Terminating || s.StableName() != except && (s.Duplicate || takenOver != "" && s.Address == takenOver) {
			continue
		}
		target, dnsName, state := s.StableName(), s.DNSName(), policy.InstanceAvailable
		_, overridden := active[target]
		_, byName := active[dnsName]
		switch {
		case overridden && target != except, byName && dnsName != except:
			state = policy.InstanceOverridden
		case overridden, byName, (target == except || dnsName == except) && s.Rule == eligibility.OperatorEjected: // that hides its health
		case !s.Verdict.InRotation():
			state = policy.InstanceUnhealthy
		case s.Rule == eligibility.Starting:
			state = policy.InstanceStarting
		}
		states[target] = max(states[target], state) // a slot has two processes during a restart
	}
	return states
}

// revisionGroups returns the slots of the revisions that have a share of the traffic, and of the named
// revision if requests can reach it.
func (c *change) revisionGroups(revision string, states map[string]policy.InstanceState) (groups []policy.BudgetGroup) {
	s := c.deployment
	if s.Desired.Value.Deleted {
		return nil
	}
	c.tx.RequireVersion(service.KindCatalog, s.Service, s.Catalog.Version)
	for _, doc := range s.Revisions {
		r := doc.Value
		reachable := r.State == service.RevisionServing && service.RoutesTo(s.Routes.Value.Current, r.Name)
		if !s.Catalog.Value.Serves(r.Name) && (r.Name != revision || !reachable) {
			continue
		}
		c.tx.RequireVersion(service.KindRevision, r.Name, doc.Version)
		g := policy.BudgetGroup{Desired: s.Scaling().InstanceCount(r), Targets: map[string]policy.InstanceState{}}
		for _, slot := range r.Slots {
			g.Targets[slot.ID] = states[slot.ID]
			if r.In(c.cluster).SlotHealth(slot, nil) == service.InstanceCrashing {
				g.Targets[slot.ID] = max(states[slot.ID], policy.InstanceUnhealthy)
			}
		}
		groups = append(groups, g)
	}
	return groups
}

// budgetError explains why the budget does not allow an override.
func (c *change) budgetError(target string, a policy.Assessment) error {
	serviceName, action, unavailable := c.record.Service, "override", a.Before
	if _, overridden := c.record.Active(c.now)[target]; overridden {
		action, unavailable = "extend the override of", a.After // Before omits the current override
	}
	text := alert.New(ReasonBudgetExceeded,
		"cannot "+action+" {target}: {unavailable} of {instances} instances of {service} are unavailable",
		target, unavailable, a.Instances, serviceName)
	text = text.Append(", and its disruption budget allows {max_unavailable}", a.Limit)
	if a.Last {
		text.Reason = ReasonLastInstance
		text = text.Append(", but not the last one that can serve its requests")
	}
	return refusal(errcode.Exhausted, "add instances, or wait for others to return (`fairlead instances "+serviceName+"`); "+
		"or repeat with --exceed-budget and ask another user to approve it", text)
}
