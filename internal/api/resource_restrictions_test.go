package api

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
)

func TestExact_EndsOnlyItsOwnRestrictionsUnasked(t *testing.T) {
	t.Parallel()
	const (
		password = `"protection": {"basicAuth": [{"user": "u", "password": "pw123456"}]}`
		allowed  = `"protection": {"allowFrom": ["10.0.0.0/8"]}`
		static   = `"endpoints": [{"address": "192.0.2.1:80"}]`
	)
	site := onHost("a.example") + ", " + toBackend("web")
	cases := map[string]struct{ kind, open, closed string }{
		"password":    {"httpRoute", site, site + ", " + password},
		"gRPC":        {"grpcRoute", site, site + ", " + allowed},
		"one rule":    {"httpRoute", site, onHost("a.example") + `, "rules": [{"backendRefs": [{"name": "web"}], ` + allowed + `}]`},
		"host name":   {"httpRoute", site + ", " + allowed, `"hostnames": ["a.example", "b.example"], ` + toBackend("web") + ", " + allowed},
		"maintenance": {"httpRoute", site, site + `, "protection": {"maintenance": true}`},
		"publishers":  {"queue", ``, `"publishers": ["web"]`},
		"callers":     {"service", static, static + `, "policy": {"allowedCallers": ["service/web"]}`},
		"any caller":  {"service", `"policy": {"allowedCallers": ["*"]}`, `"policy": {"allowedCallers": ["service/web"]}`},
		"paths":       {"service", static, static + `, "paths": [{"path": "/admin", ` + password + `}]`},
		"exposure":    {"service", static + `, "exposure": {}`, static + `, "exposure": {"clusterLocal": true}`},
		"agents":      {"service", `"sources": [{"name": "a", "registered": {}}]`, `"sources": [{"name": "a", "registered": {"agents": ["m1"]}}]`},
		"scope":       {"user", `"grants": [{"role": "deployer"}]`, `"grants": [{"role": "deployer", "services": ["web"]}]`},
		"deny":        {"defaultAccess", `"mode": "allow"`, `"mode": "deny"`},
	}
	const own, other, command = `"merge": true, "set": "own"`, `"merge": true, "set": "other"`, `"merge": false`
	for name, tc := range cases {
		for author, writers := range map[string][]string{
			"own": {own}, "other set": {other}, "both sets": {other, own}, "command": {command}, "exported command": {command, other},
		} {
			t.Run(name+"/"+author, func(t *testing.T) {
				w := newResourceFixture(t)
				with := func(spec string) string {
					return resources(fmt.Sprintf(`{"name": "default", %q: {%s}}`, tc.kind, spec))
				}
				w.mustApply(deploys("web", `"instances": 1`), with(tc.open), own)
				for _, writer := range writers {
					w.mustApply(with(tc.closed), writer, `"force": true`)
				}
				exact := with(tc.open) + ", " + own + `, "exact": true, "openedServices": ["default"]`
				if author == "own" {
					w.mustApply(exact)
					return
				}
				if _, err := w.apply(exact); !errcode.HasReason(err, resource.ReasonRestrictionRemoved) {
					t.Fatalf("got %v, want a refusal", err)
				}
				w.mustApply(with(tc.closed), own, `"exact": true, "dryRun": true`)
				if got := w.mustApply(exact, `"force": true`); !strings.HasSuffix(got, "updated") {
					t.Errorf("the forced apply reports %q", got)
				}
			})
		}
	}
}

func TestPrune_EndsOnlyItsOwnProtectionUnasked(t *testing.T) {
	t.Parallel()
	const own, command = `"merge": true, "set": "own"`, `"merge": false`
	const protection = `, "protection": {"allowFrom": ["10.0.0.0/8"]}`
	for name, tc := range map[string]struct {
		kind, added, writer string
		asks                bool
	}{
		"its own protection":   {"httpRoute", protection, own, false},
		"a command's":          {"httpRoute", protection, command, true},
		"a command's for gRPC": {"grpcRoute", protection, command, true},
		"another change":       {"httpRoute", `, "parentRefs": [{"name": "fairlead"}]`, command, false},
	} {
		t.Run(name, func(t *testing.T) {
			w := newResourceFixture(t)
			with := func(added string) string {
				return resources(fmt.Sprintf(`{"name": "site", %q: {%s, %s%s}}`, tc.kind, onHost("a.example"), toBackend("web"), added))
			}
			w.mustApply(deploys("web", `"instances": 1`), with(""), own)
			w.mustApply(with(tc.added), tc.writer)
			prune := own + `, "prune": true, "keep": ["Workload/web"]`
			if tc.asks {
				w.mustApply(with(""), own) // it keeps the command's field
				w.expectRefusal(resource.ReasonRestrictionRemoved, prune)
				prune += `, "force": true`
			}
			if got := w.mustApply(prune); !strings.HasSuffix(got, "site deleted") {
				t.Errorf("the prune reports %q", got)
			}
		})
	}
}

func TestLiftedRestrictions(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ kind, before, after, want string }{
		{"source", `{"kubernetes": {"namespaces": ["a"]}}`, `{"kubernetes": {}}`, "the list of namespaces"},
		{"service", `{"policy": {"mtls": true}}`, `{}`, "mutual TLS"},
		{"defaultAccess", `{"mode": "deny", "mtls": true}`, `{"mode": "deny"}`, "mutual TLS"},
		{
			"oidcGroup", `{"grants": [{"role": "deployer", "owners": ["a"], "domains": ["a.example"]}]}`,
			`{"grants": [{"role": "deployer", "owners": ["a"]}]}`, "the domains of the role deployer",
		},
	} {
		var before, after pb.Resource
		for r, spec := range map[*pb.Resource]string{&before: tc.before, &after: tc.after} {
			if err := protojson.Unmarshal(fmt.Appendf(nil, `{%q: %s}`, tc.kind, spec), r); err != nil {
				t.Fatal(err)
			}
		}
		_, old := apikind.SpecOf(&before)
		_, next := apikind.SpecOf(&after)
		if got := strings.Join(liftedRestrictions(old, next), ", "); got != tc.want {
			t.Errorf("%s: got %q, want %q", tc.kind, got, tc.want)
		}
		if got := liftedRestrictions(next, old); len(got) > 0 {
			t.Errorf("%s: adding the restriction lifts %q", tc.kind, got)
		}
	}
}
