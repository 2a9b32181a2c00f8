package workloadpb

import (
	"net/http"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

func compileJSON(t *testing.T, spec RouteSpec, text string) *Route {
	t.Helper()
	if err := protojson.Unmarshal([]byte(text), spec); err != nil {
		t.Fatal(text, err)
	}
	return CompileRoute("r", spec)
}

func oneRule(fields string) string {
	return `{"hostnames": ["a.example"], "rules": [{` + fields + `}]}`
}

func TestCompileRoute_RefusesByField(t *testing.T) {
	filter := func(fields string) string { return oneRule(`"filters": [{` + fields + `}]`) }
	remove := func(name string) string {
		return filter(`"type": "RequestHeaderModifier", "requestHeaderModifier": {"remove": ["` + name + `"]}`)
	}
	path := func(value string) string { return oneRule(`"matches": [{"path": {"value": "` + value + `"}}]`) }
	const rule = "spec.rules[0]"
	mirror := func(fields string) string {
		return oneRule(`"backendRefs": [{"name": "a"}], "filters": [{"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "b"}, ` + fields + `}}]`)
	}
	for want, specs := range map[string][]string{
		"spec.parentRefs":                {`{}`},
		"spec.parentRefs[0].sectionName": {`{"parentRefs": [{"name": "g", "sectionName": "web"}]}`},
		"spec.parentRefs[0].port":        {`{"parentRefs": [{"name": "g", "port": 80}]}`},
		"spec.hostnames[0]": {
			`{"hostnames": ["web"]}`, `{"hostnames": ["web.fairlead.internal"]}`, `{"hostnames": ["*.localhost"]}`, `{"hostnames": ["a.example/x"]}`,
		},
		"spec.protection": {
			`{"parentRefs": [{"name": "web", "kind": "Service"}], "protection": {"maintenance": true}}`,
			`{"parentRefs": [{"name": "g", "sectionName": "https"}], "protection": {"allowFrom": ["::1"]}}`,
		},
		"spec.rules[1].name":            {`{"hostnames": ["a.example"], "rules": [{"name": "a"}, {"name": "a"}]}`},
		rule + ".matches[0].path.value": {path("x"), path("/a//b"), path("/a/../b"), path("/a/%2E"), path("/a%2fb"), path("/a?b"), path("/%")},
		rule + ".matches[0].headers[0].value": {
			oneRule(`"matches": [{"headers": [{"name": "a", "value": "(", "type": "RegularExpression"}]}]`),
		},
		rule + ".filters[0]":                                    {filter(`"type": "URLRewrite"`)},
		rule + ".filters[0].type":                               {filter(`"type": "CORS"`), filter(`"type": "ExternalAuth"`)},
		rule + ".backendRefs[0].filters[0].type":                {oneRule(`"backendRefs": [{"name": "a", "filters": [{"type": "RequestMirror"}]}]`)},
		rule + ".filters[0].requestMirror":                      {mirror(`"percent": 5, "fraction": {"numerator": 1}`)},
		rule + ".filters[0].requestMirror.percent":              {mirror(`"percent": 101`), mirror(`"percent": -1`)},
		rule + ".filters[0].requestMirror.fraction.numerator":   {mirror(`"fraction": {}`), mirror(`"fraction": {"numerator": 3, "denominator": 2}`)},
		rule + ".filters[0].requestMirror.fraction.denominator": {mirror(`"fraction": {"numerator": 0, "denominator": 0}`)},
		rule + ".filters[0].requestMirror.backendRef":           {filter(`"type": "RequestMirror", "requestMirror": {}`)},
		rule + ".filters[0].requestHeaderModifier.remove[0]": {
			remove("Host"), remove("content-length"), remove("Upgrade"), remove("Fairlead-Tag"), remove("a b"),
		},
		rule + ".filters[0].urlRewrite.path.type": {oneRule(`"matches": [{"path": {"type": "Exact"}}],
			"filters": [{"type": "URLRewrite", "urlRewrite": {"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": ""}}}]`)},
		rule + ".filters":                          {oneRule(`"backendRefs": [{"name": "a"}], "filters": [{"type": "RequestRedirect", "requestRedirect": {}}]`)},
		rule + ".backendRefs[0].kind":              {oneRule(`"backendRefs": [{"name": "a", "kind": "Bucket"}]`)},
		rule + ".backendRefs[0].weight":            {oneRule(`"backendRefs": [{"name": "a", "weight": -1}]`)},
		rule + ".timeouts.backendRequest":          {oneRule(`"timeouts": {"request": "1s", "backendRequest": "2s"}`)},
		rule + ".retry.attempts":                   {oneRule(`"retry": {"attempts": 11}`)},
		rule + ".sessionPersistence.sessionName":   {oneRule(`"sessionPersistence": {"type": "Header"}`)},
		rule + ".protection.allowFrom[0]":          {oneRule(`"protection": {"allowFrom": ["10.0.0.0/33"]}`)},
		rule + ".protection.rateLimit.requests":    {oneRule(`"protection": {"rateLimit": {}}`)},
		rule + ".protection.basicAuth[0].password": {oneRule(`"protection": {"basicAuth": [{"user": "a"}]}`)},
	} {
		for _, spec := range specs {
			if got := compileJSON(t, &pb.HTTPRouteSpec{}, spec).Problems; len(got) != 1 || got[0].Path != want {
				t.Errorf("%s: %v, want a problem with %s", spec, got, want)
			}
		}
	}
}

func TestCompileRoute_Mirrors(t *testing.T) {
	const spec = `{"hostnames": ["a.example"], "rules": [{"backendRefs": [{"name": "a"}], "filters": [
		{"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "next---b"}}},
		{"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "c"}, "percent": 0}},
		{"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "d"}, "fraction": {"numerator": 25}}},
		{"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "e"}, "fraction": {"numerator": 1, "denominator": 8}}}]}]}`
	for _, route := range []*Route{compileJSON(t, &pb.HTTPRouteSpec{}, spec), compileJSON(t, &pb.GRPCRouteSpec{}, spec)} {
		mirrors := route.Set.Rules[0].Mirrors
		if len(route.Problems) > 0 || len(mirrors) != 4 || mirrors[0].Service != "b" || mirrors[0].Tag != "next" {
			t.Fatalf("got %+v, %v", mirrors, route.Problems)
		}
		for i, share := range []float64{1, 0, 0.25, 0.125} {
			if mirrors[i].Share != share {
				t.Errorf("mirror %d has the share %v, want %v", i, mirrors[i].Share, share)
			}
			if route.References[i].Backend != &mirrors[i].Backend {
				t.Errorf("mirror %d is not checked like a back end", i)
			}
		}
	}
}

func TestCompileRoute_Defaults(t *testing.T) {
	got := compileJSON(t, &pb.HTTPRouteSpec{}, `{"hostnames": ["A.example"],
		"protection": {"allowFrom": ["10.1.2.3/8", "::1"], "maintenance": true, "maintenancePage": "soon"},
		"rules": [{"backendRefs": [{"name": "v2---web"}], "retry": {}, "timeouts": {"request": "0s"}, "sessionPersistence": {},
			"filters": [{"type": "URLRewrite", "urlRewrite": {"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": ""}}}],
			"protection": {"maintenance": false, "rateLimit": {"requests": 5}}},
			{"filters": [{"type": "RequestRedirect", "requestRedirect": {}}], "protection": {"allowFrom": ["10.0.0.1"]}}]}`)
	want, err := rules.Decode(`[{"name": "httproute.r", "hosts": ["a.example"], "listeners": ["http", "https", "internal"], "rules": [
		{"matches": [{"path": "/"}], "backends": [{"service": "web", "tag": "v2", "weight": 1}], "rewrite": {"prefix": "/"}, "timeout": -1,
			"retry": {"attempts": 2}, "affinity": {"cookie": "httproute.r.0"},
			"protection": {"allowFrom": ["10.0.0.0/8", "::1/128"], "rateLimit": {"requests": 5, "per": 1000000000, "burst": 5}}},
		{"matches": [{"path": "/"}], "redirect": {"status": 302}, "protection": {"allowFrom": ["10.0.0.1/32"], "maintenance": "soon"}}]}]`)
	if err != nil || len(got.Problems) > 0 || rules.Encode(&got.Set) != rules.Encode(want...) {
		t.Errorf("%v %v\n got %s\nwant %s", err, got.Problems, rules.Encode(&got.Set), rules.Encode(want...))
	}
}

func TestCompileRoute_GRPCPrecedence(t *testing.T) {
	route := compileJSON(t, &pb.GRPCRouteSpec{}, `{"hostnames": ["a.example"], "rules": [{"name": "any"},
		{"name": "method", "matches": [{"method": {"method": "Get"}}, {"method": {"method": "Put"}}]},
		{"name": "service", "matches": [{"method": {"service": "shop.Cart"}}]},
		{"name": "both", "matches": [{"method": {"service": "shop.Cart", "method": "Put"}}]},
		{"name": "pattern", "matches": [{"method": {"type": "RegularExpression", "service": "^a|b$"}}]}]}`)
	if len(route.Problems) > 0 {
		t.Fatal(route.Problems)
	}
	table := rules.NewTable([]*rules.Set{&route.Set})
	for path, want := range map[string]string{
		"/x.Y/List": "any", "/x.Y/Get": "method", "/shop.Cart/List": "service", "/shop.Cart/Get": "service",
		"/shop.Cart/Put": "both", "/shop.Carts/List": "any", "/b/List": "pattern", "/ab/List": "any",
	} {
		if d := table.Decide(&rules.Request{Host: "a.example", Method: http.MethodPost, Path: path}, 0); d.RuleName() != want {
			t.Errorf("%s matches %q, want %s", path, d.RuleName(), want)
		}
	}
}
