//go:build cloud && slow

package e2e

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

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
	c.must("set", "source/prod", "kubernetes.kubeconfig=@"+followKubernetesHowTo(t, k))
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
	c.must("set", "web", "health=@"+c.writeTemp("contract.yaml", "check: {kind: http, path: /nope}"))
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
	if got := alerts(); slices.Contains(got, "ProberSuspect") || slices.Contains(got, "LastInstanceRemoved") {
		t.Errorf("the prober or the old pods are blamed: %v", got)
	}
	t.Log(c.must("explain", "web").stdout)

	t.Log("a primary with standbys fails over and back")
	c.must("set", "web", "health=@"+c.writeTemp("contract.yaml", "check: {kind: tcp}"))
	k.Kubectl("annotate", "service", "web", "fairlead.dev/readiness=follow")
	for _, primary := range []int{0, 1, 0, 1, 0, 1, 0} { // enough changes for a quarantine
		for i, p := range pods {
			p.SetReady(i == primary)
		}
		awaitServing(pods[primary])
		eventually(t, fmt.Sprint("explain shows the primary ", primary, " and two standbys"), func() bool {
			e := explain()
			h := e.GetHealth()
			return h.GetState() == pb.HealthState_HEALTH_STATE_READY && h.GetStandby() == 2 && e.GetSummary().GetReason() == "InstanceHealth"
		})
	}
	t.Log(c.must("explain", "web").stdout, c.must("instances", "web").stdout)

	t.Log("the policy shows what the Service declares, and can override it")
	policy := func() *pb.ServicePolicy {
		return query[pb.Resource](c.fixture, "get", "web", "--settings").GetServiceStatus().GetPolicy()
	}
	k.Kubectl("patch", "service", "web", "--type", "json", "-p", `[{"op": "add", "path": "/spec/ports/0/appProtocol", "value": "grpc"}]`)
	eventually(t, "the policy has both settings", func() bool { return policy().GetProtocol() == "grpc" && policy().GetReadiness() == "follow" })
	c.must("set", "web", "policy.readiness=evidence")
	eventually(t, "there are no standbys", func() bool { return explain().GetHealth().GetStandby() == 0 })
	k.Kubectl("patch", "service", "web", "--type", "json", "-p", `[{"op": "remove", "path": "/spec/ports/0/appProtocol"}]`)
	eventually(t, "the protocol still follows the Service", func() bool { return policy().GetProtocol() == "http" })

	t.Log("a Service without pods raises an alert, unless it was scaled to zero")
	k.AddService("default", "idle", 8080)
	k.Kubectl("annotate", "service", "idle", "fairlead.dev/service=idle")
	eventually(t, "it has no Deployment", func() bool { return slices.Contains(alerts(), "NoInstances") })
	k.Kubectl("create", "deployment", "idle", "--image", "none", "--replicas", "0")
	eventually(t, "it has no replicas", func() bool { return !slices.Contains(alerts(), "NoInstances") })
	k.Kubectl("scale", "deployment", "idle", "--replicas", "1")
	eventually(t, "its pod is not scheduled", func() bool { return slices.Contains(alerts(), "NoInstances") })
}

func TestKubernetes_GuardIsGraduated(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	k, c := kubetest.Start(t), newXDSCluster(t)
	c.must("set", "source/prod", "kubernetes.kubeconfig=@"+followKubernetesHowTo(t, k))
	addService := func(name string, zones ...string) (pods []*kubetest.Pod) {
		k.AddService("default", name, 8080)
		for i, zone := range zones {
			pods = append(pods, k.AddPod(kubetest.PodSpec{Name: fmt.Sprint(name, "-", i), App: name, Zone: zone}))
		}
		k.Kubectl("annotate", "service", name, "fairlead.dev/service="+name)
		eventually(t, "the pods are healthy", func() bool { return strings.Contains(c.run("instances", name).stdout, "6/6 healthy") })
		return pods
	}
	blackHole := func(pods []*kubetest.Pod) {
		for _, p := range pods {
			rule := "table ip test { chain in { type filter hook input priority 0; ip daddr " + p.IP + " drop; }; }"
			if out, err := exec.Command("nft", rule).CombinedOutput(); err != nil {
				t.Fatalf("nft: %v: %s", err, out)
			}
			p.SetReady(false)
		}
	}
	// share returns the part of the published weight that the pods have.
	share := func(service string, pods []*kubetest.Pod) float64 {
		var theirs, total float64
		for _, e := range query[pb.ResolveResponse](c.fixture, "resolve", service).GetEndpoints() {
			if total += float64(e.GetWeight()); slices.ContainsFunc(pods, func(p *kubetest.Pod) bool { return p.Address() == e.GetAddress() }) {
				theirs += float64(e.GetWeight())
			}
		}
		return theirs / total
	}
	tripped := func(service string) bool { return strings.Contains(c.must("alerts", service).stdout, "GuardTripped") }
	web := addService("web", "zone-b", "zone-b", "zone-b", "zone-b", "zone-b", "zone-b")
	pay := addService("pay", "zone-a", "zone-a", "zone-a", "zone-b", "zone-b", "zone-b")
	envoy := c.startClients([]clientKind{envoyDelta}, "--service=pay", "--workload", "shop")[0]

	t.Log("four of six pods are black-holed")
	load := envoy.route.startLoad(t)
	blackHole(web[:4])
	eventually(t, "they get almost no traffic", func() bool { return tripped("web") && share("web", web[:4]) < 0.05 })
	load.stop()
	time.Sleep(5 * time.Second) // until Envoy has closed its idle connections to them
	t.Log(share("web", web[:4]), c.must("instances", "web").stdout)
	load = envoy.route.startLoad(t)
	load.waitMore(200)
	load.finish()

	t.Log("an evacuated zone is powered off, and the other trips the guard")
	c.must("region", "failover", "start", "--zone", "zone-a", "--reason", "test", "--no-wait")
	blackHole(pay[:3])
	pay[3].SetReady(false)
	pay[4].SetReady(false)
	eventually(t, "the guard trips", func() bool { return tripped("pay") })
	load = envoy.to("pay").startLoad(t)
	for range 10 {
		if load.waitMore(50); share("pay", pay[:3]) != 0 {
			t.Fatalf("the evacuated zone has traffic:\n%s", c.must("instances", "pay").stdout)
		}
	}
	t.Log(load.finish(), c.must("instances", "pay").stdout)
}
