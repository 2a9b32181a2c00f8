package agent_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/fairlead-platform/fairlead/internal/agent"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
	"github.com/fairlead-platform/fairlead/view"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fixture is an agent that listens on a Unix socket and a loopback port.
type fixture struct {
	t            *testing.T
	socket, port *http.Client
	address      string // TCP address
	changed      func() <-chan struct{}
	status       func() resolver.Status
	stop         func()
}

// start runs an agent with its state in dir until it is stopped or the test finishes.
func start(t *testing.T, p *resolvertest.Server, dir string, cfg agent.Config) *fixture {
	t.Helper()
	return startWithResolver(t, p.Config(dir), cfg)
}

func startWithResolver(t *testing.T, rc resolver.Config, cfg agent.Config) *fixture {
	t.Helper()
	rc.InitialFetchTimeout = -1
	r, err := resolver.Open(t.Context(), rc)
	if err != nil {
		t.Fatal(err)
	}
	cfg.Resolver, cfg.Role, cfg.Name = r, "agent", "m1"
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
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 3)
	go func() { ended <- byUser.Serve(unix) }()
	go func() { ended <- byToken.Serve(tcp) }()
	go func() { ended <- a.Run(ctx) }()
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", path)
	}
	l := &fixture{t: t, address: tcp.Addr().String(), changed: r.Changed, status: r.Status, socket: &http.Client{Transport: &http.Transport{DialContext: dial}}, port: &http.Client{Transport: &http.Transport{}}}
	once := false
	l.stop = func() {
		if once {
			return
		}
		once = true
		cancel()
		l.socket.CloseIdleConnections()
		l.port.CloseIdleConnections()
		_, _ = byUser.Close(), byToken.Close()
		for range 3 {
			<-ended
		}
		if err := r.Close(); err != nil {
			t.Error(err)
		}
	}
	t.Cleanup(l.stop)
	return l
}

// response is an HTTP status and a decoded JSON body.
type response struct {
	status int
	body   map[string]any
}

func (a response) text(key string) string { return fmt.Sprint(a.body[key]) }

func (l *fixture) do(c *http.Client, method, url, token, body string) response {
	l.t.Helper()
	req, err := http.NewRequestWithContext(l.t.Context(), method, url, strings.NewReader(body))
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
	return l.do(l.socket, http.MethodGet, "http://agent"+path, "", "")
}

func (l *fixture) getWithToken(token, path string) response {
	l.t.Helper()
	return l.do(l.port, http.MethodGet, "http://"+l.address+path, token, "")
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

func (l *fixture) report(outcomes string) response {
	l.t.Helper()
	return l.do(l.socket, http.MethodPost, "http://agent/v1/outcomes", "", `{"outcomes":[`+outcomes+`]}`)
}

func TestAgent_ServesFromDiskAfterRestartInOutage(t *testing.T) {
	p := resolvertest.New(t)
	p.Set("payments", resolvertest.Endpoint("i1", "127.0.0.1:9"))
	dir := t.TempDir()
	first := start(t, p, dir, agent.Config{})
	if e := first.awaitOK("/v1/pick/payments").body["endpoint"].(map[string]any); e["instance"] != "i1" || e["address"] != "127.0.0.1:9" {
		t.Fatalf("picked %v", e)
	}
	awaitPersisted(t, dir)
	first.stop()
	p.Stop()
	restarted := start(t, p, dir, agent.Config{})
	a := restarted.get("/v1/pick/payments")
	if a.status != http.StatusOK || a.body["endpoint"].(map[string]any)["instance"] != "i1" {
		t.Errorf("after a restart in the outage: %v", a)
	}
	r := restarted.get("/v1/resolve/payments")
	if r.status != http.StatusOK || r.text("source") != "disk" || r.text("connected") != "false" {
		t.Errorf("resolve = %v, want a view from disk while disconnected", r)
	}
	if s := restarted.get("/v1/status"); s.text("connected") != "false" || len(s.body["views"].([]any)) != 1 {
		t.Errorf("status = %v, want disconnected with one view", s)
	}
	if a := restarted.get("/v1/pick/other"); !strings.Contains(a.text("hint"), "check the control plane") {
		t.Errorf("uncached service: %v", a)
	}
}

func TestAgent_MarksTheLastKnownEndpoints(t *testing.T) {
	p := resolvertest.New(t)
	p.Set("payments", resolvertest.Endpoint("i1", "127.0.0.1:9"))
	l := start(t, p, t.TempDir(), agent.Config{})
	l.awaitOK("/v1/pick/payments")
	p.Set("payments")
	for changed := l.changed(); l.status().Services[0].NackReason == ""; changed = l.changed() {
		<-changed
	}
	e := l.get("/v1/resolve/payments").body["endpoints"].([]any)[0].(map[string]any)
	if e["kept"] != true || e["verdict"] != "unknown" {
		t.Errorf("endpoint = %v, want it marked as kept, without a verdict", e)
	}
}

// awaitPersisted polls until the payments view is on disk.
func awaitPersisted(t *testing.T, dir string) {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		found, err := filepath.Glob(filepath.Join(dir, "fairlead", "views", "*"))
		if err != nil {
			t.Fatal(err)
		}
		if slices.ContainsFunc(found, func(f string) bool { return strings.Contains(filepath.Base(f), "payments") }) {
			return
		}
	}
	t.Fatal("the view is not on disk")
}

func TestAgent_WaitsForViewOnlyOnRequest(t *testing.T) {
	p := resolvertest.New(t)
	l := start(t, p, t.TempDir(), agent.Config{})
	took := func(path string) (time.Duration, response) {
		startTime := time.Now()
		a := l.get(path)
		return time.Since(startTime), a
	}
	waited, a := took("/v1/pick/nowhere?wait=1h")
	if a.status != http.StatusServiceUnavailable || waited < time.Second {
		t.Errorf("waited %s: %v", waited, a)
	}
	for _, path := range []string{"/v1/pick/unknown", "/v1/resolve/unknown", "/v1/pick/nowhere"} {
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
	if a := l.awaitOK("/v1/pick/late"); a.status != http.StatusOK {
		t.Errorf("pick after publishing = %v, want 200", a)
	}
}

func TestAgent_EnforcesCallerPolicy(t *testing.T) {
	p := resolvertest.New(t)
	only := func(allowed ...string) {
		p.Publish(view.Service{Name: "payments", Endpoints: []view.Endpoint{resolvertest.Endpoint("i1", "127.0.0.1:9")}, Attributes: view.Attributes{Callers: allowed}})
	}
	only()
	l := start(t, p, t.TempDir(), agent.Config{Tokens: map[string]string{"token-of-the-web": "web", "token-of-the-job": "job"}})
	l.awaitOK("/v1/resolve/payments")
	pick := l.getWithToken("token-of-the-job", "/v1/pick/payments").text("pick")
	// The test server identifies the agent as a caller, so caller/* lets it receive the view.
	only("caller/*", "agent/m1/web")
	pickAsJob := func() response { return l.getWithToken("token-of-the-job", "/v1/pick/payments") }
	for end := time.Now().Add(20 * time.Second); pickAsJob().status == http.StatusOK && time.Now().Before(end); {
		time.Sleep(5 * time.Millisecond)
	}
	for _, path := range []string{"/v1/pick/payments", "/v1/resolve/payments"} {
		if a := l.getWithToken("token-of-the-job", path); a.status != http.StatusForbidden || !strings.Contains(a.text("error"), "payments does not allow agent/m1/job") {
			t.Errorf("%s as a denied workload = %v, want 403", path, a)
		}
		if a := l.getWithToken("token-of-the-web", path); a.status != http.StatusOK {
			t.Errorf("%s as an allowed workload = %v, want 200", path, a)
		}
	}
	a := l.do(l.port, http.MethodPost, "http://"+l.address+"/v1/outcomes", "token-of-the-job", `{"outcomes":[{"pick":"`+pick+`","outcome":"failed"}]}`)
	if a.text("accepted") != "0" || a.text("discarded") != "1" {
		t.Errorf("report from a denied workload = %v, want it discarded", a)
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

func TestAgent_AcceptsOutcomesOnlyForOwnPicks(t *testing.T) {
	p := resolvertest.New(t)
	p.Set("payments", resolvertest.Endpoint("i1", "127.0.0.1:9"))
	l := start(t, p, t.TempDir(), agent.Config{Tokens: map[string]string{"token-of-the-web": "web"}})
	l.awaitOK("/v1/resolve/payments")
	owned, theirs := l.get("/v1/pick/payments").text("pick"), l.getWithToken("token-of-the-web", "/v1/pick/payments").text("pick")
	a := l.report(`{"pick":"` + owned + `","outcome":"good","bytes":"100","latency":"0.008s","busy":"2s"},{"pick":"` + theirs + `","outcome":"failed"},{"pick":"x","outcome":"failed"}`)
	if a.text("accepted") != "1" || a.text("discarded") != "2" {
		t.Errorf("report = %v, want 1 accepted and 2 discarded", a)
	}
	if a := l.report(`{"pick":"` + owned + `","outcome":"failed"}`); a.text("discarded") != "1" {
		t.Errorf("duplicate report = %v, want it discarded", a)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	err := p.AwaitOutcomes(ctx, func(o map[string]resolvertest.Outcomes) bool {
		return o["i1"].OK == 1 && o["i1"].MaxLatency == 8*time.Millisecond && o["i1"].Busy == 2*time.Second
	})
	if o := p.Outcomes(); err != nil || o["i1"].Failed != 0 {
		t.Errorf("reported %v: %v", o, err)
	}
}

func TestAgent_RejectsInvalidRequestsWithHint(t *testing.T) {
	p := resolvertest.New(t)
	p.Set("payments", resolvertest.Endpoint("i1", "127.0.0.1:9"))
	l := start(t, p, t.TempDir(), agent.Config{})
	l.awaitOK("/v1/resolve/payments")
	for path, want := range map[string]string{
		"/v1/pick/payments?wait=soon":      "a duration such as 500ms",
		"/v1/pick/payments?waits=1s":       `unknown query parameter "waits"`,
		"/v1/pick/payments?verified=maybe": "verified=prefer",
		"/v1/pick/payments?retry=perhaps":  "retry=true",
		"/v1/pick/Not_A_Name":              "Not_A_Name",
	} {
		if a := l.get(path); a.status != http.StatusBadRequest || !strings.Contains(a.text("error")+a.text("hint"), want) {
			t.Errorf("%s: %v", path, a)
		}
	}
	pick := l.get("/v1/pick/payments").text("pick")
	if a := l.report(`{"pick":"` + pick + `","outcome":"good"},{"pick":"x","outcome":"fine"}`); a.status != http.StatusBadRequest || !strings.Contains(a.text("error"), `outcome 2 has invalid value "fine"`) {
		t.Errorf("report with an invalid outcome = %v, want 400", a)
	}
	if a := l.report(`{"pick":"` + pick + `","outcome":"good"}`); a.text("accepted") != "1" {
		t.Errorf("the rejected report was partly applied: %v", a)
	}
	if a := l.get("/v1/pick/payments?exclude=i1"); a.status != http.StatusServiceUnavailable || !strings.Contains(a.text("error"), resolver.ErrNoMatch.Error()) {
		t.Errorf("with all excluded: %v", a)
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
	for _, v := range l.status().Services {
		views[v.Service] = true
	}
	if len(views) > 210 || !views["payments"] || !views["unknown-299"] || views["unknown-0"] {
		t.Errorf("unexpected set of %d subscriptions: %v", len(views), slices.Sorted(maps.Keys(views)))
	}
}
