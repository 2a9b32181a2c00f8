package rules

import (
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// The behavior that clients see is tested with testutil/rulestest.

func compiled(t rapid.TB, s *Set) *Set {
	if err := s.Compile(); err != nil {
		t.Fatal(err)
	}
	return s
}

// The xDS server relies on the order of Entries, and everything else on the index.
func TestTable_IndexAgreesWithTheOrderOfEntries(t *testing.T) {
	path := rapid.Map(rapid.SliceOfN(rapid.SampledFrom([]string{"a", "ab", "b"}), 0, 3), func(s []string) string { return "/" + strings.Join(s, "/") })
	method := rapid.SampledFrom([]string{"", http.MethodGet, http.MethodPut})
	rapid.Check(t, func(t *rapid.T) {
		var sets []*Set
		for range rapid.IntRange(1, 12).Draw(t, "sets") {
			m := Match{Path: path.Draw(t, "path"), PathType: PathType(rapid.IntRange(0, 2).Draw(t, "type")), Method: method.Draw(t, "method")}
			hosts := rapid.SliceOfN(rapid.SampledFrom([]string{"a.x.test", "x.test", "*.x.test", "*.test"}), 0, 2).Draw(t, "hosts")
			sets = append(sets, compiled(t, &Set{Created: rapid.Int64Range(0, 2).Draw(t, "created"), Hosts: hosts, Rules: []Rule{{Matches: []Match{m}}}}))
		}
		table := NewTable(sets)
		r := &Request{
			Host: rapid.SampledFrom([]string{"a.x.test", "b.a.x.test", "x.test", "test", ""}).Draw(t, "host"),
			Path: path.Draw(t, "request"), Method: method.Draw(t, "method"),
		}
		var want *Entry
		for _, e := range table.Entries() {
			suffix, wildcard := strings.CutPrefix(e.Host, "*")
			hostMatches := e.Host == "" || e.Host == r.Host || wildcard && strings.HasSuffix(r.Host, suffix)
			pathMatches := r.Path == e.Match.Path || e.Match.PathType == Prefix && strings.HasPrefix(r.Path, e.Match.path+"/")
			if want == nil && hostMatches && pathMatches && e.Match.accepts(r) {
				want = e
			}
		}
		if got := table.Decide(r, 0).Entry; got != want {
			t.Fatalf("the index finds %+v, and the order %+v", got, want)
		}
	})
}

func TestDecide_RedirectPorts(t *testing.T) {
	for _, c := range []struct {
		authority string
		to        Redirect
		want      string
	}{
		{"a.test:8080", Redirect{Rewrite: Rewrite{Host: "b.test"}}, "http://b.test:8080/x"},
		{"a.test:80", Redirect{}, "http://a.test/x"},
		{"a.test:8080", Redirect{Scheme: "https"}, "https://a.test/x"},
		{"a.test", Redirect{Scheme: "https", Port: 443}, "https://a.test/x"},
		{"[::1]:80", Redirect{Port: 443}, "http://[::1]:443/x"},
		{"[::1]", Redirect{Rewrite: Rewrite{Path: "//b.test"}}, "http://[::1]//b.test"},
	} {
		c.to.Status = http.StatusFound
		table := NewTable([]*Set{compiled(t, &Set{Rules: []Rule{{Matches: []Match{{}}, Redirect: &c.to}}})})
		if got := table.Decide(&Request{Scheme: "http", Authority: c.authority, Path: "/x"}, 0).Location; got != c.want {
			t.Errorf("%s with %+v is redirected to %s, want %s", c.authority, c.to, got, c.want)
		}
	}
}

func TestDecide_LenientServersCannotEvadeARestriction(t *testing.T) {
	restricted := &Protection{AllowFrom: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}}
	to := []Backend{{Service: "web", Weight: 1}}
	table := NewTable([]*Set{compiled(t, &Set{Rules: []Rule{
		{Name: "open", Matches: []Match{{}, {Path: "/admin/Health"}}, Backends: to},
		{Name: "closed", Matches: []Match{{Path: "/admin"}, {Path: "/export", PathType: Exact, Method: "GET"}, {Path: "/Db/.*", PathType: Regexp}}, Backends: to, Protection: restricted},
	}})})
	for request, want := range map[string]string{
		"GET /export": "closed", "POST /export": "open", "GET /admin/Health": "open", "GET /admin/health": "closed", "GET /%": "open",
		"HEAD /export": ReasonAmbiguous, "get /export": ReasonAmbiguous, "GET /export/": ReasonAmbiguous, "GET /Export": ReasonAmbiguous,
		"GET /" + strings.Repeat("x", maxSteps): ReasonTooLong,
		"GET /Db/x":                             "closed", "GET /db/x": ReasonAmbiguous, "GET /db": ReasonAmbiguous,
		"GET /admin#": ReasonAmbiguous, "GET /./admin": ReasonAmbiguous, "GET /admin/Health/..": ReasonAmbiguous,

		"GET //x/admin/a": ReasonAmbiguous, `GET /\x/admin`: ReasonAmbiguous, "GET ///u@x//ADMIN": ReasonAmbiguous, "GET //x%23/admin#": ReasonAmbiguous,
		"GET /admin\xa0": ReasonAmbiguous, "GET /export\x85": ReasonAmbiguous, "GET /admin%09": ReasonAmbiguous, "GET /export/%C2%A0": ReasonAmbiguous,
		`GET /x%5Cy\..\admin`: ReasonAmbiguous, "GET /x%23/../admin#/../y": ReasonAmbiguous, "GET /x%252Fy/..%2Fadmin": ReasonAmbiguous,
		"GET /x/..;/admin/..%3B/../a": ReasonAmbiguous, "GET /.//admin//../a": ReasonAmbiguous,
		"GET //x/y": "open", "GET /a//admin": "open", "GET /admin%C3%A0": "open", "GET /a..b/..c/d..": "open",
	} {
		method, path, _ := strings.Cut(request, " ")
		if d := table.Decide(&Request{Method: method, Path: path}, 0); d.RuleName()+d.Reason != want {
			t.Errorf("%.40s: got %s%s, want %s", request, d.RuleName(), d.Reason, want)
		}
	}
}

func TestDecide_RepeatedFieldsCannotEvadeARestriction(t *testing.T) {
	to, admin := []Backend{{Service: "web", Weight: 1}}, []Field{{Name: "X-Mode", Value: "admin"}}
	table := NewTable([]*Set{compiled(t, &Set{Rules: []Rule{
		{Name: "open", Matches: []Match{{}}, Backends: to},
		{Name: "closed", Matches: []Match{{Headers: admin}, {Query: admin}}, Backends: to, Protection: &Protection{AllowFrom: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}}},
	}})})
	for want, requests := range map[string][]Request{
		"open":   {{Query: "X-Mode=a&b=admin"}, {Header: http.Header{"X-Mode": {"a", "b"}}}},
		"closed": {{Query: "X-Mode=admin&X-Mode=a"}, {Header: http.Header{"X-Mode": {"admin"}}}},
		ReasonAmbiguous: {
			{Query: "X-Mode=a&X-Mode=%61dmin"},
			{Query: "a=1;X-Mode=admin"},
			{Query: "X-Mode=admin#a"},
			{Query: "x-MODE=admin"},
			{Query: "X-Mode%5B%5D=admin"},
			{Query: "[X-Mode]=admin"},
			{Header: http.Header{"X-Mode": {"a", "admin"}}},
			{Header: http.Header{"X-Mode": {"admin, a"}}},
			{Header: http.Header{"X_mode": {"admin"}}},
		},
	} {
		for _, r := range requests {
			r.Path = "/"
			if d := table.Decide(&r, 0); d.RuleName()+d.Reason != want {
				t.Errorf("%q, %v: got %s%s, want %s", r.Query, r.Header, d.RuleName(), d.Reason, want)
			}
		}
	}
}

func TestEditRequest_RemovesOtherSpellings(t *testing.T) {
	rule := Rule{Matches: []Match{{}}, Backends: []Backend{{Service: "web", Weight: 1}}}
	rule.Request = HeaderEdit{Remove: []string{"x-debug"}, Set: []Header{{Name: "X-Tenant", Value: "a"}}}
	d := NewTable([]*Set{compiled(t, &Set{Rules: []Rule{rule}})}).Decide(&Request{Path: "/"}, 0)
	h := http.Header{"X_debug": {"1"}, "X.tenant": {"b"}, "X_other": {"c"}}
	if d.EditRequest(h); len(h["X_debug"])+len(h["X.tenant"]) > 0 || h.Get("X_other") != "c" || h.Get("X-Tenant") != "a" {
		t.Errorf("header = %v", h)
	}
}

func TestDecode_RefusesWhatItCannotEnforce(t *testing.T) {
	for _, text := range []string{
		`[null]`, `[{"rules": [{"protection": {"future": true}}]}]`, `[{"rules": [{"matches": [{"pathType": 7}]}]}]`,
		`[{"rules": [{"matches": [{"pathType": 1, "path": "a)|(b"}]}]}]`, `[{"rules": [{"redirect": {"status": 0}}]}]`,
		`[{"rules": [{"backends": [{"service": "a", "weight": -1}]}]}]`,
		`[{"rules": [{"matches": [{"pathType": 1, "path": "(abcdefgh){1000}"}]}]}]`,
		`[{"rules": [{"matches": [` + strings.Repeat(`{"pathType": 1, "path": "[^/]{1,255}"},`, 100) + `{}]}]}]`,
	} {
		if _, err := Decode(text); err == nil {
			t.Errorf("%s is accepted", text)
		}
	}
}
