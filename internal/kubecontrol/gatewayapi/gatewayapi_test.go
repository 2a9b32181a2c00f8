package gatewayapi

import (
	"fmt"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	v1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/yaml"

	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/testutil/tlstest"
)

// testCluster has the Gateway infra/public, and the Service web in every namespace.
type testCluster struct {
	gateway *v1.Gateway
	grants  []*v1.ReferenceGrant // in the namespace books
}

func decode[T any](text string) *T {
	out := new(T)
	if err := yaml.UnmarshalStrict([]byte(text), out); err != nil {
		panic(err)
	}
	return out
}

func newCluster(spec string) *testCluster {
	return &testCluster{gateway: decode[v1.Gateway]("{metadata: {namespace: infra, name: public}, spec: " + spec + "}")}
}

func (c *testCluster) grant(fromKind, fromNamespace, toKind string) {
	c.grants = append(c.grants, decode[v1.ReferenceGrant](fmt.Sprintf(
		`spec: {from: [{group: %s, kind: %s, namespace: %s}], to: [{group: "", kind: %s}]}`, v1.GroupName, fromKind, fromNamespace, toKind)))
}

func (c *testCluster) Source() string { return "local" }

func (c *testCluster) Gateway(name types.NamespacedName) *v1.Gateway {
	if name != nameOf(c.gateway) {
		return nil
	}
	return c.gateway
}

func (c *testCluster) Service(name types.NamespacedName) *corev1.Service {
	if name.Name != "web" {
		return nil
	}
	return decode[corev1.Service](fmt.Sprintf(
		"{metadata: {namespace: %s, name: web}, spec: {ports: [{name: http, port: 80}, {name: db, port: 5432, appProtocol: tcp}]}}", name.Namespace))
}

func (c *testCluster) NamespaceLabels(name string) map[string]string {
	return map[string]string{"team": name}
}

func (c *testCluster) Grants(namespace string) []*v1.ReferenceGrant {
	if namespace != "books" {
		return nil
	}
	return c.grants
}

func parseRoute(t *testing.T, spec string) *Route {
	t.Helper()
	text, err := yaml.YAMLToJSON([]byte("{metadata: {namespace: shop, name: web}, spec: {" + spec + "}}"))
	if err != nil {
		t.Fatal(err)
	}
	r, err := ParseRoute(HTTPRoute, text)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// planRoute plans in a cluster where the custom resource shop/shop-web has a service.
func planRoute(c Cluster, r *Route) *RoutePlan {
	return PlanRoute(c, r, map[types.NamespacedName]bool{{Namespace: "shop", Name: "shop-web"}: true})
}

func reasons(conditions []metav1.Condition) string {
	var all []string
	for _, c := range conditions {
		all = append(all, c.Reason)
	}
	return strings.Join(all, " ")
}

const (
	toPublic = "parentRefs: [{name: public, namespace: infra}], "
	fromAll  = "allowedRoutes: {namespaces: {from: All}}"
	openHTTP = "{name: http, port: 80, protocol: HTTP, " + fromAll + "}"
)

func TestPlanRoute_Attachment(t *testing.T) {
	const wildcard = `{name: any, port: 80, protocol: HTTP, hostname: "*.example.com", ` + fromAll + "}"
	const reserved = "{name: pay, port: 80, protocol: HTTP, hostname: pay.example.com}"
	selector := func(team string) string {
		return "{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {team: " + team + "}}}}}"
	}
	for name, c := range map[string]struct{ listeners, route, accepted, hosts string }{
		"any host":                 {openHTTP, toPublic, "Accepted", "[[]]"},
		"only its own namespace":   {"{name: http, port: 80, protocol: HTTP}", toPublic, "NotAllowedByListeners", "[]"},
		"selected":                 {selector("shop"), toPublic, "Accepted", "[[]]"},
		"not selected":             {selector("books"), toPublic, "NotAllowedByListeners", "[]"},
		"no such section":          {openHTTP, "parentRefs: [{name: public, namespace: infra, sectionName: x}]", "NoMatchingParent", "[]"},
		"the listener's name":      {wildcard, toPublic, "Accepted", "[[*.example.com]]"},
		"intersection":             {wildcard, toPublic + "hostnames: [a.example.com, a.example.org]", "Accepted", "[[a.example.com]]"},
		"no intersection":          {wildcard, toPublic + "hostnames: [example.com]", "NoMatchingListenerHostname", "[]"},
		"another listener's name":  {wildcard + "," + reserved, toPublic + "hostnames: [pay.example.com]", "NoMatchingListenerHostname", "[]"},
		"a route for each scheme":  {openHTTP + ", {name: s, port: 443, protocol: HTTPS, hostname: s.example.com, " + fromAll + "}", toPublic, "Accepted", "[[] [s.example.com]]"},
		"a second port":            {"{name: own, port: 8080, protocol: HTTP}, " + openHTTP, toPublic, "NotAllowedByListeners", "[]"},
		"a Service":                {openHTTP, `parentRefs: [{group: "", kind: Service, name: web}], hostnames: [ignored.example.com]`, "Accepted", "[[]]"},
		"a Service's further port": {openHTTP, `parentRefs: [{group: "", kind: Service, name: web, port: 5432}]`, "UnsupportedValue", "[]"},
		"another's Service":        {openHTTP, `parentRefs: [{group: "", kind: Service, name: web, namespace: books}]`, "UnsupportedValue", "[]"},
	} {
		t.Run(name, func(t *testing.T) {
			p := planRoute(newCluster("{listeners: ["+c.listeners+"]}"), parseRoute(t, c.route))
			var hosts [][]string
			for _, r := range p.Routes {
				hosts = append(hosts, r.GetHttpRoute().GetHostnames())
				if problems := workloadpb.CompileRoute(r.GetName(), r.GetHttpRoute()).Problems; len(problems) > 0 {
					t.Errorf("%s is invalid: %v", r.GetName(), problems)
				}
			}
			if got := p.Status().Parents[0].Conditions[0].Reason; got != c.accepted || fmt.Sprint(hosts) != c.hosts {
				t.Errorf("got %s with the hosts %v, want %s with %s", got, hosts, c.accepted, c.hosts)
			}
		})
	}
}

func TestPlanRoute_Backends(t *testing.T) {
	cluster := newCluster("{listeners: [" + openHTTP + "]}")
	cluster.grant(HTTPRoute, "shop", "Service")
	for backend, want := range map[string]string{
		"name: web, port: 80":                              "ResolvedRefs",
		"name: web, port: 80, namespace: books":            "ResolvedRefs",
		"name: web, port: 80, namespace: infra":            "RefNotPermitted",
		"name: missing, port: 80, namespace: infra":        "RefNotPermitted",
		"name: missing, port: 80":                          "BackendNotFound",
		"name: web, port: 81":                              "BackendNotFound",
		"name: web, port: 5432":                            "UnsupportedProtocol",
		"name: web, port: 80, kind: Bucket":                "InvalidKind",
		"name: shop-web, group: fairlead.dev":              "ResolvedRefs",
		"name: web, group: fairlead.dev":                   "BackendNotFound",
		"name: web, group: fairlead.dev, namespace: books": "RefNotPermitted",
	} {
		p := planRoute(cluster, parseRoute(t, toPublic+"rules: [{backendRefs: [{name: web, port: 80}, {weight: 3, "+backend+"}]}]"))
		rule := workloadpb.CompileRoute("web", p.Routes[0].GetHttpRoute()).Set.Rules[0]
		if got := p.Status().Parents[0].Conditions[1].Reason; got != want || (rule.Unresolved == 3) == (want == "ResolvedRefs") {
			t.Errorf("%s: got %s with the unresolved weight %d, want %s", backend, got, rule.Unresolved, want)
		}
		for _, name := range ServicesOf(p.Routes[0]) {
			if p.Services[name].Resource == nil && name != "shop-web" {
				t.Errorf("%s: the plan lacks the service %s", backend, name)
			}
		}
	}
}

func TestPlanRoute_ExposesNothingForCallers(t *testing.T) {
	p := planRoute(newCluster("{}"), parseRoute(t, `parentRefs: [{group: "", kind: Service, name: web}], rules: [{backendRefs: [{name: web, port: 80}]}]`))
	if len(p.Services) != 2 {
		t.Fatalf("got the services %v, want a parent and a back end", p.Services)
	}
	for name, s := range p.Services {
		if s.Resource.GetService().GetExposure() != nil {
			t.Errorf("gateways would serve %s", name)
		}
	}
}

func TestRoutePlan_StillAttaches(t *testing.T) {
	listener := func(host string) *testCluster {
		return newCluster(fmt.Sprintf("{listeners: [{name: http, port: 80, protocol: HTTP, hostname: %q, %s}]}", host, fromAll))
	}
	earlier := planRoute(listener("*.example.com"), parseRoute(t, toPublic+"hostnames: [a.example.com]")).Routes[0]
	edited := parseRoute(t, toPublic+"hostnames: [b.example.com], rules: [{unknown: 1}]")
	for host, want := range map[string]bool{"*.example.com": true, "b.example.com": false, "c.example.com": false} {
		if p := planRoute(listener(host), edited); p.Invalid == nil || p.StillAttaches(earlier) != want {
			t.Errorf("with the listener %s: StillAttaches = %t with the error %v, want %t", host, !want, p.Invalid, want)
		}
	}
}

func TestPlanGateway_KeepsCertificateOnlyWhileGranted(t *testing.T) {
	cluster := newCluster("{listeners: [{name: s, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: tls, namespace: books}]}}]}")
	cluster.grant("Gateway", "infra", "Secret")
	certificate, key := tlstest.PEM(t, time.Hour, "example.com")
	secret := &corev1.Secret{Data: map[string][]byte{corev1.TLSCertKey: certificate, corev1.TLSPrivateKeyKey: key}}
	secrets := Secrets{Current: map[types.NamespacedName]*corev1.Secret{{Namespace: "books", Name: "tls"}: secret}, Now: time.Now()}
	check := func(wantCertificates int, want string) []Certificate {
		t.Helper()
		p := PlanGateway(cluster, cluster.gateway, secrets)
		got := meta.FindStatusCondition(p.Status(cluster, nil, Running{}).Listeners[0].Conditions, "ResolvedRefs").Reason
		if len(p.Certificates) != wantCertificates || got != want {
			t.Fatalf("got %d certificates and %s, want %d and %s", len(p.Certificates), got, wantCertificates, want)
		}
		return p.Certificates
	}
	served := check(1, "ResolvedRefs")[0]
	secrets.Served, secret.Data = map[string]KeyPair{served.ID: served.KeyPair}, nil
	check(1, "InvalidCertificateRef")
	cluster.grants = nil
	check(0, "RefNotPermitted")
}

func TestPlanGateway_RefusesWhatItCannotEnforce(t *testing.T) {
	for setting, want := range map[string]string{
		"":                                  "Accepted Pending",
		"addresses: [{value: 192.0.2.1}], ": "UnsupportedAddress Invalid",
		"tls: {frontend: {default: {}}}, ":  "Invalid Invalid",
	} {
		cluster := newCluster("{" + setting + "listeners: [" + openHTTP + "]}")
		p := PlanGateway(cluster, cluster.gateway, Secrets{})
		if got := reasons(p.Status(cluster, nil, Running{}).Conditions); got != want || (len(p.Ports) > 0) != (setting == "") {
			t.Errorf("%s: got %s and the ports %v, want %s", setting, got, p.Ports, want)
		}
	}
}

func TestLabel(t *testing.T) {
	for _, text := range []string{"a", "a---b.c", strings.Repeat("a-", 200), strings.Repeat("ab-", 200)} {
		name := label(text, naming.MaxServiceName, "shop", "a-b")
		if err := naming.CheckServiceName(name); err != nil || name == label(text, naming.MaxServiceName, "shop-a", "b") {
			t.Errorf("the label %s of %.20s is ambiguous or invalid: %v", name, text, err)
		}
	}
}
