package netprobe

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

func TestCheck_HTTP(t *testing.T) {
	requests := make(chan string, 10)
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests <- strings.TrimSpace(r.Proto + " " + r.Host + " " + r.Header.Get("Token"))
		switch {
		case r.Host != "shop":
			w.WriteHeader(http.StatusBadRequest)
		case r.URL.Path == "/down":
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetHTTP1(true)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Start()
	defer server.Close()

	target := &Target{Address: server.Listener.Addr().String()}
	withHeaders := fleet.Probe{Headers: map[string]string{"host": "other", "token": "x"}}
	for _, step := range []struct {
		name  string
		check fleet.NetworkCheck
		pass  bool
		want  []string
	}{
		{"no name is accepted", fleet.NetworkCheck{HostNames: []string{"a"}}, false, []string{"HTTP/1.1 a", "HTTP/1.1 " + target.Address}},
		{"second name is accepted", fleet.NetworkCheck{HostNames: []string{"a", "shop"}}, true, []string{"HTTP/1.1 a", "HTTP/1.1 shop"}},
		{"names change", fleet.NetworkCheck{HostNames: []string{"b"}}, true, []string{"HTTP/1.1 shop"}},
		{"server error", fleet.NetworkCheck{Probe: fleet.HTTPProbe("/down")}, false, []string{"HTTP/1.1 shop"}},
		{"headers", fleet.NetworkCheck{Probe: withHeaders}, false, []string{"HTTP/1.1 other x"}},
		{"h2c", fleet.NetworkCheck{HTTP2: true}, true, []string{"HTTP/2.0 shop"}},
	} {
		step.check.Type = fleet.ProbeHTTP
		err := target.Check(t.Context(), DefaultDial, step.check)
		var got []string
		for len(requests) > 0 {
			got = append(got, <-requests)
		}
		if (err == nil) != step.pass || !slices.Equal(got, step.want) {
			t.Errorf("%s: error %v after requests %q, want pass=%t after %q", step.name, err, got, step.pass, step.want)
		}
	}
}

func TestCheck_TLS(t *testing.T) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.TLS.ServerName != "shop" || r.URL.Path == "/h2" && r.ProtoMajor != 2 {
			w.WriteHeader(http.StatusInternalServerError)
		}
	}))
	server.EnableHTTP2 = true
	server.StartTLS()
	defer server.Close()
	plain := httptest.NewServer(http.NotFoundHandler())
	defer plain.Close()
	tcp, names := fleet.Probe{Type: fleet.ProbeTCP}, []string{"shop:443"}
	for _, test := range []struct {
		server *httptest.Server
		check  fleet.NetworkCheck
		pass   bool
	}{
		{server, fleet.NetworkCheck{Probe: fleet.HTTPProbe("/"), HostNames: names, TLS: true}, true},
		{server, fleet.NetworkCheck{Probe: fleet.HTTPProbe("/h2"), HostNames: names, TLS: true, HTTP2: true}, true},
		{server, fleet.NetworkCheck{Probe: fleet.HTTPProbe("/"), HostNames: names}, false},
		{server, fleet.NetworkCheck{Probe: tcp, TLS: true}, true},
		{plain, fleet.NetworkCheck{Probe: tcp, TLS: true}, false},
	} {
		target := &Target{Address: test.server.Listener.Addr().String()}
		if err := target.Check(t.Context(), DefaultDial, test.check); (err == nil) != test.pass {
			t.Errorf("%+v: %v, want pass=%t", test.check, err, test.pass)
		}
	}
}

func TestCheck_Redirects(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Header.Get("X-Forwarded-Host") != "shop" || r.Header.Get("X-Forwarded-For") == "":
			w.WriteHeader(http.StatusBadGateway)
		case r.Header.Get("X-Forwarded-Proto") != "https" || r.URL.Path == "/distrusts-proxy":
			http.Redirect(w, r, "https://shop"+r.URL.RequestURI(), http.StatusMovedPermanently)
		case r.URL.Query().Has("to"):
			http.Redirect(w, r, r.URL.Query().Get("to"), http.StatusFound)
		case r.URL.Path == "/broken":
			w.WriteHeader(http.StatusInternalServerError)
		}
	}))
	defer server.Close()
	for path, want := range map[string]struct{ pass, warn bool }{
		"/":                        {pass: true},
		"/broken":                  {},
		"/distrusts-proxy":         {},
		"/?to=/broken":             {},
		"/?to=/login":              {pass: true, warn: true},
		"/?to=https://login.test/": {pass: true, warn: true},
	} {
		target := &Target{Address: server.Listener.Addr().String()}
		err := target.Check(t.Context(), DefaultDial, fleet.NetworkCheck{Probe: fleet.HTTPProbe(path), HostNames: []string{"shop"}})
		if (err == nil) != want.pass || (target.Redirects() != "") != want.warn {
			t.Errorf("%s: error %v and warning %q, want %+v", path, err, target.Redirects(), want)
		}
	}
}
