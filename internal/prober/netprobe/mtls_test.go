package netprobe

import (
	"net/http"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/testutil/mtlstest"
)

func TestCheck_MTLS(t *testing.T) {
	ca := mtlstest.NewCA(t, identity.CAOptions{})
	ok := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
	for address, passes := range map[string]bool{
		mtlstest.Serve(t, mtlstest.ServerTLS(ca.Issue("service/web")), ok):   true,
		mtlstest.Serve(t, mtlstest.ServerTLS(ca.Issue("service/other")), ok): false,
		mtlstest.Serve(t, nil, ok): false,
	} {
		target := &Target{Address: address, Credential: ca.Issue("prober/p1")}
		for _, c := range []fleet.NetworkCheck{
			{Probe: fleet.Probe{Type: fleet.ProbeTCP}}, {Probe: fleet.HTTPProbe("/")}, {Probe: fleet.HTTPProbe("/"), HTTP2: true},
		} {
			c.MTLSService = "web"
			if err := target.Check(t.Context(), DefaultDial, c); (err == nil) != passes {
				t.Errorf("%+v: error = %v, want passing = %t", c, err, passes)
			}
		}
	}
}
