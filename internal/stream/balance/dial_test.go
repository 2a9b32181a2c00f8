package balance

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestDial(t *testing.T) {
	const address, origin = "192.0.2.1:80", "db.example:80"
	defer func(original func(context.Context, string, string) ([]netip.Addr, error)) { lookUp = original }(lookUp)
	for name, c := range map[string]struct {
		err        error // of the address; DeadlineExceeded drops packets
		resolvesTo string
		want       string
		after      time.Duration
	}{
		"address works":          {nil, "192.0.2.2", address, 0},
		"refused, not moved":     {syscall.ECONNREFUSED, "::ffff:192.0.2.1", "", 0},
		"refused, moved":         {syscall.ECONNREFUSED, "192.0.2.2", origin, 0},
		"refused, lookup hangs":  {syscall.ECONNREFUSED, "", "", lookupTimeout},
		"black hole, not moved":  {context.DeadlineExceeded, "192.0.2.1", "", 5 * time.Second},
		"black hole, name moved": {context.DeadlineExceeded, "192.0.2.2", origin, SlowConnect},
	} {
		synctest.Test(t, func(t *testing.T) {
			lookUp = func(ctx context.Context, _, _ string) ([]netip.Addr, error) {
				if c.resolvesTo == "" {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return []netip.Addr{netip.MustParseAddr(c.resolvesTo)}, nil
			}
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			connected, start := "", time.Now()
			_, err := Dial(ctx, func(ctx context.Context, _, to string) (net.Conn, error) {
				if to == origin || c.err == nil {
					connected = to
					return nil, nil
				}
				if errors.Is(c.err, context.DeadlineExceeded) {
					<-ctx.Done()
				}
				return nil, c.err
			}, address, origin)
			if connected != c.want || time.Since(start) != c.after || c.want == "" && !errors.Is(err, c.err) {
				t.Errorf("%s: connected to %q after %s with error %v, want %q after %s", name, connected, time.Since(start), err, c.want, c.after)
			}
		})
	}
}
