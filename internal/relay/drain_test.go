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
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/admission"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
)

// monitoredClient tracks a client's connectivity while relays are replaced.
type monitoredClient struct {
	c       *testClient
	since   time.Time     // start of the current disconnection, or zero
	worst   time.Duration // longest disconnection
	counter uint64        // latest version seen
}

func (w *monitoredClient) sample(now time.Time) {
	switch {
	case w.c.Connected():
		w.since = time.Time{}
	case w.since.IsZero():
		w.since = now
	default:
		w.worst = max(w.worst, now.Sub(w.since))
	}
}

// withdrawals publishes withdrawals and measures their latency to each client.
type withdrawals struct {
	mu      sync.Mutex
	at      []time.Time // publication times, indexed by counter-1
	reached int
	late    int // after more than five seconds
	slowest time.Duration
}

func (w *withdrawals) publish(c *controlPlane) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.at = append(w.at, time.Now())
	c.Views.Publish(newView(first, "a", uint64(len(w.at)), 20+len(w.at)%10), viewdiff.Withdraws)
}

func (w *withdrawals) sample(client *monitoredClient, now time.Time) {
	v := client.c.View("a")
	if v == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for ; client.counter < v.Version.Counter; client.counter++ {
		took := now.Sub(w.at[client.counter])
		w.reached++
		if w.slowest = max(w.slowest, took); took > 5*time.Second {
			w.late++
		}
	}
}

func TestRelay_RollingReplacementKeepsClientsConnected(t *testing.T) {
	synctest.Test(t, testReplacement)
}

func testReplacement(t *testing.T) {
	const n = 60 // exceeds the admission limit
	network := &testNetwork{listeners: map[string]*bufconn.Listener{}, floor: 50}
	c := network.startControlPlane(t, "control", first)
	var w withdrawals
	w.publish(c)
	var all []*testRelay
	for i := range 3 {
		all = append(all, network.startRelay(t, fmt.Sprint("relay-", i), t.TempDir(), c.address))
	}
	eventually(t, "the relays are registered", func() bool { return len(c.Admission.Params().Relays) == len(all) })
	var callers []*monitoredClient
	for i := range n { // no disk cache, since disk I/O does not use virtual time
		x := network.startClient(t, fmt.Sprint("c", i), "/dev/null/no-cache", viewclient.RelaysFirst, c.address)
		x.SetSubscriptions([]string{"a"})
		callers = append(callers, &monitoredClient{c: x, counter: 1})
	}
	eventually(t, "all callers are at relays", func() bool {
		at := 0
		for _, r := range all {
			at += r.Server().SubscriberCount()
		}
		return at == n && c.SubscriberCount() == 0
	})
	time.Sleep(admission.Window) // empty the admission window
	ctx, cancel := context.WithCancel(context.Background())
	var busy sync.WaitGroup
	busy.Go(func() { // keep publishing while relays drain and restart
		for ctx.Err() == nil {
			w.publish(c)
			time.Sleep(200 * time.Millisecond)
		}
	})
	busy.Go(func() {
		for ctx.Err() == nil {
			now := time.Now()
			for _, x := range callers {
				x.sample(now)
				w.sample(x, now)
			}
			time.Sleep(50 * time.Millisecond)
		}
	})
	for i, r := range all {
		startTime := time.Now()
		draining, stop := context.WithTimeout(context.Background(), waitTimeout)
		leave := r.Server().SubscriberCount()
		params := r.Server().Admission.Params()
		params.Share = int(network.floor) // as if it had just rejected a client, which does not raise the others' limits
		r.Server().Admission.SetParams(params)
		r.Drain(draining)
		stop()
		took := time.Since(startTime)
		r.stop()
		all[i] = network.startRelay(t, r.address, r.dir, c.address)
		eventually(t, "every relay knows that it is back", func() bool { // the next drain would send all clients to the third
			return len(c.Admission.Params().Relays) == len(all) &&
				!slices.ContainsFunc(all, func(r *testRelay) bool { return len(r.Server().Admission.Params().Relays) < len(all) })
		})
		eventually(t, "all callers have streams", func() bool {
			return !slices.ContainsFunc(callers, func(x *monitoredClient) bool { return !x.c.Connected() })
		})
		t.Logf("drained %d clients in %s; all reconnected after %s", leave, took.Round(time.Millisecond), time.Since(startTime).Round(time.Millisecond))
	}
	cancel()
	busy.Wait()
	worst := slices.MaxFunc(callers, func(a, b *monitoredClient) int { return cmp.Compare(a.worst, b.worst) }).worst
	t.Logf("%d withdrawals, slowest %s, longest disconnection %s", len(w.at), w.slowest, worst)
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

func TestRelay_IsolatesMisbehavingSubscribers(t *testing.T) {
	c := startControlPlane(t, "", first)
	c.Views.Publish(newView(first, "a", 1, 3), viewdiff.Adds)
	r := startRelay(t, t.TempDir(), c.address)
	good := startClient(t, "good", t.TempDir(), viewclient.RelaysNever, r.address)
	good.SetSubscriptions([]string{"a"})
	eventually(t, "a view", func() bool { return good.hasVersion("a", first, 1) })
	stalled := openStream(t, r.address, "caller", "stalled", nil) // never reads
	stalled.add("a")
	silent := openStream(t, r.address, "caller", "silent", nil) // acknowledges nothing
	silent.add("a")
	silent.change()
	greedy := openStream(t, r.address, "caller", "greedy", nil)
	var names []string
	for i := range 10_000 {
		names = append(names, fmt.Sprintf("s%05d", i))
	}
	greedy.add(names...)
	rejected := 0
	for rejected < 8000 {
		m, err := greedy.next()
		if err != nil {
			t.Fatal(err)
		}
		rejected += len(m.GetRejected().GetServices())
	}
	liar := openStream(t, r.address, "caller", "liar", &pb.SubscribeHello{Name: "liar", CacheEmpty: true})
	liar.addCached(newView(first, "a", 9, 7))
	for {
		if _, err := liar.next(); err != nil {
			if status.Code(err) != codes.InvalidArgument {
				t.Errorf("false CacheEmpty claim: error = %v, want InvalidArgument", err)
			}
			break
		}
	}
	ahead := openStream(t, r.address, "caller", "ahead", nil)
	ahead.addCached(newView(first, "a", 40, 7)) // a version that was never published
	for n := uint64(2); n <= 30; n++ {
		v := newView(first, "a", n, 3)
		v.Endpoints[0].Zone = fmt.Sprint(n, strings.Repeat(" ", 100<<10))
		c.Views.Publish(v, viewdiff.Withdraws)
		eventually(t, "the well-behaved client has the change", func() bool { v := good.View("a"); return v.Version.Counter >= n })
	}
	if d := silent.change(); d.To.Counter < 2 {
		t.Errorf("the client that never acknowledges got %s, want a newer version", d.To)
	}
	c.Views.Publish(newView(first, "a", 41, 4), viewdiff.Adds)
	if d := ahead.change(); d.To.Counter != 41 || !d.Full() {
		t.Errorf("the client with an unpublished version got %s, want full view 41", d.To)
	}
}
