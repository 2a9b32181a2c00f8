package slo

import (
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
)

const sec = time.Second

func number(counter uint64) VersionKey { return VersionKey{Epoch: 1, Counter: counter} }

// compliance evaluates the objective with the given kind and deadline.
func compliance(t *testing.T, l *Tracker, k Kind, within, now time.Duration) Compliance {
	t.Helper()
	for _, s := range l.Evaluate(now) {
		if s.Kind == k && s.Within == within {
			return s
		}
	}
	t.Fatalf("no objective for %s within %s", k, within)
	return Compliance{}
}

func TestTracker_MeasuresWithdrawalByAcks(t *testing.T) {
	l := &Tracker{}
	l.RecordPublication(number(1), viewdiff.Adds, 0, 0)
	l.RecordPublication(number(2), viewdiff.Withdraws, 3, 10*sec)
	l.Acknowledge(number(1), number(2), 1, 10*sec+20*time.Millisecond)
	l.Acknowledge(number(1), number(2), 1, 12*sec)
	if s := compliance(t, l, Withdrawal, 5*sec, 14*sec); s.Total != 2 || s.InTime != 2 || s.Missed() {
		t.Errorf("before the deadline: %+v, want 2 of 2 in time", s)
	}
	if s := compliance(t, l, Withdrawal, 5*sec, 16*sec); s.Total != 3 || s.InTime != 2 || !s.Missed() {
		t.Errorf("after the deadline: %+v, want 2 of 3 in time", s)
	}
	l.Acknowledge(number(1), number(2), 1, 17*sec)
	if s := compliance(t, l, Withdrawal, 5*sec, 18*sec); s.Total != 3 || s.InTime != 2 {
		t.Errorf("after a late ack: %+v, want 2 of 3 in time", s)
	}
	if s := compliance(t, l, Withdrawal, 15*sec, 18*sec); s.Total != 3 || s.InTime != 3 || s.Missed() {
		t.Errorf("15s objective: %+v, want 3 of 3 in time", s)
	}
	h := l.Latency[Withdrawal]
	if within, over := h.Quantile(0.5); h.Count() != 3 || within != 2500*time.Millisecond || over {
		t.Errorf("%d samples with p50 %s, want 3 with 2.5s", h.Count(), within)
	}
	if l.Latency[Addition].Count() != 0 {
		t.Error("a withdrawal was counted as an addition")
	}
}

func TestTracker_AcksAreCumulative(t *testing.T) {
	l := &Tracker{}
	for n := range uint64(5) {
		l.RecordPublication(number(n+1), viewdiff.Withdraws|viewdiff.Adds, 1, time.Duration(n)*sec)
	}
	l.Acknowledge(number(2), number(4), 1, 4*sec)
	if w, a := l.Latency[Withdrawal].Count(), l.Latency[Addition].Count(); w != 2 || a != 2 {
		t.Errorf("%d withdrawals and %d additions were acknowledged, want 2 each", w, a)
	}
	if at, behind := l.StaleSince(number(4)); !behind || at != 4*sec {
		t.Errorf("StaleSince = %s, %v; want 4s, true", at, behind)
	}
	if _, behind := l.StaleSince(number(5)); behind {
		t.Error("the newest version is stale")
	}
}

func TestTracker_IgnoresDepartedSubscribers(t *testing.T) {
	l := &Tracker{}
	l.RecordPublication(number(1), viewdiff.Withdraws, 2, 0)
	l.Acknowledge(number(0), number(1), 1, sec)
	l.RecordDepartures(number(0), 1, 2*sec)
	if s := compliance(t, l, Withdrawal, 5*sec, 20*sec); s.Total != 1 || s.InTime != 1 {
		t.Errorf("got %+v", s)
	}
}

func TestTracker_MissExpiresAfterWindow(t *testing.T) {
	l := &Tracker{}
	l.RecordPublication(number(1), viewdiff.Withdraws, 1, EvaluationWindow)
	if !compliance(t, l, Withdrawal, 5*sec, EvaluationWindow+40*sec).Missed() {
		t.Fatal("Missed = false, want true")
	}
	for at := EvaluationWindow + 41*sec; at < 3*EvaluationWindow+41*sec; at += sec {
		l.Evaluate(at)
	}
	if s := compliance(t, l, Withdrawal, 5*sec, 3*EvaluationWindow+42*sec); s.Missed() || s.Total != 0 {
		t.Errorf("after two windows: %+v", s)
	}
}

func TestTracker_CountsRelayTotals(t *testing.T) {
	l := &Tracker{}
	l.RecordPublication(number(7), viewdiff.Withdraws, 100, 0)
	none := func(VersionKey) int { return 0 }
	at := func(n int) func(VersionKey) int {
		return func(x VersionKey) int {
			if x == number(7) {
				return n
			}
			return 0
		}
	}
	l.AcknowledgeTotals(none, at(60), nil, 0, sec)
	l.AcknowledgeTotals(at(60), at(60), nil, 0, 2*sec)
	l.AcknowledgeTotals(at(60), at(90), nil, 10, 3*sec)
	if n := l.Latency[Withdrawal].Count(); n != 90 {
		t.Errorf("%d acknowledged", n)
	}
	if s := compliance(t, l, Withdrawal, 5*sec, 6*sec); s.Total != 90 || s.InTime != 90 {
		t.Errorf("after 10 subscribers left: %+v, want 90 of 90 in time", s)
	}
}

func TestTracker_CountsEachAckOnce(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l, now, top, published := &Tracker{}, time.Duration(0), uint64(0), 0
		acked := make([]uint64, rapid.IntRange(1, 5).Draw(t, "callers"))
		connected := make([]bool, len(acked))
		due := 0
		for i := range connected {
			connected[i] = true
		}
		for range rapid.IntRange(1, 400).Draw(t, "steps") {
			now += time.Duration(rapid.IntRange(0, 3000).Draw(t, "ms")) * time.Millisecond
			i := rapid.IntRange(0, len(acked)-1).Draw(t, "caller")
			switch rapid.IntRange(0, 3).Draw(t, "action") {
			case 0:
				top++
				n := 0
				for k := range connected {
					if connected[k] {
						n++
					}
				}
				l.RecordPublication(number(top), viewdiff.Withdraws, n, now)
				published, due = published+1, due+n
			case 1:
				if to := rapid.Uint64Range(0, top).Draw(t, "to"); connected[i] && acked[i] < to {
					l.Acknowledge(number(acked[i]), number(to), 1, now)
					acked[i] = to
				}
			case 2:
				if connected[i] {
					l.RecordDepartures(number(acked[i]), 1, now)
					connected[i] = false
				}
			case 3:
				if !connected[i] {
					connected[i], acked[i] = true, top
				}
			}
			for _, s := range l.Evaluate(now) {
				if s.InTime > s.Total || s.Total > due || s.Total < 0 {
					t.Fatalf("after %d publications: %+v, at most %d are due", published, s, due)
				}
			}
			if len(l.publications) > MaxPublications || l.Latency[Withdrawal].Count() > uint64(due) {
				t.Fatalf("%d publications tracked, %d of %d acknowledged", len(l.publications), l.Latency[Withdrawal].Count(), due)
			}
		}
	})
}

func TestMaxDeadline_CoversEveryObjective(t *testing.T) {
	for _, o := range objectives {
		if o.Within > maxDeadline {
			t.Errorf("maxDeadline = %s, want at least %s", maxDeadline, o.Within)
		}
	}
}
