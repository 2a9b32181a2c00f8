package cloudmap

import (
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink"
	"github.com/fairlead-platform/fairlead/internal/testutil/awstest"
)

// The emulator's operations succeed at once.
func TestDriver_OperationsAndPages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		status, throttled, aws := "PENDING", false, awstest.NewProxy(nil)
		aws.Intercept("*", func(w http.ResponseWriter, r *http.Request, call awstest.Call) bool {
			page := `"NextToken":"2","Instances":[{"Id":"other"}]`
			if strings.Contains(call.Body, "NextToken") {
				page = `"Instances":[{"Id":"test-10.0.0.1-80","Attributes":{"AWS_INSTANCE_IPV4":"10.0.0.1","AWS_INSTANCE_PORT":"81"}}]`
				if throttled {
					awstest.WriteError(w, r, "ThrottlingException", "")
					return true
				}
			}
			fmt.Fprintf(w, `{"Service":{"DnsConfig":{"DnsRecords":[{"Type":"A","TTL":20}]}},"OperationId":"1","Operation":{"Status":%q},%s}`, status, page)
			return true
		})
		d := New(aws.InMemoryConfig(), "srv-1", "test-")
		old, added := netip.MustParseAddrPort("10.0.0.1:80"), netip.MustParseAddrPort("10.0.0.2:80")
		s, err := d.Read(t.Context())
		if err != nil || s.Foreign != 1 || !s.Entries[old].Drifted || s.Traits != (sink.Traits{NoIPv6: true, FixedPort: true, Linger: 20 * time.Second}) {
			t.Fatalf("snapshot = %+v, %v", s, err)
		}
		if d.Put(t.Context(), []sink.Entry{{Address: added}}) != nil || d.Remove(t.Context(), []sink.Entry{s.Entries[old]}) != nil {
			t.Fatal("cannot write")
		}
		if s, err = d.Read(t.Context()); err != nil || s.Entries[added].State != sink.Pending || s.Entries[old].State != sink.Draining {
			t.Errorf("during the operations: %+v, %v", s, err)
		}
		status = "FAIL"
		for _, want := range []remote.Reason{remote.Misconfigured, remote.Misconfigured, remote.Throttled} {
			throttled = want == remote.Throttled
			_, err := d.Read(t.Context())
			if got, _ := remote.Describe(err); got != want {
				t.Errorf("got %v, want %s", err, want)
			}
		}
	})
}
