package dns

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
)

func TestDefaultDeny_DNSConcealsServices(t *testing.T) {
	secret := serviceAt("secret", "10.0.0.1:80")
	secret.Callers = authz.Deny.Publish([]string{"service/web"})
	for _, offline := range []bool{false, true} {
		// ask returns the responses and their delays, after the given number of other unknown names.
		ask := func(name string, others int) (text string) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, secret)
				f.offline.Store(offline)
				web := f.hub.Connect(downstream.Identity{Caller: authz.ParseCaller("service/web")}, "s", "test")
				if err := web.Subscribe("secret"); err != nil {
					t.Fatal(err)
				}
				for i := range others {
					f.subs.Subscribe(fmt.Sprint("other-", i))
				}
				for range 2 {
					start := time.Now()
					text += fmt.Sprintln(summary(f.ask(name+"."+origin, dns.TypeA)), time.Since(start))
				}
			})
			return text
		}
		for _, others := range []int{0, downstream.MaxUnresolved} {
			if forbidden, unknown := ask("secret", others), ask("absent", others); forbidden != unknown {
				t.Errorf("offline = %v, %d other names: got %q for a forbidden name and %q for an unknown one", offline, others, forbidden, unknown)
			}
		}
	}
}
