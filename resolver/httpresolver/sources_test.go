package httpresolver_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/httpresolver"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
	"github.com/fairlead-platform/fairlead/view"
)

func respond(text string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, text) }
}

// publishWith returns once the resolver picks from the new view.
func (w *fixture) publishWith(a view.Attributes) {
	w.t.Helper()
	a.Owner = time.Now().String()
	w.server.Publish(view.Service{Name: "payments", Attributes: a, Endpoints: w.endpoints})
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); time.Sleep(time.Millisecond) {
		if got, _ := w.r.Resolve("payments"); got.View != nil && got.View.Owner == a.Owner {
			return
		}
	}
	w.t.Fatal("the view did not arrive")
}

func (w *fixture) get(url string) (string, error) {
	req, _ := http.NewRequestWithContext(w.t.Context(), http.MethodGet, url, nil)
	_, body, err := w.send(req)
	return body, err
}

func TestTransport_Ports(t *testing.T) {
	w := newFixture(t)
	for _, name := range []string{"first", "admin", "moved"} {
		w.addInstance(name, respond(name))
	}
	all := w.endpoints
	adminAt := func(i int) []view.Endpoint {
		e := all[0]
		e.Metadata = view.Metadata{Ports: map[string]int{"admin": int(netip.MustParseAddrPort(all[i].Address).Port())}}.Encode()
		return []view.Endpoint{e}
	}
	ports := []view.Port{{Name: "http", Number: 80}, {Name: "admin", Number: 9100}}
	for _, step := range []struct {
		ports      []view.Port
		endpoints  []view.Endpoint
		port, want string
		err        error
	}{
		{nil, adminAt(1), ":9100", "first", nil},
		{ports, adminAt(1), "", "first", nil},
		{ports, adminAt(1), ":80", "first", nil},
		{ports, adminAt(1), ":9100", "admin", nil},
		{ports, adminAt(2), ":9100", "moved", nil},
		{ports, all[:1], ":9100", "", resolver.ErrNoEndpoint},
		{ports[:1], adminAt(1), ":9100", "", resolver.ErrUnknownPort},
		{ports, adminAt(1), ":9100", "admin", nil},
	} {
		w.endpoints = step.endpoints
		w.publishWith(view.Attributes{Ports: step.ports})
		if got, err := w.get("http://payments" + step.port); got != step.want || !errors.Is(err, step.err) {
			t.Errorf("ports %v, URL port %q: got %q, %v; want %q, %v", step.ports, step.port, got, err, step.want, step.err)
		}
	}
}

func sourceShares(percents ...int) (a view.Attributes) {
	for i, source := range []string{"vms", "pods", "off"}[:len(percents)] {
		a.Shares = append(a.Shares, view.Share{Percent: percents[i], Source: source, Revisions: []string{source}})
	}
	return a
}

func TestTransport_RetriesInAnotherSource(t *testing.T) {
	w := newFixture(t)
	for i := range 20 {
		w.addDeadInstance(fmt.Sprint("vms.", i))
	}
	w.addInstance("pods.0", respond("pods"))
	w.addInstance("off.0", respond("off"))
	for i := range w.endpoints {
		w.endpoints[i].Revision, _, _ = strings.Cut(w.endpoints[i].ID, ".")
	}
	w.publishWith(sourceShares(99, 1, 0))
	for range 20 {
		if got, err := w.get("http://payments"); got != "pods" {
			t.Fatalf("got %q, %v; want pods", got, err)
		}
	}
}

func TestTransport_EjectsUnreachableSource(t *testing.T) {
	const cutOff = "192.0.2.1:80"
	w := &fixture{t: t, server: resolvertest.New(t), endpoints: []view.Endpoint{resolvertest.Endpoint("vm", cutOff)}}
	w.addInstance("pod", respond("pods"))
	w.endpoints[0].Revision, w.endpoints[1].Revision = "vms", "pods"
	w.server.Set("payments")
	w.r = w.server.Open(t, "payments")
	var attempts atomic.Int32
	base := &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
		if address == cutOff {
			attempts.Add(1)
			return nil, &net.OpError{Op: "dial", Err: syscall.ETIMEDOUT}
		}
		return new(net.Dialer).DialContext(ctx, network, address)
	}}
	w.client = &http.Client{Transport: httpresolver.New(w.r, httpresolver.Base(base))}
	w.publishWith(sourceShares(90, 10))
	for range 50 {
		if got, err := w.get("http://payments"); got != "pods" {
			t.Fatalf("got %q, %v; want pods", got, err)
		}
	}
	if n := attempts.Load(); n > 5 {
		t.Errorf("%d of 50 requests tried the unreachable source", n)
	}
}

func TestTransport_NamedEndpoint(t *testing.T) {
	for _, http2 := range []bool{false, true} {
		s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, r.Host, " ", r.TLS.ServerName, " ", r.ProtoMajor == 2)
		}))
		s.EnableHTTP2 = http2
		s.StartTLS()
		t.Cleanup(s.Close)
		base := s.Client().Transport.(*http.Transport)
		w := newFixture(t, httpresolver.Base(base))
		// The certificate is for example.com. The name localhost does not resolve to the second address.
		for name, address := range map[string]string{"example.com": s.URL, "localhost": view.WithHost(s.URL, "127.0.0.2")} {
			base.TLSClientConfig.InsecureSkipVerify = name == "localhost"
			w.endpoints = []view.Endpoint{resolvertest.Endpoint(name, address)}
			w.endpoints[0].Metadata = view.Metadata{HostName: name}.Encode()
			w.publishWith(view.Attributes{})
			want := fmt.Sprint(view.WithHost(s.Listener.Addr().String(), name), " ", name, " ", http2)
			if got, err := w.get("http://payments"); got != want {
				t.Errorf("got %q, %v; want %q", got, err, want)
			}
		}
	}
}
