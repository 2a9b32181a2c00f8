package gateway_test

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"
)

// An incomplete upgrade returns 504 and frees its credit, on new and reused connections.
func TestUpgrade_TimesOutWithoutResponse(t *testing.T) {
	t.Parallel()
	for name, reply := range map[string]string{
		"nothing":              "",
		"only early hints":     strings.Repeat("HTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\n", 3),
		"partial header":       "HTTP/1.1 101 Switching Protocols\r\nUpgr",
		"unterminated headers": "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t)
			h := r.host("h1")
			h.offer(instance{ID: "hello-a", Service: "hello", Revision: "hello-00001", Address: r.rawBackend(func(c net.Conn) {
				br := bufio.NewReader(c)
				for {
					q, err := http.ReadRequest(br)
					if err != nil {
						return
					}
					response := "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
					if q.Header.Get("Upgrade") != "" {
						response = reply
					}
					if _, err := io.WriteString(c, response); err != nil {
						return
					}
				}
			})}, 1)
			r.tables.publish(1, route("hello", 1))
			h.synced()
			for range 2 {
				r.limitFirstByte(200 * time.Millisecond)
				c := r.dial("GET / HTTP/1.1\r\nHost: hello.localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
				br := bufio.NewReader(c)
				resp, err := http.ReadResponse(br, nil)
				for err == nil && resp.StatusCode == http.StatusEarlyHints {
					resp, err = http.ReadResponse(br, nil)
				}
				if err != nil {
					t.Fatal(err)
				}
				b, err := io.ReadAll(resp.Body)
				if err != nil {
					t.Fatal(err)
				}
				wantResponse(t, resp, string(b), http.StatusGatewayTimeout, "deadline", "200ms")
				r.awaitPermits(0)
				r.limitFirstByte(time.Minute)
				if _, body := r.get("hello.localhost", "/"); body != "ok" {
					t.Errorf("next response = %q, want ok", body)
				}
			}
		})
	}
}
