// Package transport tries a change in how clients connect on the instances that Fairlead does not deploy. Such a change
// applies to all of them at once, and neither the fraction guard nor a rollback limits its damage.
package transport

import (
	"cmp"
	"context"
	"net"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/view"
)

// Discovery reports on a service's instances; see [engine.Engine].
type Discovery interface {
	InstanceVerdicts(service string) ([]engine.InstanceStatus, bool)
	SourceSettings(service string) engine.SourceSettings
}

// Checker connects to instances as the control plane.
type Checker struct {
	Discovery Discovery
	// GroupsSelectedBy returns the present sources that have an instance which x would select.
	GroupsSelectedBy func(service string, x policy.Source) []string
	// Dial refuses the addresses that the user of ctx may not reach through the control plane.
	Dial   func(ctx context.Context, address string) (net.Conn, error)
	Client identity.ServiceClient
}

// Change is a change of a service's settings.
type Change struct {
	Service                string
	Exists                 bool
	Old, Next              policy.Policy
	OldSources, NewSources policy.Sources
}

// Check refuses settings with which clients could not connect to the service's instances.
func (k *Checker) Check(ctx context.Context, c Change) error {
	added := c.newAddresses()
	try := k.trialFor(c)
	if try == nil && len(added) == 0 {
		return nil
	}
	kept, dropped, observing := k.splitInstances(c)
	var err error
	switch {
	case try != nil && c.Exists && !observing:
		err = errcode.New(errcode.Unavailable, "retry in a few seconds"+trialOverride,
			"cannot try the change on the instances of %s: only the leader knows them", c.Service).WithReason(rpcauth.ReasonLeaderRequired)
	case try != nil:
		external := slices.DeleteFunc(slices.Clone(kept), func(t trialTarget) bool { return t.deployed })
		err = k.runTrials(ctx, append(external, added...), try)
	case c.Next.MTLS:
		err = k.runTrials(ctx, added, k.requireHandshake(c.Service))
	}
	if err != nil {
		return err
	}
	return k.checkReplacement(ctx, kept, dropped, added)
}

// trialFor returns what every instance must pass for the change of policy, or nil.
func (k *Checker) trialFor(c Change) trial {
	declared := k.Discovery.SourceSettings(c.Service).Protocol
	before := cmp.Or(c.Old.DeclaredProtocol(), declared, view.HTTP)
	after := cmp.Or(c.Next.DeclaredProtocol(), declared, view.HTTP)
	switch {
	case c.Next.MTLS && c.Old.MTLS:
		return nil
	case c.Next.MTLS:
		return k.requireHandshake(c.Service)
	case c.Old.MTLS:
		return k.requireNoHandshake(c.Service)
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
func (k *Checker) checkReplacement(ctx context.Context, kept, dropped, added []trialTarget) error {
	serves := func(t trialTarget) bool { return t.serving }
	if len(added) == 0 || slices.ContainsFunc(kept, serves) || !slices.ContainsFunc(dropped, serves) {
		return nil
	}
	if k.reachesAny(ctx, added) || !k.reachesAny(ctx, dropped) {
		return ctx.Err()
	}
	return errcode.New(errcode.Conflict, "check the addresses, or start the new instances first"+trialOverride,
		"cannot replace all instances that serve: no new endpoint, such as %s, accepts connections", added[0].name).WithReason("NoHealthyInstances")
}

// splitInstances returns the running instances that the change keeps, and those that it removes.
func (k *Checker) splitInstances(c Change) (kept, dropped []trialTarget, observing bool) {
	keptGroups := map[string]bool{}
	for _, y := range c.OldSources.List {
		keptGroups[y.Name] = slices.ContainsFunc(c.NewSources.List, y.SameSelector)
	}
	for _, x := range c.NewSources.List {
		for _, name := range k.GroupsSelectedBy(c.Service, x) {
			keptGroups[name] = true
		}
	}
	listed := map[string]bool{}
	for _, address := range staticAddresses(c.NewSources) {
		listed[registry.HostPort(address)] = true
	}
	stays := func(s engine.InstanceStatus) bool {
		switch s.Source {
		case registry.Host:
			return true
		case registry.Static:
			return listed[cmp.Or(s.DNSName(), registry.HostPort(s.Address))]
		}
		return keptGroups[s.Group] || !c.NewSources.Declared()
	}
	instances, observing := k.Discovery.InstanceVerdicts(c.Service)
	for _, s := range instances {
		mayServe := s.PublishedWeight > 0 || s.WeightUnknown && s.Verdict.InRotation()
		t := trialTarget{name: s.StableName(), address: s.Address, serving: mayServe, deployed: s.Source == registry.Host}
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
func (c Change) newAddresses() (out []trialTarget) {
	stored := staticAddresses(c.OldSources)
	for _, address := range staticAddresses(c.NewSources) {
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
