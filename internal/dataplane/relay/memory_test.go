//go:build slow

package relay_test

import (
	"context"
	"fmt"
	"sync"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
)

func TestMemoryIsTheSameBeforeAndAfterTenThousandReconnections(t *testing.T) {
	c := controlling(t, "", first)
	active := published(first, "a", 1, 50)
	c.Views.Publish(active, viewdiff.Adds)
	r := relaying(t, t.TempDir(), c.address)
	warm := calling(t, "warm", t.TempDir(), 0, r.address)
	warm.SetSubscriptions([]string{"a"})
	until(t, "a view", func() bool { return warm.holds("a", first, 1) })
	c.Admission.Restore(40_000_000, nil) // whose share is no hindrance here
	until(t, "it is told its share", func() bool { return r.Server().Admission.Params().Share > 100_000 })
	conns := connections(t, 4, r.address, "caller")
	reconnect := func(n int) {
		var all sync.WaitGroup
		for w := range 8 {
			all.Go(func() {
				for i := range n / 8 {
					name := fmt.Sprint("c", w, "-", i%25) // each comes again and again
					ctx, cancel := context.WithTimeout(outgoing(context.Background(), "caller", name), patience)
					x := streamingOn(ctx, t, conns[w%len(conns)], name, &pb.SubscribeHello{Name: name, Session: fmt.Sprint(n, i), RelaysFailed: true})
					if m, err := x.next(); err != nil || m.GetWelcome() == nil {
						t.Errorf("not welcome: %v, %v", m, err)
					}
					x.add("a")
					x.change()
					cancel()
				}
			})
		}
		all.Wait()
		until(t, "all have left", func() bool { return r.Server().Connected() == 1 })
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
