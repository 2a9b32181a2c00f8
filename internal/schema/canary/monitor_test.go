package canary

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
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
	return Counts{Requests: requests, Errors: errors, Latency: h}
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
	m.Compare(key, Options{})
	tr.feed(m, seconds, view.SlowThreshold{})
	return m.Compare(key, Options{})
}

func (tr traffic) suspect(m *Monitor, seconds int) Regression {
	m.Suspect("new", "old", Options{})
	tr.feed(m, seconds, view.SlowThreshold{})
	return m.Suspect("new", "old", Options{}).Kind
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
		"no traffic":                {traffic{}, Result{}},
		"identical":                 {traffic{Gateways: {good, good}}, Result{Compared: 1200}},
		"fast failures":             {traffic{Gateways: {served(20, 10, ms), good}}, Result{Regression: ErrorRate}},
		"doubled":                   {traffic{Gateways: {served(20, 0, 100*ms), good}}, Result{Regression: Latency}},
		"1.3 times slower":          {traffic{Gateways: {served(20, 0, 65*ms), good}}, Result{Compared: 1200}},
		"slower below the floor":    {traffic{Gateways: {served(20, 0, 19*ms), served(20, 0, ms)}}, Result{Compared: 1200}},
		"both failing":              {traffic{Gateways: {half, half}}, Result{BothFailing: true}},
		"only the baseline fails":   {traffic{Gateways: {good, broken}}, Result{Compared: 1200}},
		"different callers":         {traffic{Gateways: {{}, good}, "a": {broken, {}}}, Result{Undecided: true}},
		"sole workload passes":      {traffic{"a": {good, good}}, Result{Compared: 1200}},
		"sole workload rejects":     {traffic{"a": {broken, good}}, Result{Regression: ErrorRate}},
		"two workloads disagree":    {traffic{"a": {broken, good}, "b": {good, good}}, Result{Compared: 2400, Undecided: true, Dissenter: "a"}},
		"two workloads reject":      {traffic{"a": {broken, good}, "b": {broken, good}, "c": flood}, Result{Regression: ErrorRate}},
		"two workloads contradict":  {traffic{"a": {broken, good}, "b": {good, good}, "c": {good, good}}, Result{Compared: 3600, Undecided: true, Dissenter: "a"}},
		"gateways contradict":       {traffic{"a": {broken, good}, Gateways: {good, good}}, Result{Compared: 2400, Undecided: true, Dissenter: "a"}},
		"gateways reject":           {traffic{"a": flood, Gateways: {broken, good}}, Result{Regression: ErrorRate}},
		"false shared failure":      {traffic{"a": {broken, broken}, Gateways: {good, good}}, Result{Compared: 1200}},
		"flood cannot pass a step":  {traffic{"a": flood, Gateways: {{}, served(1, 0, ms)}}, Result{}},
		"busy workload, few others": {traffic{"a": {good, good}, Gateways: {served(1, 0, ms), served(1, 0, ms)}}, Result{Compared: 1260}},
		"relayed sums are ignored":  {traffic{Relayed: {broken, good}}, Result{}},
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
	if r := m.Compare(next, Options{}); r != (Result{}) {
		t.Errorf("new round = %+v, want it empty", r)
	}
}

func TestCompare_DisabledThresholdIgnoresLatency(t *testing.T) {
	var m Monitor
	m.Compare(key, Options{})
	traffic{Gateways: {served(20, 0, time.Second), good}}.feed(&m, 60, view.SlowThreshold{Disabled: true})
	if r := m.Compare(key, Options{}); r.Regression != "" || r.Undecided {
		t.Errorf("got %+v, want no signs", r)
	}
}

func TestMonitor_StateIsBounded(t *testing.T) {
	var m Monitor
	tr := traffic{}
	for i := range 1000 {
		tr[Group(fmt.Sprint("w", i))] = [2]Counts{good, {Requests: math.MaxUint64, Errors: 1 << 29, Latency: outcome.Histogram{math.MaxUint64}, ClientErrors: math.MaxUint64}}
	}
	m.Suspect("new", "old", Options{})
	tr.compare(&m, 2)
	if n := max(len(m.comparison.groups), len(m.watches["new"].groups), len(m.past["new"])); n > maxGroups+1 {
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
		"serves what was rejected": {answers(8, ms, 12, 0), served(20, 0, 100*ms), 200, ""},
		"rejects what was served":  {good, answers(0, 0, 20, 0), 10, ClientErrors},
		"rejects as before":        {answers(8, ms, 12, 0), answers(8, ms, 12, 0), 200, ""},
		"no history, 5% errors":    {Counts{}, served(20, 1, ms), 60, ErrorRate},
		"no history, 1% errors":    {Counts{}, served(100, 1, ms), 200, ""},
		"no history, high latency": {Counts{}, served(20, 0, time.Second), 200, ""},
	} {
		var m Monitor
		traffic{Gateways: {{}, c.before}}.feed(&m, 300, view.SlowThreshold{})
		if got := (traffic{Gateways: {c.after, {}}}).suspect(&m, c.seconds); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
		if s := m.Suspect("new", "old", Options{}).Revision; s.Requests != c.after.Requests*uint64(c.seconds) {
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
	traffic{Gateways: {good, good}, "a": {good, good}}.compare(&m, 60)
	if got := lying.suspect(&m, 60); got != "" {
		t.Errorf("suspicion after the check = %q, want none", got)
	}
	if got := (traffic{Gateways: {broken, {}}, "a": {{Requests: 1e6}, {}}}).suspect(&m, 10); got != ErrorRate {
		t.Errorf("suspicion of the gateways = %q", got)
	}
}

func TestSuspect_NewRoundDiscardsTheEvidence(t *testing.T) {
	var m Monitor
	if got := (traffic{Gateways: {broken, {}}}).suspect(&m, 10); got != ErrorRate {
		t.Fatalf("got %q, want %q", got, ErrorRate)
	}
	if got := m.Suspect("new", "old", Options{Round: "next"}); got.Kind != "" || got.Revision.Errors > 0 {
		t.Errorf("got %+v", got)
	}
}

func TestSuspect_OutlastsACheckInWhichBothFail(t *testing.T) {
	var m Monitor
	traffic{Gateways: {broken, {}}}.suspect(&m, 10)
	traffic{Gateways: {broken, broken}}.compare(&m, 10)
	if got := m.Suspect("new", "old", Options{}).Kind; got != ErrorRate {
		t.Errorf("got %q, want %q", got, ErrorRate)
	}
}

func TestCompare_ModerateErrorRateHoldsUntilItIsRejected(t *testing.T) {
	for name, c := range map[string]struct {
		revision, baseline uint64 // requests per second
		errorEvery         int    // seconds
		rejectedAfter      int
	}{
		"3% at 50/50": {15, 15, 2, 60},
		"5% at 90/10": {18, 2, 1, 100},
		"1% at 90/10": {27, 3, 3, 400},
	} {
		var m Monitor
		var r Result
		for second := range c.rejectedAfter {
			errors := uint64(1 - min(1, second%c.errorEvery))
			r = traffic{Gateways: {served(c.revision, errors, 0), served(c.baseline, 0, 0)}}.compare(&m, 1)
			if second >= 10 && !r.Undecided && r.Regression == "" {
				t.Fatalf("%s: could pass after %d s: %+v", name, second, r)
			}
		}
		if r.Regression != ErrorRate {
			t.Errorf("%s: got %+v, want a regression", name, r)
		}
	}
	if r := (traffic{Gateways: {served(50, 1, 0), {}}}).compare(&Monitor{}, 20); !r.Undecided {
		t.Errorf("without requests to the baseline: got %+v, want it undecided", r)
	}
}

func TestCompare_DissentLastsUntilTheWorkloadRefutesIt(t *testing.T) {
	var m Monitor
	traffic{Gateways: {good, good}, "a": {served(5, 5, 0), good}}.compare(&m, 1)
	ejected := traffic{Gateways: {good, good}, "a": {{}, good}}
	for range 4 {
		if r := ejected.compare(&m, 250); !r.Undecided || r.Dissenter != "a" || r.Regression != "" {
			t.Fatalf("while the workload avoids the revision: got %+v, want its dissent", r)
		}
	}
	if r := (traffic{Gateways: {good, good}, "a": {good, good}}).compare(&m, 120); r.Undecided || r.Dissenter != "" {
		t.Errorf("after its requests succeeded: got %+v, want no signs", r)
	}
}

// The workload "web" fails at the new revision only. Each case adds a second caller to an ordinary deploy.
func TestCompare_OnlyCurrentCallersOfTheRevisionBlockARollback(t *testing.T) {
	const deployAt, checkAt, never = 200, 210, 0
	ok, failed := served(1, 0, time.Millisecond), served(1, 1, 0)
	for name, c := range map[string]struct {
		calls              [2]Counts
		first, last, every int // seconds
		rejectedAfter      int // seconds of the comparison, to within 5
	}{
		"finished before the deploy":  {[2]Counts{1: ok}, 20, 20, 1, 5},
		"finished just before it":     {[2]Counts{1: ok}, 180, 180, 1, 30},
		"tested the new revision":     {[2]Counts{ok}, 205, 205, 1, 55},
		"finishes during the check":   {[2]Counts{ok, ok}, 205, 300, 1, 150},
		"calls only the baseline":     {[2]Counts{1: ok}, 0, 1000, 1, 60},
		"fails too, but seldom calls": {[2]Counts{failed}, 200, 1000, 5, 10},
		"uses the revision":           {[2]Counts{ok, ok}, 200, 1000, 1, never},
		"uses it about once a minute": {[2]Counts{ok}, 205, 1000, 55, never},
	} {
		for _, second := range []Group{"job", Gateways} {
			var m Monitor
			var r Result
			now := 0
			for ; now < 600 && r.Regression == ""; now++ {
				web := [2]Counts{1: good}
				if now >= checkAt {
					web, r = [2]Counts{broken, good}, m.Compare(key, Options{})
				} else if now >= deployAt {
					web = [2]Counts{broken}
					m.Suspect("new", "old", Options{})
				}
				tr := traffic{"web": web}
				if now >= c.first && now <= c.last && (now-c.first)%c.every == 0 {
					tr[second] = c.calls
				}
				tr.feed(&m, 1, view.SlowThreshold{})
			}
			if c.rejectedAfter == never && (r.Regression != "" || r.Dissenter != "web") {
				t.Errorf("%s %s: got %+v, want only a dissent", second, name, r)
			} else if late := now - checkAt - c.rejectedAfter; c.rejectedAfter != never && (r.Regression != ErrorRate || late < 0 || late > 5) {
				t.Errorf("%s %s: got %+v after %d s, want a regression after %d s", second, name, r, now-checkAt, c.rejectedAfter)
			}
		}
	}
}

func TestCompare_CallerOfASmallCanaryKeepsItsSay(t *testing.T) {
	var m Monitor
	one := served(1, 0, 0)
	traffic{Gateways: {one, one}, "a": {broken, good}}.compare(&m, 1)
	if r := (traffic{Gateways: {{}, one}, "a": {broken, good}}).compare(&m, 200); r.Regression != "" || r.Dissenter != "a" {
		t.Errorf("got %+v, want only a dissent", r)
	}
}

func TestSuspect_FinishedJobDoesNotMuteTheOnlyCaller(t *testing.T) {
	var m Monitor
	failing := traffic{"web": {broken, {}}}
	traffic{"job": {served(1, 0, 0), {}}}.suspect(&m, 1)
	failing.suspect(&m, 10)
	traffic{"web": {good, good}}.compare(&m, 60)
	if got := failing.suspect(&m, 10); got != ErrorRate {
		t.Errorf("suspicion after a check that found nothing = %q, want %q", got, ErrorRate)
	}
}

func TestCompare_FloodDoesNotCountWhileOthersSeeFailures(t *testing.T) {
	var m Monitor
	flood := [2]Counts{{Requests: 1e6}, {Requests: 1e6}}
	traffic{Gateways: {served(3, 1, 0), served(3, 0, 0)}, "a": flood}.compare(&m, 1)
	if r := (traffic{"a": flood}).compare(&m, 200); r.Compared > 0 {
		t.Errorf("got %+v, want no compared requests", r)
	}
}

func TestCompare_DeadRevisionAtLowTraffic(t *testing.T) {
	var m Monitor
	var r Result
	for range 10 {
		traffic{Gateways: {served(1, 1, 0), served(1, 0, 0)}}.compare(&m, 1)
		r = traffic{}.compare(&m, 3)
	}
	if r.Regression != ErrorRate || r.Revision.Errors != 10 {
		t.Errorf("got %+v, want a regression after 10 errors", r)
	}
}

func TestMonitor_HungRevisionAtItsConcurrencyLimit(t *testing.T) {
	var m Monitor
	overdue := Counts{Latency: served(10, 0, 1500*time.Millisecond).Latency}
	traffic{Gateways: {overdue, {}}}.suspect(&m, 1)
	if got := (traffic{}).suspect(&m, hangTicks); got != Unresponsive {
		t.Fatalf("suspicion = %q, want %q", got, Unresponsive)
	}
	if r := (traffic{}).compare(&m, 60); r.Regression != "" || !r.Undecided {
		t.Errorf("without requests to the baseline: got %+v, want it undecided", r)
	}
	if r := (traffic{Gateways: {{}, served(1, 0, time.Millisecond)}}).compare(&m, 10); r.Regression != Unresponsive {
		t.Errorf("got %+v, want a regression", r)
	}
	for name, baseline := range map[string]Counts{"hangs": overdue, "is slow": served(10, 0, 9*time.Second)} {
		if r := (traffic{Gateways: {overdue, baseline}}).compare(&Monitor{}, 60); r.Regression != "" {
			t.Errorf("the baseline %s too: got %+v, want no regression", name, r)
		}
	}
}

func TestSuspect_OutlastsACheckThatTheWorkloadDoesNotRefute(t *testing.T) {
	for name, during := range map[string]Counts{"fails": broken, "avoids the revision": {}} {
		var m Monitor
		traffic{Gateways: {good, {}}, "a": {broken, {}}}.suspect(&m, 10)
		for range 2 {
			if r := (traffic{Gateways: {good, good}, "a": {during, good}}).compare(&m, 100); r.Dissenter != "a" {
				t.Errorf("%s: got %+v, want a dissent", name, r)
			}
			if got := (traffic{Gateways: {good, {}}}).suspect(&m, 100); got != ErrorRate {
				t.Errorf("%s: suspicion after the check = %q", name, got)
			}
		}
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

func TestCompare_FewUnluckyCallersDoNotRejectAWorkingRevision(t *testing.T) {
	var m Monitor
	traffic{"a": {good, good}, "b": {good, good}, "c": {broken, good}, "d": {broken, good}}.compare(&m, 1)
	if r := (traffic{"a": {good, good}, "b": {good, good}, "c": {good, good}, "d": {good, good}}).compare(&m, 10); r.Regression != "" {
		t.Errorf("got %s after one bad second, want no regression", r.Regression)
	}
	if r := (traffic{"a": {good, good}, "b": {good, good}, "c": {broken, good}, "d": {broken, good}}).compare(&m, 30); r.Regression != ErrorRate {
		t.Errorf("got %q after lasting failures, want %s", r.Regression, ErrorRate)
	}
}

// answers returns the counts of requests that were served with a latency, rejected with 4xx, and failed.
func answers(ok uint64, latency time.Duration, rejected, failed uint64) Counts {
	c := served(ok+failed, failed, latency)
	c.Requests, c.ClientErrors = c.Requests+rejected, rejected
	return c
}

func TestCompare_DifferentRequests(t *testing.T) {
	const fast, slow = time.Millisecond, 200 * time.Millisecond
	for name, c := range map[string]struct {
		revision, baseline Counts
		want               Result // without summaries and counts
	}{
		"new slow endpoint":               {answers(20, slow, 0, 0), answers(8, fast, 12, 0), Result{BaselineUnfit: true}},
		"new endpoint fails":              {answers(8, fast, 0, 12), answers(8, fast, 12, 0), Result{BaselineUnfit: true, Undecided: true}},
		"rare new endpoint fails":         {answers(97, fast, 0, 3), answers(97, fast, 3, 0), Result{BaselineUnfit: true, Undecided: true}},
		"only a failing new endpoint":     {answers(0, 0, 0, 20), answers(0, 0, 20, 0), Result{BaselineUnfit: true, Undecided: true}},
		"fix for a slow endpoint":         {answers(20, slow, 0, 0), answers(8, fast, 0, 12), Result{}},
		"lost its endpoints":              {answers(0, 0, 20, 0), answers(20, slow, 0, 0), Result{Rejecting: true, Undecided: true}},
		"total failure, many 404s":        {answers(0, 0, 0, 20), answers(6, fast, 14, 0), Result{Regression: ErrorRate}},
		"half fail, many 404s":            {answers(3, fast, 7, 10), answers(6, fast, 14, 0), Result{Regression: ErrorRate}},
		"errors far beyond the new route": {answers(10, fast, 0, 10), answers(19, fast, 1, 0), Result{Regression: ErrorRate}},
		"slower, equal 404s":              {answers(10, slow, 10, 0), answers(10, fast, 10, 0), Result{Regression: Latency}},
	} {
		got := traffic{Gateways: {c.revision, c.baseline}}.compare(&Monitor{}, 60)
		if got.Revision, got.Baseline, got.Compared = (Summary{}), (Summary{}), 0; got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}

func TestCompare_OneWorkloadFindsTheBaselineUnfit(t *testing.T) {
	lacking := [2]Counts{answers(8, 0, 0, 12), answers(8, 0, 12, 0)}
	if r := (traffic{Gateways: {good, good}, "a": lacking}).compare(&Monitor{}, 10); !r.BaselineUnfit {
		t.Errorf("got %+v, want an unfit baseline", r)
	}
	var m Monitor
	for r := (Result{}); r.Regression == ""; {
		if r = (traffic{Gateways: {served(20, 1, 0), good}, "a": lacking}).compare(&m, 1); r.BaselineUnfit {
			t.Fatalf("while the gateways see errors: got %+v", r)
		}
	}
}

func TestCompare_Options(t *testing.T) {
	slow := traffic{Gateways: {served(20, 0, time.Second/2), good}}
	run := func(m *Monitor, tr traffic, o Options, seconds int) Result {
		m.Compare(key, o)
		tr.feed(m, seconds, view.SlowThreshold{})
		return m.Compare(key, o)
	}
	if r := run(&Monitor{}, slow, Options{AllowSlower: true}, 60); !r.Slower || r.Undecided || r.Regression != "" {
		t.Errorf("allowed to be slower: got %+v", r)
	}
	for want, after := range map[Regression]traffic{"": {Gateways: {good, good}}, Latency: slow} {
		var m Monitor
		if r := run(&m, slow, Options{WarmingUp: true}, 60); !r.Undecided || r.Regression != "" {
			t.Errorf("while warming up: got %+v, want it undecided", r)
		}
		if r := run(&m, after, Options{}, 10); r.Undecided || r.Regression != want {
			t.Errorf("after the warm-up: got %+v, want %q", r, want)
		}
	}
	hung := traffic{Gateways: {{Latency: served(10, 0, 2*time.Second).Latency}, good}}
	if r := run(&Monitor{}, hung, Options{WarmingUp: true, AllowSlower: true}, hangTicks); r.Regression != Unresponsive {
		t.Errorf("a hung revision: got %+v", r)
	}
}

func TestCompare_CallersThatCannotSee4xx(t *testing.T) {
	untimed, partly := Counts{Requests: 20}, Counts{Requests: 20, Errors: 12}
	for name, c := range map[string]struct {
		http               bool
		revision, baseline Counts
		want               Regression
	}{
		"the baseline may answer 404": {true, partly, untimed, ""},
		"the revision serves nothing": {true, broken, untimed, ErrorRate},
		"statuses are reported":       {true, partly, good, ErrorRate},
		"gRPC counts every status":    {false, partly, untimed, ErrorRate},
	} {
		r := traffic{"caller/shop": {c.revision, c.baseline}}.compare(&Monitor{HTTP: c.http}, 60)
		if r.Regression != c.want || c.want == "" && !r.Undecided {
			t.Errorf("%s: result = %+v, want the regression %q", name, r, c.want)
		}
	}
}

func TestMonitor_KeepsTheHistoryOfFewIdleRevisions(t *testing.T) {
	var m Monitor
	const deploys = 10 * agingTicks
	for i := range deploys + 2*agingTicks {
		if i < deploys {
			m.Add(fmt.Sprint("r", i), Gateways, Counts{Requests: 1})
		}
		if i == 0 {
			m.Add("baseline", Gateways, Counts{Requests: 1})
		}
		m.Suspect("serving", "baseline", Options{})
		m.Add("serving", Gateways, Counts{Requests: 1})
		m.Tick(view.SlowThreshold{})
	}
	if want := maxIdleRevisions + 2; len(m.past) != want {
		t.Errorf("%d revisions have a history, want %d", len(m.past), want)
	}
	for _, revision := range []string{"serving", "baseline", fmt.Sprint("r", deploys-1), fmt.Sprint("r", deploys-maxIdleRevisions)} {
		if m.past[revision] == nil {
			t.Errorf("%s has no history", revision)
		}
	}
}
