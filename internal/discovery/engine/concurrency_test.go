package engine

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

func TestConcurrency_SumsLatestReports(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(1)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3500 * time.Millisecond)
		want := func(when string, reported, unconfirmed float64, reporting bool) {
			t.Helper()
			a, b := l.Concurrency("s")
			if ok := l.GatewayReporting("g"); a["s-00001"] != reported || b["s-00001"] != unconfirmed || ok != reporting {
				t.Errorf("%s: got %v, %v, %v; want %v, %v, %v", when, a, b, ok, reported, unconfirmed, reporting)
			}
		}
		load := func(n uint32) outcome.Load {
			return outcome.Load{Service: "s", Revision: "s-00001", MilliConcurrency: 1000 * n}
		}
		want("before any report", 0, 0, false)
		gateway, client, relay := l.NewClientReceiver("gateway/g"), l.NewClientReceiver("client/c"), l.NewRelayReceiver()
		gateway.submit(1, nil, load(50))
		gateway.submit(2, nil, load(100))
		client.submit(1, nil, load(20))
		relay.submit(1, "s", outcome.ServiceReport{Reports: 1, Loads: []outcome.Load{{Revision: "s-00001", InFlight: 3}}})
		time.Sleep(time.Second)
		want("two reports in one tick", 123, 0, true)
		l.NewClientReceiver("gateway/g").submit(1, nil)
		client.submit(2, nil, load(0))
		want("idle, after a reconnection", 3, 0, true)
		time.Sleep(concurrencyTTL)
		want("streams cut", 0, 3, false)
		time.Sleep(unconfirmedTTL)
		want("long after", 0, 0, false)
	})
}
