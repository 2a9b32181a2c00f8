package relay_test

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/admission"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewclient"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
)

// watched is a caller, and what became of it while relays were replaced.
type watched struct {
	c     *caller
	since time.Time     // it has no stream; zero is that it has one
	worst time.Duration // for how long it had none
	holds uint64        // the newest view
}

func (w *watched) look(now time.Time) {
	switch {
	case w.c.Connected():
		w.since = time.Time{}
	case w.since.IsZero():
		w.since = now
	default:
		w.worst = max(w.worst, now.Sub(w.since))
	}
}

// withdrawals are published one after the other, and each caller is timed.
type withdrawals struct {
	mu      sync.Mutex
	at      []time.Time // when each was published, the first is 1
	reached int
	late    int // after more than five seconds
	slowest time.Duration
}

func (w *withdrawals) publish(c *control) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.at = append(w.at, time.Now())
	c.Views.Publish(published(first, "a", uint64(len(w.at)), 20+len(w.at)%10), viewdiff.Withdraws)
}

func (w *withdrawals) look(by *watched, now time.Time) {
	v := by.c.View("a")
	if v == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for ; by.holds < v.Version.Counter; by.holds++ {
		took := now.Sub(w.at[by.holds])
		w.reached++
		if w.slowest = max(w.slowest, took); took > 5*time.Second {
			w.late++
		}
	}
}

func TestEveryRelayIsReplacedInTurnUnderChurnAndNobodyIsWithoutAStreamForLong(t *testing.T) {
	synctest.Test(t, testReplacement)
}

func testReplacement(t *testing.T) {
	const n = 60 // more than are let in at once
	by := &wires{at: map[string]*bufconn.Listener{}, floor: 50}
	c := by.controlling(t, "control", first)
	var w withdrawals
	w.publish(c)
	var all []*running
	for i := range 3 {
		all = append(all, by.relaying(t, fmt.Sprint("relay-", i), t.TempDir(), c.address))
	}
	until(t, "control knows the relays", func() bool { return len(c.Admission.Params().Relays) == len(all) })
	var callers []*watched
	for i := range n { // in memory alone: disks know no virtual time
		x := by.calling(t, fmt.Sprint("c", i), "/dev/null/is no folder", viewclient.RelaysFirst, c.address)
		x.SetSubscriptions([]string{"a"})
		callers = append(callers, &watched{c: x, holds: 1})
	}
	until(t, "all callers are at relays", func() bool {
		at := 0
		for _, r := range all {
			at += r.Server().Connected()
		}
		return at == n && c.Connected() == 0
	})
	time.Sleep(admission.Window) // their coming is no hindrance any more
	ctx, cancel := context.WithCancel(context.Background())
	var busy sync.WaitGroup
	busy.Go(func() { // also while relays say goodbye, are away, and come back
		for ctx.Err() == nil {
			w.publish(c)
			time.Sleep(200 * time.Millisecond)
		}
	})
	busy.Go(func() {
		for ctx.Err() == nil {
			now := time.Now()
			for _, x := range callers {
				x.look(now)
				w.look(x, now)
			}
			time.Sleep(50 * time.Millisecond)
		}
	})
	for i, r := range all {
		began := time.Now()
		draining, stop := context.WithTimeout(context.Background(), patience)
		leave := r.Server().Connected()
		r.Drain(draining)
		stop()
		took := time.Since(began)
		r.stop()
		all[i] = by.relaying(t, r.address, r.folder, c.address)
		until(t, "the relay is back", func() bool { return len(c.Admission.Params().Relays) == len(all) })
		until(t, "all callers have streams", func() bool {
			return !slices.ContainsFunc(callers, func(x *watched) bool { return !x.c.Connected() })
		})
		t.Logf("%d were sent elsewhere within %s; all are back after %s", leave, took.Round(time.Millisecond), time.Since(began).Round(time.Millisecond))
	}
	cancel()
	busy.Wait()
	worst := slices.MaxFunc(callers, func(a, b *watched) int { return cmp.Compare(a.worst, b.worst) }).worst
	t.Logf("%d withdrawals, the slowest after %s; nobody was without a stream for longer than %s", len(w.at), w.slowest, worst)
	if w.late*100 > w.reached {
		t.Errorf("%d of %d withdrawals took more than five seconds", w.late, w.reached)
	}
	if w.slowest > 15*time.Second {
		t.Errorf("a withdrawal took %s", w.slowest)
	}
	if worst > 5*time.Second {
		t.Errorf("a caller was without a stream for %s", worst)
	}
}

func TestARelayServesThoseWhoBehaveWhateverOthersDo(t *testing.T) {
	c := controlling(t, "", first)
	c.Views.Publish(published(first, "a", 1, 3), viewdiff.Adds)
	r := relaying(t, t.TempDir(), c.address)
	good := calling(t, "good", t.TempDir(), viewclient.RelaysNever, r.address)
	good.SetSubscriptions([]string{"a"})
	until(t, "a view", func() bool { return good.holds("a", first, 1) })
	stalled := streaming(t, r.address, "caller", "stalled", nil) // reads nothing any more
	stalled.add("a")
	silent := streaming(t, r.address, "caller", "silent", nil) // acknowledges nothing
	silent.add("a")
	silent.change()
	greedy := streaming(t, r.address, "caller", "greedy", nil)
	var names []string
	for i := range 10_000 {
		names = append(names, fmt.Sprintf("s%05d", i))
	}
	greedy.add(names...)
	refused := 0
	for refused < 8000 {
		m, err := greedy.next()
		if err != nil {
			t.Fatal(err)
		}
		refused += len(m.GetRejected().GetServices())
	}
	liar := streaming(t, r.address, "caller", "liar", &pb.SubscribeHello{Name: "liar", CacheEmpty: true})
	liar.holding(published(first, "a", 9, 7))
	for {
		if _, err := liar.next(); err != nil {
			if status.Code(err) != codes.InvalidArgument {
				t.Errorf("who lies is told %v", err)
			}
			break
		}
	}
	ahead := streaming(t, r.address, "caller", "ahead", nil)
	ahead.holding(published(first, "a", 40, 7)) // what was never published
	for n := uint64(2); n <= 30; n++ {
		v := published(first, "a", n, 3)
		v.Endpoints[0].Zone = fmt.Sprint(n, strings.Repeat(" ", 100<<10))
		c.Views.Publish(v, viewdiff.Withdraws)
		until(t, "who behaves has the change", func() bool { v := good.View("a"); return v.Version.Counter >= n })
	}
	if d := silent.change(); d.To.Counter < 2 {
		t.Errorf("who acknowledges nothing is sent %s", d.To)
	}
	c.Views.Publish(published(first, "a", 41, 4), viewdiff.Adds)
	if d := ahead.change(); d.To.Counter != 41 || !d.Full() {
		t.Errorf("who says that it holds what never was is sent %s", d.To)
	}
}
