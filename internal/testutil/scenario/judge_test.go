package scenario

import (
	"slices"
	"strconv"
	"testing"
	"time"
)

func seconds(from, to int) span {
	return span{time.Duration(from) * time.Second, time.Duration(to) * time.Second}
}

// Each case has a service with three processes, and a client whose requests fail in one period.
func TestJudge(t *testing.T) {
	gateway := &client{name: "gateway", needs: []string{"gateway"}, informedBy: []string{"gateway"}, avoids: true, queues: true}
	dns := &client{name: "dns", informedBy: []string{"agent"}}
	during := func(e effect, subject string, from, to int) *condition {
		return &condition{seconds(from, to), e, subject}
	}
	alerted := during(alerting, "web-1", 0, 999)
	for _, tc := range []struct {
		name       string
		client     *client
		conditions []*condition
		stops      int // when Fairlead stops the first process, if it does
		failures   span
		by         *process
		want       []Rule
	}{
		{name: "no fault", client: gateway, failures: seconds(100, 100), want: []Rule{RuleRequests}},
		{
			name: "control is down", client: gateway, conditions: []*condition{during(stale, control, 90, 200)},
			failures: seconds(100, 100), want: []Rule{RuleRequests},
		},
		{name: "its gateway is down", client: gateway, conditions: []*condition{during(down, "gateway", 90, 110)}, failures: seconds(100, 110)},
		{name: "before detection", client: gateway, conditions: []*condition{during(sick, "0", 100, 200)}, failures: seconds(100, 120)},
		{
			name: "after detection", client: gateway, conditions: []*condition{during(sick, "0", 100, 200), alerted},
			failures: seconds(100, 170), want: []Rule{RuleRequests},
		},
		{
			name: "DNS depends on control", client: dns, failures: seconds(100, 170),
			conditions: []*condition{during(stale, control, 90, 200), during(sick, "0", 100, 200)},
		},
		{name: "all fail", client: gateway, conditions: []*condition{during(sick, "web-1", 100, 200), alerted}, failures: seconds(100, 200)},
		{
			name: "all fail without an alert", client: gateway, conditions: []*condition{during(sick, "web-1", 100, 200)},
			failures: seconds(100, 200), want: []Rule{RuleAlerts},
		},
		{name: "a stop that its agent missed", client: dns, conditions: []*condition{during(stale, "agent", 90, 120)}, stops: 100, failures: seconds(100, 110)},
		{
			name: "a stop that a gateway missed", client: gateway, conditions: []*condition{during(stale, "gateway", 90, 120)},
			stops: 100, failures: seconds(100, 110), want: []Rule{RuleRequests},
		},
		{name: "another service answers", client: gateway, by: &process{service: staging}, failures: seconds(100, 100), want: []Rule{RuleRouting}},
	} {
		h := &history{conditions: tc.conditions}
		for i := range 3 {
			h.processes = append(h.processes, &process{
				id: strconv.Itoa(i), service: "web-1", host: "host-1", running: span{0, forever}, listening: span{0, forever},
			})
		}
		if p := h.processes[0]; tc.stops > 0 {
			p.running, p.listening, p.terminated = seconds(0, tc.stops), seconds(0, tc.stops), true
		}
		for second := range 300 {
			r := response{span: seconds(second, second), service: "web-1", client: tc.client, by: h.processes[2]}
			if r.overlaps(tc.failures) {
				r.by, r.failure = tc.by, "status 503"
			}
			h.responses = append(h.responses, r)
		}
		var got []Rule
		for _, v := range h.judge("web-1") {
			got = append(got, v.Rule)
		}
		if !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %q, want %q", tc.name, got, tc.want)
		}
	}
}

// Release 3 fails a request at 100 s. Release 1 has served since the start.
func TestJudge_BadRelease(t *testing.T) {
	type world struct {
		*history
		request  *response
		baseline *process
	}
	during := func(e effect, subject string, from, to int) func(world) {
		return func(w world) { w.conditions = append(w.conditions, &condition{seconds(from, to), e, subject}) }
	}
	for _, tc := range []struct {
		name     string
		change   func(world)
		violated bool
	}{
		{"the baseline is healthy", func(world) {}, true},
		{"the control plane is down", during(stale, control, 90, 200), true},
		{"the baseline was sick long ago", during(sick, "old", 10, 20), true},
		{"the request is unsafe", func(w world) { w.request.safe = false }, false},
		{"the client is not our proxy", func(w world) { w.request.client.rescues = false }, false},
		{"the baseline lacks the endpoint", func(w world) { w.request.feature = 1 }, false},
		{"the baseline is sick", during(sick, "old", 95, 200), false},
		{"the baseline is withdrawn", during(withdrawn, "old", 95, 200), false},
		{"the baseline has stopped", func(w world) { w.baseline.running, w.baseline.listening = seconds(0, 80), seconds(0, 80) }, false},
		{"the baseline is starting", func(w world) { w.baseline.listening.from = 99 * time.Second }, false},
		{"the baseline is a bad release", func(w world) {
			w.processes = append(w.processes, &process{service: "web-1", release: release{2, erroring, 0}, running: seconds(70, 200)})
		}, false},
	} {
		baseline := &process{id: "old", service: "web-1", release: release{1, good, 0}, running: span{0, forever}, listening: span{0, forever}}
		bad := &process{id: "new", service: "web-1", release: release{3, erroring, 1}, running: seconds(90, 110), listening: seconds(90, 110)}
		h := &history{processes: []*process{baseline, bad}, responses: []response{{
			span: seconds(100, 100), service: "web-1", client: &client{name: "gateway", rescues: true}, safe: true, by: bad, failure: "status 500",
		}}}
		tc.change(world{h, &h.responses[0], baseline})
		found := h.judge("web-1")
		if violated := len(found) == 1 && found[0].Rule == RuleRescue; violated != tc.violated || !violated && len(found) > 0 {
			t.Errorf("%s: got %v", tc.name, found)
		}
	}
}

// Zone a is evacuated until 100 s, and zone b after that. Requests still reach zone b.
func TestReachedWithdrawn_NeedsAZoneThatAdmitsTraffic(t *testing.T) {
	for _, tc := range []struct {
		pause span
		want  bool
	}{{seconds(100, 110), true}, {seconds(100, 200), false}} {
		h := &history{conditions: []*condition{{seconds(50, 100), withdrawn, "a"}, {seconds(100, 200), withdrawn, "b"}, {tc.pause, heldBack, "a"}}}
		for i, zone := range []string{"a", "b"} {
			h.processes = append(h.processes, &process{
				id: strconv.Itoa(i), service: "web-1", zone: zone, running: span{0, forever}, listening: span{0, forever},
			})
		}
		r := response{span: seconds(150, 150), service: "web-1", client: &client{name: "gateway"}, by: h.processes[1]}
		if got := h.reachedWithdrawn(r); got != tc.want {
			t.Errorf("with zone a paused until %s: got %t, want %t", tc.pause.to, got, tc.want)
		}
	}
}

func TestSilentOutage_JudgesExclusiveServiceByItsGateways(t *testing.T) {
	for _, queues := range []bool{false, true} {
		var responses []response
		for second := range 40 {
			responses = append(responses, response{span: seconds(second, second), client: &client{queues: queues}, failure: "status 503"})
		}
		if _, found := new(history).silentOutage("solo-1", responses); found != queues {
			t.Errorf("client queues: %t, but outage found: %t", queues, found)
		}
	}
}

// Each case has a service with three processes, whose routes change from version 1 to 2 at 100 s. A gateway sends
// four requests a second, which change can spoil.
func TestJudge_Routes(t *testing.T) {
	gateway := &client{name: "gateway", informedBy: []string{"gateway"}, avoids: true, queues: true, appliesRules: true}
	failing := []*condition{{seconds(120, 300), failingRoute, "0"}}
	staleUntil := func(end int) func(int, *response, []*process) {
		return func(second int, r *response, _ []*process) {
			if second < end {
				r.version = 1
			}
		}
	}
	// avoid keeps requests away from the failing process, from a time on.
	avoid := func(from int, paths ...string) func(int, *response, []*process) {
		return func(second int, r *response, processes []*process) {
			if r.by == processes[0] && second >= from && slices.Contains(paths, r.path) {
				r.by = processes[1]
			} else if r.by == processes[0] && second >= 120 && r.path == reportPath {
				r.failure = "status 500"
			}
		}
	}
	sessions := func(sticky bool) func(int, *response, []*process) {
		return func(_ int, r *response, processes []*process) {
			if r.path == reportPath {
				if r.path, r.inSession, r.previous = "/app/home", true, processes[0]; sticky {
					r.by = r.previous
				}
			}
		}
	}
	for _, tc := range []struct {
		name       string
		conditions []*condition
		change     func(second int, r *response, processes []*process)
		want       []Rule
	}{
		{name: "a change takes a moment", change: staleUntil(105)},
		{name: "stale routes", change: staleUntil(130), want: []Rule{RuleRules}},
		{name: "stale routes in a partition", conditions: []*condition{{seconds(90, 130), stale, "gateway"}}, change: staleUntil(130)},
		{name: "no credentials", change: func(second int, r *response, _ []*process) { r.anonymous = second == 101 }, want: []Rule{RuleProtection}},
		{name: "a failing route is avoided", conditions: failing, change: avoid(135, reportPath)},
		{name: "a failing route is not avoided", conditions: failing, change: avoid(300), want: []Rule{RuleRouteHealth}},
		{name: "the instance is ejected", conditions: failing, change: avoid(135, reportPath, "/app/home"), want: []Rule{RuleRouteHealth}},
		{name: "sessions stay", change: sessions(true)},
		{name: "sessions move", change: sessions(false), want: []Rule{RuleAffinity}},
	} {
		h := &history{conditions: tc.conditions, routings: []*routing{
			{span: seconds(0, 100), service: "web-1", version: 1, sticky: true},
			{span: span{100 * time.Second, forever}, service: "web-1", version: 2, sticky: true},
		}}
		for i := range 3 {
			h.processes = append(h.processes, &process{id: strconv.Itoa(i), service: "web-1", running: span{0, forever}, listening: span{0, forever}})
		}
		for i := range 4 * 300 {
			r := response{
				span: seconds(i/4, i/4), service: "web-1", called: "web-1", client: gateway, routed: true, by: h.processes[i%3],
				path: []string{"/app/home", reportPath}[i%2], version: min(2, 1+i/400),
			}
			tc.change(i/4, &r, h.processes)
			h.responses = append(h.responses, r)
		}
		var got []Rule
		for _, v := range h.judge("web-1") {
			got = append(got, v.Rule)
		}
		if !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %q, want %q", tc.name, got, tc.want)
		}
	}
}
