package paging

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// stretch is a time with constant traffic.
type stretch struct {
	length          time.Duration
	perSecond, rate float64
}

// watcher feeds an ErrorWatch, and notes when its alert would fire.
type watcher struct {
	ErrorWatch
	now                     time.Duration
	listedAt, pagedAt       time.Duration // the first times; zero if never
	owedTotal, owedFailures float64
}

func (w *watcher) add(r Requests) {
	w.Add(r)
	w.now += Period
	excess, failing := w.Excess()
	if failing && w.listedAt == 0 {
		w.listedAt = w.now
	}
	if failing && w.pagedAt == 0 && excess.For >= condition.HighErrorRate.Delay {
		w.pagedAt = w.now
	}
}

// evenly spreads requests and failures as evenly as whole numbers allow.
func (w *watcher) evenly(s stretch) {
	for range s.length / Period {
		w.owedTotal += s.perSecond * Period.Seconds()
		total := float64(int(w.owedTotal + 1e-9))
		w.owedFailures += total * s.rate
		failed := float64(int(w.owedFailures + 1e-9))
		w.owedTotal, w.owedFailures = w.owedTotal-total, w.owedFailures-failed
		w.add(Requests{total, failed})
	}
}

func (w *watcher) randomly(s stretch, random *rand.Rand) {
	for range s.length / Period {
		r := Requests{Total: s.perSecond * Period.Seconds()}
		for range int(r.Total) {
			if random.Float64() < s.rate {
				r.Failed++
			}
		}
		w.add(r)
	}
}

func TestErrorWatch(t *testing.T) {
	const second, minute, hour = time.Second, time.Minute, time.Hour
	healthy := stretch{10 * minute, 20, 0}
	for name, tc := range map[string]struct {
		before stretch
		then   []stretch
		// listed and paged are measured from the end of before. Zero means never.
		listed, paged time.Duration
		atTheEnd      bool
	}{
		"an outage":                        {healthy, []stretch{{minute, 20, 1}}, 15 * second, 40 * second, true},
		"40% fail":                         {healthy, []stretch{{minute, 20, 0.4}}, 15 * second, 40 * second, true},
		"5% fail":                          {healthy, []stretch{{minute, 20, 0.05}}, 15 * second, 40 * second, true},
		"2% fail":                          {healthy, []stretch{{hour, 20, 0.02}}, 0, 0, false},
		"a crash":                          {healthy, []stretch{{10 * second, 20, 1}, healthy}, 0, 0, false},
		"an instance until it is ejected":  {healthy, []stretch{{25 * second, 20, 0.25}, healthy}, 15 * second, 0, false},
		"a burst, and then no requests":    {healthy, []stretch{{20 * second, 20, 1}, {minute, 0, 0}}, 15 * second, 0, false},
		"a recovery":                       {healthy, []stretch{{minute, 20, 1}, {15 * second, 20, 0}}, 15 * second, 40 * second, false},
		"a short pause is no recovery":     {healthy, []stretch{{minute, 20, 1}, {minute, 0, 0}}, 15 * second, 40 * second, true},
		"the callers have gone":            {healthy, []stretch{{minute, 20, 1}, {2 * minute, 0, 0}}, 15 * second, 40 * second, false},
		"a long fault never becomes usual": {healthy, []stretch{{24 * hour, 20, 0.06}}, 15 * second, 40 * second, true},
		"a rate near the limit":            {healthy, []stretch{{minute, 20, 0.05}, {hour, 20, 0.02}}, 15 * second, 40 * second, true},
		"8% always fail":                   {stretch{}, []stretch{{hour, 20, 0.08}}, 0, 0, false},
		"8% always fail, and then 12%":     {stretch{hour, 20, 0.08}, []stretch{{10 * minute, 20, 0.12}}, 0, 0, false},
		"8% always fail, and then 30%":     {stretch{hour, 20, 0.08}, []stretch{{minute, 20, 0.3}}, 15 * second, 40 * second, true},
		"40% fail from the start":          {stretch{}, []stretch{{minute, 20, 0.4}}, 15 * second, 40 * second, true},
		"a request a minute":               {stretch{hour, 1.0 / 60, 0}, []stretch{{10 * minute, 1.0 / 60, 1}}, 5 * minute, 5 * minute, true},
		"one failure on a quiet service":   {stretch{hour, 1.0 / 60, 0}, []stretch{{minute, 1.0 / 60, 1}, {hour, 1.0 / 60, 0}}, 0, 0, false},
	} {
		t.Run(name, func(t *testing.T) {
			var w watcher
			w.evenly(tc.before)
			w.now = 0
			for _, s := range tc.then {
				w.evenly(s)
			}
			if _, failing := w.Excess(); w.listedAt != tc.listed || w.pagedAt != tc.paged || failing != tc.atTheEnd {
				t.Errorf("listed at %s, paged at %s, failing at the end: %t; want %s, %s, %t", w.listedAt, w.pagedAt, failing, tc.listed, tc.paged, tc.atTheEnd)
			}
		})
	}
}

func TestErrorWatch_DescribesTheExcess(t *testing.T) {
	var w watcher
	w.evenly(stretch{time.Hour, 20, 0.01})
	w.evenly(stretch{time.Minute, 20, 0.4})
	got, _ := w.Excess()
	if int(100*got.Rate+0.5) != 40 || int(100*got.Usual+0.5) != 1 || !got.UsualKnown || got.For != time.Minute {
		t.Errorf("excess = %+v, want 40%% for a minute, and usually 1%%", got)
	}
}

func TestErrorWatch_FindsRandomFailuresInTime(t *testing.T) {
	const trials = 1000
	random := rand.New(rand.NewPCG(1, 2))
	for _, fault := range []stretch{{time.Minute, 20, 0.05}, {time.Minute, 200, 0.05}, {time.Minute, 5, 0.1}, {time.Minute, 1, 0.4}} {
		paged := 0
		for range trials {
			var w watcher
			w.evenly(stretch{5 * time.Minute, fault.perSecond, 0})
			w.randomly(fault, random)
			w.evenly(stretch{20 * time.Second, fault.perSecond, 0})
			if w.pagedAt > 0 {
				paged++
			}
		}
		t.Logf("%+v: %d of %d paged", fault, paged, trials)
		if paged < trials*95/100 {
			t.Errorf("%+v: only %d of %d paged", fault, paged, trials)
		}
	}
}

func TestErrorWatch_IgnoresRandomFailuresAtTheUsualRate(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 4))
	for _, perSecond := range []float64{0.2, 2, 20} {
		for _, rate := range []float64{0.001, 0.01, 0.05} {
			var w watcher
			if w.randomly(stretch{7 * 24 * time.Hour, perSecond, rate}, random); w.pagedAt > 0 {
				t.Errorf("%g of %g requests a second fail: paged after %s", rate, perSecond, w.pagedAt)
			}
		}
	}
}

func TestErrorWatch_Doubt(t *testing.T) {
	const second, minute = time.Second, time.Minute
	for name, tc := range map[string]struct {
		failedFor      time.Duration
		then           []stretch
		paged          time.Duration
		atOnce, atLast bool // it is listed
	}{
		"the failures end":          {35 * second, []stretch{{minute, 20, 0}}, 0, false, false},
		"hanging requests end late": {35 * second, []stretch{{10 * second, 20, 0.4}, {minute, 20, 0}}, 0, false, false},
		"no request follows":        {35 * second, []stretch{{5 * minute, 0, 0}}, 0, false, false},
		"they had another cause":    {35 * second, []stretch{{minute, 20, 0.4}}, 50 * second, false, true},
		"that is known in time":     {15 * second, []stretch{{minute, 20, 0.4}}, 40 * second, false, true},
		"they have paged already":   {minute, []stretch{{minute, 20, 0.4}}, 40 * second, true, true},
	} {
		t.Run(name, func(t *testing.T) {
			var w watcher
			w.evenly(stretch{10 * minute, 20, 0})
			w.now = 0
			w.evenly(stretch{tc.failedFor, 20, 0.4})
			w.Doubt(condition.HighErrorRate.Delay)
			_, atOnce := w.Excess()
			for _, s := range tc.then {
				w.evenly(s)
			}
			if _, atLast := w.Excess(); w.pagedAt != tc.paged || atOnce != tc.atOnce || atLast != tc.atLast {
				t.Errorf("paged at %s, listed at once: %t, at last: %t; want %s, %t, %t", w.pagedAt, atOnce, atLast, tc.paged, tc.atOnce, tc.atLast)
			}
		})
	}
}
