package proxy

import (
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/testutil/rulestest"
	"github.com/fairlead-platform/fairlead/view"
)

// ruleServices returns the views of the services in [rulestest.Set].
func ruleServices(t *testing.T) (shop, api view.Service) {
	instance := func(id, name string) view.Endpoint {
		s := httptest.NewServer(rulestest.Handler(name))
		t.Cleanup(s.Close)
		return endpoint(id, s.Listener.Addr().String())
	}
	return service("shop", view.Attributes{Rules: rules.Encode(rulestest.Set())}, instance("s1.0", "shop")),
		service("api", view.Attributes{
			Shares: []view.Share{{Percent: 100, Revisions: []string{"v1"}}}, Tags: []view.Tag{{Name: "next", Revisions: []string{"v2"}}},
		}, instance("v1.0", "api"), instance("v2.0", "next"))
}

func TestRules(t *testing.T) {
	shop, api := ruleServices(t)
	rulestest.Run(t, newTestbed(t, api, shop).caller("web").transport(), "http://shop")
}

func TestRules_DoNotWidenACallersAccess(t *testing.T) {
	for _, restricted := range []string{"shop", "api"} {
		shop, api := ruleServices(t)
		map[string]*view.Service{"shop": &shop, "api": &api}[restricted].Callers = []string{"service/other"}
		if got := get(newTestbed(t, api, shop).caller("web").transport(), "http://shop/api"); !strings.Contains(got, "denied") {
			t.Errorf("without access to %s, the response is %q", restricted, got)
		}
	}
}
