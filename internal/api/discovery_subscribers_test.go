package api

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

func TestStatus_ReportsPendingStops(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		stop := service.PendingStop{Instances: []string{"i1", "i2"}, Reason: "the service is deleted", Until: time.Date(2026, 1, 2, 12, 3, 10, 0, time.UTC)}
		stop.Callers.Add(1, func() string { return "service/payments" })
		stop.Callers.Add(2, func() string { return "2 at relay/r1" })
		w.stops = []service.PendingStop{stop}
		if got := w.status().Stops; len(got) != 1 || got[0].Clients != 3 || !slices.Equal(got[0].Instances, stop.Instances) || !got[0].Deadline.AsTime().Equal(stop.Until) {
			t.Errorf("stops = %q", got)
		}
		r, err := w.services.ExplainService(w.ctx, &fairleadv1.ExplainServiceRequest{Service: "hello"})
		if err != nil || !strings.Contains(r.String(), "StopPending") {
			t.Errorf("ExplainService = %v, %v", r, err)
		}
	})
}

func TestListRouters_IncludesOutdatedGateways(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		w.put(service.KindGateway.Name, "gw", service.Gateway{Name: "gw"})
		plan := func(revision string) routing.Route {
			return routing.Route{Service: "hello", Splits: []routing.Split{{Revision: revision, Percent: 100, Group: revision, Allowed: []string{revision}}}}
		}
		seq := w.put(service.KindRoutes.Name, "hello", service.Routes{
			Service: "hello", Current: plan("hello-00002"), Earlier: []service.PublishedRoute{{Sequence: 1, Route: plan("hello-00001")}},
		})
		w.gateways = []routing.GatewayState{w.gatewayAt("gw", 1)}
		resp, err := (&discoveryAPI{w.api.deps}).ListRouters(w.ctx, &fairleadv1.ListRoutersRequest{Service: "hello"})
		if err != nil {
			t.Fatal(err)
		}
		out := resp
		if out.GetPlan() != "100% to hello-00002" || !strings.HasSuffix(out.GetRoutes(), "/"+fmt.Sprint(seq)) || len(out.GetRouters()) != 1 {
			t.Fatalf("got %v", out)
		}
		if r := out.GetRouters()[0]; r.GetRole() != "gateway" || !slices.Equal(r.GetMayRoute(), []string{"hello-00001"}) || !strings.HasPrefix(r.GetUntil(), "it applies and saves route version "+fmt.Sprint(seq)) {
			t.Errorf("got %v", r)
		}
	})
}
