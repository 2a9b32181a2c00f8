package api

import (
	"strings"
	"testing"
)

func TestHostNames_DoNotOpenAProtectedSite(t *testing.T) {
	t.Parallel()
	const password = `"protection": {"basicAuth": [{"user": "a", "password": "b"}]}`
	names := func(list string) string { return deploys("web", `"expectedGeneration": 1, "hostNames": [`+list+`]`) }
	route := func(name, hosts string, more ...string) string {
		return resources(httpRoute(name, append(more, `"hostnames": [`+hosts+`]`, toBackend("web"))...))
	}
	for name, tc := range map[string]struct {
		had     string
		change  []string
		refused bool
	}{
		"added name":                {`"a.example"`, []string{names(`"a.example", "b.example"`)}, true},
		"changed name":              {`"a.example"`, []string{names(`"b.example"`)}, true},
		"first name":                {``, []string{names(`"b.example/shop"`)}, true},
		"same names":                {`"a.example"`, []string{names(`"a.example"`)}, false},
		"only a staging name":       {`"www.example"`, []string{names(`"www.example", "b.example"`)}, false},
		"the route follows":         {`"a.example"`, []string{names(`"b.example"`), route("r", `"b.example"`, password)}, false},
		"the route has a wildcard":  {`"a.example"`, []string{names(`"b.a.example"`), route("r", `"*.a.example"`, password)}, false},
		"an open route for it":      {`"a.example"`, []string{names(`"b.example"`), route("open", `"b.example"`)}, false},
		"the protection is removed": {`"a.example"`, []string{names(`"b.example"`), route("r", `"a.example"`), `"force": true`}, false},
	} {
		t.Run(name, func(t *testing.T) {
			w := newResourceFixture(t)
			w.mustApply(deploys("web", `"hostNames": [`+tc.had+`]`), route("r", `"a.example"`, password))
			_, err := w.apply(tc.change...)
			if tc.refused && (err == nil || !strings.Contains(err.Error(), "would be open to everyone at b.example")) {
				t.Errorf("got %v, want a refusal", err)
			}
			if !tc.refused && err != nil {
				t.Error(err)
			}
		})
	}
}
