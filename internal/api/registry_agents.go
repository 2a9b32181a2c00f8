package api

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/access/enrollment"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// This file authorizes the registrations that agents make for their machines' programs. See docs/adr/0096.

// kindSelfRegistered marks a name that an identity other than an agent has registered. It keeps agents from
// taking the service over while it has no instances, and has no effect once the name is vacant.
var kindSelfRegistered = kind.New[struct{}]("self-registered")

// registerForAgent adds, changes or renews an agent's lease. Only additions and changes are audited.
func (a *RegistryAPI) registerForAgent(ctx context.Context, agent identity.Peer, r lease.Registration, req *pb.RegisterRequest) (*pb.RegisterResponse, error) {
	err := cmp.Or(lease.CheckAgentAddress(agent, r.Address),
		a.checkAddresses(agent, r, "give the program an address, or the agent an --advertise address, that other machines can reach"))
	if err == nil {
		if id := a.Registry.Resume(r); id != "" {
			audit.Skip(ctx)
			return a.grant(id, r, req)
		}
		err = a.admitAgent(ctx, &r, req.GetAnonymousFrom())
	}
	if err != nil {
		audit.Skip(ctx) // the agent keeps asking; denials are still counted
		return nil, err
	}
	id, err := a.Registry.Register(ctx, r)
	if err != nil {
		return nil, err
	}
	return a.grant(id, r, req)
}

func (a *RegistryAPI) admitAgent(ctx context.Context, r *lease.Registration, anonymousFrom []string) error {
	err := a.admit(ctx, r)
	if len(anonymousFrom) > 0 && !errors.Is(err, errcode.Unavailable) {
		// This error takes precedence, because the others reveal that a concealed service exists.
		err = cmp.Or(a.checkAnonymous(ctx, *r, anonymousFrom), err)
	}
	if err != nil || r.Listed {
		return err
	}
	bound, boundErr := enrollment.IsBound(ctx, a.Store, r.Service)
	vacant, failover, vacantErr := ownership.IsVacant(ctx, a.Store, r.Service)
	_, _, selfRegistered, err := records.Get(ctx, a.Store, kindSelfRegistered, r.Service)
	var cause string
	switch err = cmp.Or(boundErr, vacantErr, err); {
	case err != nil:
		return err
	case bound:
		cause = "an identity binding gives the name to other workloads"
	case vacant && failover:
		cause = "other regions serve it"
	case !vacant && selfRegistered:
		cause = "other identities register its instances"
	default:
		return a.markSelfRegistered(ctx, r.Service, false)
	}
	return errcode.New(errcode.Forbidden, lease.ListSourceHint, "an agent cannot register %s: %s", r.Service, cause).WithReason(lease.ReasonNameInUse)
}

// checkAnonymous authorizes a registration that any local program could have asked for. machine has the
// addresses of the agent's machine.
func (a *RegistryAPI) checkAnonymous(ctx context.Context, r lease.Registration, machine []string) error {
	const hint = "give the program the token of a workload with the service's name"
	for _, h := range a.Hosts.States() {
		if ip, _ := netip.ParseAddr(h.IP); slices.Contains(machine, h.IP) && !ip.IsLoopback() {
			return errcode.New(errcode.Forbidden, hint, "a program without a token cannot register %s: "+
				"this machine is also a Fairlead host, so any workload there could do the same", r.Service).WithReason(lease.ReasonAnonymous)
		}
	}
	mode, _, modeErr := engine.LoadDefaultAccess(ctx, a.Store)
	p, _, _, policyErr := records.Get(ctx, a.Store, policy.Kind, r.Service)
	listed, _, _, err := records.Get(ctx, a.Store, policy.KindSources, r.Service)
	source, _ := listed.Registered(r.Revision)
	named := len(source.Agents) > 0 && lease.CheckSources(listed, r) == nil
	if err = cmp.Or(modeErr, policyErr, err); err != nil || named || authz.IsOpen(mode.Publish(p.AllowedCallers)) {
		return err
	}
	return errcode.New(errcode.Forbidden, hint+", or name this agent in registered.agents of one of the service's sources",
		"a program without a token cannot register %s: the name is not open to all callers", r.Service).WithReason(lease.ReasonAnonymous)
}

func (a *RegistryAPI) markSelfRegistered(ctx context.Context, service string, marked bool) error {
	_, _, found, err := records.Get(ctx, a.Store, kindSelfRegistered, service)
	if err = records.IgnoreCorrupt(err); err != nil || found == marked {
		return err
	}
	var tx records.Tx
	if marked {
		records.Overwrite(&tx, kindSelfRegistered, service, struct{}{})
	} else {
		tx.Add(records.Removal(kindSelfRegistered, service))
	}
	return tx.Commit(audit.Detach(ctx), a.Store)
}
