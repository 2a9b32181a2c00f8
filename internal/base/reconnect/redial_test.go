package reconnect

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
)

const address = "passthrough:///server"

// newCache returns a cache whose connections take delay to be established, and their count.
func newCache(t *testing.T, delay time.Duration, refuse *atomic.Bool) (*ConnCache, *atomic.Int32) {
	ln, server, dials := bufconn.Listen(1<<16), grpc.NewServer(), new(atomic.Int32)
	go server.Serve(ln)
	t.Cleanup(server.Stop)
	c := &ConnCache{Options: []grpc.DialOption{
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			dials.Add(1)
			if time.Sleep(delay); refuse != nil && refuse.Load() {
				return nil, errors.New("refused")
			}
			return ln.DialContext(ctx)
		}),
	}}
	t.Cleanup(c.Close)
	return c, dials
}

// call returns Unimplemented if it reaches the server.
func call(t *testing.T, c *ConnCache) codes.Code {
	return status.Code(c.Use(t.Context(), address, func(conn *grpc.ClientConn) error {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		s, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/test/Method")
		if err != nil {
			return err
		}
		return s.RecvMsg(nil)
	}))
}

func TestUse_SlowHandshakeIsNotRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, dials := newCache(t, 10*time.Second, nil)
		start := time.Now()
		if code := call(t, c); code == codes.Unimplemented || time.Since(start) != connectWait {
			t.Errorf("the first attempt ended with %v after %s, want a failure after %s", code, time.Since(start), connectWait)
		}
		for call(t, c) != codes.Unimplemented && time.Since(start) < time.Minute {
		}
		if code := call(t, c); code != codes.Unimplemented || dials.Load() != 1 {
			t.Errorf("got %v after %d connections, want Unimplemented after one", code, dials.Load())
		}
	})
}

func TestUse_ReplacesConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var refuse atomic.Bool
		refuse.Store(true)
		c, dials := newCache(t, 0, &refuse)
		check := func(after string, want int32) {
			t.Helper()
			if code := call(t, c); code != codes.Unimplemented || dials.Load() != want {
				t.Errorf("after %s: got %v and %d connections, want Unimplemented and %d", after, code, dials.Load(), want)
			}
		}
		if code := call(t, c); code != codes.Unavailable {
			t.Errorf("a refused connection gave %v, want Unavailable", code)
		}
		refuse.Store(false)
		check("a refusal", 2)
		_ = c.Use(t.Context(), address, func(*grpc.ClientConn) error { return status.Error(codes.Unauthenticated, "expired") })
		check("a rejected certificate", 3)
		time.Sleep(maxAge + time.Second)
		check("the maximum age", 4)
	})
}
