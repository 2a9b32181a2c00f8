package authz_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
)

func TestMode_DecidesForUnlistedCallers(t *testing.T) {
	for _, c := range []struct {
		mode              authz.Mode
		declared, caller  string
		allowed, recorded bool
	}{
		{authz.Allow, "", "service/web", true, false},
		{authz.Allow, "caller/a", "service/web", false, false},
		{authz.Report, "", "service/web", true, true},
		{authz.Report, "", "gateway/g", true, false},
		{authz.Report, "caller/a", "service/web", false, false},
		{authz.Report, "*", "service/web", true, false},
		{authz.Deny, "", "service/web", false, true},
		{authz.Deny, "", "agent/m1/job", false, true},
		{authz.Deny, "", "sink/edge", false, true},
		{authz.Deny, "", "user/ann", true, false},
		{authz.Deny, "service/web", "service/web", true, false},
		{authz.Deny, "caller/a *", "service/web", true, false},
	} {
		list, caller := c.mode.Publish(strings.Fields(c.declared)), authz.ParseCaller(c.caller)
		_, recorded := authz.Unlisted(caller, false, "pay", list)
		if allowed := authz.Check(caller, "pay", list) == nil; allowed != c.allowed || recorded != c.recorded {
			t.Errorf("%+v: allowed = %v, recorded = %v", c, allowed, recorded)
		}
	}
	if got := authz.DecodeMode([]byte("{")); got != authz.Deny {
		t.Errorf("a corrupt record means %s, want deny", got)
	}
}

func TestUseSet_IsBounded(t *testing.T) {
	var s authz.UseSet
	if s.Add(authz.Use{Service: "pay", Caller: "agent/m1/x;reboot"}) {
		t.Error("recorded a caller that is unsafe in a shell command")
	}
	for i := range 2 * authz.MaxUses {
		s.Add(authz.Use{Service: "pay", Caller: fmt.Sprint("agent/m1/", i)})
	}
	if web := (authz.Use{Service: "pay", Caller: "service/web"}); !s.Add(web) || s.Add(web) {
		t.Error("after a flood from one identity, another one is not recorded exactly once")
	}
	for i := range 2 * authz.MaxUses {
		s.Add(authz.Use{Service: "pay", Caller: fmt.Sprint("caller/", i)})
	}
	if seen, truncated := s.Snapshot(); len(seen) != authz.MaxUses || !truncated {
		t.Errorf("%d uses, truncated = %v", len(seen), truncated)
	}
}
