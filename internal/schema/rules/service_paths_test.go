package rules_test

import (
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// requestFrom reads METHOD PATH [NAME=VALUE].
func requestFrom(text string) rules.Request {
	words := strings.Fields(text)
	r := rules.Request{Method: words[0], Path: words[1], Header: http.Header{}}
	for _, field := range words[2:] {
		name, value, _ := strings.Cut(field, "=")
		r.Header.Add(name, value)
	}
	return r
}

func statusFor(t *rules.PathTable, caller, request string) int {
	if _, refusal := t.Check(requestFrom(request), authz.ParseCaller(caller)); refusal != nil {
		return refusal.Status
	}
	return http.StatusOK
}

var onlyOps = []string{"service/ops"}

func TestPaths_Callers(t *testing.T) {
	paths := rules.Paths{
		{Path: "/admin", Callers: onlyOps},
		{Path: "/admin/status", Methods: []string{"GET"}, Callers: []string{"service/*"}},
		{Path: "/admin/health", Open: true},
		{Path: "/admin/slow", Protection: &rules.Protection{MaxBodyBytes: 1}},
		{Path: "/orders", Methods: []string{"DELETE"}, Callers: onlyOps},
		{Path: "/report", Methods: []string{"GET"}, Callers: onlyOps},
		{Path: "/key", Exact: true, Callers: onlyOps},
	}
	// An instance's proxy gets only the callers, and must decide as a gateway does.
	for _, given := range []rules.Paths{paths, paths.OnlyCallers()} {
		table := rules.NewPathTable("", rules.DecodePaths(given.Encode()))
		for status, requests := range map[int][]string{
			200: {
				"GET /", "GET /administrator", "GET /admin/status", "HEAD /admin/status/x", "POST /admin/health", "POST /orders/1",
				"GET /key/x", "GET /files/a%2Fb", "POST /orders/1 X-HTTP-Method-Override=PUT",
			},
			403: {
				"GET /admin", "GET /admin/", "GET /admin/users", "POST /admin/status", "GET /admin/slow", "DELETE /orders/1", "HEAD /report",
				"GET /key", "GET /key/", "GET /KEY", "GET /ADMIN", "GET /%61dmin", "GET /admin%20", "GET /admin/HEALTH", "delete /orders/1",
				"GET //host/admin", "POST /orders/1 X-HTTP-Method-Override=delete", "POST /orders/1 X_Http_Method=DELETE",
				"POST /orders/1 X-Method-Override=A,B,C,D,E",
			},
			400: {
				"GET /admin/../", "GET /x/../admin", "GET /admin/health/../users", "GET /admin/health/%2e%2e/users", "GET //admin",
				"GET /admin%2fusers", "GET /%2Fadmin", "GET /admin/health%2F..%2Fusers", "GET /./admin", "GET /admin;x", `GET /admin\users`,
				"GET /admin%00", "GET /admin%3F",
			},
		} {
			for _, request := range requests {
				if got := statusFor(table, "service/web", request); got != status {
					t.Errorf("%s: got %d, want %d", request, got, status)
				}
				if got := statusFor(table, "service/ops", request); status != 400 && got != 200 {
					t.Errorf("%s from a listed caller: got %d", request, got)
				}
			}
		}
		if table.AllowsEverywhere(authz.ParseCaller("service/web")) || !table.AllowsEverywhere(authz.ParseCaller("service/ops")) {
			t.Error("only ops may use every path")
		}
	}
}

func TestPaths_InheritEachSettingThatTheyLack(t *testing.T) {
	office := &rules.Protection{AllowFrom: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}}
	staff, admins := &rules.Protection{Users: map[string]string{"s": "1"}}, &rules.Protection{Users: map[string]string{"a": "2"}}
	names := map[*rules.Protection]string{office: "office", staff: "staff", admins: "admins"}
	table := rules.NewPathTable("", rules.Paths{
		{Path: "/", Protection: office},
		{Path: "/app", Protection: staff},
		{Path: "/app", Methods: []string{"DELETE"}, Protection: admins},
		{Path: "/app/admin", Protection: admins},
		{Path: "/hook", Open: true},
	})
	for request, want := range map[string]string{
		"GET /": "[office]", "GET /app/x": "[staff office]", "GET /app/admin": "[admins office]", "DELETE /app": "[admins office]",
		"GET /hook": "[]", "GET /HOOK": "[office]", "GET /app/ADMIN": "refused", "POST /app X-Http-Method=DELETE": "refused",
	} {
		protections, refusal := table.Check(requestFrom(request), authz.ParseCaller("gateway/g"))
		var applied []string
		for _, p := range protections {
			applied = append(applied, names[p.Protection])
		}
		got := fmt.Sprint(applied)
		if refusal != nil {
			got = "refused"
		}
		if got != want {
			t.Errorf("%s: got %s, want %s", request, got, want)
		}
	}
}

func TestPaths_UnreadableOnesAllowNobody(t *testing.T) {
	for _, text := range []string{`[{"path": "/a", "later": true}]`, `[{`} {
		if got := statusFor(rules.NewPathTable("", rules.DecodePaths(text)), "service/ops", "GET /b"); got != 403 {
			t.Errorf("%s: got %d", text, got)
		}
	}
}

func TestPaths_OnlyCallersHasNoPassword(t *testing.T) {
	secret := &rules.Protection{Users: map[string]string{"ann": "hash"}}
	if got := (rules.Paths{{Path: "/", Callers: onlyOps, Protection: secret}}).OnlyCallers().Encode(); got == "" || strings.Contains(got, "hash") {
		t.Errorf("got %s", got)
	}
}

func TestDropsRestriction(t *testing.T) {
	password := &rules.Protection{Users: map[string]string{"ann": "hash"}}
	admin := rules.Path{Path: "/admin", Callers: onlyOps, Protection: password}
	for name, tc := range map[string]struct {
		next  rules.Paths
		drops bool
	}{
		"the same":        {rules.Paths{admin}, false},
		"a wider path":    {rules.Paths{{Path: "/", Callers: onlyOps, Protection: password}}, false},
		"other callers":   {rules.Paths{{Path: "/admin", Callers: []string{"service/web"}, Protection: password}}, false},
		"none":            {nil, true},
		"no password":     {rules.Paths{{Path: "/admin", Callers: onlyOps}}, true},
		"every caller":    {rules.Paths{{Path: "/admin", Callers: []string{"*"}, Protection: password}}, true},
		"one method":      {rules.Paths{{Path: "/admin", Methods: []string{"GET"}, Callers: onlyOps, Protection: password}}, true},
		"only the path":   {rules.Paths{{Path: "/admin", Exact: true, Callers: onlyOps, Protection: password}}, true},
		"a new exception": {rules.Paths{admin, {Path: "/admin/x", Open: true}}, true},
	} {
		if got := rules.DropsRestriction(rules.Paths{admin}, tc.next); got != tc.drops {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
