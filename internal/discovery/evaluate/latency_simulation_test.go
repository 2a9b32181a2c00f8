package evaluate

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome/outcometest"
)

const (
	ms = time.Millisecond
	// Special results of a latencyFunc.
	requestFails = time.Duration(-1)
	requestHangs = time.Duration(-2) // reported as overdue after a second; it never ends
)

// latencyFunc returns the latency of one request to an instance in a given second, before jitter.
type latencyFunc func(r *rand.Rand, instance, second int) time.Duration

// timedClient sends requests at random times to instances chosen by weight.
type timedClient struct {
	identity string
	rate     float64 // requests per second
	latency  latencyFunc
	// avoidance, if set, scales the weight of instance 0 from the second avoidFrom on.
	avoidance float64
	avoidFrom int
}

// latencySim drives the real relay, collector and evaluator. All probes pass.
type latencySim struct {
	*pipeline
	clients []timedClient
	streams []*outcome.Stream
	random  *rand.Rand
	elapsed int
}

func newLatencySim(seed int, p *pipeline, clients ...timedClient) *latencySim {
	s := &latencySim{pipeline: p, clients: clients, random: rand.New(rand.NewPCG(uint64(seed), 1))}
	for _, c := range clients {
		s.streams = append(s.streams, outcometest.NewStream(c.identity))
	}
	return s
}

func (s *latencySim) advance(seconds int) {
	for range seconds {
		if s.elapsed%5 == 0 {
			s.probeAll(good)
		}
		sequence := uint64(s.elapsed + 1)
		for i, c := range s.clients {
			s.relay.Add(s.streams[i], outcometest.Batch{Sequence: sequence, Instances: s.send(c)})
		}
		s.elapsed++
		s.tick()
	}
}

// send returns a client's report of one second.
func (s *latencySim) send(c timedClient) []outcometest.Counts {
	size := s.Health("s").Len()
	cumulative, total := make([]float64, size), 0.0
	for i := range cumulative {
		x := s.instances[uint32(i+1)]
		weight := float64(x.state.Weight) * float64(x.state.SlowStartWeight(x.params()))
		if i == 0 && c.avoidance > 0 && s.elapsed >= c.avoidFrom {
			weight = min(weight, 1e6*c.avoidance)
		}
		total += weight
		cumulative[i] = total
	}
	rows, timings := make([]outcometest.Counts, size), make([]outcome.Recorder, size)
	for at := s.random.ExpFloat64() / c.rate; at < 1 && total > 0; at += s.random.ExpFloat64() / c.rate {
		i, _ := slices.BinarySearch(cumulative, (1-s.random.Float64())*total)
		rows[i].Instance = uint32(i + 1)
		switch d := c.latency(s.random, i, s.elapsed); d {
		case requestFails:
			rows[i].Failed++
		case requestHangs:
			timings[i].RecordOverdue(time.Second)
		default:
			rows[i].OK++
			timings[i].Record(time.Duration(float64(d)*math.Exp(0.2*s.random.NormFloat64())), d)
		}
	}
	for i := range rows {
		t := &outcome.Timing{Overdue: timings[i].FlushOverdue()}
		t.BusyMicros, t.Latency = timings[i].Flush()
		rows[i].Timing = t
	}
	return slices.DeleteFunc(rows, func(r outcometest.Counts) bool { return r.Instance == 0 })
}

// first returns the second at which an instance first had the rule, or math.MaxInt.
func (s *latencySim) first(instance int, rule eligibility.Rule) int {
	for _, t := range s.history {
		if int(t.NumericID) == instance+1 && t.Rule == rule {
			return int(t.Tick)
		}
	}
	return math.MaxInt
}

// wantHealthy fails the test if an instance from the given one on was ever degraded or ejected.
func (s *latencySim) wantHealthy(t *testing.T, from int) {
	t.Helper()
	for _, tr := range s.history {
		if int(tr.NumericID) > from && (tr.To == eligibility.Degraded || tr.To == eligibility.Ineligible) {
			t.Errorf("%s became %s at %d s: %s", tr.Instance, tr.To, tr.Tick, tr.Explain().Reason)
			return
		}
	}
}

const onset = 30 // the second in which faults begin

// firstTake gives the first k instances the latency d from onset on. All other requests take 10 ms.
func firstTake(k int, d time.Duration) latencyFunc {
	return func(_ *rand.Rand, instance, second int) time.Duration {
		if instance < k && second >= onset {
			return d
		}
		return 10 * ms
	}
}

// sometimes gives a fraction of the requests the result of rare, and the others that of usual.
func sometimes(fraction float64, rare, usual latencyFunc) latencyFunc {
	return func(r *rand.Rand, instance, second int) time.Duration {
		if r.Float64() < fraction {
			return rare(r, instance, second)
		}
		return usual(r, instance, second)
	}
}

func always(d time.Duration) latencyFunc {
	return func(*rand.Rand, int, int) time.Duration { return d }
}

func byInstance(latencies ...time.Duration) latencyFunc {
	return func(_ *rand.Rand, instance, _ int) time.Duration { return latencies[instance] }
}

func viaGateway(rate float64, f latencyFunc) timedClient {
	return timedClient{identity: "gateway/g", rate: rate, latency: f}
}

func viaWorkloads(n int, rate float64, f latencyFunc) (all []timedClient) {
	for i := range n {
		all = append(all, timedClient{identity: fmt.Sprint("service/w", i), rate: rate / float64(n), latency: f})
	}
	return all
}

// avoiding reduces the client's traffic to instance 0 two seconds after the fault begins.
func (c timedClient) avoiding(weight float64) timedClient {
	c.avoidance, c.avoidFrom = weight, onset+2
	return c
}

func spread(seconds []int) string {
	slices.Sort(seconds)
	n := len(seconds)
	return fmt.Sprintf("p50 %d s, p95 %d s, max %d s", seconds[n/2], seconds[n*95/100], seconds[n-1])
}

// checkSlowDetection requires the ejection of the slow instances in every run, and limits the median
// time to each verdict.
func checkSlowDetection(t *testing.T, seeds int) {
	slow, fast := firstTake(1, 500*ms), always(10*ms)
	liar := timedClient{identity: "service/liar", rate: 400, latency: fast}
	for name, c := range map[string]struct {
		slow           int
		zones          []string
		clients        []timedClient
		lower, ejected int
	}{
		"40 per second":           {1, nil, []timedClient{viaGateway(40, slow)}, 5, 15},
		"avoided to 1 per second": {1, nil, []timedClient{viaGateway(40, slow).avoiding(0.08)}, 5, 15},
		"avoided to 1%":           {1, nil, []timedClient{viaGateway(40, slow).avoiding(0.03)}, 6, 15},
		"4 per second":            {1, nil, []timedClient{viaGateway(4, slow)}, 15, 30},
		"0.5 per second":          {1, nil, []timedClient{viaGateway(0.5, slow)}, 100, 200},
		"two workloads":           {1, nil, viaWorkloads(2, 40, slow), 7, 15},
		"forty workloads":         {1, nil, viaWorkloads(40, 40, slow), 5, 15},
		"two of four":             {2, nil, []timedClient{viaGateway(40, firstTake(2, 500*ms))}, 10, 20},
		"five times slower":       {1, nil, []timedClient{viaGateway(40, firstTake(1, 50*ms))}, 5, 15},
		"only overdue requests":   {1, nil, []timedClient{viaGateway(40, firstTake(1, requestHangs))}, 5, 15},
		"mixed request costs":     {1, nil, []timedClient{viaGateway(40, sometimes(0.05, always(2*time.Second), slow))}, 5, 15},
		"alone in its zone":       {1, []string{"a", "b", "c", "d"}, []timedClient{viaGateway(40, slow)}, 5, 15},
		"hidden from a gateway":   {1, nil, []timedClient{viaGateway(40, slow).avoiding(0.08), liar}, 5, 20},
		"hidden from workloads":   {1, nil, append(viaWorkloads(2, 40, slow), liar), 10, 20},
	} {
		var lower, ejected []int
		for seed := range seeds {
			p := newPipeline(4, "a")
			if c.zones != nil {
				p = newPipeline(1, c.zones...)
			}
			s := newLatencySim(seed, p, c.clients...)
			for s.elapsed < onset+10*c.ejected && s.first(c.slow-1, eligibility.PersistentlySlow) == math.MaxInt {
				s.advance(1)
			}
			s.wantHealthy(t, c.slow)
			lower = append(lower, s.first(c.slow-1, eligibility.Slow)-onset)
			ejected = append(ejected, s.first(c.slow-1, eligibility.PersistentlySlow)-onset)
		}
		t.Logf("%s: weight reduced after %s; ejected after %s", name, spread(lower), spread(ejected))
		if lower[seeds/2] > c.lower || ejected[seeds/2] > c.ejected || ejected[seeds-1] > 10*c.ejected {
			t.Errorf("%s: want medians of at most %d s and %d s, and no miss", name, c.lower, c.ejected)
		}
	}
}

// checkNoFalseVerdicts runs healthy services at several traffic levels.
func checkNoFalseVerdicts(t *testing.T, seeds, seconds int) {
	fast, costly := always(10*ms), always(2*time.Second)
	during := func(period, length int, f latencyFunc) latencyFunc {
		return func(r *rand.Rand, instance, second int) time.Duration {
			if second >= onset && second%period < length {
				return f(r, instance, second)
			}
			return 10 * ms
		}
	}
	for name, c := range map[string]struct {
		zones   []string
		latency latencyFunc
		liar    latencyFunc
	}{
		"all slow":            {latency: firstTake(4, 500*ms)},
		"shared slowdowns":    {latency: during(40, 20, always(500*ms))},
		"5% costly":           {latency: sometimes(0.05, costly, fast)},
		"25% costly":          {latency: sometimes(0.25, costly, fast)},
		"half are long polls": {latency: sometimes(0.5, always(20*time.Second), fast)},
		"overdue long polls":  {latency: sometimes(0.2, always(requestHangs), fast)},
		"pauses":              {latency: during(20, 2, firstTake(1, time.Second))},
		"below the floor":     {latency: byInstance(10*ms, ms, ms, ms)},
		"twice as slow":       {latency: byInstance(200*ms, 100*ms, 100*ms, 100*ms)},
		"one answers at once": {latency: byInstance(ms, 200*ms, 200*ms, 200*ms)},
		"far zone":            {zones: []string{"a", "b"}, latency: byInstance(300*ms, 300*ms, 5*ms, 5*ms)},
		"alone in a far zone": {zones: []string{"a", "b", "c", "d"}, latency: byInstance(80*ms, 80*ms, 5*ms, 5*ms)},
		"false reports":       {latency: sometimes(0.05, costly, fast), liar: firstTake(1, time.Second)},
		"false baseline":      {latency: always(100 * ms), liar: byInstance(100*ms, ms, ms, ms)},
		"10% errors":          {latency: sometimes(0.1, always(requestFails), fast)},
		"33% errors":          {latency: sometimes(0.33, always(requestFails), fast)},
	} {
		t.Run(name, func(t *testing.T) {
			for seed := range seeds {
				for _, rate := range []float64{2, 8, 40} {
					gateway := viaGateway(rate, c.latency)
					for _, clients := range [][]timedClient{{gateway}, {gateway.avoiding(0.1)}, viaWorkloads(3, rate, c.latency)} {
						if c.liar != nil {
							clients = append(clients, timedClient{identity: "service/liar", rate: 40, latency: c.liar})
						}
						p := newPipeline(4, "a")
						if c.zones != nil {
							p = newPipeline(4/len(c.zones), c.zones...)
						}
						s := newLatencySim(seed, p, clients...)
						s.advance(seconds)
						t.Run(fmt.Sprint(seed, "/", rate, "/", len(clients)), func(t *testing.T) { s.wantHealthy(t, 0) })
					}
				}
			}
		})
	}
}

// checkLowTrafficFailures requires that failing instances are ejected although they get few requests.
func checkLowTrafficFailures(t *testing.T, seeds int) {
	third := sometimes(1.0/3, firstTake(1, requestFails), always(10*ms))
	for name, c := range map[string]struct {
		size    int
		client  timedClient
		ejected int
	}{
		"a third fails, 4 per second":          {4, viaGateway(4, third), 90},
		"a third fails, 8 per second":          {4, viaGateway(8, third), 45},
		"a third fails, 4 per second, avoided": {4, viaGateway(4, third).avoiding(0.1), 300},
		"a third fails, 8 per second, avoided": {4, viaGateway(8, third).avoiding(0.1), 150},
		"all time out, 2 per second":           {3, viaGateway(2, firstTake(1, requestFails)), 30},
		"all time out, 2 per second, avoided":  {3, viaGateway(2, firstTake(1, requestFails)).avoiding(0.1), 120},
	} {
		var ejected []int
		for seed := range seeds {
			s := newLatencySim(seed, newPipeline(c.size, "a"), c.client)
			for s.elapsed < onset+20*c.ejected && s.first(0, eligibility.FailingRequests) == math.MaxInt {
				s.advance(1)
			}
			s.wantHealthy(t, 1)
			ejected = append(ejected, s.first(0, eligibility.FailingRequests)-onset)
		}
		t.Logf("%s: ejected after %s", name, spread(ejected))
		if ejected[seeds/2] > c.ejected || ejected[seeds-1] > 20*c.ejected {
			t.Errorf("%s: want a median of at most %d s, and no miss", name, c.ejected)
		}
	}
}

func TestLatency_SlowInstanceIsEjected(t *testing.T) { checkSlowDetection(t, 5) }

func TestLatency_NoFalseVerdicts(t *testing.T) { checkNoFalseVerdicts(t, 1, 100) }

func TestOutliers_EjectedAtLowTraffic(t *testing.T) { checkLowTrafficFailures(t, 5) }

func TestLatency_ColdInstanceMayWarmUp(t *testing.T) {
	for warmUp, want := range map[int]bool{50: false, 500: true} {
		s := newLatencySim(1, newPipeline(3, "a"), viaGateway(40, func(_ *rand.Rand, instance, second int) time.Duration {
			if instance == 3 && second < onset+warmUp {
				return 500 * ms
			}
			return 10 * ms
		}))
		s.advance(onset)
		s.addInstance(registry.Instance{ID: "new", Service: "s", Revision: "r", Zone: "a", Source: registry.Host})
		s.advance(80)
		if at := s.first(3, eligibility.Slow); (at != math.MaxInt) != want || at < onset+60 {
			t.Errorf("slow for %d s: weight reduced at %d s", warmUp, at)
		}
	}
}

func TestLatency_RevisionsAreNotCompared(t *testing.T) {
	p := newPipeline(3, "a")
	p.addInstance(registry.Instance{ID: "canary", Service: "s", Revision: "r2", Zone: "a", Source: registry.Host})
	s := newLatencySim(1, p, viaGateway(40, byInstance(10*ms, 10*ms, 10*ms, 500*ms)))
	s.advance(90)
	s.wantHealthy(t, 0)
}

func TestLatency_SoleWorkloadOnlyReducesWeight(t *testing.T) {
	s := newLatencySim(1, newPipeline(4, "a"), viaWorkloads(1, 40, firstTake(1, 500*ms))...)
	if s.advance(120); s.first(0, eligibility.Slow) > onset+15 || s.State(1).Rule != eligibility.Slow {
		t.Errorf("weight reduced at %d s, and the rule is now %s", s.first(0, eligibility.Slow), s.State(1).Rule)
	}
}

func TestLatency_RecoversWithoutQuarantine(t *testing.T) {
	for _, length := range []int{5, 1800} {
		s := newLatencySim(1, newPipeline(4, "a"), viaGateway(40, firstTake(1, 500*ms)).avoiding(0.08))
		s.advance(onset + length)
		s.clients[0].latency = always(10 * ms)
		s.advance(270)
		ejections := 0
		for _, tr := range s.history {
			if tr.To == eligibility.Ineligible {
				ejections++
			}
			if tr.Quarantined || tr.FromRule == eligibility.HalfOpen && tr.To == eligibility.Eligible && int(tr.Tick) < onset+length {
				t.Errorf("%s at %d s", tr.Rule, tr.Tick)
			}
		}
		if rule := s.State(1).Rule; rule != eligibility.Serving || ejections > length/150 {
			t.Errorf("slow for %d s: %d ejections, and the rule is now %s", length, ejections, rule)
		}
	}
}
