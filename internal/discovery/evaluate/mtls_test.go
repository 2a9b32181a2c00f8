package evaluate

import (
	"fmt"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

func TestPublish_MTLS(t *testing.T) {
	for name, tc := range map[string]struct {
		source           registry.Source
		revision, policy bool // whether each declares mTLS
		want             string
	}{
		"plaintext":                  {registry.Host, false, false, "false []"},
		"revision":                   {registry.Host, true, false, "true [host/h1 service/s]"},
		"policy":                     {registry.Lease, false, true, "true [service/s]"},
		"policy of deployed service": {registry.Host, false, true, "false [host/h1 service/s]"},
	} {
		p := newPipeline(0, "a")
		p.addInstance(registry.Instance{ID: "i", Service: "s", Revision: "r", Zone: "a", Address: "127.0.0.1:2", Source: tc.source, MTLS: tc.revision})
		p.SetRoute(routing.Route{Service: "s", Splits: []routing.Split{{Revision: "r", Percent: 100, Group: "r", Allowed: []string{"r"}}}})
		p.SetAttributes("s", view.Attributes{Deployed: tc.source == registry.Host})
		p.run(60, good)
		p.Publish("s", true)
		p.SetMTLSPolicy("s", tc.policy)
		p.SetRevoked([]string{"caller/s", "host/h1", "service/other", "service/s"})
		v := p.Publish("s", true).View
		if got := fmt.Sprint(v.Endpoints[0].MTLS, v.Revoked); got != tc.want {
			t.Errorf("%s: got %s, want %s", name, got, tc.want)
		}
	}
}

func TestPublish_ListsRevokedGatewaysIfClientsAcceptTheirReports(t *testing.T) {
	p := newPipeline(0, "a")
	p.addInstance(registry.Instance{ID: "i", Service: "s", Zone: "a", Address: "127.0.0.1:2", Revision: "r", Source: registry.Lease})
	p.SetRoute(routing.Route{Service: "s", Splits: []routing.Split{{Revision: "r", Percent: 100, Group: "r", Allowed: []string{"r"}}}})
	p.SetAttributes("s", view.Attributes{Failover: view.Failover{Gateways: []string{"127.0.0.1:80"}}})
	p.run(60, good)
	p.Publish("s", true)
	p.SetRevoked([]string{"gateway/stolen", "host/h1", "service/s"})
	if got := fmt.Sprint(p.Publish("s", true).View.Revoked); got != "[gateway/stolen]" {
		t.Errorf("the view lists %s as revoked, want only the gateway", got)
	}
}
