package daemon

import (
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/resolver"
)

func TestOutcomes_FailingClientZoneRaisesAlert(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	control, api := startControl(t, data, anyPort)
	ops := "http://" + control.waitFor(`ops http://([0-9.:]+)/`)[1]
	args := []string{"set", "pay", "endpoints=127.0.0.1:9,127.0.0.1:10,127.0.0.1:11"}
	if err := pollUntil(t.Context(), func() bool { code, _, _ := fairlead(t, data, args...); return code == 0 }); err != nil {
		t.Fatal(err)
	}
	callers := map[string]*resolver.Resolver{} // keyed by zone
	for _, zone := range []string{"a", "b", "c"} {
		r, err := resolver.Open(t.Context(), resolver.Config{
			StateDir: t.TempDir(), Services: []string{"pay"}, Servers: []string{api}, IdentityDir: issueCaller(t, data, "shop-"+zone), Zone: zone, Revision: "shop-00001", InitialFetchTimeout: -1,
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { r.Close() })
		if err := r.Await(t.Context(), "pay"); err != nil {
			t.Fatal(err)
		}
		callers[zone] = r
	}
	call := time.NewTicker(5 * time.Millisecond)
	defer call.Stop()
	text := ""
	for end, n := time.Now().Add(time.Minute), 0; !strings.Contains(text, `fairlead_alerts_active{alert="ClientsFailing",service="pay",severity="warning"} 1`); n++ {
		if time.Now().After(end) {
			t.Fatal("timed out waiting for the ClientsFailing alert")
		}
		<-call.C
		for zone, r := range callers {
			p, err := r.Pick("pay")
			if err != nil {
				t.Fatal(err)
			}
			outcome := resolver.Good
			if zone == "b" {
				outcome = resolver.Failed
			}
			p.Done(outcome)
		}
		if n%100 == 0 {
			_, text = get(t, ops+"/metrics")
		}
	}
	if _, out, _ := fairlead(t, data, "instances", "pay"); strings.Contains(out, "ineligible") {
		t.Errorf("instances were ejected for the failures of clients in zone b:\n%s", out)
	}
}
