package gateway_test

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

func TestErrorResponse_DetailsOnlyForLocalClients(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name, listen, header string
		details              bool
	}{
		{name: "loopback listener", listen: "127.0.0.1:0", details: true},
		{name: "public listener", listen: "0.0.0.0:0"},
		{name: "loopback listener behind a proxy", listen: "127.0.0.1:0", header: "X-Forwarded-For"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			r := newFixture(t, func(c *gateway.Config) { c.Public = tc.listen })
			r.url = fmt.Sprintf("http://127.0.0.1:%d", r.g.PublicAddr().(*net.TCPAddr).Port)
			h := r.host("h1")
			for name, reply := range map[string]string{"secret-bad": "secret\r\n\r\n", "secret-eof": ""} {
				address := r.rawBackend(func(c net.Conn) {
					if _, err := http.ReadRequest(bufio.NewReader(c)); err == nil {
						fmt.Fprint(c, reply)
					}
				})
				h.offer(instance{ID: name, Service: name, Revision: revision(name, 1), Address: address}, 1)
			}
			h.synced()
			empty := route("secret-empty", 1)
			empty.Limits.FirstByte = time.Millisecond
			r.tables.publish(1, route("secret-bad", 1), route("secret-eof", 1), empty,
				routing.Route{Service: "secret-idle"}, routing.Route{Service: "secret-old", Deleted: true})

			codes := map[string]string{
				"secret-none": "unknown-host", "secret-old": "unknown-host", "secret-idle": "no-traffic",
				"secret-empty": "deadline", "secret-bad": "bad-response", "secret-eof": "instance-failed",
			}
			if tc.details {
				codes["secret-old"] = "deleted"
			}
			for name, code := range codes {
				req := r.request("POST", name+".localhost", "/", nil)
				if tc.header != "" {
					req.Header.Set(tc.header, "127.0.0.1")
				}
				resp, body := r.do(req)
				if got := resp.Header.Get("Fairlead-Error"); got != code {
					t.Errorf("%s: error code = %q, want %q", name, got, code)
				}
				if got := strings.Contains(fmt.Sprint(resp.Header, body), "secret"); got != tc.details {
					t.Errorf("%s: details = %v, want %v: %s", name, got, tc.details, body)
				}
			}
		})
	}
}

func TestErrorResponse_NoDetailsOnOtherPaths(t *testing.T) {
	t.Parallel()
	behindProxy := func(c *gateway.Config) {
		trustLoopback(c)
		c.Listeners.ProxyProtocol = true
	}
	allInterfaces := func(c *gateway.Config) { c.Listeners.Internal = "0.0.0.0:0" }
	for name, tc := range map[string]struct {
		configure func(*gateway.Config)
		kind      gateway.ListenerKind
		preamble  string
	}{
		"remote PROXY source":  {behindProxy, gateway.HTTPListener, "PROXY TCP4 192.0.2.1 127.0.0.1 1 80\r\n"},
		"unknown PROXY source": {behindProxy, gateway.HTTPListener, "PROXY UNKNOWN\r\n"},
		"plain TCP proxy":      {trustLoopback, gateway.HTTPListener, ""},
		"second listener":      {allInterfaces, gateway.InternalListener, ""},
	} {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t, tc.configure)
			r.tables.publish(1, route("secret", 1))
			address := fmt.Sprint("127.0.0.1:", r.g.Addr(tc.kind).(*net.TCPAddr).Port)
			got := transcript(t, address, []clientWrite{{text: tc.preamble + lastRequest}})
			if !strings.Contains(got, "unknown-host") || strings.Contains(got, "secret") {
				t.Errorf("response = %q, want unknown-host without details", got)
			}
		})
	}
}
