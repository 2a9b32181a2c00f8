package upstream

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
)

func userTimeoutOf(c *conn) (ms int, err error) {
	raw, _ := c.socket.SyscallConn()
	raw.Control(func(fd uintptr) { ms, err = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT) })
	return ms, err
}

func TestCall_OnlyRequestsWithoutBodyHaveUserTimeoutInHTTP1(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer s.Close()
	pool := NewPool(s.Listener.Addr().String())
	defer pool.Close()
	for _, body := range []string{"", "an upload", ""} {
		req, _ := http.NewRequest(http.MethodPost, s.URL, strings.NewReader(body))
		var call Call
		resp, err := call.Do(t.Context(), pool, req)
		if err != nil {
			t.Fatal(err)
		}
		if ms, err := userTimeoutOf(call.conn); err != nil || (ms > 0) != (body == "") {
			t.Errorf("with the body %q: TCP_USER_TIMEOUT = %d, %v", body, ms, err)
		}
		resp.Body.Close()
		call.Close()
	}
}

func TestDial_OnlyHTTP2HasUserTimeout(t *testing.T) {
	s := httptest.NewServer(http.NotFoundHandler())
	defer s.Close()
	for http2, want := range map[bool]int64{false: 0, true: remote.UserTimeout.Milliseconds()} {
		c, err := dialConn(t.Context(), NewPool(s.Listener.Addr().String()), http2)
		if err != nil {
			t.Fatal(err)
		}
		got, err := userTimeoutOf(c)
		if c.socket.Close(); err != nil || int64(got) != want {
			t.Errorf("HTTP/2 %t: TCP_USER_TIMEOUT = %d, %v; want %d", http2, got, err, want)
		}
	}
}
