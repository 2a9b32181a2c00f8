package api

import (
	"context"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// A route's protection of a whole site covers only that route's host names, so that a password on a staging name
// leaves the others open. A service that has no open name must not get one merely because it is given a host name.

// checkClosedSites refuses a batch that gives such a service a host name about which no route says anything.
func (b *batch) checkClosedSites() error {
	if len(b.names.hosts) == 0 || !hasRestrictedRoutes(b.Store.Snapshot()) {
		return nil
	}
	stored := b.Store.At(b.ctx, b.Store.Snapshot())
	before, err := b.gatewayRules(stored)
	closed := rules.ClosedSites(before)
	if err != nil || len(closed) == 0 {
		return err
	}
	after, err := b.gatewayRules(b.ctx)
	if err != nil {
		return err
	}
	stillClosed := rules.ClosedSites(after)
	for _, name := range slices.Sorted(maps.Keys(closed)) {
		oldHosts, newHosts := b.publicHosts(stored, name), b.publicHosts(b.ctx, name)
		wasOpen := slices.ContainsFunc(oldHosts, func(host string) bool { return !rules.ClosesHost(before, host) })
		if wasOpen || stillClosed[name] == "" {
			continue
		}
		for _, host := range newHosts {
			isListed := slices.ContainsFunc(after, func(s *rules.Set) bool { return slices.Contains(s.Hosts, host) })
			if !isListed && !rules.ClosesHost(after, host) {
				return errcode.New(errcode.Invalid, "first add it to that route's hostnames or, to open it, list it in a route without protection",
					"%s would be open to everyone at %s, although %s protects all of it", name, host, b.user.describeRoute(b.ctx, closed[name]))
			}
		}
	}
	return nil
}

// gatewayRules returns the readable sets that gateways apply.
func (b *batch) gatewayRules(ctx context.Context) (sets []*rules.Set, _ error) {
	docs, _, err := b.Store.List(ctx, store.Query{Kind: rules.Kind.Name})
	for _, doc := range docs {
		if s, err := rules.Kind.Decode(doc.Body); err == nil && onSharedGateways(&s) {
			sets = append(sets, &s)
		}
	}
	return sets, err
}

// hasRestrictedRoutes is much cheaper than gatewayRules, because the tables have decoded the sets.
func hasRestrictedRoutes(s *table.Snapshot) bool {
	for row := range table.All(s, rules.Kind, "") {
		if slices.ContainsFunc(row.Value.Rules, func(r rules.Rule) bool { return r.Protection != nil }) {
			return true
		}
	}
	return false
}

// publicHosts returns a service's host names without their paths. One whose records are unreadable has none.
func (b *batch) publicHosts(ctx context.Context, service string) (hosts []string) {
	access, _ := b.state.Access(ctx, service)
	for _, name := range access.PublicNames() {
		host, _ := naming.CutPath(name)
		hosts = append(hosts, host)
	}
	return hosts
}
