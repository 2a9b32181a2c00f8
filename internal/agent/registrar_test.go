package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/agent/consul"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// machine is a Registrar in virtual time, with a fake control plane. That refuses the revision "refused".
type machine struct {
	pb.RegistryServiceClient
	t           *testing.T
	dir         string
	tokens      map[string]string
	agent       *Agent
	stop        func()
	portsClosed atomic.Bool

	mu                  sync.Mutex
	down, loseResponses bool
	leases              map[string]string      // a description of each, by SERVICE/ADDRESS
	renewed             map[string]time.Time   // by the same key
	failing             []*pb.DependencyReport // of the latest call
	events              []string               // each change of leases
}

func withMachine(t *testing.T, file string, test func(*machine)) {
	synctest.Test(t, func(t *testing.T) {
		m := &machine{t: t, dir: t.TempDir(), leases: map[string]string{}, renewed: map[string]time.Time{}, stop: func() {}}
		defer func() { m.stop() }()
		m.write(file)
		m.restart()
		test(m)
	})
}

func (m *machine) write(file string) {
	if err := os.WriteFile(filepath.Join(m.dir, "services.yaml"), []byte(file), 0o600); err != nil {
		m.t.Fatal(err)
	}
}

func (m *machine) restart() {
	m.t.Helper()
	m.stop()
	ctx, cancel := context.WithCancel(m.t.Context())
	r, err := NewRegistrar(ctx, RegistrarConfig{Dir: m.dir, File: filepath.Join(m.dir, "services.yaml"), Registry: m, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		m.t.Fatal(err)
	}
	r.dialCheck = func(context.Context, string, string) (net.Conn, error) {
		if time.Sleep(time.Second); m.portsClosed.Load() {
			return nil, errors.New("connection refused")
		}
		conn, _ := net.Pipe()
		return conn, nil
	}
	m.agent = &Agent{cfg: Config{Registrar: r, Tokens: m.tokens}}
	m.agent.registerMetrics()
	var running sync.WaitGroup
	running.Go(func() { _ = r.Run(ctx) })
	m.stop = func() { cancel(); running.Wait() }
}

func (m *machine) LocalAddress(context.Context, netip.Addr) netip.Addr {
	return netip.MustParseAddr("10.0.0.1")
}

func (m *machine) Close() {}

func (m *machine) Call(ctx context.Context, _ netip.Addr, f func(context.Context, pb.RegistryServiceClient) error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.down {
		return errcode.Unavailable
	}
	if err := f(ctx, m); !m.loseResponses {
		return err
	}
	return errcode.Unavailable
}

func (m *machine) Register(_ context.Context, req *pb.RegisterRequest, _ ...grpc.CallOption) (*pb.RegisterResponse, error) {
	if req.GetRevision() == "refused" {
		return nil, errcode.New(errcode.Invalid, "", "no").WithReason("RevisionNotListed")
	}
	key, words := req.GetService()+"/"+req.GetAddress(), slices.Clone(req.GetTags())
	anonymous := len(req.GetAnonymousFrom()) > 0
	for word, set := range map[string]bool{"unready": req.GetSelfReport().GetUnready(), "anonymous": anonymous} {
		if set {
			words = append(words, word)
		}
	}
	slices.Sort(words)
	if text := strings.Join(append([]string{strings.Replace(key, "/10.0.0.1", "", 1)}, words...), " "); m.leases[key] != text {
		m.leases[key], m.events = text, append(m.events, text)
	}
	m.renewed[key], m.failing = time.Now(), req.GetSelfReport().GetDependencies()
	return &pb.RegisterResponse{Instance: key}, nil
}

func (m *machine) Deregister(_ context.Context, req *pb.DeregisterRequest, _ ...grpc.CallOption) (*pb.DeregisterResponse, error) {
	if m.leases[req.GetInstance()] == "" {
		return nil, errcode.NotFound
	}
	delete(m.leases, req.GetInstance())
	m.events = append(m.events, "end "+strings.Replace(req.GetInstance(), "/10.0.0.1", "", 1))
	return &pb.DeregisterResponse{}, nil
}

func (m *machine) set(change func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	change()
}

// expect waits, and then compares the changes of leases since its last call. All leases must be fresh.
func (m *machine) expect(wait time.Duration, want ...string) {
	m.t.Helper()
	time.Sleep(wait)
	synctest.Wait()
	m.mu.Lock()
	defer m.mu.Unlock()
	if !slices.Equal(m.events, want) {
		m.t.Fatalf("changes = %q, want %q", m.events, want)
	}
	for key := range m.leases {
		if age := time.Since(m.renewed[key]); !m.down && age > 15*time.Second {
			m.t.Fatalf("%s was last renewed %s ago", key, age)
		}
	}
	m.events = nil
}

func (m *machine) expectStatus(want string) {
	m.t.Helper()
	all, problems := m.agent.registrations("uid-0")
	var got []string
	for _, s := range all {
		got = append(got, strings.TrimSpace(s.ID+" "+s.State+" "+s.Reason))
	}
	if text := fmt.Sprint(strings.Join(got, ", "), "; problems: ", len(problems)); text != want {
		m.t.Fatalf("status = %s, want %s", text, want)
	}
}

// call sends a request such as "PUT check/pass/x" to the Consul API, and returns the response's body.
func (m *machine) call(token, request, body string, want int) string {
	m.t.Helper()
	method, path, _ := strings.Cut(request, " ")
	r, w := httptest.NewRequest(method, "http://127.0.0.1:8500/v1/agent/"+path, strings.NewReader(body)), httptest.NewRecorder()
	r.RemoteAddr = "127.0.0.1:50000"
	r.Header.Set("X-Consul-Token", token)
	consul.New(consul.Config{Authenticate: m.agent.AuthenticateToken, Registration: m.agent.ConsulHandler(true)}).ServeHTTP(w, r)
	if w.Code != want {
		m.t.Fatalf("%s %s: %d %s, want %d", request, body, w.Code, w.Body, want)
	}
	return w.Body.String()
}

const webFile = "services: [{name: web, port: 80, check: {kind: tcp}}]"

func TestRegistrar_FollowsItsFile(t *testing.T) {
	withMachine(t, webFile, func(m *machine) {
		m.expect(time.Minute, "web:80")
		for _, step := range []struct {
			file, status string
			want         []string
		}{
			{"services: [{name: web, port: 80, tags: [blue], check: {kind: tcp, port: 81}}]", "web registered; problems: 0", []string{"web:80 blue"}},
			{"services: [{name: web, prot: 80}]", "web registered; problems: 1", nil},
			{"", "web registered; problems: 1", nil},
			{"services: [{name: web, port: 81, revision: refused}]", "web refused RevisionNotListed; problems: 0", nil},
			{"services: [{name: web, id: a, port: 80, tags: [blue]}, {name: web, port: 81}]", "a registered, web registered; problems: 0", []string{"web:81"}},
			{"services: [{name: web, port: 82}]", "web registered; problems: 0", []string{"web:82", "end web:80", "end web:81"}},
			{"services: []", "; problems: 0", []string{"end web:82"}},
		} {
			m.write(step.file)
			m.expect(time.Minute, step.want...)
			m.expectStatus(step.status)
		}
	})
}

func TestRegistrar_ChecksBecomeSelfReports(t *testing.T) {
	withMachine(t, webFile, func(m *machine) {
		m.expect(2*time.Second, "web:80")
		m.portsClosed.Store(true)
		m.expect(defaultCheckInterval) // one failure is not enough
		m.expect(defaultCheckInterval, "web:80 unready")
		m.mu.Lock()
		if len(m.failing) != 1 || !strings.Contains(m.failing[0].GetDetail(), "refused") {
			t.Errorf("the report names %v, want the check and its output", m.failing)
		}
		m.mu.Unlock()
		m.restart()
		m.expect(time.Minute)
		m.portsClosed.Store(false)
		m.expect(defaultCheckInterval+time.Second, "web:80")
	})
}

func TestRegistrar_SurvivesFaults(t *testing.T) {
	for name, tc := range map[string]struct {
		fault func(*machine)
		want  []string
	}{
		"a restart": {func(m *machine) { m.restart() }, nil},
		"a restart without its data": {func(m *machine) {
			m.stop()
			_ = os.WriteFile(filepath.Join(m.dir, stateFileName), []byte("{"), 0o600)
			m.restart()
		}, nil},
		"a restart in an outage": {func(m *machine) { m.set(func() { m.down = true }); m.restart() }, nil},
		"a lost lease":           {func(m *machine) { m.set(func() { clear(m.leases) }) }, []string{"web:80"}},
		"a removal while it is stopped": {func(m *machine) {
			m.stop()
			m.write("services: []")
			m.restart()
		}, []string{"end web:80"}},
		"a removal that is undone in an outage": {func(m *machine) {
			m.set(func() { m.down = true })
			m.write("services: []")
			time.Sleep(time.Minute)
			m.write(webFile)
		}, nil},
		"a removal after a lost response": {func(m *machine) {
			m.set(func() { m.loseResponses = true })
			m.write("services: [{name: api, port: 81}, {name: web, port: 80}]")
			time.Sleep(time.Minute)
			m.stop()
			m.write(webFile)
			m.restart()
		}, []string{"api:81", "end api:81"}},
	} {
		t.Run(name, func(t *testing.T) {
			withMachine(t, webFile, func(m *machine) {
				m.expect(time.Minute, "web:80")
				tc.fault(m)
				time.Sleep(time.Hour / 6)
				m.set(func() { m.down, m.loseResponses = false, false })
				m.expect(retryInterval+time.Second, tc.want...)
			})
		})
	}
}

func TestParseFile(t *testing.T) {
	for file, want := range map[string]string{ // the IDs and the types of their checks, or "" for an error
		"services: [{name: db, port: 1}, {name: db, port: 2, check: {kind: grpc}}]": "db db-2 grpc",

		`{"service": {"name": "Web", "port": 80, "meta": {"a_b": "c"}, "enable_tag_override": false,
		"checks": [{"tcp": "127.0.0.1:80"}, {"http": "https://127.0.0.1/", "tls_skip_verify": true}]}}`: "Web tcp http",

		"service: {name: a}":                                               "",
		"service: {name: a_b, port: 1}":                                    "",
		"service: {name: a, port: 65536}":                                  "",
		"service: {name: a, port: 1, revision: 1.10}":                      "a",
		"service: {name: a, port: 1, revision: a b}":                       "",
		"service: {name: a, port: 1, protocol: udp}":                       "",
		"service: {name: a, port: 1, ports: {b: 0}}":                       "",
		"service: {name: a, port: 1, check: {path: /}}":                    "",
		"service: {name: a, port: 1, check: {kind: exec}}":                 "",
		"service: {name: a, port: 1, check: {kind: tcp, interval: 5}}":     "",
		"service: {name: a, port: 1, check: {ttl: 5s}}":                    "",
		"service: {name: a, port: 1, check: {args: [sh]}}":                 "",
		"service: {name: a, port: 1, check: {tcp: '192.0.2.1:1'}}":         "",
		"service: {name: a, port: 1, connect: {sidecar_service: {}}}":      "",
		"services: [{name: a, port: 1}, {name: a, id: b, port: 1}]":        "",
		"services: [{name: a, id: x, port: 1}, {name: b, id: x, port: 2}]": "",
	} {
		all, err := parseFile(t.Context(), "f", []byte(file))
		var got []string
		for _, e := range all {
			got = append(got, e.ID)
			for _, c := range e.Checks {
				got = append(got, c.Type)
			}
		}
		if strings.Join(got, " ") != want || (err == nil) != (want != "") {
			t.Errorf("%s: got %q, %v; want %q", file, got, err, want)
		}
	}
}

func TestParseFile_IsReadLikeOtherFiles(t *testing.T) {
	const file = "\ufeffservices:\r\n- name: a\r\n  port: '80'\r\n  revision: 1.10\r\n  check: {kind: tcp, tls: yes, interval: 1d}\r\n"
	all, err := parseFile(t.Context(), "f", []byte(file))
	if err != nil {
		t.Fatal(err)
	}
	if e, c := all[0], all[0].Checks[0]; e.Port != 80 || e.Revision != "1.10" || !c.Probe.TLS || c.Interval != 24*time.Hour {
		t.Errorf("got %+v with %+v", e, c)
	}
	for _, line := range []string{"  prot: 1", "\tid: a", "  port: 81", "  tags: a", "  ports: {b: 010}", "  checks: [{interval: 5}]", "- name: b"} {
		if _, err := parseFile(t.Context(), "f", []byte(file+line)); err == nil || !strings.HasPrefix(err.Error(), "f:6: ") {
			t.Errorf("%q: error = %v, want one for line 6", line, err)
		}
	}
}

func TestConsulRegistration_Lifecycle(t *testing.T) {
	withMachine(t, "services: []", func(m *machine) {
		const ok = http.StatusOK
		register := `{"ID": "app-1", "Name": "app", "Port": 80, "Tags": null, "Connect": null, "Checks": null, "Unknown": 1,
			"Check": {"TTL": "30s", "DeregisterCriticalServiceAfter": "2m", "Interval": ""}}`
		m.call("", "PUT service/register", register, ok)
		m.expect(0, "app:80 anonymous unready")
		m.call("", "PUT check/pass/service:app-1", "", ok)
		m.expect(0, "app:80 anonymous")
		m.call("", "PUT check/update/service:app-1", `{"Status": "warning", "Output": "busy"}`, ok)
		if body := m.call("", "GET checks", "", ok); !strings.Contains(body, `"Output":"busy"`) {
			m.t.Errorf("checks = %s", body)
		}
		m.call("", "PUT service/register", register, ok)
		m.call("", "PUT service/register", `{"ID": "app-1", "Name": "app", "Port": 81, "Meta": {"fairlead-revision": "refused"}}`, http.StatusForbidden)
		m.call("", "PUT service/register", `{"Name": "new", "Port": 82, "Meta": {"fairlead-revision": "refused"}}`, http.StatusForbidden)
		m.expectStatus("app-1 registered; problems: 0")
		m.restart()
		m.expect(29 * time.Second)
		m.expect(2*time.Second, "app:80 anonymous unready")
		m.call("", "PUT check/pass/service:app-1", "", ok)
		m.expect(0, "app:80 anonymous")
		m.call("", "PUT service/maintenance/app-1?enable=true", "", ok)
		m.call("", "PUT service/register?replace-existing-checks=true", register, ok)
		m.expect(0, "end app:80")
		m.expectStatus("app-1 maintenance; problems: 0")
		m.call("", "PUT service/maintenance/app-1?enable=false", "", ok)
		m.expect(0, "app:80 anonymous")
		m.call("", "PUT check/register", `{"Name": "disk", "ServiceID": "app-1", "TTL": "1h"}`, ok)
		m.expect(0, "app:80 anonymous unready")
		m.call("", "PUT check/deregister/disk", "", ok)
		m.expect(0, "app:80 anonymous")
		m.expect(149*time.Second, "app:80 anonymous unready")
		m.expect(2*time.Second, "end app:80")
		m.call("", "PUT check/pass/service:app-1", "", http.StatusNotFound)

		m.set(func() { m.down = true })
		m.call("", "PUT service/register", `{"name": "app", "port": 80}`, ok)
		m.expectStatus("app pending unavailable; problems: 0")
		saved, err := os.ReadFile(filepath.Join(m.dir, stateFileName))
		if m.stop(); err != nil || os.WriteFile(filepath.Join(m.dir, stateFileName), saved, 0o600) != nil { // as after a crash
			m.t.Fatal(err)
		}
		m.restart()
		m.set(func() { m.down = false })
		m.expect(retryInterval+time.Second, "app:80 anonymous")
		m.call("", "PUT service/deregister/app", "", ok)
		m.expect(0, "end app:80")

		if err := os.Mkdir(filepath.Join(m.dir, stateFileName+".tmp"), 0o700); err != nil { // saving now fails
			m.t.Fatal(err)
		}
		m.call("", "PUT service/register", `{"Name": "app", "Port": 80}`, http.StatusServiceUnavailable)
		m.expect(time.Minute)
	})
}

func TestConsulRegistration_ProtectsOtherRegistrations(t *testing.T) {
	withMachine(t, webFile, func(m *machine) {
		m.call("", "PUT service/register", `{"Name": "web", "ID": "other", "Port": 80}`, http.StatusForbidden)
		m.tokens = map[string]string{"a": "api", "w": "web"}
		m.restart()
		m.call("a", "PUT service/register", `{"Name": "api", "Port": 81, "Check": {"TTL": "1h", "Status": "passing"}}`, http.StatusOK)
		m.expect(time.Minute, "api:81", "web:80")
		for _, tc := range []struct {
			token, request, body string
			want                 int
		}{
			{"", "PUT service/register", `{"Name": "new", "Port": 82}`, http.StatusForbidden},
			{"w", "PUT service/register", `{"Name": "api", "ID": "mine", "Port": 82}`, http.StatusForbidden},
			{"w", "PUT service/register", `{"Name": "web", "ID": "api", "Port": 82}`, http.StatusForbidden},
			{"w", "PUT service/register", `{"Name": "web", "Port": 82}`, http.StatusForbidden},
			{"w", "PUT service/register", `{"Name": "web", "ID": "mine", "Port": 82, "Address": "192.0.2.1"}`, http.StatusBadRequest},
			{"w", "PUT service/register", `{"Name": "web", "ID": "mine", "Port": 82, "Check": {"HTTP": "http://192.0.2.1/"}}`, http.StatusBadRequest},
			{"w", "PUT service/register", `{"Name": "web", "ID": "mine", "Port": 82, "Check": {"Args": ["sh"]}}`, http.StatusBadRequest},
			{"w", "PUT service/register", `{"Name": "web", "ID": "mine", "Port": 82, "Check": {"CheckID": "service:api", "TTL": "1s"}}`, http.StatusBadRequest},
			{"w", "PUT service/deregister/web", "", http.StatusForbidden},
			{"w", "PUT service/maintenance/web?enable=true", "", http.StatusForbidden},
			{"w", "PUT check/deregister/service:web", "", http.StatusForbidden},
			{"w", "PUT service/deregister/api", "", http.StatusNotFound},
			{"w", "PUT check/fail/service:api", "", http.StatusNotFound},
			{"w", "PUT check/register", `{"Name": "x", "ServiceID": "api", "TTL": "1s"}`, http.StatusNotFound},
			{"w", "GET service/api", "", http.StatusNotFound},
			{"a", "GET service/api", "", http.StatusOK},
			{"a", "GET services?filter=x", "", http.StatusBadRequest},
			{"a", "PUT check/register", `{"Name": "node", "TTL": "1s"}`, http.StatusBadRequest},
		} {
			m.call(tc.token, tc.request, tc.body, tc.want)
		}
		m.expect(time.Minute)
	})
}

// Spring Cloud Consul gives the machine's name as the address, and in the URL of its check.
func TestDefinition_AcceptsTheMachinesName(t *testing.T) {
	paths := make(chan string, 1)
	program := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { paths <- r.Header.Get("X-Key") + " " + r.RequestURI }))
	defer program.Close()
	own, _ := os.Hostname()
	d := definition{Name: "app", Port: 80, Address: own, Check: &checkDefinition{
		HTTP: strings.Replace(program.URL, "127.0.0.1", "localhost", 1) + "/health?full", Header: map[string][]string{"x-key": {"k"}},
	}}
	e, err := d.registration(t.Context())
	if err != nil || e.Address.IsLoopback() || e.Address.IsValid() && !isLocal(e.Address) {
		t.Fatalf("got %+v, %v; want the default address, or a routable one of this machine", e, err)
	}
	if !e.request().GetFollowReadiness() {
		t.Error("the fraction guard can overrule a check in Consul's form")
	}
	r := &Registrar{dialCheck: localDialer.DialContext, cfg: RegistrarConfig{Log: slog.New(slog.DiscardHandler)}}
	if r.probe(t.Context(), e, e.Checks[0], e.Address); e.Checks[0].Status != passing || <-paths != "k /health?full" {
		t.Errorf("check = %+v", e.Checks[0])
	}
}
