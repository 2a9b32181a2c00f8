package api

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/access/users"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// checkHostNames authorizes the host names that a request adds to the named service. The service may
// keep those that it has, so an administrator can give it any name once.
func (p *permissions) checkHostNames(ctx context.Context, name string, hosts []string) error {
	hosts, err := service.NormalizeHostNames(name, hosts)
	if err != nil || p.grants.Allow(rbac.DeployServices, rbac.Object{}) {
		return err
	}
	for _, host := range hosts {
		claim, _, _, err := records.Get(ctx, p.store, service.KindHostName, host)
		if err == nil && claim.Service != name {
			if err = p.checkDomain(ctx, name, host); err == nil {
				err = p.checkOverlaps(ctx, host)
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkDomain applies the domains of all users' grants to a new host name of the named service.
func (p *permissions) checkDomain(ctx context.Context, name, host string) error {
	if naming.IsLocalHost(host) || naming.IsInternalHost(host) { // these can only be the service's own
		return nil
	}
	reserved, err := users.ReservedDomains(ctx, p.store)
	if err != nil {
		return err
	}
	object := rbac.Object{Name: name}
	if p.grants.AllowByOwner(rbac.DeployServices) {
		if object.Owner, err = p.owner(ctx, name); err != nil {
			return err
		}
	}
	if p.grants.AllowHostName(object, host, reserved) {
		return nil
	}
	denial := p.denied(rbac.DeployServices, "for the host name "+host)
	denial.Hint = fmt.Sprintf("ask an administrator to add its domain to the domains of your role; you have: %s", p.grants)
	return denial
}

// checkOverlaps requires a permission for each service whose requests a new host name could take: the
// one that has the name or the closest wildcard above it and, for a wildcard, those that have the names
// it matches. The wildcard would get their requests on any listener that does not serve them.
func (p *permissions) checkOverlaps(ctx context.Context, host string) error {
	check := func(other string, claim service.HostNameClaim) error {
		if ok, err := p.allows(ctx, rbac.DeployServices, claim.Service); ok || err != nil {
			return err
		}
		owner := "that service"
		if visible, _ := p.allows(ctx, rbac.ReadServices, claim.Service); visible { // it is not after an error
			owner = claim.Service
		}
		return fmt.Errorf("cannot use host name %s, because another service has %s: %w", host, other, p.denied(rbac.DeployServices, "for "+owner))
	}
	if domain, wildcard := strings.CutPrefix(host, naming.WildcardPrefix); wildcard {
		docs, _, err := p.store.List(ctx, store.Query{Kind: service.KindHostName.Name})
		for _, d := range docs {
			var claim service.HostNameClaim
			if _, parent, _ := strings.Cut(d.Name, "."); err == nil && parent == domain && json.Unmarshal(d.Body, &claim) == nil {
				err = check(d.Name, claim)
			}
		}
		if err != nil {
			return err
		}
	}
	candidates := []string{host}
	for _, domain, _ := strings.Cut(host, "."); domain != ""; _, domain, _ = strings.Cut(domain, ".") {
		candidates = append(candidates, naming.WildcardPrefix+domain)
	}
	for _, candidate := range candidates {
		claim, _, found, err := records.Get(ctx, p.store, service.KindHostName, candidate)
		if err != nil {
			return err
		} else if found {
			return check(candidate, claim)
		}
	}
	return nil
}
