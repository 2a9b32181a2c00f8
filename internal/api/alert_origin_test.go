package api

import (
	"fmt"
	"strings"
	"testing"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/control/alerting"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/paging"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

func TestExplain_ShowsTheOriginOnlyToThoseWhoReadTheCluster(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "pay-api"})
	failing := alerting.Alert{
		Alert: condition.HighErrorRate.Raise("Failing."), Service: "pay-api",
		Origin: paging.Origin{Kind: paging.FromCallee, Name: "vault", Text: "Likely origin: vault."},
	}
	w.configure(func(c *Config) {
		c.Alerts = alerting.New(alerting.Config{Observe: func(string) ([]alerting.Alert, bool) { return []alerting.Alert{failing}, true }})
	})
	for _, tc := range []struct {
		grant rbac.Grant
		want  bool
	}{{rbac.Grant{Role: rbac.Viewer}, true}, {payDeployer, false}} {
		alerts, _ := (&serviceAPI{deps: w.api.deps}).alertsOf(asUser(w.ctx, tc.grant), "pay-api")
		if len(alerts) != 1 || strings.Contains(fmt.Sprint(alerts), "vault") != tc.want {
			t.Errorf("with %+v, the alerts are %v", tc.grant, alerts)
		}
	}
}
