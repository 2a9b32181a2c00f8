package canary

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/outcome"
	"github.com/fairlead-platform/fairlead/internal/platform/authz"
	"github.com/fairlead-platform/fairlead/view"
)

var key = Key{Service: "s", Revision: "new", Baseline: "old"}

// served returns the counts of requests whose successes all took the same time.
func served(requests, errors uint64, latency time.Duration) Counts {
	var r outcome.Recorder
	for range requests - errors {
		r.Record(latency, 0)
	}
	_, h := r.Flush()
	return Counts{requests, errors, h}
}

var good, broken = served(20, 0, 50*time.Millisecond), served(20, 20, 0)

// traffic holds each group's requests per second to the new revision and to the baseline.
type traffic map[Group][2]Counts

func (tr traffic) feed(m *Monitor, seconds int, slow view.SlowThreshold) {
	for range seconds {
		for g, c := range tr {
			m.Add("new", g, c[0])
			m.Add("old", g, c[1])
		}
		m.Tick(slow)
	}
}

func (tr traffic) compare(m *Monitor, seconds int) Result {
	m.Compare(key)
	tr.feed(m, seconds, view.SlowThreshold{})
	return m.Compare(key)
}

func (tr traffic) suspect(m *Monitor, seconds int) Regression {
	m.Suspect("new", "old")
	tr.feed(m, seconds, view.SlowThreshold{})
	kind, _ := m.Suspect("new", "old")
	return kind
}

func TestConcurrentLikelihood_IsFairBet(t *testing.T) {
	const total, baselineTotal, bad, null = 40, 300, 60, 1.2
	var weights, payoff float64
	for k := 0.0; k <= total; k++ {
		w := math.Exp(k*math.Log(null) + 700 - logFactorial(k) - logFactorial(total-k) - logFactorial(bad-k) - logFactorial(baselineTotal-bad+k) + 700)
		weights += w
		payoff += w * math.Exp(concurrentLikelihood(table{k, total, bad - k, baselineTotal}, null, 3))
	}
	if mean := payoff / weights; !(math.Abs(mean-1) < 1e-4) {
		t.Errorf("expected payoff under the null hypothesis = %v, want 1", mean)
	}
}

func TestCompare(t *testing.T) {
	const ms = time.Millisecond
	half := served(20, 10, 50*ms)
	flood := [2]Counts{{Requests: 1e6}, {Requests: 1e6}}
	for name, c := range map[string]struct {
		traffic traffic
		want    Result // without summaries
	}{
		"no traffic":               {traffic{}, Result{}},
		"identical":                {traffic{Gateways: {good, good}}, Result{Compared: 1200}},
		"fast failures":            {traffic{Gateways: {served(20, 10, ms), good}}, Result{Regression: ErrorRate}},
		"doubled":                  {traffic{Gateways: {served(20, 0, 100*ms), good}}, Result{Regression: Latency}},
		"1.3 times slower":         {traffic{Gateways: {served(20, 0, 65*ms), good}}, Result{Compared: 1200}},
		"slower below the floor":   {traffic{Gateways: {served(20, 0, 19*ms), served(20, 0, ms)}}, Result{Compared: 1200}},
		"both failing":             {traffic{Gateways: {half, half}}, Result{BothFailing: true}},
		"only the baseline fails":  {traffic{Gateways: {good, broken}}, Result{Compared: 1200}},
		"different callers":        {traffic{Gateways: {{}, good}, "a": {broken, {}}}, Result{}},
		"sole workload passes":     {traffic{"a": {good, good}}, Result{Compared: 1200}},
		"sole workload rejects":    {traffic{"a": {broken, good}}, Result{Regression: ErrorRate}},
		"two workloads disagree":   {traffic{"a": {broken, good}, "b": {good, good}}, Result{Compared: 1200, Undecided: true}},
		"two workloads reject":     {traffic{"a": {broken, good}, "b": {broken, good}, "c": flood}, Result{Regression: ErrorRate}},
		"two workloads overrule":   {traffic{"a": {broken, good}, "b": {good, good}, "c": {good, good}}, Result{Compared: 2400}},
		"gateways overrule":        {traffic{"a": {broken, good}, Gateways: {good, good}}, Result{Compared: 1200}},
		"gateways reject":          {traffic{"a": flood, Gateways: {broken, good}}, Result{Regression: ErrorRate}},
		"false shared failure":     {traffic{"a": {broken, broken}, Gateways: {good, good}}, Result{Compared: 1200}},
		"flood cannot pass a step": {traffic{"a": flood, Gateways: {{}, served(1, 0, ms)}}, Result{}},
		"gateways have yet to see": {traffic{"a": {broken, good}, Gateways: {{}, served(1, 0, ms)}}, Result{Undecided: true}},
		"relayed sums are ignored": {traffic{Relayed: {broken, good}}, Result{}},
	} {
		got := c.traffic.compare(&Monitor{}, 60)
		if got.Revision, got.Baseline = (Summary{}), (Summary{}); got.Regression != "" {
			got.Compared = 0
		}
		if got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}

func TestCompare_HintHoldsTheStepAndClears(t *testing.T) {
	var m Monitor
	clean := traffic{Gateways: {served(5, 0, 0), served(100, 0, 0)}}
	var r Result
	for i := range uint64(5) { // 5 errors in 100 against 2 in 2,000
		clean.compare(&m, 3)
		r = traffic{Gateways: {served(5, 1, 0), served(100, i%2, 0)}}.compare(&m, 1)
	}
	if !r.Undecided && r.Regression == "" {
		t.Errorf("got %+v, want it undecided", r)
	}
	m = Monitor{}
	clean = traffic{Gateways: {good, good}}
	clean.compare(&m, 10)
	if r = (traffic{Gateways: {broken, good}}).compare(&m, 2); !r.Undecided || r.Regression != "" {
		t.Errorf("after a failure of 2 s: got %+v, want it undecided", r)
	}
	if r = clean.compare(&m, 120); r.Undecided || r.Regression != "" {
		t.Errorf("two minutes later: got %+v, want no signs", r)
	}
}

func TestCompare_RegressionIsFinalAndDescribesItsPeriod(t *testing.T) {
	var m Monitor
	traffic{Gateways: {good, good}}.compare(&m, 200)
	first := traffic{Gateways: {broken, good}}.compare(&m, 10)
	if first.Regression != ErrorRate || first.Revision.Errors != first.Revision.Requests || first.Baseline.Requests != first.Revision.Requests {
		t.Errorf("got %+v, want a regression in which every request failed", first)
	}
	if later := (traffic{Gateways: {good, good}}).compare(&m, 200); later != first {
		t.Errorf("later result = %+v, want %+v", later, first)
	}
	next := key
	next.Round = "2"
	if r := m.Compare(next); r != (Result{}) {
		t.Errorf("new round = %+v, want it empty", r)
	}
}

func TestCompare_DisabledThresholdIgnoresLatency(t *testing.T) {
	var m Monitor
	m.Compare(key)
	traffic{Gateways: {served(20, 0, time.Second), good}}.feed(&m, 60, view.SlowThreshold{Disabled: true})
	if r := m.Compare(key); r.Regression != "" || r.Undecided {
		t.Errorf("got %+v, want no signs", r)
	}
}

func TestMonitor_StateIsBounded(t *testing.T) {
	var m Monitor
	tr := traffic{}
	for i := range 1000 {
		tr[Group(fmt.Sprint("w", i))] = [2]Counts{good, {math.MaxUint64, 1 << 29, outcome.Histogram{math.MaxUint64}}}
	}
	m.Suspect("new", "old")
	tr.compare(&m, 2)
	if n := max(len(m.comparison.groups), len(m.watch.groups), len(m.past["new"])); n > maxGroups+1 {
		t.Errorf("%d groups are tracked", n)
	}
	if r := (traffic{Gateways: {broken, good}}).compare(&m, 10); r.Regression != ErrorRate {
		t.Errorf("gateways that report last: got %+v, want a regression", r)
	}
	traffic{}.feed(&m, maxIdleTicks+(maxIdleAgings+1)*agingTicks, view.SlowThreshold{})
	if m.Active() || len(m.past) > 0 {
		t.Errorf("an idle monitor is active (%v) or has %d histories", m.Active(), len(m.past))
	}
}

func TestSuspect(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		before, after Counts
		seconds       int
		want          Regression
	}{
		"total failure":            {good, served(10, 10, 0), 4, ErrorRate},
		"handful of requests":      {good, served(1, 1, 0), 10, ""},
		"fails as before":          {served(20, 10, ms), served(20, 10, ms), 200, ""},
		"always failed":            {broken, broken, 200, ""},
		"doubled":                  {good, served(20, 0, 100*ms), 60, Latency},
		"no history, 5% errors":    {Counts{}, served(20, 1, ms), 60, ErrorRate},
		"no history, 1% errors":    {Counts{}, served(100, 1, ms), 200, ""},
		"no history, high latency": {Counts{}, served(20, 0, time.Second), 200, ""},
	} {
		var m Monitor
		traffic{Gateways: {{}, c.before}}.feed(&m, 300, view.SlowThreshold{})
		if got := (traffic{Gateways: {c.after, {}}}).suspect(&m, c.seconds); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
		if _, s := m.Suspect("new", "old"); s.Requests != c.after.Requests*uint64(c.seconds) {
			t.Errorf("%s: the summary has %d requests", name, s.Requests)
		}
	}
}

func TestSuspect_OneWorkloadCannotUseUpTheChecks(t *testing.T) {
	var m Monitor
	lying := traffic{Gateways: {good, {}}, "a": {broken, {}}}
	if got := lying.suspect(&m, 10); got != ErrorRate {
		t.Fatalf("first suspicion = %q", got)
	}
	lying.compare(&m, 60)
	if got := lying.suspect(&m, 60); got != "" {
		t.Errorf("suspicion after the check = %q, want none", got)
	}
	if got := (traffic{Gateways: {broken, {}}, "a": {{Requests: 1e6}, {}}}).suspect(&m, 10); got != ErrorRate {
		t.Errorf("suspicion of the gateways = %q", got)
	}
}

func TestSuspect_OutlastsACheckInWhichBothFail(t *testing.T) {
	var m Monitor
	traffic{Gateways: {broken, {}}}.suspect(&m, 10)
	traffic{Gateways: {broken, broken}}.compare(&m, 10)
	if got, _ := m.Suspect("new", "old"); got != ErrorRate {
		t.Errorf("got %q, want %q", got, ErrorRate)
	}
}

func TestGroupOf(t *testing.T) {
	for identity, want := range map[string]Group{
		"gateway/g1": Gateways, "caller/web": "web", "service/web": "web", "agent/m1/web": "web", "agent/m2/web": "web",
		"caller/web/other": "web", "agent/m1": agents, "agent/m1/anonymous": "",
	} {
		if got := GroupOf(authz.ParseCaller(identity)); got != want {
			t.Errorf("%s: got %q, want %q", identity, got, want)
		}
	}
}

// BenchmarkMonitor_Add measures the cost of a reported row for a service without a rollout.
func BenchmarkMonitor_Add(b *testing.B) {
	var m Monitor
	c := Counts{Requests: 20, Latency: outcome.Histogram{10*buckets + 12, 6*buckets + 13, 4*buckets + 14}}
	for b.Loop() {
		m.Add("new", Gateways, c)
	}
}
