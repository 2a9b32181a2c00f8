package engine

import (
	"context"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
)

func TestLease_ExpiredAndRefusedIsRemoved(t *testing.T) {
	const refused = syscall.ECONNREFUSED
	// Of 20 instances, the first `renewed` renew and the first `open` accept the port check.
	for name, tc := range map[string]struct {
		renewed, open int
		checkError    error
		clientsReach  bool
		want          int
	}{
		"18 closed":             {2, 2, refused, false, 2},
		"all closed":            {0, 0, refused, false, 0},
		"expired but open":      {2, 20, nil, false, 20},
		"some open":             {2, 10, refused, false, 10},
		"only one open":         {0, 1, refused, false, 1},
		"renewed but closed":    {20, 0, refused, false, 20},
		"checks time out":       {2, 2, os.ErrDeadlineExceeded, false, 20},
		"clients still connect": {2, 2, refused, true, 20},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(r *fixture) {
				t := r.t
				r.checkPort = func(_ context.Context, address string) error {
					if int(netip.MustParseAddrPort(address).Addr().As4()[3]) <= tc.open {
						return nil
					}
					return tc.checkError
				}
				l := r.startLeader()
				defer l.stop()
				time.Sleep(time.Second)
				ids := l.register(t, 20)
				l.renewFor(t, ids, time.Minute)
				var successes []outcome.Observation
				for _, id := range ids {
					successes = append(successes, outcome.Observation{Instance: id, OK: 5})
				}
				reporter := l.NewClientReceiver("gateway/1")
				var client *viewclient.CacheEntry
				for round := range uint64(15) {
					if l.View("m") != nil { // a service without instances is eventually forgotten
						client = syncClient(t, l, "m", client)
					}
					if got := client.Serving().InRotation(); round >= 3 && got != tc.want {
						t.Fatalf("after %d s the client has %d endpoints, want %d", 10*round, got, tc.want)
					}
					if tc.clientsReach {
						reporter.submit(round+1, successes)
					}
					l.renewFor(t, ids[:tc.renewed], 10*time.Second)
				}
			})
		})
	}
}
