package targetgroup

import (
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink/sinktest"
	"github.com/fairlead-platform/fairlead/internal/testutil/awstest"
)

// The emulator has no target states, rejects no target, and is never inconsistent.
func TestDriver_Claims(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		address := func(n int) netip.AddrPort { return netip.MustParseAddrPort(fmt.Sprintf("10.0.0.%d:80", n)) }
		states, aws, ledger := map[int]string{9: "healthy"}, awstest.NewProxy(nil), &sinktest.Ledger{}
		aws.Intercept("*", func(w http.ResponseWriter, r *http.Request, call awstest.Call) bool {
			result := "<TargetGroups><member><TargetType>ip</TargetType></member></TargetGroups><TargetHealthDescriptions>"
			for n, state := range states {
				result += fmt.Sprintf("<member><Target><Id>10.0.0.%d</Id><Port>80</Port></Target><TargetHealth><State>%s</State></TargetHealth></member>", n, state)
			}
			if strings.Contains(call.Body, "10.0.0.3") {
				awstest.WriteError(w, r, "InvalidTarget", "outside the VPC")
			} else {
				fmt.Fprintf(w, "<R><%[1]sResult>%s</TargetHealthDescriptions></%[1]sResult></R>", call.Form().Get("Action"), result)
			}
			return true
		})
		d := New(aws.InMemoryConfig(), "arn", false, ledger)
		check := func(n int, state sink.EntryState, taken, claimed bool) {
			t.Helper()
			s, err := d.Read(t.Context())
			if a := address(n); err != nil || s.Entries[a].State != state || (s.Taken[a] != sink.Absent) != taken || slices.Contains(ledger.Addresses, a) != claimed {
				t.Errorf("target %d: snapshot %+v, %v; claims %v", n, s, err, ledger.Addresses)
			}
		}
		check(9, sink.Absent, true, false)

		entries := []sink.Entry{{Address: address(1)}, {Address: address(2)}, {Address: address(3)}}
		ledger.Err = errors.New("the store is down")
		if err := d.Put(t.Context(), entries); err == nil || len(aws.Calls("elasticloadbalancing:RegisterTargets")) > 0 {
			t.Errorf("registered targets without claiming them: %v", err)
		}
		ledger.Err = nil
		if reason, _ := remote.Describe(d.Put(t.Context(), entries)); reason != remote.Misconfigured {
			t.Errorf("an invalid target gave %s", reason)
		}
		if !slices.ContainsFunc(aws.Calls("*"), func(c awstest.Call) bool {
			return strings.Contains(c.Body, "10.0.0.2") && !strings.Contains(c.Body, "10.0.0.3")
		}) {
			t.Error("an invalid target kept a valid one from being registered")
		}
		check(1, sink.Absent, false, true) // not visible yet
		states[1] = "initial"
		check(1, sink.Pending, false, true)
		for state, want := range map[string]sink.EntryState{
			"healthy": sink.Active, "unhealthy": sink.Unhealthy, "unhealthy.draining": sink.Unhealthy, "unused": sink.Unused, "unavailable": sink.Pending,
		} {
			states[1] = state
			check(1, want, false, true)
		}
		states[1] = "draining"
		check(1, sink.Absent, false, false)
		states[1] = "healthy" // registered by someone else
		check(1, sink.Absent, true, false)
		time.Sleep(visibilityDelay + time.Second)
		check(3, sink.Absent, false, false)
	})
}
