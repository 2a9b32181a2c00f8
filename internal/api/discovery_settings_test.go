package api

import (
	"fmt"
	"strings"
	"testing"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

func TestSetPolicy_DangerousPolicyRequiresForce(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		set := func(name string, p *fairleadv1.ServicePolicy, force bool) error {
			_, err := w.resources.ApplyResources(w.ctx, &fairleadv1.ApplyResourcesRequest{
				Resources: []*fairleadv1.Resource{apikind.New(name, &fairleadv1.ServiceSettings{Policy: p})}, Force: force,
			})
			return errcode.FromConnect(err)
		}
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		honor := &fairleadv1.ServicePolicy{Guard: &fairleadv1.GuardPolicy{Mode: "honor"}}
		if err := set("hello", honor, false); errcode.CodeOf(err) != errcode.Invalid || !strings.Contains(err.Error(), "eject every instance") || !strings.Contains(errcode.HintOf(err), "--force") {
			t.Errorf("dangerous policy: %v (%s)", err, errcode.HintOf(err))
		}
		if err := set("hello", &fairleadv1.ServicePolicy{ZonePolicy: "near"}, true); errcode.CodeOf(err) != errcode.Invalid {
			t.Errorf("forced invalid policy: %v, want Invalid", err)
		}
		got, err := w.get("service/hello")
		if p := got.GetServiceStatus().GetPolicy(); err != nil || got.GetService().GetPolicy() != nil || p.GetGuard().GetFraction() != 0.5 || p.GetZonePolicy() != "prefer" {
			t.Errorf("the default is %v, %v", got, err)
		}
		for _, p := range []*fairleadv1.ServicePolicy{honor, {Owner: "greeters", Ramp: &fairleadv1.RampPolicy{}, AllowedCallers: []string{"service/web"}}} {
			if err := set("hello", p, true); err != nil {
				t.Fatal(err)
			}
		}
		p, _, declared, err := records.Get(w.ctx, w.st, policy.Kind, "hello")
		if err != nil || !declared || p.Owner != "greeters" || p.Guard.Mode != "serve-all" || p.Ramp == nil || len(p.AllowedCallers) != 1 {
			t.Errorf("the record is %+v, %v", p, err)
		}
		resp, err := w.discovery.ListTransitions(w.ctx, &fairleadv1.ListTransitionsRequest{Service: "hello"})
		if err != nil {
			t.Fatal(err)
		}
		var lines []string
		for _, p := range resp.GetPolicies() {
			lines = append(lines, fmt.Sprint(p.GetAuthor(), " ", p.GetKind(), " ", strings.Join(fieldChanges(p), "; ")))
		}
		want := `ann policy guard {"fraction":0.5,"mode":"serve-all"} → {"fraction":0.5,"mode":"honor"}
ann policy allowedCallers none → ["service/web"]; guard {"fraction":0.5,"mode":"honor"} → {"fraction":0.5,"mode":"serve-all"}; owner none → "greeters"; ramp none → {"seconds":0}`
		if s := strings.Join(lines, "\n"); s != want {
			t.Errorf("the history is\n%s", s)
		}
	})
}

func TestSetPolicy_MarksSettingsOfRegisteredService(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	w.setSource("legacy", ownership.Lease)
	w.put(policy.KindExposure.Name, "legacy", policy.Exposure{Service: "legacy"})
	if err := w.set("legacy", &fairleadv1.ServiceSettings{Policy: &fairleadv1.ServicePolicy{Owner: "pay"}}); err != nil {
		t.Fatal(err)
	}
	if _, err := w.st.Get(w.ctx, ownership.RegisteredSettingsKey("legacy")); err != nil {
		t.Errorf("the policy would be deleted with the last instance: %v", err)
	}
}
