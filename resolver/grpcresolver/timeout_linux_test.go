package grpcresolver_test

import (
	"context"
	"net"
	"testing"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/resolver/grpcresolver"
)

func TestConnection_HasUserTimeout(t *testing.T) {
	w, sockets := newFixture(t), make(chan net.Conn, 1)
	conn, err := grpc.NewClient("fairlead:///payments", grpcresolver.Option(w.r),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			c, err := new(net.Dialer).DialContext(ctx, "tcp", address)
			sockets <- c
			return c, err
		}))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	w.client = grpc_health_v1.NewHealthClient(conn)
	w.publish(start(t, "a", func(context.Context) error { return nil }))
	if err := w.call(); err != nil {
		t.Fatal(err)
	}
	raw, _ := (<-sockets).(*net.TCPConn).SyscallConn()
	var got int
	raw.Control(func(fd uintptr) { got, err = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT) })
	if err != nil || int64(got) != remote.UserTimeout.Milliseconds() {
		t.Errorf("TCP_USER_TIMEOUT = %d ms, %v; want %v", got, err, remote.UserTimeout)
	}
}
