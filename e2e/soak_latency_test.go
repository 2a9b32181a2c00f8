//go:build slow && privileged

package e2e

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

// handover is one deploy of the soak test.
type handover struct {
	old, revision string
	killed        bool          // a process was killed during the deploy
	routes        time.Duration // from the offer to the last acknowledgement
}

// soakTimes collects request latencies, excluding workTime, and the durations of the routes step.
type soakTimes struct {
	handovers []handover // of the current round
	routes    [2][]time.Duration
	around    [2][]time.Duration // requests around handovers, without and with a kill
	slowest   [2][]time.Duration // per handover
	between   []time.Duration
	unseen    int
	stuck     []string // requests slower than slowThreshold
}

func (h handover) class() int {
	if h.killed {
		return 1
	}
	return 0
}

var routesLine = regexp.MustCompile(`routes +ok +([0-9.]+) (µs|ms|s)`)

// routesDuration parses the duration of the routes step from deploy output, or returns zero.
func routesDuration(out string) time.Duration {
	m := routesLine.FindStringSubmatch(out)
	if m == nil {
		return 0
	}
	d, err := time.ParseDuration(m[1] + m[2])
	if err != nil {
		return 0
	}
	return d
}

func (s *soakTimes) add(h handover) { s.handovers = append(s.handovers, h) }

// slowThreshold is the latency above which the soak report lists a request. It fails no test.
const slowThreshold = 5 * time.Second

const timeLayout = "15:04:05.000"

// handoverMargin extends each handover's time window on both sides.
const handoverMargin = 100 * time.Millisecond

// addRound records the latencies of a round's successful requests, during and between handovers. A
// handover lasts from the new revision's first response to the old revision's last.
func (s *soakTimes) addRound(c *caller) {
	first, last := map[string]time.Time{}, map[string]time.Time{} // keyed by revision
	var all []response
	for _, a := range c.posts {
		if a.err != nil || a.code != 200 {
			continue
		}
		all = append(all, a)
		if elapsed := a.finished.Sub(a.sent); elapsed > slowThreshold {
			s.stuck = append(s.stuck, fmt.Sprintf("%s to %s, served by %s", a.sent.Format(timeLayout), a.finished.Format(timeLayout), strings.TrimSpace(a.body)))
		}
		r := a.revision()
		if t, ok := first[r]; !ok || a.sent.Before(t) {
			first[r] = a.sent
		}
		if a.finished.After(last[r]) {
			last[r] = a.finished
		}
	}
	slices.SortFunc(all, func(a, b response) int { return a.sent.Compare(b.sent) })
	counted := make([]bool, len(all))
	for _, h := range s.handovers {
		if h.routes > 0 {
			s.routes[h.class()] = append(s.routes[h.class()], h.routes)
		}
		from, seen := first[h.revision]
		to := last[h.old]
		if !seen || to.IsZero() {
			s.unseen++
			continue
		}
		if to.Before(from) {
			from, to = to, from
		}
		from, to = from.Add(-handoverMargin), to.Add(handoverMargin)
		var slowest time.Duration
		for i, a := range all {
			if a.finished.Before(from) || a.sent.After(to) {
				continue
			}
			counted[i] = true
			elapsed := a.finished.Sub(a.sent) - workTime
			slowest = max(slowest, elapsed)
			s.around[h.class()] = append(s.around[h.class()], elapsed)
		}
		s.slowest[h.class()] = append(s.slowest[h.class()], slowest)
	}
	for i, a := range all {
		if !counted[i] {
			s.between = append(s.between, a.finished.Sub(a.sent)-workTime)
		}
	}
	s.handovers = nil
}

func (s *soakTimes) String() string {
	var b strings.Builder
	b.WriteString("| latency | samples | p50 | p99 | max |\n| --- | --- | --- | --- | --- |\n")
	row := func(label string, all []time.Duration) {
		if len(all) == 0 {
			return
		}
		slices.Sort(all)
		at := func(p float64) string {
			return fmt.Sprintf("%.1f ms", float64(all[int(p*float64(len(all)-1))])/float64(time.Millisecond))
		}
		fmt.Fprintf(&b, "| %s | %d | %s | %s | %s |\n", label, len(all), at(0.5), at(0.99), at(1))
	}
	row("route propagation to both gateways", s.routes[0])
	row("route propagation, with a kill", s.routes[1])
	row("request overhead during handovers", s.around[0])
	row("request overhead during handovers, with a kill", s.around[1])
	row("request overhead between handovers", s.between)
	row("slowest request per handover", s.slowest[0])
	row("slowest request per handover, with a kill", s.slowest[1])
	if n := len(s.stuck); n > 0 {
		fmt.Fprintf(&b, "\n%d requests took %s or more, including:\n%s\n", n, slowThreshold, strings.Join(s.stuck[:min(n, 10)], "\n"))
	}
	if s.unseen > 0 {
		fmt.Fprintf(&b, "\n%d handovers had no response from one of the two revisions.\n", s.unseen)
	}
	return b.String()
}
