package reconnect

import (
	"container/heap"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/stream/admission"
)

// client is a simulated reconnecting subscriber.
type client struct {
	at      time.Duration
	attempt int
}

type clientHeap []client

func (c clientHeap) Len() int           { return len(c) }
func (c clientHeap) Less(i, j int) bool { return c[i].at < c[j].at }
func (c clientHeap) Swap(i, j int)      { c[i], c[j] = c[j], c[i] }
func (c *clientHeap) Push(x any)        { *c = append(*c, x.(client)) }
func (c *clientHeap) Pop() any {
	x := (*c)[len(*c)-1]
	*c = (*c)[:len(*c)-1]
	return x
}

// simulateReconnect disconnects n clients, which retry with the real backoff against a server that is
// available from time up. It returns the sorted admission times and the most rejections of one
// client.
func simulateReconnect(n int, spread, up time.Duration, ask func(now time.Duration) (bool, time.Duration)) (in []time.Duration, rejected int) {
	r := rand.New(rand.NewPCG(7, uint64(n)))
	l := Loop{Jitter: r.Float64, JitterWindow: func() time.Duration { return spread }}
	c := make(clientHeap, n)
	for i := range c {
		c[i] = client{at: l.backoff(0, 0, false)}
	}
	heap.Init(&c)
	count := map[int]int{} // clients by number of attempts
	for len(c) > 0 {
		x := &c[0]
		ok, retry := false, time.Duration(0)
		if x.at >= up {
			ok, retry = ask(x.at)
		}
		if ok {
			in = append(in, x.at)
			count[x.attempt]++
			heap.Pop(&c)
			continue
		}
		x.attempt++
		if retry > 0 {
			rejected = max(rejected, x.attempt)
		}
		x.at += l.backoff(x.attempt, retry, false)
		heap.Fix(&c, 0)
	}
	return in, rejected
}

// maxInWindow returns the largest number of times that fall within one span.
func maxInWindow(at []time.Duration, span time.Duration) (n int) {
	for i, j := 0, 0; i < len(at); i++ {
		for at[i]-at[j] >= span {
			j++
		}
		n = max(n, i-j+1)
	}
	return n
}

func TestStorm_AdmitsFivePercentPerWindow(t *testing.T) {
	const n = 60_000
	g := admission.New(admission.MinLimit(0).ServerLimit(n, 1)) // the population was persisted
	in, rejected := simulateReconnect(n, admission.Window, 0, func(now time.Duration) (bool, time.Duration) { return g.Admit(now, admission.LowPriority) })
	last, expected := in[n-1], admission.Window*n/time.Duration(g.Limit())
	t.Logf("finished after %s (ideal %s), at most %d rejections", last, expected, rejected)
	if got := maxInWindow(in, admission.Window); got > n/20 {
		t.Errorf("%d admitted within ten seconds, want at most 5%%", got)
	}
	if last > expected*115/100 {
		t.Errorf("finished after %s, want about %s", last, expected)
	}
}

func TestStorm_SmallClusterReconnectsImmediately(t *testing.T) {
	g := admission.New(admission.MinLimit(0).ServerLimit(3, 1))
	in, _ := simulateReconnect(3, 3*time.Millisecond, 0, func(now time.Duration) (bool, time.Duration) { return g.Admit(now, admission.LowPriority) })
	if in[2] > backoffBase {
		t.Errorf("the last client reconnected after %s", in[2])
	}
}

func TestStorm_JitterSpreadsClientsWithoutAdmission(t *testing.T) {
	const n = 10_000
	for _, up := range []time.Duration{0, 30 * time.Second} { // a restart, and an outage
		in, _ := simulateReconnect(n, admission.Window, up, func(time.Duration) (bool, time.Duration) { return true, 0 })
		if got := maxInWindow(in, time.Second); got > n/5 { // an outage doubles the peak of a uniform spread
			t.Errorf("%d clients connected within a second after an outage of %s", got, up)
		}
		if last := in[n-1]; last > up+admission.Window {
			t.Errorf("the last client reconnected after %s", last)
		}
	}
}
