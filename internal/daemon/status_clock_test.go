package daemon

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

func TestClockRefusals_ReplaceOnlyTheAlertsThatTheyExplain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var c clockRefusals
		expect := func(want string, unreachable ...string) {
			t.Helper()
			var alerts condition.Alerts
			for _, host := range unreachable {
				alerts.Raise(condition.HostUnreachable, "{host}", host)
			}
			got := ""
			for _, a := range c.explain(alerts) {
				got += string(a.Reason) + "/" + a.Details["host"] + " "
			}
			if got != want {
				t.Errorf("alerts = %q, want %q", got, want)
			}
		}
		c.Observe(identity.Peer{ID: identity.ID{Role: identity.Host, Name: "a"}, Expired: true, IssuedAhead: time.Hour})
		c.Observe(identity.Peer{ID: identity.ID{Role: identity.Host, Name: "b"}, Expired: true})
		expect("HostUnreachable/b ControlClockSkew/ ", "a", "b")
		expect("")
		time.Sleep(refusalMemory + time.Second)
		expect("HostUnreachable/a ", "a")
	})
}
