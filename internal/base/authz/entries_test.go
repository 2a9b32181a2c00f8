package authz

import (
	"strings"
	"testing"
)

func TestEntries_WhomTheyName(t *testing.T) {
	for _, tc := range []struct {
		entry, caller     string
		resolves, isNamed bool
	}{
		{"namespace/shop", "agent/node1/shop.default", true, true},
		{"namespace/shop", "agent/node1/shop.a.b", true, true},
		{"namespace/shop", "agent/node1/shopping.default", false, false},
		{"namespace/shop", "agent/node1/other.shop.default", false, false},
		{"namespace/shop", "agent/node1/shop", false, false},
		{"namespace/shop", "service/shop", false, false},
		{"namespace/shop", "agent/node1", true, false},
		{"agent/m1/cron", "agent/m1", true, false},
		{"agent/m1/cron", "agent/m1/cron", true, true},
		{"agent/m1", "agent/m1/cron", true, true},
		{"service/web", "service/web2", false, false},
		{"service/web", "gateway/g1", true, false},
		{"gateway/*", "gateway/g1", true, true},
		{Nobody, "service/nobody", false, false},
	} {
		c, list := ParseCaller(tc.caller), []string{tc.entry}
		if got := Check(c, "s", list) == nil; got != tc.resolves {
			t.Errorf("%s lets %s resolve: got %t", tc.entry, tc.caller, got)
		}
		if got := c.NamedIn(list); got != tc.isNamed {
			t.Errorf("%s names %s: got %t", tc.entry, tc.caller, got)
		}
	}
}

func TestNarrow(t *testing.T) {
	for _, tc := range []struct {
		mode                  Mode
		declared, paths, want string // the lists of paths are separated by semicolons
	}{
		{Allow, "", "service/ops", "service/ops"},
		{Report, "", "service/ops", "service/ops"},
		{Allow, "service/web service/ops", "service/*", "service/ops service/web"},
		{Allow, "service/*", "service/ops service/web; service/ops caller/x", "service/ops"},
		{Allow, "service/web", "service/ops", Nobody},
		{Allow, "", "namespace/ops agent/m1/cron", Nobody},
		{Deny, "service/web service/ops", "service/ops", "service/ops " + denyEntry},
		{Deny, "", "service/ops", denyEntry},
	} {
		var lists [][]string
		for list := range strings.SplitSeq(tc.paths, ";") {
			lists = append(lists, strings.Fields(list))
		}
		if got := strings.Join(Narrow(tc.mode.Publish(strings.Fields(tc.declared)), lists...), " "); got != tc.want {
			t.Errorf("%+v: got %q", tc, got)
		}
	}
}
