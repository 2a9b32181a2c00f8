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
		time.Sleep(3 * time.Second)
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
		gateway.Submit(1, nil, load(50))
		gateway.Submit(2, nil, load(100))
		client.Submit(1, nil, load(20))
		relay.Submit(outcome.MergedBatch{Sequence: 1, Reports: 1, Loads: []outcome.Load{{Service: "s", Revision: "s-00001", InFlight: 3}}})
		want("two reports in one tick", 123, 0, true)
		l.NewClientReceiver("gateway/g").Submit(1, nil)
		client.Submit(2, nil, load(0))
		want("idle, after a reconnection", 3, 0, true)
		time.Sleep(concurrencyTTL)
		want("streams cut", 0, 3, false)
		time.Sleep(unconfirmedTTL)
		want("long after", 0, 0, false)
	})
}
