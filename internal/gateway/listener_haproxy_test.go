//go:build integration

package gateway

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

func TestProxyProtocol_HAProxy(t *testing.T) {
	t.Parallel()
	s := serve(t, ListenerConfig{ProxyProtocol: true}, "127.0.0.1/32")
	client := &http.Client{Timeout: time.Minute, Transport: &http.Transport{
		DialContext:     (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 9)}}).DialContext,
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: true,
	}}
	for _, option := range []string{"send-proxy", "send-proxy-v2"} {
		for url, want := range map[string]string{
			"http://" + startHAProxy(t, s.Addr(HTTPListener), option):   "127.0.0.9 HTTP/1.1 false",
			"https://" + startHAProxy(t, s.Addr(HTTPSListener), option): "127.0.0.9 HTTP/2.0 false",
		} {
			resp, err := client.Get(url)
			if err != nil {
				t.Fatal(err)
			}
			if got, _ := io.ReadAll(resp.Body); string(got) != want {
				t.Errorf("%s with %s: got %q, want %q", url, option, got, want)
			}
			resp.Body.Close()
		}
	}
}

// startHAProxy returns an address that HAProxy forwards to backend. It accepts connections at once.
func startHAProxy(t *testing.T, backend net.Addr, option string) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	socket, err := l.(*net.TCPListener).File()
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	file := filepath.Join(t.TempDir(), "haproxy.cfg")
	config := fmt.Appendf(nil, `
global
	maxconn 16
listen gateway
	bind fd@3
	timeout connect 1m
	timeout client 1m
	timeout server 1m
	server gateway %s %s
`, backend, option)
	cmd := exec.CommandContext(t.Context(), "haproxy", "-db", "-f", file)
	cmd.ExtraFiles, cmd.Stderr = []*os.File{socket}, t.Output()
	if err := errors.Join(os.WriteFile(file, config, 0o600), cmd.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cmd.Wait() })
	return l.Addr().String()
}
