package gateway

import (
	"bufio"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/https"
	"github.com/fairlead-platform/fairlead/internal/gateway/httpserver"
	"github.com/fairlead-platform/fairlead/internal/testutil/tlstest"
)

// serve starts all listeners with a handler that responds with "CLIENT PROTOCOL INTERNAL".
func serve(t *testing.T, cfg ListenerConfig, trusted string) *Listeners {
	cert, key := tlstest.Files(t, time.Hour, "shop.example.com", "shop.fairlead.internal")
	certs, err := https.New(https.Config{
		Files: []https.KeyPair{{CertFile: cert, KeyFile: key}},
		Hosts: func() map[string]string { return nil }, Log: slog.Default(),
	})
	if err != nil {
		t.Fatal(err)
	}
	cfg.HTTPS, cfg.Internal, cfg.Certificates = "127.0.0.1:0", "127.0.0.1:0", certs
	s, err := OpenListeners("127.0.0.1:0", cfg, []netip.Prefix{netip.MustParsePrefix(trusted)})
	if err != nil {
		t.Fatal(err)
	}
	srv := httpserver.New(serverConfig(slog.Default(), s.Intercept(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "%s %s %t", netip.MustParseAddrPort(r.RemoteAddr).Addr(), r.Proto, isInternalRequest(r))
	}))))
	var serving sync.WaitGroup
	serving.Go(func() { s.Serve(srv, func(l net.Listener, _ string) net.Listener { return l }) })
	t.Cleanup(func() {
		srv.Close()
		serving.Wait()
	})
	return s
}

func TestPlainListeners(t *testing.T) {
	t.Parallel()
	const (
		trusted, untrusted = "127.0.0.0/8", "10.0.0.0/8"

		header    = "PROXY TCP4 192.0.2.7 192.0.2.1 1234 80\r\n"
		request   = "POST /a%2Fb?c=d HTTP/1.1\r\nHost: shop.example.com:8080\r\n"
		forwarded = request + "X-Forwarded-Proto: https\r\n"

		served     = "200 127.0.0.1 HTTP/1.1 false"
		redirected = "308 https://shop.example.com:PORT/a%2Fb?c=d"
	)
	proxy, redirect := ListenerConfig{ProxyProtocol: true}, ListenerConfig{Redirect: true}
	for _, tt := range []struct {
		name                string
		cfg                 ListenerConfig
		kind                ListenerKind
		network, send, want string
	}{
		{"trusted header", proxy, HTTPListener, trusted, header + request, "200 192.0.2.7 HTTP/1.1 false"},
		{"no header", proxy, HTTPListener, trusted, request, served},
		{"untrusted header", proxy, HTTPListener, untrusted, header + request, "400"},
		{"second header", proxy, HTTPListener, trusted, header + header + request, "400"},
		{"header not enabled", ListenerConfig{}, HTTPListener, trusted, header + request, "400"},
		{"redirect", redirect, HTTPListener, trusted, request, redirected},
		{"no certificate", redirect, HTTPListener, trusted, "GET / HTTP/1.1\r\nHost: shop.localhost\r\n", served},
		{"name from DNS", redirect, HTTPListener, trusted, "GET / HTTP/1.1\r\nHost: shop.fairlead.internal\r\n", served},
		{"TLS at a proxy", redirect, HTTPListener, trusted, forwarded, served},
		{"TLS claimed by a client", redirect, HTTPListener, untrusted, forwarded, redirected},
		{"internal", redirect, InternalListener, trusted, request, "200 127.0.0.1 HTTP/1.1 true"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := serve(t, tt.cfg, tt.network)
			got := response(t, dial(t, s.Addr(tt.kind), tt.send+"\r\n"))
			want := strings.Replace(tt.want, "PORT", strconv.Itoa(s.Addr(HTTPSListener).(*net.TCPAddr).Port), 1)
			if !strings.HasPrefix(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
}

func TestProxyProtocol_SilentPeerDoesNotBlockAccept(t *testing.T) {
	t.Parallel()
	const request = "PROXY TCP4 192.0.2.7 192.0.2.1 1234 80\r\nGET / HTTP/1.0\r\n\r\n"
	addr := serve(t, ListenerConfig{ProxyProtocol: true}, "127.0.0.0/8").Addr(HTTPListener)
	silent := dial(t, addr, "")
	want := response(t, dial(t, addr, request))
	io.WriteString(silent, request) // too late, if Accept had waited for the header to time out
	if got := response(t, silent); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func dial(t *testing.T, addr net.Addr, send string) net.Conn {
	c, err := net.Dial("tcp", addr.String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	io.WriteString(c, send)
	return c
}

func response(t *testing.T, c net.Conn) string {
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		t.Fatal(err)
	}
	body, _ := io.ReadAll(resp.Body)
	return fmt.Sprintf("%d %s%s", resp.StatusCode, resp.Header.Get("Location"), body)
}
