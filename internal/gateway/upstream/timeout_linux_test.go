package upstream

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
)

func TestDial_OnlyHTTP2HasUserTimeout(t *testing.T) {
	s := httptest.NewServer(http.NotFoundHandler())
	defer s.Close()
	for http2, want := range map[bool]int64{false: 0, true: remote.UserTimeout.Milliseconds()} {
		c, err := dialConn(t.Context(), NewPool(s.Listener.Addr().String()), http2)
		if err != nil {
			t.Fatal(err)
		}
		raw, _ := c.socket.SyscallConn()
		var got int
		raw.Control(func(fd uintptr) { got, err = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT) })
		if c.socket.Close(); err != nil || int64(got) != want {
			t.Errorf("HTTP/2 %t: TCP_USER_TIMEOUT = %d, %v; want %d", http2, got, err, want)
		}
	}
}
