package evaluate

import (
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome/outcometest"
)

// simClient sends requests to instances chosen at random by weight, and reports the outcomes.
type simClient struct {
	identity string
	rate     float64 // requests per second, evenly paced
	// failure is the probability that a request to an instance fails in a given second.
	failure func(instance, second int) float64
}

// simulation drives the real ingest and evaluator. All probes pass.
type simulation struct {
	*pipeline
	clients   []simClient
	reporters []*outcome.Stream
	backlog   []float64 // the fraction of a request that each client has yet to send
	random    *rand.Rand
	size      int
	elapsed   int
	noProbes  bool
	ejected   map[int]int // the second of each instance's first ejection
	degraded  map[int]bool

	halfOpenStart       map[int]int
	failedHalfOpenTests []int // durations in seconds
	passedHalfOpenTests int
}

func newSimulation(seed string, size int, clients ...simClient) *simulation {
	h := fnv.New64a()
	h.Write([]byte(seed))
	s := &simulation{
		pipeline: newPipeline(size, "a"), clients: clients, size: size,
		random:  rand.New(rand.NewPCG(h.Sum64(), 0)),
		ejected: map[int]int{}, degraded: map[int]bool{}, halfOpenStart: map[int]int{},
	}
	for _, c := range clients {
		s.reporters = append(s.reporters, outcometest.NewStream(c.identity))
		s.backlog = append(s.backlog, s.random.Float64())
	}
	s.run(1, good)
	return s
}

func (s *simulation) advance(seconds int) {
	for range seconds {
		if s.elapsed%5 == 0 && !s.noProbes {
			s.probeAll(good)
		}
		cumulative, total := make([]int, s.size), 0
		for i := range cumulative {
			x := s.instances[uint32(i+1)]
			total += int(x.state.Weight) * int(x.state.SlowStartWeight(x.params()))
			cumulative[i] = total
		}
		for client := range s.clients {
			s.send(client, cumulative)
		}
		s.elapsed++
		for _, tr := range s.Advance(s.endTick()) {
			s.history = append(s.history, tr)
			i := int(tr.NumericID) - 1
			if tr.To == eligibility.Ineligible && s.ejected[i] == 0 {
				s.ejected[i] = s.elapsed
			}
			switch {
			case tr.Rule == eligibility.HalfOpen:
				s.halfOpenStart[i] = s.elapsed
			case tr.FromRule == eligibility.HalfOpen && tr.To == eligibility.Ineligible:
				s.failedHalfOpenTests = append(s.failedHalfOpenTests, s.elapsed-s.halfOpenStart[i])
			case tr.FromRule == eligibility.HalfOpen:
				s.passedHalfOpenTests++
			}
			if tr.Rule == eligibility.ElevatedErrors {
				s.degraded[i] = true
			}
		}
	}
}

// send reports one second of a client's requests, given the instances' cumulative weights.
func (s *simulation) send(client int, cumulative []int) {
	c, total := s.clients[client], cumulative[s.size-1]
	if s.backlog[client] += c.rate; s.backlog[client] < 1 || total == 0 {
		return
	}
	rows := make([]outcometest.Counts, s.size)
	for ; s.backlog[client] >= 1; s.backlog[client]-- {
		i, _ := slices.BinarySearch(cumulative, s.random.IntN(total)+1)
		rows[i].Instance = uint32(i + 1)
		if s.random.Float64() < c.failure(i, s.elapsed) {
			rows[i].Failed++
		} else {
			rows[i].OK++
		}
	}
	rows = slices.DeleteFunc(rows, func(r outcometest.Counts) bool { return r.Instance == 0 })
	s.relay.Add(s.reporters[client], outcometest.Batch{Sequence: uint64(s.elapsed + 1), Instances: rows})
}

// failFirst makes the first k instances fail with probability p from the second onset on.
func failFirst(k int, p float64, onset int) func(int, int) float64 {
	return func(instance, second int) float64 {
		if instance < k && second >= onset {
			return p
		}
		return 0
	}
}

// simCase is one cell of a grid.
type simCase struct {
	bad, size int
	failure   float64
	workloads int     // 0 means one gateway
	rate      float64 // requests per second and instance, from all clients together
	onset     int
	seed      int
}

// detectable reports whether the bad instances should be ejected.
func (c simCase) detectable() bool { return c.bad < c.size && c.workloads != 1 }

// mayMiss marks the known weak spots, in which partial failures raise the baseline too far.
func (c simCase) mayMiss() bool {
	return c.failure < 1 && (2*c.bad > c.size || 2*c.bad == c.size && c.workloads == 2 && c.rate < 1)
}

func (c simCase) group() string {
	switch {
	case c.bad == c.size:
		return "uniform failure"
	case c.workloads == 1:
		return "one workload"
	case 2*c.bad > c.size:
		return fmt.Sprintf("majority fail %3.0f%%", 100*c.failure)
	}
	return fmt.Sprintf("up to half fail %3.0f%%, %5.2f/s", 100*c.failure, c.rate)
}

type simResult struct {
	runs, missed, falseEjections, falseDegradations int
	delays                                          []int // seconds from onset to ejection

	wrongReadmissions, notReturned int
	failedHalfOpenTests            []int // durations in seconds
}

// run simulates until the bad instances are ejected, or for two minutes plus the time that 600
// requests per instance take.
func (c simCase) run(r *simResult) {
	clients := make([]simClient, max(c.workloads, 1))
	for i := range clients {
		rate := c.rate * float64(c.size) / float64(len(clients))
		clients[i] = simClient{fmt.Sprint("service/w", i), rate, failFirst(c.bad, c.failure, c.onset)}
	}
	if c.workloads == 0 {
		clients[0].identity = "gateway/g"
	}
	s := newSimulation(fmt.Sprint(c), c.size, clients...)
	for s.elapsed < c.onset+120+int(600/c.rate) && len(s.ejected) < c.bad {
		s.advance(10)
	}
	r.runs++
	for i := range c.size {
		at, ejected := s.ejected[i]
		switch want := c.detectable() && i < c.bad; {
		case want && ejected:
			r.delays = append(r.delays, at-c.onset)
		case want:
			r.missed++
		case ejected:
			r.falseEjections++
		case s.degraded[i]:
			r.falseDegradations++
		}
	}
	if len(s.ejected) > 0 {
		c.runHalfOpenTests(s, r)
	}
}

// runHalfOpenTests lets the ejected instances fail for a while longer, and then repairs them.
func (c simCase) runHalfOpenTests(s *simulation, r *simResult) {
	s.advance(120 + int(200/c.rate))
	r.wrongReadmissions += s.passedHalfOpenTests
	r.failedHalfOpenTests = append(r.failedHalfOpenTests, s.failedHalfOpenTests...)
	for i := range s.clients {
		s.clients[i].failure = failFirst(0, 0, 0)
	}
	deadline := s.elapsed + 1800 + int(2000/c.rate) // the longest quarantine, then a half-open test
	for i := range c.bad {
		state := &s.instances[uint32(i+1)].state
		for state.Verdict != eligibility.Eligible && s.elapsed < deadline {
			s.advance(10)
		}
		if state.Verdict != eligibility.Eligible {
			r.notReturned++
		}
	}
}

type simGrid struct {
	fleets          [][2]int // bad instances, all instances
	failures, rates []float64
	seeds           int
}

func (g simGrid) cases() (all []simCase) {
	for _, fleet := range g.fleets {
		for _, failure := range g.failures {
			for _, rate := range g.rates {
				for _, workloads := range []int{0, 1, 2, 40} {
					for seed := range g.seeds {
						all = append(all,
							simCase{fleet[0], fleet[1], failure, workloads, rate, 0, seed},
							simCase{fleet[0], fleet[1], failure, workloads, rate, 60, seed})
					}
				}
			}
		}
	}
	return all
}

// check logs the grid's figures. It fails on any false ejection or unexpected miss, if an instance
// that always fails passes a half-open test, and if a repaired instance does not return.
func (g simGrid) check(t *testing.T) {
	t.Helper()
	results := map[string]*simResult{}
	var groups []string
	for _, c := range g.cases() {
		r := results[c.group()]
		if r == nil {
			r = &simResult{}
			results[c.group()], groups = r, append(groups, c.group())
		}
		before := *r
		c.run(r)
		if n := r.falseEjections - before.falseEjections; n > 0 {
			t.Errorf("%+v: %d false ejections", c, n)
		}
		if n := r.wrongReadmissions - before.wrongReadmissions; n > 0 && c.failure == 1 {
			t.Errorf("%+v: %d wrong readmissions", c, n)
		}
		if n := r.notReturned - before.notReturned; n > 0 {
			t.Errorf("%+v: %d repaired instances did not return", c, n)
		}
		if n := r.missed - before.missed; n > 0 && !c.mayMiss() {
			t.Errorf("%+v: %d missed", c, n)
		}
	}
	slices.Sort(groups)
	for _, group := range groups {
		r := results[group]
		line := fmt.Sprintf("%s: %d runs, %d falsely ejected, %d falsely degraded, %d of %d missed",
			group, r.runs, r.falseEjections, r.falseDegradations, r.missed, r.missed+len(r.delays))
		if n := len(r.delays); n > 0 {
			slices.Sort(r.delays)
			line += fmt.Sprintf(", p50 %d s, p99 %d s", r.delays[n/2], r.delays[n*99/100])
		}
		if n := len(r.failedHalfOpenTests); n > 0 {
			slices.Sort(r.failedHalfOpenTests)
			line += fmt.Sprintf("; %d of %d half-open tests wrongly passed, the others failed after p50 %d s",
				r.wrongReadmissions, r.wrongReadmissions+n, r.failedHalfOpenTests[n/2])
		}
		t.Log(line)
	}
}

func TestOutlierSimulation_SmallGrid(t *testing.T) {
	rates := []float64{1, 20}
	simGrid{[][2]int{{1, 2}, {1, 4}, {2, 6}, {3, 6}}, []float64{0.4, 1}, rates, 1}.check(t)
	simGrid{[][2]int{{2, 2}, {4, 4}}, []float64{0.25, 1}, rates, 1}.check(t)
}

func TestOutliers_HealthyClientDoesNotVetoGateway(t *testing.T) {
	for _, rate := range []float64{8, 40, 400} {
		s := newSimulation(t.Name(), 4,
			simClient{"gateway/g", rate, failFirst(1, 0.4, 0)},
			simClient{"service/quiet", 2, failFirst(0, 0, 0)})
		if s.advance(90); len(s.ejected) != 1 || s.ejected[0] == 0 {
			t.Errorf("%v requests/s: ejected %v, want instance 0", rate, s.ejected)
		}
	}
}

func TestOutliers_HealthyInstancesKeepTheirWeight(t *testing.T) {
	malicious := simClient{"service/liar", 80, failFirst(1, 1, 0)}
	gateway := func(rate, p float64) simClient {
		return simClient{"gateway/g", rate, failFirst(4, p, 0)}
	}
	outages := func(_, second int) float64 { return float64(second / 20 % 2) }
	for name, clients := range map[string][]simClient{
		"false reports":                   {malicious},
		"false reports on two streams":    {malicious, malicious},
		"false reports and rare errors":   {malicious, gateway(4, 0.03)},
		"false reports and common errors": {malicious, gateway(40, 0.25)},
		"random errors at low traffic":    {gateway(1, 0.25)},
		"random errors at medium traffic": {gateway(16, 0.25)},
		"random errors at high traffic":   {gateway(400, 0.25)},
		"one slow client always fails":    {gateway(1, 1), {"service/w", 3, failFirst(0, 0, 0)}},
		"shared outages at low traffic":   {{"gateway/g", 1, outages}},
		"shared outages at high traffic":  {{"gateway/g", 100, outages}},
	} {
		for _, noProbes := range []bool{false, true} {
			s := newSimulation(name, 4, clients...)
			s.noProbes = noProbes
			if s.advance(900); len(s.ejected)+len(s.degraded) > 0 {
				t.Errorf("%s, noProbes=%v: ejected %v, degraded %v", name, noProbes, s.ejected, s.degraded)
			}
		}
	}
}
