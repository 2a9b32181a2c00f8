package api

import (
	"cmp"
	"context"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/view"
)

// This file decides which changes in how clients connect must first be tried on the instances that Fairlead does not
// deploy. Such a change applies to all of them at once, and neither the fraction guard nor a rollback limits its damage.

// transportChange is a change of a service's settings.
type transportChange struct {
	service                string
	exists                 bool
	old, next              policy.Policy
	oldSources, newSources policy.Sources
}

// checkTransport refuses settings with which clients could not connect to the service's instances.
func (d *deps) checkTransport(ctx context.Context, c transportChange) error {
	added := c.newAddresses()
	try := d.trialFor(c)
	if try == nil && len(added) == 0 {
		return nil
	}
	kept, dropped, observing := d.splitInstances(c)
	var err error
	switch {
	case try != nil && c.exists && !observing:
		err = errcode.New(errcode.Unavailable, "retry in a few seconds"+trialOverride,
			"cannot try the change on the instances of %s: only the leader knows them", c.service).WithReason(rpcauth.ReasonLeaderRequired)
	case try != nil:
		external := slices.DeleteFunc(slices.Clone(kept), func(t trialTarget) bool { return t.deployed })
		err = d.runTrials(ctx, append(external, added...), try)
	case c.next.MTLS:
		err = d.runTrials(ctx, added, d.requireHandshake(c.service))
	}
	if err != nil {
		return err
	}
	return d.checkReplacement(ctx, kept, dropped, added)
}

// trialFor returns what every instance must pass for the change of policy, or nil.
func (d *deps) trialFor(c transportChange) trial {
	declared := d.Discovery.SourceSettings(c.service).Protocol
	before := cmp.Or(c.old.DeclaredProtocol(), declared, view.HTTP)
	after := cmp.Or(c.next.DeclaredProtocol(), declared, view.HTTP)
	switch {
	case c.next.MTLS && c.old.MTLS:
		return nil
	case c.next.MTLS:
		return d.requireHandshake(c.service)
	case c.old.MTLS:
		return d.requireNoHandshake(c.service)
	case usesHTTP2(after) && !usesHTTP2(before):
		return requireHTTP2
	case usesHTTP2(before) && after == view.HTTP:
		return requireHTTP1
	}
	return nil
}

func usesHTTP2(p view.Protocol) bool { return p == view.HTTP2 || p == view.GRPC }

// checkReplacement refuses to replace every instance that serves with addresses at which nothing listens. That
// shows only if the control plane can reach the present instances.
func (d *deps) checkReplacement(ctx context.Context, kept, dropped, added []trialTarget) error {
	serves := func(t trialTarget) bool { return t.serving }
	if len(added) == 0 || slices.ContainsFunc(kept, serves) || !slices.ContainsFunc(dropped, serves) {
		return nil
	}
	if d.reachesAny(ctx, added) || !d.reachesAny(ctx, dropped) {
		return ctx.Err()
	}
	return errcode.New(errcode.Conflict, "check the addresses, or start the new instances first"+trialOverride,
		"cannot replace all instances that serve: no new endpoint, such as %s, accepts connections", added[0].name).WithReason("NoHealthyInstances")
}

// splitInstances returns the running instances that the change keeps, and those that it removes.
func (d *deps) splitInstances(c transportChange) (kept, dropped []trialTarget, observing bool) {
	keptGroups := map[string]bool{}
	for _, y := range c.oldSources.List {
		keptGroups[y.Name] = slices.ContainsFunc(c.newSources.List, y.SameSelector)
	}
	for _, x := range c.newSources.List {
		for _, name := range d.groupsSelectedBy(c.service, x) {
			keptGroups[name] = true
		}
	}
	listed := map[string]bool{}
	for _, address := range staticAddresses(c.newSources) {
		listed[registry.HostPort(address)] = true
	}
	stays := func(s engine.InstanceStatus) bool {
		switch s.Source {
		case registry.Host:
			return true
		case registry.Static:
			return listed[cmp.Or(s.DNSName(), registry.HostPort(s.Address))]
		}
		return keptGroups[s.Group] || !c.newSources.Declared()
	}
	instances, observing := d.Discovery.InstanceVerdicts(c.service)
	for _, s := range instances {
		t := trialTarget{name: s.StableName(), address: s.Address, serving: s.PublishedWeight > 0, deployed: s.Source == registry.Host}
		switch {
		case s.Gone, s.Terminating:
		case stays(s):
			kept = append(kept, t)
		default:
			dropped = append(dropped, t)
		}
	}
	return kept, dropped, observing
}

// newAddresses returns the static endpoints that the change adds.
func (c transportChange) newAddresses() (out []trialTarget) {
	stored := staticAddresses(c.oldSources)
	for _, address := range staticAddresses(c.newSources) {
		if !slices.Contains(stored, address) {
			out = append(out, trialTarget{name: address, address: address})
		}
	}
	return out
}

func staticAddresses(s policy.Sources) (out []string) {
	for _, x := range s.List {
		for _, e := range x.Endpoints {
			out = append(out, e.Address)
		}
	}
	return out
}
