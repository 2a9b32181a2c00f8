//go:build slow

package relay_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
)

func TestRelay_ReconnectionsDoNotLeakMemory(t *testing.T) {
	c := startControlPlane(t, "", first)
	active := newView(first, "a", 1, 50)
	c.Views.Publish(active, viewdiff.Adds)
	r := startRelay(t, t.TempDir(), c.address)
	warm := startClient(t, "warm", t.TempDir(), 0, r.address)
	warm.SetSubscriptions([]string{"a"})
	eventually(t, "a view", func() bool { return warm.hasVersion("a", first, 1) })
	c.Admission.Restore(40_000_000, nil) // effectively disables the admission limit
	eventually(t, "the relay has its admission share", func() bool { return r.Server().Admission.Params().Share > 100_000 })
	conns := connections(t, 4, r.address, "caller")
	reconnect := func(n int) {
		var all sync.WaitGroup
		for w := range 8 {
			all.Go(func() {
				for i := range n / 8 {
					name := fmt.Sprint("c", w, "-", i%25) // each name reconnects many times
					ctx, cancel := context.WithTimeout(outgoing(context.Background(), "caller", name), waitTimeout)
					x := openStreamOn(ctx, t, conns[w%len(conns)], name, &pb.SubscribeHello{Name: name, Session: fmt.Sprint(n, i), RelaysFailed: true})
					if m, err := x.next(); err != nil || m.GetWelcome() == nil {
						t.Errorf("got %v, %v; want a welcome", m, err)
					}
					x.add("a")
					x.change()
					cancel()
				}
			})
		}
		all.Wait()
		eventually(t, "all clients have disconnected", func() bool { return r.Server().SubscriberCount() == 1 })
	}
	reconnect(2000)
	before := heapInUse()
	reconnect(10_000)
	after := heapInUse()
	t.Logf("%d KiB before, %d KiB after", before>>10, after>>10)
	if after > before+before/4+4<<20 {
		t.Errorf("%d KiB before, %d KiB after", before>>10, after>>10)
	}
}

func TestRelay_HeapIsFlatUnderChurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// The first rounds fill the longest history, and the 256 KiB that gRPC keeps to retry the outcome stream.
		const rounds, instances = slo.MaxPublications, 60
		r, counter := newRegion(t, 0, 1, 1), uint64(1)
		churn := func(n int) int { // each round replaces the revision, its instances and a subscriber's process
			for range n {
				counter++
				v := newView(first, "a", counter, instances)
				for i := range v.Endpoints {
					e := &v.Endpoints[i]
					e.ID, e.Revision = fmt.Sprint(counter, e.ID), fmt.Sprint("a-", counter)
				}
				r.control.Views.Publish(v, viewdiff.Adds|viewdiff.Withdraws)
				r.visit(t, fmt.Sprint("visitor", counter%10), fmt.Sprint(counter))
			}
			return liveHeap()
		}
		warm := churn(rounds)
		late := churn(2 * rounds)
		t.Logf("%d KiB after %d rounds, %d KiB after %d", warm>>10, rounds, late>>10, 3*rounds)
		if late > warm+512<<10 { // 17 bytes for each replaced instance
			t.Error("the heap grew by more than 512 KiB")
		}
	})
}
