package gateway_test

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/testutil/rulestest"
)

// protect puts service hello behind a rule on app.example.com. Any service auth is hidden.
func (r *fixture) protect(p rules.Protection, more ...routing.Route) {
	rule, auth := prefixRule("/", "hello"), route("auth", 1)
	rule.Name, rule.Protection, auth.Visibility, auth.Limits.FirstByte = "all", &p, routing.Hidden, time.Minute
	set := ruleEntry(&rules.Set{Name: "httproute.app", Rules: []rules.Rule{rule}}, "app.example.com")
	r.tables.publish(r.tables.Table().Version.Counter+1, append([]routing.Route{route("hello", 1), auth, set}, more...)...)
}

func (r *fixture) serveAuth(h http.HandlerFunc) {
	host := r.host("h2")
	host.offer(instance{ID: "auth-a", Service: "auth", Revision: revision("auth", 1), Address: r.backend(h)}, 10)
	host.synced()
}

// ask sends a request with pairs of field names and values. It does not follow redirects.
func (r *fixture) ask(host, uri string, fields ...string) (*http.Response, string) {
	r.t.Helper()
	q := r.request("GET", host, uri, nil)
	for i := 0; i < len(fields); i += 2 {
		q.Header.Add(fields[i], fields[i+1])
	}
	r.client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return r.do(q)
}

func wantFields(t *testing.T, resp *http.Response, want map[string]string) {
	t.Helper()
	for name, value := range want {
		if got := strings.Join(resp.Header.Values(name), ","); got != value {
			t.Errorf("%s = %q, want %q", name, got, value)
		}
	}
}

func networks(list ...string) (out []netip.Prefix) {
	for _, s := range list {
		out = append(out, netip.MustParsePrefix(s))
	}
	return out
}

func users(name, password string) map[string]string {
	hash, _ := bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost)
	return map[string]string{name: string(hash)}
}

func basic(name, password string) string {
	q := http.Request{Header: http.Header{}}
	q.SetBasicAuth(name, password)
	return q.Header.Get("Authorization")
}

func TestProtection(t *testing.T) {
	t.Parallel()
	const from, auth = "X-Forwarded-For", "Authorization"
	type step struct {
		fields []string
		want   string // the status and error code
	}
	office, twice := networks("192.0.2.0/24", "2001:db8::/32", "::ffff:203.0.113.0/120"), &rules.RateLimit{Requests: 1, Per: time.Hour, Burst: 2}
	for name, tc := range map[string]struct {
		rules.Protection
		steps []step
	}{
		"allow list": {rules.Protection{AllowFrom: office}, []step{
			{nil, "403 denied"},
			{[]string{from, "192.0.2.1"}, "200 "},
			{[]string{from, "::ffff:192.0.2.1"}, "200 "},
			{[]string{from, "203.0.113.1"}, "200 "},
			{[]string{from, "[2001:db8::1]:4711"}, "200 "},
			{[]string{from, "192.0.2.1, 198.51.100.1"}, "403 denied"},
			{[]string{from, "198.51.100.1", "Connection", "Upgrade", "Upgrade", "websocket"}, "403 denied"},
		}},
		"maintenance": {rules.Protection{Maintenance: "<p>Soon"}, []step{{nil, "503 maintenance"}}},
		"maintenance for others": {rules.Protection{Maintenance: "<p>Soon", AllowFrom: office}, []step{
			{nil, "503 maintenance"}, {[]string{from, "192.0.2.1"}, "200 "},
		}},
		"rate limit": {rules.Protection{RateLimit: twice}, []step{
			{[]string{from, "2001:db8::1"}, "200 "},
			{[]string{from, "2001:db8::2"}, "200 "},
			{[]string{from, "2001:db8::3"}, "429 rate-limited"},
			{[]string{from, "2001:db8:0:1::1"}, "200 "},
			{[]string{from, "192.0.2.1"}, "200 "},
			{[]string{from, "::ffff:192.0.2.1"}, "200 "},
			{[]string{from, "192.0.2.1"}, "429 rate-limited"},
			{[]string{from, "192.0.2.2"}, "200 "},
		}},
		"passwords": {rules.Protection{Users: users("ann", "secret")}, []step{
			{nil, "401 unauthenticated"},
			{[]string{auth, basic("bob", "secret")}, "401 unauthenticated"},
			{[]string{auth, basic("ann", "secret")}, "200 "},
			{[]string{auth, basic("ann", "secret")}, "200 "},
			{[]string{auth, basic("ann", "wrong")}, "401 unauthenticated"},
			{[]string{auth, basic("bob", "secret")}, "401 unauthenticated"},
			{[]string{auth, basic("ann", "secret"), auth, basic("root", "")}, "401 unauthenticated"},
		}},
		"guessing": {rules.Protection{Users: users("ann", "secret"), RateLimit: twice}, []step{
			{[]string{auth, basic("ann", "a")}, "401 unauthenticated"},
			{[]string{auth, basic("ann", "b")}, "401 unauthenticated"},
			{[]string{auth, basic("ann", "secret")}, "429 rate-limited"},
		}},
		"missing authentication service": {rules.Protection{ForwardAuth: &rules.ForwardAuth{Service: "gone"}}, []step{{nil, "503 auth-unavailable"}}},
	} {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t, trustLoopback)
			r.serve("hello", 1, respondWith("ok"))
			admitted := 0
			for i, s := range tc.steps {
				// State must outlast a change of the route, and be the same on a built-in name.
				tc.MaxBodyBytes++
				r.protect(tc.Protection)
				resp, body := r.ask([]string{"app.example.com", "hello.localhost"}[i%2], "/", s.fields...)
				if got := fmt.Sprint(resp.StatusCode, " ", resp.Header.Get("Fairlead-Error")); got != s.want {
					t.Errorf("step %d: %s, want %s", i, got, s.want)
				}
				switch resp.StatusCode {
				case http.StatusOK:
					admitted++
				case http.StatusUnauthorized:
					wantFields(t, resp, map[string]string{"Www-Authenticate": `Basic realm="Restricted", charset="UTF-8"`})
				case http.StatusTooManyRequests, http.StatusServiceUnavailable:
					if resp.Header.Get("Retry-After") == "" || tc.Maintenance != "" && (body != tc.Maintenance || resp.Header.Get("Cache-Control") != "no-store") {
						t.Errorf("step %d: %v %q", i, resp.Header, body)
					}
				}
			}
			const requests, refusals = "fairlead_gateway_route_requests_total", "fairlead_gateway_route_refusals_total"
			r.awaitMetric(float64(admitted), requests, "route", "httproute.app", "rule", "all", "code", "2xx")
			r.g.PruneMetrics()
			r.awaitMetric(float64(len(tc.steps)-admitted), refusals, "route", "httproute.app")
			if total, failed, unroutable := r.g.RequestTotals(); total != uint64(admitted) || failed+unroutable > 0 {
				t.Errorf("totals = %d, %d, %d; want only %d admitted requests", total, failed, unroutable, admitted)
			}
			r.tables.publish(100, route("hello", 1))
			r.g.PruneMetrics()
			r.awaitMetric(0, requests)
		})
	}
}

func TestProtection_BelievesOnlyTrustedProxies(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serve("hello", 1, respondWith("ok"))
	r.protect(rules.Protection{AllowFrom: networks("192.0.2.0/24")})
	resp, body := r.ask("app.example.com", "/", "X-Forwarded-For", "192.0.2.1")
	wantResponse(t, resp, body, http.StatusForbidden, "denied")
}

func TestProtection_ForgetsReplacedPassword(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serve("hello", 1, respondWith("ok"))
	for password, want := range [2]int{http.StatusOK, http.StatusUnauthorized} {
		r.protect(rules.Protection{Users: users("ann", fmt.Sprint(password))})
		if resp, _ := r.ask("app.example.com", "/", "Authorization", basic("ann", "0")); resp.StatusCode != want {
			t.Errorf("status = %d, want %d", resp.StatusCode, want)
		}
	}
}

func TestForwardAuth(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serve("hello", 1, rulestest.Handler("hello"))
	p := rules.Protection{ForwardAuth: &rules.ForwardAuth{
		Service: "auth", Path: "/check?v=1", ResponseHeaders: []string{"x-forwarded-user", "Remote-Email", "Remote-Groups"},
	}}
	r.protect(p)
	r.serveAuth(func(w http.ResponseWriter, q *http.Request) {
		switch q.Header.Get("Cookie") {
		case "session=ann":
			w.WriteHeader(http.StatusEarlyHints)
			for name, value := range map[string]string{"X-Forwarded-User": "ann", "Remote-Email": "a@example.com", "Other": "1", "Set-Cookie": "session=new"} {
				w.Header().Set(name, value)
			}
			w.WriteHeader(http.StatusAccepted)
		case "session=crash":
			panic(http.ErrAbortHandler)
		case "session=truncate":
			w.Header().Set("Content-Length", "10")
		case "session=hang":
			<-q.Context().Done()
		default:
			rulestest.Handler("auth").ServeHTTP(w, q)
			w.Header().Set("Set-Cookie", "state=1")
			http.Redirect(w, q, "https://login.example.com/", http.StatusFound)
		}
	})

	q := r.request("POST", "App.example.com.:8080", "/a%2Fb?c=d", strings.NewReader("form"))
	for _, name := range []string{"X-Forwarded-Uri", "X-Forwarded-Method", "X_Forwarded_Host", "X-Original-Url", "X-Forwarded-For", "Accept"} {
		q.Header.Set(name, "/public")
	}
	resp, err := r.RoundTrip(q)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if page, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusFound || !strings.Contains(string(page), "login") {
		t.Errorf("without a session: %d %q", resp.StatusCode, page)
	}
	wantFields(t, resp, map[string]string{
		"Location": "https://login.example.com/", "Set-Cookie": "state=1", "Fairlead-Error": "unauthenticated", "Fairlead-Revision": "",
		"Echo-Name": "auth", "Echo-Method": "GET", "Echo-Uri": "/check?v=1", "Echo-Body": "", "Echo-Accept": "/public",
		"Echo-X-Forwarded-Method": "POST", "Echo-X-Forwarded-Proto": "http", "Echo-X-Forwarded-Host": "app.example.com:8080",
		"Echo-X-Forwarded-Uri": "/a%2Fb?c=d", "Echo-X-Forwarded-For": "127.0.0.1", "Echo-X_Forwarded_Host": "", "Echo-X-Original-Url": "",
	})

	resp, _ = r.ask("app.example.com", "/", "Cookie", "session=ann", "Connection", "Remote-Email, X-Forwarded-User",
		"X-Forwarded-User", "root", "Remote-Groups", "admins", "Remote_Groups", "admins", "remote.email", "root@example.com")
	wantFields(t, resp, map[string]string{
		"Echo-Name": "hello", "Echo-X-Forwarded-User": "ann", "Echo-Remote-Email": "a@example.com", "Set-Cookie": "session=new",
		"Echo-Remote-Groups": "", "Echo-Remote_Groups": "", "Echo-Remote.email": "", "Echo-Other": "", "Echo-X-Forwarded-Uri": "",
	})

	open := route("hello", 1)
	open.Hosts = []string{"open.example.com"}
	r.protect(p, open)
	resp, _ = r.ask("open.example.com", "/", "X-Forwarded-User", "root", "Remote_Groups", "admins")
	wantFields(t, resp, map[string]string{"Echo-Name": "hello", "Echo-X-Forwarded-User": "", "Echo-Remote_Groups": ""})

	for _, session := range []string{"crash", "truncate", "hang"} {
		if session == "hang" {
			impatient := route("auth", 1)
			impatient.Limits.FirstByte = 50 * time.Millisecond
			r.protect(p, impatient)
		}
		resp, body := r.ask("app.example.com", "/", "Cookie", "session="+session)
		wantResponse(t, resp, body, http.StatusServiceUnavailable, "auth-unavailable")
	}
}

func TestBodyLimit(t *testing.T) {
	t.Parallel()
	const limit = 100 << 10
	r := newFixture(t)
	complete := make(chan int64, 10)
	r.serve("hello", 1, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		if n, err := io.Copy(io.Discard, q.Body); err != nil {
			w.WriteHeader(http.StatusInternalServerError)
		} else {
			complete <- n
		}
	}))
	r.protect(rules.Protection{MaxBodyBytes: limit})
	for _, http2 := range []bool{false, true} {
		var protocols http.Protocols
		protocols.SetHTTP1(!http2)
		protocols.SetUnencryptedHTTP2(http2)
		r.client.CloseIdleConnections()
		r.client.Transport = &http.Transport{Protocols: &protocols}
		for _, streamed := range []bool{false, true} {
			for size, want := range map[int]int{limit: http.StatusOK, limit + 1: http.StatusRequestEntityTooLarge} {
				q := r.request("PUT", "app.example.com", "/", strings.NewReader(strings.Repeat("a", size)))
				if streamed {
					q.ContentLength = -1
				}
				if resp, _ := r.do(q); resp.StatusCode != want {
					t.Errorf("%s, streamed %t, %d bytes: status %d, want %d", resp.Proto, streamed, size, resp.StatusCode, want)
				}
			}
		}
	}
	r.awaitMetric(4, "fairlead_gateway_route_refusals_total", "reason", "body-too-large")
	if ok, failed := r.g.FlushOutcomes(); ok != 4 || failed != 0 || len(complete) != 4 {
		t.Errorf("the instance has %d successes and %d failures, and received %d bodies; want 4, 0 and 4", ok, failed, len(complete))
	}
}

func TestProtection_GRPC(t *testing.T) {
	t.Parallel()
	ann := users("ann", "secret")
	for name, tc := range map[string]struct {
		rules.Protection
		authorization string
		want          codes.Code
	}{
		"address":     {rules.Protection{AllowFrom: networks("192.0.2.0/24")}, "", codes.PermissionDenied},
		"maintenance": {rules.Protection{Maintenance: "<p>Soon"}, "", codes.Unavailable},
		"no password": {rules.Protection{Users: ann}, "", codes.Unauthenticated},
		"password":    {rules.Protection{Users: ann}, basic("ann", "secret"), codes.OK},
		"no token":    {rules.Protection{ForwardAuth: &rules.ForwardAuth{Service: "auth"}}, "", codes.Unauthenticated},
		"token":       {rules.Protection{ForwardAuth: &rules.ForwardAuth{Service: "auth"}}, "token", codes.OK},
		"long stream": {rules.Protection{MaxBodyBytes: 20}, "", codes.ResourceExhausted},
	} {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t)
			r.serveGRPC(func(s grpc.ServerStream) error { return errors.Join(echoMessages(s), s.Context().Err()) })
			r.protect(tc.Protection)
			r.serveAuth(func(w http.ResponseWriter, q *http.Request) {
				if q.Header.Get("Authorization") != "token" {
					http.Redirect(w, q, "/login", http.StatusFound)
				}
			})
			s := r.call(metadata.AppendToOutgoingContext(t.Context(), "authorization", tc.authorization), "app.example.com", bidirectional)
			err := ping(s)
			if err == nil {
				err = ping(s)
			}
			if status.Code(err) != tc.want {
				t.Errorf("error = %v, want %v", err, tc.want)
			}
		})
	}
}
