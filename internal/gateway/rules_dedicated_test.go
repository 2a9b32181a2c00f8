package gateway_test

import (
	"net/netip"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

func TestRules_DedicatedGatewayServesOnlyItsRoutes(t *testing.T) {
	t.Parallel()
	for dedicated, want := range map[string][4]string{
		"":    {"shop", "shop", "unknown-host", "unknown-host"},
		"own": {"unknown-host", "unknown-host", "api", "denied"},
	} {
		r := newFixture(t, func(c *gateway.Config) { c.Dedicated = dedicated })
		shop, api := r.serveRuleBackends()
		shop.Hosts = []string{"shop.example.com"}
		closed := prefixRule("/admin", "api")
		closed.Protection = &rules.Protection{AllowFrom: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}}
		r.tables.publish(2, shop, api,
			ruleEntry(&rules.Set{Name: "httproute.shared", Rules: []rules.Rule{prefixRule("/", "shop"), closed}}, "shared.example.com"),
			ruleEntry(&rules.Set{Name: "httproute.own", Gateway: "own", Rules: []rules.Rule{prefixRule("/", "api")}}, "own.example.com"),
			ruleEntry(&rules.Set{Name: "httproute.other", Gateway: "other", Rules: []rules.Rule{prefixRule("/", "shop")}}))
		r.wantServed(map[[2]string]string{
			{"shop.example.com", "/"}: want[0], {"shared.example.com", "/"}: want[1],
			{"own.example.com", "/"}: want[2], {"own.example.com", "/admin"}: want[3],
		})
	}
}

// These edits take the fast path, which replaces one route in the tables.
func TestRules_EditsOfWeightsKeepPrecedence(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	shop, api := r.serveRuleBackends()
	older := ruleEntry(&rules.Set{Name: "httproute.older", Created: 1, Rules: []rules.Rule{prefixRule("/same", "shop")}}, "a.example.com")
	for version, step := range []struct {
		shop, api, unresolved int
		want                  string
	}{{1, 0, 0, "shop"}, {0, 1, 0, "api"}, {0, 0, 1, rules.ReasonNoBackend}, {0, 1, 0, "api"}} {
		rule := rules.Rule{
			Matches:    []rules.Match{{Path: "/same"}, {Path: "/prefix"}, {Path: "/exact", PathType: rules.Exact}, {Path: "/r.*", PathType: rules.Regexp}},
			Backends:   []rules.Backend{{Service: "shop", Weight: step.shop}, {Service: "api", Weight: step.api}},
			Unresolved: step.unresolved,
		}
		edited := ruleEntry(&rules.Set{Name: "httproute.edited", Created: 2, Rules: []rules.Rule{rule}}, "*.example.org", "a.example.com")
		r.tables.publish(uint64(version+2), shop, api, older, edited)
		r.wantServed(map[[2]string]string{
			{"a.example.com", "/same"}: "shop", {"a.example.com", "/prefix/x"}: step.want, {"a.example.com", "/exact"}: step.want,
			{"a.example.com", "/rx"}: step.want, {"b.example.org", "/same"}: step.want,
		})
	}
}
