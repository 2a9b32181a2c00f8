//go:build cloud

package e2e

import (
	"fmt"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/types"

	"github.com/fairlead-platform/fairlead/internal/kubecontrol/gatewayapi"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

const publicGateway = `
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public, namespace: shop}
spec:
  gatewayClassName: fairlead
  listeners: [{name: http, port: 80, protocol: HTTP}]
`

func httpRoute(name, rule string) string {
	return fmt.Sprintf(`
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: %[1]s, namespace: shop}
spec:
  parentRefs: [{name: public}]
  hostnames: [%[1]s.example.com]
  rules: [%[2]s]
`, name, rule)
}

func TestController_RoutesSurviveBadInput(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	c := startControlledCluster(t)
	w := c.w
	c.AddNamespace("books")
	for namespace, app := range map[string]string{"shop": "web", "books": "ledger"} {
		c.AddService(namespace, app, 8080)
		c.AddPod(kubetest.PodSpec{Name: app + "-1", Namespace: namespace, App: app})
	}
	// The cluster has no node for the Gateway's pods, so the test runs what they would.
	address, dedicated := porttest.Free(t), gatewayapi.DedicatedName("local", types.NamespacedName{Namespace: "shop", Name: "public"})
	w.start("gateway", "--name", "public", "--data", t.TempDir(), "--control", w.api, "--token", w.token("gateway"), "--dedicated", dedicated,
		"--listen", address, "--host-listen", "127.0.0.1:0", "--ops", "127.0.0.1:0").waitFor("gateway is up")
	web, ledger := route{address, "web.example.com"}, route{address, "ledger.example.com"}
	const toWeb, toLedger = "{backendRefs: [{name: web, port: 80}]}", "{backendRefs: [{name: ledger, namespace: books, port: 80}]}"
	const unsupported = `{filters: [{type: CORS, cors: {allowOrigins: ["*"]}}], backendRefs: [{name: missing, port: 80}]}`
	c.Apply(publicGateway + "---" + httpRoute("web", toWeb))
	web.waitFor(t, http.StatusOK, "web-1")

	t.Log("a Gateway's routes and the shared gateways' host names stay apart")
	w.must("deploy", "other", "--host-name", "other.example.com", "--", testapp)
	for _, r := range []route{{w.gateway, web.host}, {address, "other.example.com"}} {
		if code, body := r.send(http.MethodGet); code != http.StatusNotFound {
			t.Errorf("%v returned %d %s, want 404", r, code, body)
		}
	}

	t.Log("the CLI does not change what the cluster owns")
	storedRoute := regexp.MustCompile(`local\.shop\.web-\S+`).FindString(w.must("get", "httproutes").stdout)
	backend := regexp.MustCompile(`web-shop-\w+`).FindString(w.must("get").stdout)
	c.wantRefusal("-n shop httproutes.gateway.networking.k8s.io/web", "set", "httproute/"+storedRoute, "hostnames=other.example.org")
	c.wantRefusal("-n shop httproutes.gateway.networking.k8s.io/web", "delete", "httproute/"+storedRoute)
	c.wantRefusal("-n shop services/web", "expose", backend, "--host-name", "leak.example.com")

	t.Log("an invalid edit, and a lost API server, leave the last good rules")
	load := web.startLoad(t)
	c.Apply(httpRoute("web", unsupported))
	if message := c.awaitCondition("shop", "httproute/web", "Accepted=False/UnsupportedValue"); !strings.Contains(message, "CORS") {
		t.Errorf("the status does not name the filter: %s", message)
	}
	c.StopAPIServer()
	load.waitMore(50)
	c.StartAPIServer()
	c.Apply(httpRoute("web", toWeb))
	c.awaitCondition("shop", "httproute/web", "Accepted=True")
	load.finish()

	t.Log("another namespace's Service needs a grant, and an invalid edit does not outlast it")
	c.Apply(httpRoute("ledger", toLedger))
	c.awaitCondition("shop", "httproute/ledger", "ResolvedRefs=False/RefNotPermitted")
	ledger.waitFor(t, http.StatusInternalServerError, "")
	c.Apply(`
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata: {name: shop, namespace: books}
spec:
  from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: shop}]
  to: [{group: "", kind: Service}]
`)
	ledger.waitFor(t, http.StatusOK, "ledger-1")
	c.Apply(httpRoute("ledger", unsupported))
	c.awaitCondition("shop", "httproute/ledger", "Accepted=False")
	c.Kubectl("-n", "books", "delete", "referencegrant", "shop")
	ledger.waitFor(t, http.StatusNotFound, "")

	t.Log("a back end may be one of Fairlead's own services, once its object has created that")
	c.Apply(httpRoute("own", "{backendRefs: [{group: fairlead.dev, name: shop-own}]}"))
	c.awaitCondition("shop", "httproute/own", "ResolvedRefs=False/BackendNotFound")
	c.Apply(customService("shop", "shop-own", "exec $APP", ""))
	route{address, "own.example.com"}.waitFor(t, http.StatusOK, "shop-own-00001")

	t.Log("a new leader removes nothing while the listing is empty, and does once it is not")
	c.up.signal(os.Interrupt)
	c.up.wait()
	c.Kubectl("-n", "shop", "delete", "httproutes", "--all")
	c.startUp()
	c.up.waitFor("the listing is empty")
	web.waitFor(t, http.StatusOK, "web-1")
	c.Apply(httpRoute("next", "{}"))
	web.waitFor(t, http.StatusNotFound, "")
	eventually(t, "the services that no route names are gone", func() bool { return !strings.Contains(w.must("get").stdout, backend) })

	t.Log("a deleted Gateway loses its pods and routes")
	c.Kubectl("-n", "shop", "delete", "gateway", "public")
	eventually(t, "nothing of the Gateway is left", func() bool {
		return !strings.Contains(c.Kubectl("-n", "fairlead", "get", "statefulsets,services,secrets")+w.must("get", "httproutes").stdout, dedicated)
	})
}

func TestGuide_ReleaseWithKubectl(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	r := newHelmRelease(t)
	r.pushImage()
	values := r.w.data + "/values.yaml"
	r.check(os.WriteFile(values, fmt.Appendf(nil, `
image: {repository: test/fairlead, tag: v1}
database: {secretName: database}
bucket: {url: "s3://fairlead?endpoint=http://%s", region: us-east-1, credentialsSecret: bucket}
control: {replicas: 1}
relay: {enabled: false}
prober: {replicas: 1}
gateway: {replicas: 1}
`, r.s3), 0o600))
	runTutorial(t, readTutorial(t, "docs/guides/kubernetes.md"), "..",
		"KUBECONFIG="+r.Kubeconfig, "HOME="+r.w.data, "VALUES="+values, "GATEWAY_API="+r.GatewayAPIDefinitions())
}

// Only edits of an HTTPRoute move the traffic, as Argo Rollouts and Flagger make them.
func TestController_CanaryFailsNoRequest(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	r := newHelmRelease(t)
	r.pushImage()
	r.pushWebImages()
	r.InstallGatewayAPI()
	r.AddNamespace("shop")
	for _, version := range []string{"stable", "canary"} {
		r.Apply(fmt.Sprintf(`
apiVersion: apps/v1
kind: Deployment
metadata: {name: %[1]s, namespace: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: %[1]s}}
  template:
    metadata: {labels: {app: %[1]s}}
    spec:
      containers:
      - name: web
        image: %[2]s:1
        env: [{name: PORT, value: "8080"}, {name: FAIRLEAD_REVISION, value: %[1]s}]
        readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1, timeoutSeconds: 30}
---
apiVersion: v1
kind: Service
metadata: {name: %[1]s, namespace: shop}
spec: {selector: {app: %[1]s}, ports: [{port: 80, targetPort: 8080}]}
`, version, webImage))
	}
	r.deploy("install", controllerRelease)
	r.awaitRollouts("shop")
	r.Apply(publicGateway + "---" + httpRoute("web", "{backendRefs: [{name: stable, port: 80}]}"))
	r.Kubectl("-n", "shop", "wait", "--for=condition=Programmed", "--timeout="+hangTimeout.String(), "gateway/public")
	web := route{r.Kubectl("-n", "shop", "get", "gateway/public", "-o", "jsonpath={.status.addresses[0].value}") + ":80", "web.example.com"}
	web.waitFor(t, http.StatusOK, "stable")

	load := web.startLoad(t)
	for _, percent := range []int{10, 50, 100, 0} { // the first edit also adds the back end
		r.Apply(httpRoute("web", fmt.Sprintf("{backendRefs: [{name: stable, port: 80, weight: %d}, {name: canary, port: 80, weight: %d}]}", 100-percent, percent)))
		eventually(t, fmt.Sprintf("the canary has %d%% of the requests", percent), func() bool {
			const samples = 400
			canary := 0
			for range samples {
				code, body := web.send(http.MethodGet)
				if code != http.StatusOK {
					t.Errorf("a request got %d %s", code, body)
				} else if strings.HasPrefix(body, "canary") {
					canary++
				}
			}
			tolerance := min(percent, 100-percent) * samples / 400
			return max(canary-percent*samples/100, percent*samples/100-canary) <= tolerance
		})
	}
	t.Logf("responses: %v", load.finish())
}
