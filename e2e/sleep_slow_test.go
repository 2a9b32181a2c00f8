//go:build slow

package e2e

import (
	"net/http"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	testpb "google.golang.org/grpc/interop/grpc_testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/grpcresolver"
	"github.com/fairlead-platform/fairlead/resolver/httpresolver"
)

func TestSleep_CommandsWorkOnASleepingService(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	up := w.up("--min-ready", "200ms")
	w.deploySleepy("web", "--", testapp)
	for _, step := range []struct{ command, revision string }{
		{"deploy web --env A=b", "web-00002"},
		{"rollback web", "web-00001"},
		{"deploy web --env A=c --no-traffic", "web-00001"},
		{"traffic web web-00003=100", "web-00003"},
		{"restart web", "web-00003"},
	} {
		w.waitAsleep("web")
		w.must(strings.Fields(step.command)...)
		if _, body, _ := w.get("web", "/"); !strings.HasPrefix(body, step.revision) {
			t.Errorf("after %s, the response is %q, want one from %s", step.command, body, step.revision)
		}
	}

	w.waitAsleep("web")
	t.Log(w.must("status", "web").stdout, w.must("explain", "web").stdout)
	up.signal(syscall.SIGTERM)
	if err := up.wait(); err != nil {
		t.Fatal(err)
	}
	w.up("--min-ready", "200ms")
	w.waitAsleep("web")
	var burst sync.WaitGroup
	for range 200 {
		burst.Go(func() {
			if code, body, _, err := w.tryGet("web", "/sleep?for=200ms"); code != http.StatusOK {
				t.Errorf("a request in the burst got %d %q, %v", code, body, err)
			}
		})
	}
	burst.Wait()

	w.waitAsleep("web")
	w.must("scale", "web", "2")
	if s := query[pb.GetStatusResponse](w, "status", "web"); s.GetHealth().GetHealthy() != 2 {
		t.Errorf("health after scaling to 2 = %v", s.GetHealth())
	}
	w.must("scale", "web", "--min-instances", "0", "--max-instances", "2", "--idle-timeout", "2s")
	w.waitAsleep("web")
	w.must("delete", "web")
	if code, _, _ := w.get("web", "/"); code != http.StatusNotFound {
		t.Errorf("the deleted service responded with %d", code)
	}
}

func TestSleep_LongRequestsAreNotIdle(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "200ms")
	w.deploySleepy("direct", "--", testapp)
	w.deploySleepy("proxied", "--drain", "1s", "--", testapp)
	r := w.resolverFor(t, "direct")
	client := &http.Client{Transport: httpresolver.New(r, httpresolver.Attempts(1)), Timeout: hangTimeout}
	get := func(path string) {
		if resp, err := client.Get("http://direct" + path); err != nil || resp.StatusCode != http.StatusOK {
			t.Errorf("GET %s: %v, %v", path, resp, err)
		} else {
			resp.Body.Close()
		}
	}
	eventually(t, "the resolver calls the instance directly", func() bool { get("/"); return !viewIsScaledToZero(r, "direct") })
	var direct sync.WaitGroup
	direct.Go(func() { get("/sleep?for=15s") })
	if code, body, _ := w.get("proxied", "/sleep?for=15s"); code != http.StatusOK {
		t.Errorf("the long request got %d %q", code, body)
	}
	direct.Wait()
	w.waitAsleep("direct")
	w.waitAsleep("proxied")
}

func TestSleep_DormantSlotMovesToAnotherHost(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	f.deploySleepy("web", "--", testapp)
	f.waitAsleep("web")
	h2 := f.start("host", "--no-isolate", "--name", "h2", "--zone", "a", "--data", f.data, "--control", f.api, "--ops", "127.0.0.1:0", "--token", f.token("host"))
	h2.waitFor(`msg="connected to the control plane"`)
	waitDormantOn := func(host string) {
		t.Helper()
		eventually(t, "the slot is dormant on "+host, func() bool {
			return slices.ContainsFunc(f.status("web").Instances, func(i instance) bool { return i.Host == host && i.State == "dormant" })
		})
	}
	f.must("cluster", "hosts", "drain", "h1")
	waitDormantOn("h2")
	f.must("cluster", "hosts", "undrain", "h1")
	h2.kill()
	waitDormantOn("h1")
	f.pidOf("web")
}

func TestSleep_CallsByNameWakeEveryKindOfService(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "200ms")
	services := map[string][]string{
		"plain": nil, "secure": {"--mtls"}, "local": {"--visibility", "cluster-local"}, "restricted": nil,
		"db": {"--protocol", "tcp", "--drain", "1s"},
	}
	script := ""
	for name, flags := range services {
		w.deploySleepy(name, append(flags, "--concurrency", "2", "--", testapp)...)
		script += "curl -sSf http://" + name + " | grep ^" + name + "-00001; "
	}
	for name := range services {
		w.waitAsleep(name)
	}
	w.must("set", "restricted", "policy.allowedCallers=service/check", "--force") // its activators change while it sleeps
	w.must("job", "deploy", "check", "--wait", "--", "sh", "-ec", script)

	t.Log("the connection that wakes a service keeps it awake, and outlasts the drain time")
	w.waitAsleep("db")
	w.must("job", "deploy", "hold", "--wait", "--", "curl", "-sSf", "http://db/sleep?for=12s")

	t.Log("demand that only the node proxy sees scales a service")
	w.must("deploy", "load", "--pool", "--", "sh", "-c", "for i in 1 2 3 4; do while :; do curl -s 'http://secure/sleep?for=1s'; done & done; wait")
	eventually(t, "secure has three instances", func() bool { return query[pb.GetStatusResponse](w, "status", "secure").GetHealth().GetHealthy() == 3 })
	w.must("delete", "load")
}

func TestXDS_FirstRequestWakesWithoutControl(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	c := &xdsCluster{fixture: f.fixture}
	c.startAgent(porttest.Free(t), "--token", c.token("agent"))
	server := xdsProgram(t, "server")
	deployTagged := func(service string, args ...string) { // 100% to the first revision, and a tag for the second
		c.deploySleepy(service, args...)
		c.must("deploy", service, "--env", "A=b", "--no-traffic", "--tag", "canary")
	}
	deployTagged("web", "--", testapp)
	deployTagged("rpc", "--protocol", "grpc", "--", server)
	deployTagged("lib", "--protocol", "grpc", "--", server)
	envoy, proxyless := c.startClients([]clientKind{envoyDelta})[0], c.startClients([]clientKind{grpcGo})[0]
	proxyless.to("canary---rpc").waitFor(t, http.StatusOK, "rpc-00002")
	r := c.resolverFor(t, "lib")
	for _, name := range []string{"web", "rpc", "lib"} {
		c.waitAsleep(name)
	}

	f.control.kill()
	for to, revision := range map[route]string{
		envoy.to("localhost"): "web-00001", envoy.to("canary---web"): "web-00002",
		proxyless.route: "rpc-00001", proxyless.to("canary---rpc"): "rpc-00002",
	} {
		if code, body := to.send(http.MethodPost); code != http.StatusOK || !strings.HasPrefix(body, revision) {
			t.Errorf("%v returned %d %q, want a response from %s", to, code, body, revision)
		}
	}
	for revision, options := range map[string][]resolver.Option{"lib-00001": nil, "lib-00002": {resolver.Tag("canary")}} {
		conn, err := grpc.NewClient("fairlead:///lib", grpcresolver.Option(r, options...), grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if resp, err := testpb.NewTestServiceClient(conn).UnaryCall(t.Context(), &testpb.SimpleRequest{}); !strings.HasPrefix(resp.GetServerId(), revision) {
			t.Errorf("the resolver's call returned %v, %v; want a response from %s", resp, err, revision)
		}
	}

	loads := []*load{envoy.route.startLoad(t), proxyless.route.startLoad(t)}
	f.control = f.startControl()
	eventually(t, "the views list instances again", func() bool { return !viewIsScaledToZero(r, "lib") })
	time.Sleep(2 * time.Second) // the clients switch back under load
	for _, l := range loads {
		l.finish()
	}
}

const authenticatedRoute = `
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: admin}
spec:
  parentRefs: [{name: edge}]
  hostnames: [admin.example.com]
  rules:
  - backendRefs: [{name: web}]
    protection: {basicAuth: [{user: ann, password: hunter2}], forwardAuth: {service: auth}}
`

func TestSleep_ProtectionAppliesOnlyToOutsiders(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "200ms")
	w.deploySleepy("web", "--", testapp)
	w.deploySleepy("auth", "--visibility", "cluster-local", "--", testapp)
	w.waitAsleep("web")
	w.must("apply", "-f", writeProgram(t, "route.yaml", authenticatedRoute))
	w.must("job", "deploy", "check", "--wait", "--", "curl", "-sSf", "http://web")

	w.waitAsleep("auth")
	for password, want := range map[string]int{"wrong": http.StatusUnauthorized, "hunter2": http.StatusOK} {
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://ann:"+password+"@"+w.gateway, nil)
		req.Host = "web.fairlead.internal"
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		if resp.Body.Close(); resp.StatusCode != want {
			t.Errorf("password %s: %s, want %d", password, resp.Status, want)
		}
	}
}
