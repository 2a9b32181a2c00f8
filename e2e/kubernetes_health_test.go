//go:build cloud && slow

package e2e

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func TestKubernetes_HealthDecisions(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	k, dns := kubetest.Start(t), porttest.Free(t)
	c := newXDSCluster(t, "--dns", dns)
	addPods := func(revision string) (pods []*kubetest.Pod) {
		for i := range 3 {
			name, mux := fmt.Sprint(revision, "-", i), http.NewServeMux()
			mux.HandleFunc("/{$}", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, name) })
			pods = append(pods, k.AddPod(kubetest.PodSpec{Name: name, App: "web", Revision: revision, Handler: mux}))
		}
		return pods
	}
	k.AddService("default", "web", 8080)
	old := addPods("old")
	c.must("source", "add", "kubernetes", "prod", "--kubeconfig", followKubernetesHowTo(t, k))
	k.Kubectl("annotate", "service", "web", "fairlead.dev/service=web")
	eventually(t, "the pods are healthy", func() bool { return strings.Contains(c.run("instances", "web").stdout, "3/3 healthy") })
	explain := func() *pb.ExplainServiceResponse {
		return query[pb.ExplainServiceResponse](c.fixture, "explain", "web")
	}
	alerts := func() (reasons []string) {
		for _, a := range query[pb.ListAlertsResponse](c.fixture, "alerts").GetAlerts() {
			reasons = append(reasons, a.GetReason())
		}
		return reasons
	}
	if summary := explain().GetSummary(); summary.GetReason() != "InstanceHealth" {
		t.Errorf("the summary of a healthy service is %v", summary)
	}
	c.must("expose", "web")
	envoy := c.startClients([]clientKind{envoyDelta})[0].route
	resolver := &net.Resolver{PreferGo: true, Dial: func(_ context.Context, network, _ string) (net.Conn, error) {
		return net.Dial(network, dns)
	}}
	awaitServing := func(want ...*kubetest.Pod) {
		t.Helper()
		names, ips := map[string]bool{}, map[string]bool{}
		for _, p := range want {
			names[p.Name], ips[p.IP] = true, true
		}
		eventually(t, fmt.Sprint("Envoy, the gateway and DNS use ", names), func() bool {
			byEnvoy, byGateway := map[string]bool{}, map[string]bool{}
			for range 40 {
				_, body := envoy.send(http.MethodGet)
				byEnvoy[body] = true
				_, body, _ = c.get("web", "/")
				byGateway[body] = true
			}
			found, _ := resolver.LookupHost(t.Context(), "web.fairlead.internal.")
			return maps.Equal(byEnvoy, names) && maps.Equal(byGateway, names) &&
				slices.Equal(slices.Sorted(slices.Values(found)), slices.Sorted(maps.Keys(ips)))
		})
	}

	t.Log("a wrong health check meets a rolling update")
	c.must("contract", "set", "web", "-f", c.writeTemp("contract.yaml", "check: {kind: http, path: /nope}"))
	eventually(t, "the check fails", func() bool { return strings.Contains(c.must("explain", "web").stdout, "/nope") })
	pods := addPods("new")
	for _, p := range old {
		p.Delete()
		p.FinishDeletion()
	}
	awaitServing(pods...)
	eventually(t, "an alert fires", func() bool { return slices.Contains(alerts(), "NoHealthyInstances") })
	eventually(t, "explain names the check", func() bool { return strings.Contains(explain().GetSummary().GetDetails()["cause"], "/nope") })
	eventually(t, "alerts has all that explain lists", func() bool {
		section := explain().GetSections()[0]
		return section.GetTitle() == "alerts" &&
			!slices.ContainsFunc(section.GetLines(), func(l *pb.Condition) bool { return !slices.Contains(alerts(), l.GetReason()) })
	})
	if slices.Contains(alerts(), "ProberSuspect") {
		t.Error("the prober is blamed")
	}
	t.Log(c.must("explain", "web").stdout)

	t.Log("a primary with standbys fails over and back")
	c.must("contract", "set", "web", "-f", c.writeTemp("contract.yaml", "check: {kind: tcp}"))
	c.must("policy", "set", "web", "-f", c.writeTemp("policy.yaml", "readiness: follow"))
	for _, primary := range []int{0, 1, 0, 1, 0, 1, 0} { // enough changes for a quarantine
		for i, p := range pods {
			p.SetReady(i == primary)
		}
		awaitServing(pods[primary])
		e := explain()
		if h := e.GetHealth(); h.GetState() != pb.HealthState_HEALTH_STATE_READY || h.GetStandby() != 2 || e.GetSummary().GetReason() != "InstanceHealth" {
			t.Errorf("with the primary %d: %v", primary, e)
		}
	}
	t.Log(c.must("explain", "web").stdout, c.must("instances", "web").stdout)
}
