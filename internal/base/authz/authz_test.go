package authz_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
)

func TestCheck_AllowedCallers(t *testing.T) {
	var (
		web      = authz.Caller{Role: "service", Name: "web"}
		batch    = authz.Caller{Role: "caller", Name: "batch"}
		gateway  = authz.Caller{Role: "gateway", Name: "gw"}
		relay    = authz.Caller{Role: "relay", Name: "r1"}
		agent    = authz.Caller{Role: "agent", Name: "m1"}
		job      = authz.Caller{Role: "agent", Name: "m1", Workload: "job"}
		operator = authz.Caller{Role: "operator", Name: "ann"}
	)
	for _, c := range []struct {
		name    string
		caller  authz.Caller
		allowed string
		want    bool
	}{
		{"open by default", batch, "", true},
		{"listed", batch, "caller/batch", true},
		{"one of several listed", web, "caller/batch service/web", true},
		{"not listed", batch, "service/web", false},
		{"same name with another role", authz.Caller{Role: "service", Name: "batch"}, "caller/batch", false},
		{"role wildcard", batch, "caller/*", true},
		{"wildcard for another role", web, "caller/*", false},
		{"name prefix does not match", authz.Caller{Role: "caller", Name: "batch2"}, "caller/batch", false},
		{"gateway is always allowed", gateway, "service/web", true},
		{"relay is always allowed", relay, "service/web", true},
		{"operator is always allowed", operator, "service/web", true},
		{"unlisted agent", agent, "service/web", false},
		{"workload of an unlisted agent", job, "service/web", false},
		{"listed agent", agent, "agent/m1", true},
		{"workload of a listed agent", job, "agent/m1", true},
		{"agent of a listed workload", agent, "agent/m1/job", true},
		{"listed workload", job, "agent/m1/job", true},
		{"other workload of the same agent", authz.Caller{Role: "agent", Name: "m1", Workload: "other"}, "agent/m1/job", false},
		{"a workload of any agent", job, "agent/*/job", true},
		{"anonymous", authz.Caller{}, "caller/batch", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			err := authz.Check(c.caller, "payments", strings.Fields(c.allowed))
			if (err == nil) != c.want {
				t.Fatalf("Check(%s, %q) = %v", c.caller, c.allowed, err)
			}
			var f *authz.DeniedError
			if err != nil && (!errors.As(err, &f) || !strings.Contains(err.Error(), "payments does not allow "+c.caller.String())) {
				t.Errorf("error does not name the service and the caller: %v", err)
			}
		})
	}
}
