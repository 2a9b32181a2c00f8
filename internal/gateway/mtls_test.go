package gateway_test

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/testutil/mtlstest"
	"github.com/fairlead-platform/fairlead/view"
)

func withMTLS(ca *mtlstest.CA, revoked *identity.RevocationList) func(*gateway.Config) {
	return func(c *gateway.Config) {
		c.MTLS = identity.ServiceClient{Credential: ca.Issue("gateway/g1"), Revoked: revoked}
	}
}

func mtlsInstance(id, address, protocol string) instance {
	return instance{ID: id, Service: "hello", Revision: "hello-00001", Address: address, Protocol: protocol, MTLS: true}
}

// echoClient responds with the client's identity, if any, and the request body.
var echoClient = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	if r.TLS != nil {
		fmt.Fprint(w, r.TLS.PeerCertificates[0].URIs[0].Path)
	}
	w.Write(body)
})

func TestMTLS_OtherIdentityReceivesNoRequest(t *testing.T) {
	t.Parallel()
	ca, other := mtlstest.NewCA(t, identity.CAOptions{}), mtlstest.NewCA(t, identity.CAOptions{})
	now := time.Now().Add(-2 * identity.DefaultLifetime)
	aging := mtlstest.NewCA(t, identity.CAOptions{Now: func() time.Time { return now }})
	expired := aging.Issue("service/hello")
	now = time.Now()
	revoked := &identity.RevocationList{}
	if err := revoked.Add([]string{"host/stolen"}); err != nil {
		t.Fatal(err)
	}
	rejecting := mtlstest.ServerTLS(ca.Issue("service/hello"))
	rejecting.VerifyConnection = func(tls.ConnectionState) error { return errors.New("not allowed") }
	for name, tc := range map[string]struct {
		ca     *mtlstest.CA
		server *tls.Config
		reason string
	}{
		"other service":   {ca, mtlstest.ServerTLS(ca.Issue("service/other")), "wrong-identity"},
		"other role":      {ca, mtlstest.ServerTLS(ca.Issue("caller/hello")), "wrong-identity"},
		"other CA":        {ca, mtlstest.ServerTLS(other.Issue("service/hello")), "untrusted"},
		"expired":         {aging, mtlstest.ServerTLS(expired), "expired"},
		"revoked host":    {ca, mtlstest.ServerTLS(ca.Issue("service/hello", identity.ForHost("stolen"))), "revoked"},
		"rejects gateway": {ca, rejecting, "rejected"},
		"plaintext":       {ca, nil, "handshake"},
	} {
		for _, protocol := range []string{"http", "http2"} {
			t.Run(name+"/"+protocol, func(t *testing.T) {
				r := newFixture(t, withMTLS(tc.ca, revoked))
				bad := mtlstest.Serve(t, tc.server, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
					t.Error("the instance received a request")
				}))
				h := r.host("h1")
				h.offer(mtlsInstance("bad", bad, protocol), 1)
				r.tables.publish(1, route("hello", 1))
				h.synced()
				resp, body := r.get("hello.localhost", "/")
				wantResponse(t, resp, body, http.StatusBadGateway, "instance-failed")
				if f := r.g.HandshakeFailures()["hello"]; f.Instance != "bad" || f.Reason != tc.reason {
					t.Errorf("reported %+v, want reason %s", f, tc.reason)
				}

				h.offer(mtlsInstance("good", mtlstest.Serve(t, mtlstest.ServerTLS(tc.ca.Issue("service/hello")), echoClient), protocol), 1)
				h.synced()
				failures := func() float64 {
					return r.metric("fairlead_gateway_mtls_failures_total", "service", "hello", "reason", tc.reason)
				}
				before := failures()
				until(t, "a POST is retried", func() bool {
					if _, body := r.do(r.request("POST", "hello.localhost", "/", strings.NewReader(" data"))); body != "/gateway/g1 data" {
						t.Fatalf("response = %q", body)
					}
					r.awaitPermits(0)
					return failures() > before
				})
			})
		}
	}
}

func TestMTLS_RevocationClosesUpgradedConnection(t *testing.T) {
	t.Parallel()
	ca, revoked := mtlstest.NewCA(t, identity.CAOptions{}), &identity.RevocationList{}
	r := newFixture(t, withMTLS(ca, revoked))
	cfg := mtlstest.ServerTLS(ca.Issue("service/hello"))
	h := r.host("h1")
	h.offer(mtlsInstance("a", r.rawBackend(func(socket net.Conn) {
		c := tls.Server(socket, cfg)
		br := bufio.NewReader(c)
		if _, err := http.ReadRequest(br); err == nil {
			io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n")
			io.Copy(c, br)
		}
	}), "http"), 1)
	r.tables.publish(1, route("hello", 1))
	h.synced()
	c := r.dial("GET / HTTP/1.1\r\nHost: hello.localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	br := bufio.NewReader(c)
	if resp, err := http.ReadResponse(br, nil); err != nil || resp.StatusCode != http.StatusSwitchingProtocols {
		t.Fatalf("response = %v, %v", resp, err)
	}
	io.WriteString(c, "ping\n")
	if line, err := br.ReadString('\n'); line != "ping\n" {
		t.Fatalf("echo = %q, %v", line, err)
	}
	if err := revoked.Add([]string{"service/hello"}); err != nil {
		t.Fatal(err)
	}
	io.WriteString(c, "secret\n")
	if line, err := br.ReadString('\n'); err == nil {
		t.Errorf("the revoked instance echoed %q", line)
	}
	resp, body := r.get("hello.localhost", "/")
	wantResponse(t, resp, body, http.StatusBadGateway, "instance-failed", "revoked")
}

func TestMTLS_PolicyChangeRetiresPlaintextConnections(t *testing.T) {
	t.Parallel()
	ca := mtlstest.NewCA(t, identity.CAOptions{})
	for _, protocol := range []view.Protocol{view.HTTP, view.HTTP2} {
		t.Run(string(protocol), func(t *testing.T) {
			views := &fakeViews{}
			r := newFixture(t, withMTLS(ca, nil), func(c *gateway.Config) { c.Views = views })
			r.tables.publish(1, routing.Route{Service: "hello", ViewConcurrency: 1, Splits: []routing.Split{
				{Percent: 100, Group: "hello", Allowed: []string{routing.AnyRevision}},
			}})
			address := mtlstest.Serve(t, nil, echoClient)
			for i, mtls := range []bool{false, true, false} {
				v := weightedView(uint64(i+1), map[string]int{"a": view.FullWeight})
				v.Protocol, v.Endpoints[0].Address, v.Endpoints[0].MTLS = protocol, address, mtls
				views.publish(v)
				if resp, body := r.get("hello.localhost", "/"); (resp.StatusCode == http.StatusOK) == mtls {
					t.Errorf("mtls = %t: response = %d %q", mtls, resp.StatusCode, body)
				}
			}
		})
	}
}
