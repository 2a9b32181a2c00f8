package admission_test

import (
	"container/heap"
	"math/rand/v2"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/stream/admission"
)

func TestShare_IsFivePercentWithFloor(t *testing.T) {
	for _, c := range []struct{ population, servers, want int }{
		{0, 1, 50},
		{3, 1, 50},
		{1000, 1, 50},
		{1001, 1, 50},
		{1020, 1, 51},
		{60_000, 1, 3000},
		{40, 4, 50},
		{51, 4, 12},
		{60_000, 4, 750},
		{60_000, 10_000, 1},
	} {
		if got := admission.MinLimit(50).ServerLimit(c.population, c.servers); got != c.want {
			t.Errorf("ServerLimit(%d, %d) = %d, want %d", c.population, c.servers, got, c.want)
		}
	}
}

func TestAdmit_SmallClusterIsAdmittedImmediately(t *testing.T) {
	g := admission.New(admission.MinLimit(50).ServerLimit(3, 1))
	for i := range 50 {
		if ok, retry := g.Admit(time.Second, admission.LowPriority); !ok {
			t.Fatalf("subscriber %d was deferred by %s", i, retry)
		}
	}
	if ok, retry := g.Admit(time.Second, admission.LowPriority); ok || retry <= 0 || retry > admission.Window {
		t.Errorf("51st Admit = %v, %s; want a retry within one window", ok, retry)
	}
}

func TestAdmit_HighPriorityGoesFirst(t *testing.T) {
	g := admission.New(1000)
	now := time.Minute
	for range 5000 { // low-priority clients arrive first
		g.Admit(now, admission.LowPriority)
	}
	waited := time.Duration(0)
	for i := range 500 {
		ok, retry := g.Admit(now, admission.HighPriority)
		if !ok {
			waited = max(waited, retry)
		}
		if !ok && i < 800-120 {
			t.Fatalf("high-priority client %d was deferred by %s", i, retry)
		}
	}
	if waited > 0 {
		t.Errorf("high-priority clients waited up to %s, want 0", waited)
	}
}

func TestAdmit_LowPriorityIsNotStarved(t *testing.T) {
	g := admission.New(100)
	in, due := 0, time.Duration(0)
	for now := time.Duration(0); now < time.Minute; now += time.Millisecond {
		g.Admit(now, admission.HighPriority) // a thousand times a second
		if now < due {
			continue
		}
		ok, retry := g.Admit(now, admission.LowPriority)
		if due = now + retry; ok {
			in++
		}
	}
	if in < 90 { // 20% of 100 in each of six windows, less some slack
		t.Errorf("%d low-priority clients admitted in a minute, want at least 90", in)
	}
}

// storm simulates clients that arrive together and honor retry delays. It returns the peak admissions
// per window, the time of the last admission and the most rejections of one client.
func storm(t *testing.T, population, limit int, jitter func() time.Duration) (peak int, last time.Duration, rejected int) {
	t.Helper()
	g := admission.New(limit)
	q := make(arrivals, population)
	for i := range q {
		q[i] = arrival{at: jitter()}
	}
	heap.Init(&q)
	var at []time.Duration
	for len(q) > 0 {
		a := q[0]
		ok, retry := g.Admit(a.at, admission.LowPriority)
		if ok {
			at = append(at, a.at)
			heap.Pop(&q)
			continue
		}
		a.rejected++
		rejected = max(rejected, a.rejected)
		a.at += retry + jitter()
		q[0] = a
		heap.Fix(&q, 0)
	}
	for i := range at {
		n := 0
		for j := i; j >= 0 && at[i]-at[j] < admission.Window && n <= limit; j-- {
			n++
		}
		peak = max(peak, n)
	}
	return peak, at[len(at)-1], rejected
}

type arrival struct {
	at       time.Duration
	rejected int
}

type arrivals []arrival

func (q arrivals) Len() int           { return len(q) }
func (q arrivals) Less(i, j int) bool { return q[i].at < q[j].at }
func (q arrivals) Swap(i, j int)      { q[i], q[j] = q[j], q[i] }
func (q *arrivals) Push(x any)        { *q = append(*q, x.(arrival)) }
func (q *arrivals) Pop() any {
	last := (*q)[len(*q)-1]
	*q = (*q)[:len(*q)-1]
	return last
}

func TestAdmit_PopulationReturnsAtTheLimitRate(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for _, population := range []int{1000, 2000, 60_000} {
		limit := admission.MinLimit(50).RegionLimit(population)
		peak, last, rejected := storm(t, population, limit, func() time.Duration { return time.Duration(r.Float64() * float64(time.Second)) })
		need := admission.Window * time.Duration(population) / time.Duration(limit)
		t.Logf("population %d: peak %d per window, finished after %s (ideal %s), at most %d rejections", population, peak, last, need, rejected)
		if peak > limit {
			t.Errorf("population %d: %d admitted in a window, want at most %d", population, peak, limit)
		}
		if last > need*11/10 {
			t.Errorf("population %d: finished after %s, want about %s", population, last, need)
		}
		if rejected > 4 {
			t.Errorf("population %d: a client was rejected %d times, want at most 4", population, rejected)
		}
	}
}

func TestAdmit_NeverExceedsLimitInAnyWindow(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		limit := rapid.IntRange(1, 60).Draw(t, "limit")
		g := admission.New(limit)
		now := time.Duration(0)
		var at []time.Duration
		for range rapid.IntRange(1, 300).Draw(t, "asked") {
			now += time.Duration(rapid.IntRange(0, 2000).Draw(t, "ms")) * time.Millisecond
			c := admission.Priority(rapid.IntRange(0, 1).Draw(t, "class"))
			ok, retry := g.Admit(now, c)
			if ok != (retry == 0) || retry < 0 || retry > 5*time.Minute {
				t.Fatalf("Admit = %v with invalid retry delay %s", ok, retry)
			}
			if ok {
				at = append(at, now)
			}
		}
		for i := range at {
			if i >= limit && at[i]-at[i-limit] < admission.Window {
				t.Fatalf("%d admitted within %s", limit+1, at[i]-at[i-limit])
			}
		}
	})
}

func TestAdmit_EnforcesLoweredLimit(t *testing.T) {
	g := admission.New(100)
	for range 100 {
		g.Admit(0, admission.HighPriority)
	}
	g.SetLimit(10)
	if ok, retry := g.Admit(5*time.Second, admission.HighPriority); ok || retry < 5*time.Second {
		t.Errorf("within the window: %v, %s", ok, retry)
	}
	in := 0
	for range 100 {
		if ok, _ := g.Admit(11*time.Second, admission.HighPriority); ok {
			in++
		}
	}
	if in != 10 {
		t.Errorf("%d admitted in the next window, want 10", in)
	}
}

func TestPopulation_IsHourlyPeakAndSurvivesRestart(t *testing.T) {
	var p admission.SubscriberEstimate
	p.Observe(0, 500)
	p.Observe(59*time.Minute, 20)
	p.Observe(61*time.Minute, 20)
	if p.Size() != 500 {
		t.Errorf("after an hour: %d", p.Size())
	}
	p.Observe(119*time.Minute, 30)
	p.Observe(125*time.Minute, 10)
	if p.Size() != 30 {
		t.Errorf("after two hours: %d", p.Size())
	}
	p = admission.NewSubscriberEstimate(60_000, time.Second)
	p.Observe(time.Minute, 3)
	if p.Size() != 60_000 {
		t.Errorf("after a restart: %d", p.Size())
	}
	p.Observe(5*time.Hour, 3)
	if p.Size() != 3 {
		t.Errorf("size after the restored peak expired = %d, want 3", p.Size())
	}
}

func TestLimit_IsGreaterOfDefaultFloorAndFivePercent(t *testing.T) {
	for population, want := range map[int]int{0: 500, 10_000: 500, 10_020: 501, 60_000: 3000} {
		if got := admission.MinLimit(0).RegionLimit(population); got != want {
			t.Errorf("Limit(%d) = %d, want %d", population, got, want)
		}
	}
}
