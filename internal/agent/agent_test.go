package agent_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/fairlead-platform/fairlead/internal/agent"
	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
	"github.com/fairlead-platform/fairlead/view"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fixture is an agent that listens on a Unix socket and a loopback port.
type fixture struct {
	t            *testing.T
	socket, port *http.Client
	address      string // TCP address
	agent        *agent.Agent
	stop         func()
}

// start runs an agent with its state in dir until it is stopped or the test finishes.
func start(t *testing.T, p *resolvertest.Server, dir string, cfg agent.Config) *fixture {
	t.Helper()
	identity, err := credential.Open(p.IdentityDir())
	if err != nil {
		t.Fatal(err)
	}
	cfg.Views = viewclient.Config{
		Name: identity.Name(), Dir: dir, Servers: []string{p.Address()},
		Dial: []grpc.DialOption{grpc.WithTransportCredentials(credentials.NewTLS(identity.TLS()))},
	}
	return startWithViews(t, cfg)
}

func startWithViews(t *testing.T, cfg agent.Config) *fixture {
	t.Helper()
	cfg.Role, cfg.Name = "agent", "m1"
	a, err := agent.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "a.sock")
	unix, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	byUser := &http.Server{Handler: a.SocketHandler(), ConnContext: a.SocketContext}
	byToken := &http.Server{Handler: a.TokenHandler()}
	var serving sync.WaitGroup
	serving.Go(func() { byUser.Serve(unix) })
	serving.Go(func() { byToken.Serve(tcp) })
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", path)
	}
	l := &fixture{
		t: t, address: tcp.Addr().String(), agent: a,
		socket: &http.Client{Transport: &http.Transport{DialContext: dial}}, port: &http.Client{Transport: &http.Transport{}},
	}
	l.stop = sync.OnceFunc(func() {
		l.socket.CloseIdleConnections()
		l.port.CloseIdleConnections()
		_, _ = byUser.Close(), byToken.Close()
		serving.Wait()
		a.Close()
	})
	t.Cleanup(l.stop)
	return l
}

// response is an HTTP status and a decoded JSON body.
type response struct {
	status int
	body   map[string]any
}

func (a response) text(key string) string { return fmt.Sprint(a.body[key]) }

func (l *fixture) do(c *http.Client, url, token string) response {
	l.t.Helper()
	req, err := http.NewRequestWithContext(l.t.Context(), http.MethodGet, url, nil)
	if err != nil {
		l.t.Fatal(err)
	}
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	resp, err := c.Do(req)
	if err != nil {
		l.t.Fatal(err)
	}
	defer resp.Body.Close()
	raw, err := io.ReadAll(resp.Body)
	if err != nil {
		l.t.Fatal(err)
	}
	a := response{status: resp.StatusCode}
	if err := json.Unmarshal(raw, &a.body); err != nil {
		l.t.Fatalf("%s: %v", raw, err)
	}
	return a
}

func (l *fixture) get(path string) response {
	l.t.Helper()
	return l.do(l.socket, "http://agent"+path, "")
}

func (l *fixture) getWithToken(token, path string) response {
	l.t.Helper()
	return l.do(l.port, "http://"+l.address+path, token)
}

// awaitOK repeats a request until it returns 200, since views arrive asynchronously.
func (l *fixture) awaitOK(path string) response {
	l.t.Helper()
	a := l.get(path + "?wait=1s")
	for end := time.Now().Add(20 * time.Second); a.status != http.StatusOK && time.Now().Before(end); {
		a = l.get(path + "?wait=1s")
	}
	if a.status != http.StatusOK {
		l.t.Fatalf("%s: %v", path, a)
	}
	return a
}

// endpoint returns the first endpoint in a response to /v1/resolve.
func (a response) endpoint() map[string]any { return a.body["endpoints"].([]any)[0].(map[string]any) }

func TestAgent_ServesFromDiskAfterRestartInOutage(t *testing.T) {
	p := resolvertest.New(t)
	p.Set("payments", resolvertest.Endpoint("i1", "127.0.0.1:9"))
	dir := t.TempDir()
	first := start(t, p, dir, agent.Config{})
	if e := first.awaitOK("/v1/resolve/payments").endpoint(); e["instance"] != "i1" || e["address"] != "127.0.0.1:9" {
		t.Fatalf("resolved %v", e)
	}
	first.stop()
	p.Stop()
	restarted := start(t, p, dir, agent.Config{})
	r := restarted.get("/v1/resolve/payments")
	if r.status != http.StatusOK || r.text("source") != "disk" || r.text("connected") != "false" || r.endpoint()["instance"] != "i1" {
		t.Errorf("resolve = %v, want a view from disk while disconnected", r)
	}
	if s := restarted.get("/v1/status"); s.text("connected") != "false" || len(s.body["views"].([]any)) != 1 {
		t.Errorf("status = %v, want disconnected with one view", s)
	}
	if a := restarted.get("/v1/resolve/other"); !strings.Contains(a.text("hint"), "check the control plane") {
		t.Errorf("uncached service: %v", a)
	}
}

func TestAgent_ServesItsSiblingsViewsInOutage(t *testing.T) {
	p, siblingDir := resolvertest.New(t), t.TempDir()
	p.Set("payments", resolvertest.Endpoint("i1", "127.0.0.1:9"))
	sibling := start(t, p, siblingDir, agent.Config{})
	sibling.awaitOK("/v1/resolve/payments")
	sibling.stop()
	p.Stop()
	l := start(t, p, t.TempDir(), agent.Config{SiblingViews: siblingDir})
	if e := l.awaitOK("/v1/resolve/payments").endpoint(); e["instance"] != "i1" {
		t.Errorf("resolved %v", e)
	}
}

func TestAgent_MarksTheLastKnownEndpoints(t *testing.T) {
	p := resolvertest.New(t)
	p.Set("payments", resolvertest.Endpoint("i1", "127.0.0.1:9"))
	l := start(t, p, t.TempDir(), agent.Config{})
	l.awaitOK("/v1/resolve/payments")
	p.Set("payments")
	views := l.agent.Views()
	for changed := views.Changed(); views.Status().Views[0].NackReason == ""; changed = views.Changed() {
		<-changed
	}
	e := l.get("/v1/resolve/payments").endpoint()
	if e["kept"] != true || e["verdict"] != "unknown" {
		t.Errorf("endpoint = %v, want it marked as kept, without a verdict", e)
	}
}

func TestAgent_WaitsForViewOnlyOnRequest(t *testing.T) {
	p := resolvertest.New(t)
	l := start(t, p, t.TempDir(), agent.Config{})
	took := func(path string) (time.Duration, response) {
		startTime := time.Now()
		a := l.get(path)
		return time.Since(startTime), a
	}
	waited, a := took("/v1/resolve/nowhere?wait=1h")
	if a.status != http.StatusServiceUnavailable || waited < time.Second {
		t.Errorf("waited %s: %v", waited, a)
	}
	for _, path := range []string{"/v1/resolve/unknown", "/v1/resolve/nowhere"} {
		at, a := took(path)
		if a.status != http.StatusServiceUnavailable || !strings.Contains(a.text("error"), "no cached endpoints for ") || a.text("code") != "unavailable" {
			t.Errorf("%s: %v", path, a)
		}
		// A request that waits always takes a full second, so one faster response is proof.
		for tries := 0; at >= time.Second; tries++ {
			if tries == 30 {
				t.Fatalf("%s waits for a view", path)
			}
			at, _ = took(path)
		}
	}
	p.Set("late", resolvertest.Endpoint("i1", "127.0.0.1:9"))
	l.awaitOK("/v1/resolve/late")
}

func TestAgent_EnforcesCallerPolicy(t *testing.T) {
	p := resolvertest.New(t)
	only := func(allowed ...string) {
		p.Publish(view.Service{Name: "payments", Endpoints: []view.Endpoint{resolvertest.Endpoint("i1", "127.0.0.1:9")}, Attributes: view.Attributes{Callers: allowed}})
	}
	only()
	l := start(t, p, t.TempDir(), agent.Config{Tokens: map[string]string{"token-of-the-web": "web", "token-of-the-job": "job"}})
	l.awaitOK("/v1/resolve/payments")
	// The test server identifies the agent as a caller, so caller/* lets it receive the view.
	only("caller/*", "agent/m1/web")
	asJob := func() response { return l.getWithToken("token-of-the-job", "/v1/resolve/payments") }
	for end := time.Now().Add(20 * time.Second); asJob().status == http.StatusOK && time.Now().Before(end); {
		time.Sleep(5 * time.Millisecond)
	}
	for _, path := range []string{"/v1/resolve/payments", "/v1/prometheus/payments"} {
		if a := l.getWithToken("token-of-the-job", path); a.status != http.StatusForbidden || !strings.Contains(a.text("error"), "payments does not allow agent/m1/job") {
			t.Errorf("%s as a denied workload = %v, want 403", path, a)
		}
	}
	if a := l.getWithToken("token-of-the-web", "/v1/resolve/payments"); a.status != http.StatusOK {
		t.Errorf("resolve as an allowed workload = %v, want 200", a)
	}
	if s := l.get("/v1/status"); s.body["denied"] == nil || s.text("denied") == "0" {
		t.Errorf("denials are not counted: %v", s)
	}
}

func TestAgent_IdentifiesWorkloadByUIDOrToken(t *testing.T) {
	p := resolvertest.New(t)
	me := uint32(os.Getuid())
	l := start(t, p, t.TempDir(), agent.Config{Workloads: map[uint32]string{me: "mine"}, Tokens: map[string]string{"token-of-the-web": "web"}})
	if s := l.get("/v1/status"); s.text("workload") != "mine" {
		t.Errorf("status over the socket = %v, want workload mine", s)
	}
	if s := l.getWithToken("token-of-the-web", "/v1/status"); s.text("workload") != "web" {
		t.Errorf("status with a token = %v, want workload web", s)
	}
	for _, token := range []string{"", "token-of-the-we", "token-of-the-webs"} {
		if a := l.getWithToken(token, "/v1/status"); a.status != http.StatusUnauthorized {
			t.Errorf("with the token %q: %v", token, a)
		}
	}
	if s := start(t, p, t.TempDir(), agent.Config{}).get("/v1/status"); s.text("workload") != fmt.Sprint("uid-", me) {
		t.Errorf("status without configured workloads = %v, want a uid- name", s)
	}
	a := start(t, p, t.TempDir(), agent.Config{Workloads: map[uint32]string{me + 1: "other"}}).get("/v1/status")
	if a.status != http.StatusUnauthorized || !strings.Contains(a.text("hint"), fmt.Sprint("--workload NAME=", me)) {
		t.Errorf("status as an unknown user = %v, want 401 with a hint", a)
	}
}

func TestAgent_CountsReportedAndDroppedOutcomes(t *testing.T) {
	p := resolvertest.New(t)
	p.Set("payments", resolvertest.Endpoint("i1", "127.0.0.1:9"))
	l := start(t, p, t.TempDir(), agent.Config{})
	l.awaitOK("/v1/resolve/payments")
	hub := l.agent.NewHub()
	go hub.Run(t.Context())
	for _, counter := range []string{"reported", "dropped"} {
		hub.Report(downstream.Identity{}, "", []downstream.Load{{Service: "payments", Instance: "i1", Counts: downstream.Counts{OK: 1}}})
		for end := time.Now().Add(20 * time.Second); l.get("/v1/status").text(counter) != "1"; time.Sleep(10 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("status = %v, want one row %s", l.get("/v1/status"), counter)
			}
		}
		p.Stop()
	}
}

func TestAgent_ResolveIncludesHealthContract(t *testing.T) {
	p := resolvertest.New(t)
	p.Publish(view.Service{Name: "payments", Endpoints: []view.Endpoint{resolvertest.Endpoint("i1", "127.0.0.1:9")}, Attributes: view.Attributes{
		FailureCodes: view.FailureCodes{HTTP: []uint32{404}, GRPC: []uint32{5}}, Slow: view.SlowThreshold{FloorMillis: 50},
	}})
	r := start(t, p, t.TempDir(), agent.Config{}).awaitOK("/v1/resolve/payments")
	if r.text("failureCodes") != "map[grpc:[5] http:[404]]" || r.body["slow"].(map[string]any)["floorMillis"] != 50.0 {
		t.Errorf("the view lacks the contract's settings: %v", r)
	}
}

func TestAgent_RejectsInvalidRequestsWithHint(t *testing.T) {
	p := resolvertest.New(t)
	p.Set("payments", resolvertest.Endpoint("i1", "127.0.0.1:9"))
	l := start(t, p, t.TempDir(), agent.Config{})
	l.awaitOK("/v1/resolve/payments")
	for path, want := range map[string]string{
		"/v1/resolve/payments?wait=soon": "a duration such as 500ms",
		"/v1/resolve/payments?waits=1s":  `unknown query parameter "waits"`,
		"/v1/resolve/Not_A_Name":         "Not_A_Name",
	} {
		if a := l.get(path); a.status != http.StatusBadRequest || !strings.Contains(a.text("error")+a.text("hint"), want) {
			t.Errorf("%s: %v", path, a)
		}
	}
}

func TestAgent_LimitsUnresolvedSubscriptions(t *testing.T) {
	p := resolvertest.New(t)
	p.Set("payments", resolvertest.Endpoint("i1", "127.0.0.1:9"))
	l := start(t, p, t.TempDir(), agent.Config{})
	l.awaitOK("/v1/resolve/payments")
	for i := range 300 {
		l.get(fmt.Sprint("/v1/resolve/unknown-", i))
	}
	views := map[string]bool{} // keyed by service
	for _, v := range l.agent.Views().Status().Views {
		views[v.Service] = true
	}
	if len(views) > 210 || !views["payments"] || !views["unknown-299"] || views["unknown-0"] {
		t.Errorf("unexpected set of %d subscriptions: %v", len(views), slices.Sorted(maps.Keys(views)))
	}
}

func TestAgent_LimitsAllSubscriptions(t *testing.T) {
	p := resolvertest.New(t)
	p.Stop()
	l := start(t, p, t.TempDir(), agent.Config{})
	hub := l.agent.NewHub()
	for i := range 2001 {
		id := l.agent.Anonymous(fmt.Sprint("workload-", i)) // each workload has a lower limit
		if err := hub.Connect(id, "", "").Subscribe(fmt.Sprint("service-", i)); errors.Is(err, errcode.Exhausted) != (i == 2000) {
			t.Fatalf("subscription %d: %v", i+1, err)
		}
	}
}

func TestAgent_DeletedServiceDoesNotCountTowardTheLimit(t *testing.T) {
	p := resolvertest.New(t)
	p.Set("preview", resolvertest.Endpoint("i1", "127.0.0.1:9"))
	l := start(t, p, t.TempDir(), agent.Config{})
	l.awaitOK("/v1/resolve/preview")
	p.Publish(view.Service{Name: "preview", Deleted: true})
	views := l.agent.Views()
	for changed := views.Changed(); !views.View("preview").Deleted; changed = views.Changed() {
		<-changed
	}
	p.Stop()
	hub := l.agent.NewHub()
	for i := range 2000 {
		if err := hub.Connect(l.agent.Anonymous(fmt.Sprint("workload-", i)), "", "").Subscribe(fmt.Sprint("service-", i)); err != nil {
			t.Fatalf("subscription %d: %v", i+1, err)
		}
	}
	if views.Has("preview") {
		t.Error("the view is still cached")
	}
}
