package console

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"io/fs"
	"maps"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
)

const whoAmI = "api/UserAPIService/WhoAmI"

type fixture struct {
	*Server
	t     *testing.T
	calls []*http.Request // that reached the API
}

func newFixture(t *testing.T, externalURL string) *fixture {
	external, err := ParseURL(externalURL)
	if err != nil {
		t.Fatal(err)
	}
	f := &fixture{Server: New(external), t: t}
	f.SetListenAddress("127.0.0.1:7701")
	return f
}

// send makes a request with the given pairs of header names and values.
func (f *fixture) send(method, path, token string, header ...string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, "http://127.0.0.1:7701"+Path+path, strings.NewReader("{}"))
	r.Header = http.Header{"Authorization": {"Bearer " + token}, "Content-Type": {"application/json"}}
	for pair := range slices.Chunk(header, 2) {
		if r.Header.Set(pair[0], pair[1]); pair[0] == "Host" {
			r.Host = pair[1]
		}
	}
	w := httptest.NewRecorder()
	f.ServeHTTP(w, r)
	return w
}

func (f *fixture) newCode(user string) string {
	_, code, _ := strings.Cut(f.NewLink(user, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { f.calls = append(f.calls, r) })), "code=")
	return code
}

func (f *fixture) signIn(code string) string {
	f.t.Helper()
	var reply struct{ Token string }
	if err := json.NewDecoder(f.send("POST", "session", code).Body).Decode(&reply); err != nil || reply.Token == "" {
		f.t.Fatalf("no session: %v", err)
	}
	return reply.Token
}

// wantRefusal checks that a POST request is refused for the reason, and does not reach the API.
func (f *fixture) wantRefusal(reason, path, token string, header ...string) {
	f.t.Helper()
	calls := len(f.calls)
	w := f.send("POST", path, token, header...)
	if w.Code < 400 || !strings.Contains(w.Body.String(), reason) || len(f.calls) > calls {
		f.t.Errorf("POST %s with %q: %d %s; want the refusal %s", path, header, w.Code, w.Body, reason)
	}
	if !f.refusals.DeleteLabelValues(reason) {
		f.t.Errorf("the refusal %s was not counted", reason)
	}
}

func (f *fixture) wantCall(token string, header ...string) {
	f.t.Helper()
	calls := len(f.calls)
	if w := f.send("POST", whoAmI, token, header...); len(f.calls) != calls+1 {
		f.t.Errorf("a call with %q did not reach the API: %d %s", header, w.Code, w.Body)
	}
}

func TestSignIn_LinkWorksOnceAndExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, "")
		used, late := f.newCode("jane"), f.newCode("jane")
		f.wantRefusal(ReasonSessionInvalid, whoAmI, used)
		time.Sleep(linkLifetime - time.Second)
		token := f.signIn(used)
		f.wantRefusal(ReasonLinkInvalid, "session", used)
		f.wantRefusal(ReasonLinkInvalid, "session", token)
		time.Sleep(2 * time.Second)
		f.wantRefusal(ReasonLinkInvalid, "session", late)
		f.wantCall(token)
		time.Sleep(sessionLifetime)
		f.wantRefusal(ReasonSessionInvalid, whoAmI, token)
	})
}

func TestSignOut_EndsCallsInProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, "")
		_, code, _ := strings.Cut(f.NewLink("jane", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })), "code=")
		token, other, ended := f.signIn(code), f.signIn(f.newCode("jane")), false
		go func() { f.send("POST", "api/ServiceAPIService/StreamLogs", token); ended = true }()
		synctest.Wait()
		f.send("DELETE", "session", token)
		if synctest.Wait(); !ended {
			t.Error("the stream continues")
		}
		f.wantRefusal(ReasonSessionInvalid, whoAmI, token)
		f.wantCall(other)

		code = f.newCode("jane")
		f.SignOutAll()
		f.wantRefusal(ReasonSessionInvalid, whoAmI, other)
		f.wantRefusal(ReasonLinkInvalid, "session", code)
	})
}

func TestSessions_OneUserCannotDisplaceAnother(t *testing.T) {
	f := newFixture(t, "")
	jane, first := f.signIn(f.newCode("jane")), f.signIn(f.newCode("guest"))
	for range 3 * maxTokensPerUser {
		f.signIn(f.newCode("guest"))
	}
	f.wantCall(jane)
	f.wantRefusal(ReasonSessionInvalid, whoAmI, first)
	if n := len(f.sessions.grants); n > maxTokensPerUser+2 {
		t.Errorf("%d sessions are kept", n)
	}
}

func TestServer_RefusesOtherSitesAndHosts(t *testing.T) {
	f := newFixture(t, "https://Console.example.com:443/")
	code := f.newCode("jane")
	f.wantRefusal(ReasonCrossSiteRequest, "session", code, "Sec-Fetch-Site", "cross-site")
	token := f.signIn(code)
	f.wantRefusal(ReasonCrossSiteRequest, whoAmI, token, "Sec-Fetch-Site", "same-site") // a deployed program on another port
	f.wantRefusal(ReasonCrossSiteRequest, whoAmI, token, "Origin", "http://127.0.0.1:8080")
	for _, host := range []string{"rebound.example:7701", "127.0.0.1.example", "shop.localhost:7701", "10.0.0.5:7701", "x.console.example.com", ""} {
		f.wantRefusal(ReasonHostNotAllowed, whoAmI, token, "Host", host)
		if w := f.send("GET", "", "", "Host", host); w.Code != http.StatusForbidden {
			t.Errorf("the page is served for host %q: %d", host, w.Code)
		}
	}
	for _, host := range []string{"localhost:9000", "[::1]:7701", "[::1]", "console.example.com"} {
		f.wantCall(token, "Host", host, "Sec-Fetch-Site", "same-origin")
	}
}

func TestServer_PassesOnOnlyListedProcedures(t *testing.T) {
	f := newFixture(t, "")
	token := f.signIn(f.newCode("jane"))
	for _, p := range []string{
		"UserAPIService/CreateConsoleLink", "ServiceAPIService/Deploy", "UserAPIService/WhoAmI%2F..%2FCreateUser",
		"ResourceService/ApplyResources", "ResourceService/DeleteResource",
	} {
		f.wantRefusal(ReasonProcedureNotAllowed, "api/"+p, token)
	}
	f.wantCall(token, "Fairlead-Principal", "spiffe://fairlead/operator/root")
	if r := f.calls[0]; r.URL.Path != "/fairlead.v1.UserAPIService/WhoAmI" || !slices.Equal(slices.Collect(maps.Keys(r.Header)), []string{"Content-Type"}) {
		t.Errorf("the API received %s with %v", r.URL, r.Header)
	}
}

func TestURL_IsLoopbackOrHTTPS(t *testing.T) {
	for listen, want := range map[string]string{"[::]:7701": "http://127.0.0.1:7701/console/", "[::1]:1": "http://[::1]:1/console/", "10.0.0.5:7701": ""} {
		s := New(nil)
		if s.SetListenAddress(listen); s.URL() != want || (s.NewLink("jane", nil) == "") != (want == "") {
			t.Errorf("listening on %s: URL = %q, want %q", listen, s.URL(), want)
		}
	}
	for _, text := range []string{"http://console.example.com", "console.example.com", "https://example.com/fairlead", "https://u@example.com"} {
		if _, err := ParseURL(text); err == nil {
			t.Errorf("ParseURL accepted %q", text)
		}
	}
}

func TestVerifyLink_RecognizesOnlyItsOwnServer(t *testing.T) {
	own := New(nil)
	var listening atomic.Pointer[Server]
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { listening.Load().ServeHTTP(w, r) }))
	defer server.Close()
	own.SetListenAddress(server.Listener.Addr().String())
	link := own.NewLink("jane", nil)
	for _, s := range []*Server{New(nil), own} {
		listening.Store(s)
		if got := VerifyLink(t.Context(), link); got != (s == own) {
			t.Errorf("VerifyLink = %v, want %v", got, !got)
		}
	}
}

func TestPage_LoadsOnlyAssetsThatBrowsersMayKeep(t *testing.T) {
	f := newFixture(t, "")
	page := f.send("GET", "", "")
	links := regexp.MustCompile(`(?:href|src)="([^"]*)"`).FindAllStringSubmatch(page.Body.String(), -1)
	if got := page.Header().Get("Cache-Control"); got != "no-cache" || len(links) == 0 {
		t.Fatalf("the page has Cache-Control %q and %d links", got, len(links))
	}
	for _, link := range links {
		if w := f.send("GET", link[1], ""); w.Code != http.StatusOK || !strings.Contains(w.Header().Get("Cache-Control"), "immutable") {
			t.Errorf("GET %s: %d, Cache-Control %q", link[1], w.Code, w.Header().Get("Cache-Control"))
		}
	}
	if w := f.send("GET", "0123abcd/app.js", ""); w.Code != http.StatusNotFound {
		t.Errorf("an asset of another version: %d", w.Code)
	}
}

func TestAssets(t *testing.T) {
	f, compressed, called := newFixture(t, ""), 0, map[string]bool{}
	err := fs.WalkDir(assets, "assets", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		path := strings.TrimSuffix(strings.TrimPrefix(name, "assets/"), "index.html")
		w := f.send("GET", path, "")
		if w.Code != http.StatusOK || w.Header().Get("Content-Security-Policy") == "" {
			t.Errorf("GET %s: %d, %v", path, w.Code, w.Header())
		}
		if again := f.send("GET", path, "", "If-None-Match", w.Header().Get("ETag")); again.Code != http.StatusNotModified {
			t.Errorf("GET %s with its ETag: %d", path, again.Code)
		}
		for _, procedure := range regexp.MustCompile(`[A-Z]\w+Service/\w+`).FindAllString(w.Body.String(), -1) {
			called[procedure] = true
		}
		var packed bytes.Buffer
		z := gzip.NewWriter(&packed)
		if _, err := w.Body.WriteTo(z); err != nil {
			return err
		}
		err = z.Close()
		compressed += packed.Len()
		return err
	})
	if err != nil || compressed > 500<<10 {
		t.Errorf("the assets have %d bytes when compressed, want at most 500 KiB; error %v", compressed, err)
	}
	t.Logf("%d bytes compressed", compressed)
	if got := slices.Sorted(maps.Keys(called)); !slices.Equal(got, procedures) {
		t.Errorf("the pages call\n%v\nbut sessions may call\n%v", got, procedures)
	}
	for _, procedure := range procedures {
		if _, ok := rpcauth.RuleFor("fairlead.v1." + procedure); !ok {
			t.Errorf("%s is not in the users' API", procedure)
		}
	}
}

func TestContractRequest_WritesOnlyTheChangesToTheVersionRead(t *testing.T) {
	got, err := contractRequest(strings.NewReader(
		`{"service": "web", "version": "7", "changes": {"ramp": 5, "latency.ratio": 4, "latency.floor": 1}, "deploys": [{}], "fields": ["policy"]}`))
	want := `{"fields":["health.latency.floor","health.latency.ratio","health.ramp"],` +
		`"resources":[{"name":"web","service":{"health":{"latency":{"floor":1,"ratio":4},"ramp":5}},"version":"7"}]}`
	if err != nil || string(got) != want {
		t.Errorf("got %s, %v; want %s", got, err, want)
	}
	// Without any fields, the API would replace all of the service's settings.
	for _, body := range []string{`{"service": "web", "version": "7", "changes": {}}`, `{"service": "web", "changes": {"ramp": 5}}`, `[`} {
		if got, err := contractRequest(strings.NewReader(body)); err == nil {
			t.Errorf("%s was accepted as %s", body, got)
		}
	}
}

func TestClose_IsAnOutageAndNotTheEndOfASession(t *testing.T) {
	f := newFixture(t, "")
	token := f.signIn(f.newCode("jane"))
	f.Close()
	f.wantRefusal(ReasonShuttingDown, whoAmI, token)
	if w := f.send("POST", whoAmI, token); w.Code != http.StatusServiceUnavailable {
		t.Errorf("status = %d, want 503", w.Code)
	}
}
