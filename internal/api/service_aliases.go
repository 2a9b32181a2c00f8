package api

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// storeAliases returns the canonical form of a service's aliases, and reserves those that are new.
func (h *serviceSettings) storeAliases(ctx context.Context, name string, aliases, old []string) (out []string, _ error) {
	for _, alias := range aliases {
		n, err := naming.NormalizeHostName(name, alias)
		if err == nil && (strings.HasPrefix(n, naming.WildcardPrefix) || naming.IsInternalHost(n) || naming.IsLocalHost(n) || strings.HasSuffix(n, ".consul")) {
			err = naming.Invalidf("use a name such as "+name+".NAMESPACE.svc.cluster.local", "%q is a wildcard, or in a domain that Fairlead serves", alias)
		}
		if out = append(out, n); err != nil {
			return nil, fmt.Errorf("invalid alias: %w", err)
		}
	}
	if out = slices.Compact(slices.Sorted(slices.Values(out))); len(out) == 0 || slices.Equal(out, old) {
		return out, nil
	}
	uses, err := hostUses(ctx, h.Store)
	for _, alias := range out {
		if err == nil && !slices.Contains(old, alias) {
			watchHostName(ctx, alias)
			err = h.authorizer.permissions(ctx).checkIntercepted(ctx, hostUse{host: alias, name: name, alias: true}, uses)
		}
	}
	for _, u := range uses {
		switch {
		case !slices.Contains(out, u.host) || slices.Contains(old, u.host):
		case u.route == nil && u.name != name:
			return nil, errcode.New(errcode.Invalid, "first remove it there", "%s is already a name of service %s", u.host, u.name)
		case u.route != nil && !slices.Contains(u.route.References(), name): // its author needed no permission for the service
			return nil, errcode.New(errcode.Invalid, "first remove it there", "%s is already a host name of %s", u.host, setRef(u.route.Name))
		}
	}
	return out, err
}
