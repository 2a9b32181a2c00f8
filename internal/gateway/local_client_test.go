package gateway_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

func TestBuiltInNames_OnlyForLocalClients(t *testing.T) {
	t.Parallel()
	r := newFixture(t, trustLoopback, func(c *gateway.Config) {
		c.Listeners.ProxyProtocol, c.Listeners.Internal, c.Listeners.LocalNetworks = true, "127.0.0.1:0", networks("198.51.100.0/24")
	})
	shop, api := r.serveRuleBackends()
	shop.Hosts = []string{"shop.example.com", "shop.localhost/shop"}
	r.tables.publish(2, shop, api, ruleEntry(&rules.Set{Name: "httproute.a", Rules: []rules.Rule{prefixRule("/", "api")}}, "shop.localhost"))
	from := func(ip string) string { return "PROXY TCP4 " + ip + " 127.0.0.1 1 80\r\n" }
	for name, tc := range map[string]struct {
		kind             gateway.ListenerKind
		preamble, header string
		local            bool
	}{
		"loopback":                 {local: true},
		"another machine":          {preamble: from("192.0.2.1")},
		"a local network":          {preamble: from("198.51.100.1"), local: true},
		"a false claim":            {preamble: from("192.0.2.1"), header: "X-Forwarded-For: 127.0.0.1"},
		"a proxy's remote client":  {header: "X-Forwarded-For: 127.0.0.1, 192.0.2.1"},
		"the same, in X-Real-IP":   {header: "X-Real-IP: 192.0.2.1\r\nX-Forwarded-For: 127.0.0.1"},
		"the same, in Forwarded":   {header: "Forwarded: for=192.0.2.1\r\nX-Forwarded-For: 127.0.0.1"},
		"a proxy's unnamed client": {header: "Via: 1.1 edge"},
		"a proxy's local client":   {header: `Forwarded: proto=http;for="[::1]:9"`, local: true},
		"the internal listener":    {kind: gateway.InternalListener, header: "X-Forwarded-For: 192.0.2.1", local: true},
	} {
		address := r.g.PublicAddr().String()
		if tc.kind != "" {
			address = r.g.Addr(tc.kind).String()
		}
		for _, host := range strings.Fields("api.localhost API.localhost.:80 next---api.localhost api next---api api.fairlead.internal shop.localhost shop.example.com") {
			request := strings.TrimSpace(fmt.Sprintf("%sGET / HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n%s", tc.preamble, host, tc.header))
			got, want := transcript(t, address, []clientWrite{{text: request + "\r\n\r\n"}}), "unknown-host"
			if tc.local || host == "shop.example.com" {
				want = "200"
			}
			if !strings.Contains(got, want) || want == "200" && strings.Contains(got, "unknown-host") {
				t.Errorf("%s asks for %s, and gets %q; want %s", name, host, got, want)
			}
		}
	}
}
