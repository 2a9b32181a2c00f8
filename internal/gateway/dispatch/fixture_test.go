package dispatch_test

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// fixture simulates the gateway around the queues of one service.
type fixture struct {
	now          time.Duration
	chooser      *dispatch.SplitChooser
	splits       []routing.Split
	queues       map[string]*dispatch.Queue   // keyed by group
	group        map[string]string            // keyed by instance ID
	requests     map[string]*dispatch.Request // keyed by request name, as are the next three
	requestGroup map[string]string
	permits      map[string]*dispatch.Instance
	decisions    map[string]int
	out          strings.Builder
	// displaced requests are rerouted after every queue has the new table.
	displaced []string
	onGrant   func(name string, c dispatch.Command) // optional
	statuses  map[string]dispatch.EndpointStatus    // keyed by instance ID
}

func newFixture() *fixture {
	return &fixture{
		chooser: dispatch.NewSplitChooser(nil), queues: map[string]*dispatch.Queue{}, group: map[string]string{},
		requests: map[string]*dispatch.Request{}, requestGroup: map[string]string{},
		permits: map[string]*dispatch.Instance{}, decisions: map[string]int{},
	}
}

func (w *fixture) flushOutput() string {
	s := w.out.String()
	w.out.Reset()
	return s
}

func (w *fixture) logf(format string, a ...any) { fmt.Fprintf(&w.out, format+"\n", a...) }

func (w *fixture) queue(group string) *dispatch.Queue {
	if w.queues[group] == nil {
		w.queues[group] = dispatch.NewQueue()
		w.queues[group].SetRandom(firstChoice{})
	}
	return w.queues[group]
}

// execute applies and logs a queue's commands.
func (w *fixture) execute(group string, cs []dispatch.Command) {
	for _, c := range slices.Clone(cs) {
		switch c.Verb {
		case dispatch.Grant:
			name := c.Request.UserData.(string)
			w.permits[name] = c.Instance
			w.decisions[name]++
			w.logf("grant %s → %s under %s", name, c.Instance.ID, c.Rules.VersionText)
			if w.onGrant != nil {
				w.onGrant(name, c)
			}
		case dispatch.Reject:
			name := c.Request.UserData.(string)
			w.decisions[name]++
			w.logf("reject %s: %s", name, c.Reason)
		case dispatch.Reroute:
			w.logf("displace %s from %s", c.Request.UserData, group)
			w.displaced = append(w.displaced, c.Request.UserData.(string))
		case dispatch.ReportDemand:
			w.logf("demand %s %d", group, c.N)
		case dispatch.ReturnCredits, dispatch.ReportRefused:
			w.logf("%s %s %d", c.Verb, c.Instance.ID, c.N)
		default:
			w.logf("%s %s", c.Verb, c.Instance.ID)
		}
	}
}

func (w *fixture) choose(name string, draw uint32, again bool) {
	r := w.requests[name]
	i := w.chooser.Choose(r.Tag, draw)
	if i < 0 {
		w.decisions[name]++
		w.logf("reject %s: no route", name)
		return
	}
	g := w.splits[i].Group
	w.requestGroup[name] = g
	if again {
		w.execute(g, w.queue(g).Resubmit(r, w.now))
		return
	}
	w.execute(g, w.queue(g).Submit(r, w.now))
}

// table VERSION [GROUP=PERCENT:REVISION[@UID],REVISION[:TAG]]... [max=N]
func (w *fixture) table(f []string) error {
	v, err := view.ParseVersion(f[0])
	if err != nil {
		return err
	}
	route := routing.Route{Service: "hello"}
	for _, a := range f[1:] {
		name, val, _ := strings.Cut(a, "=")
		if name == "max" {
			route.Limits.MaxWaiting, err = strconv.Atoi(val)
			if err != nil {
				return err
			}
			continue
		}
		p := strings.Split(val+"::", ":")
		percent, err := strconv.Atoi(p[0])
		if err != nil {
			return err
		}
		s := routing.Split{Percent: percent, Group: name, Tag: p[2]}
		for _, entry := range strings.Split(p[1], ",") {
			revision, revisionUID, _ := strings.Cut(entry, "@")
			s.Allowed, s.RevisionUIDs = append(s.Allowed, revision), append(s.RevisionUIDs, revisionUID)
		}
		if !strings.Contains(p[1], "@") {
			s.RevisionUIDs = nil
		}
		route.Splits = append(route.Splits, s)
	}
	w.apply(v, route)
	return nil
}

func (w *fixture) apply(v view.Version, route routing.Route) {
	w.splits, w.chooser = route.Splits, dispatch.NewSplitChooser(route.Splits)
	rules := dispatch.RulesByGroup(v, route)
	for g := range rules {
		w.queue(g)
	}
	for _, g := range slices.Sorted(maps.Keys(w.queues)) {
		if rules[g] != nil {
			w.execute(g, w.queue(g).SetRules(rules[g]))
		}
	}
	for _, g := range slices.Sorted(maps.Keys(w.queues)) {
		if rules[g] == nil {
			w.execute(g, w.queue(g).SetRules(nil))
		}
	}
	again := w.displaced
	w.displaced = nil
	for _, name := range again {
		w.choose(name, 0, true)
	}
}

// offer INSTANCE REVISION[@UID] GROUP GRANT
func (w *fixture) offer(f []string) error {
	n, err := strconv.Atoi(f[3])
	if err != nil {
		return err
	}
	w.group[f[0]] = f[2]
	revision, revisionUID, _ := strings.Cut(f[1], "@")
	_, cs := w.queue(f[2]).AddCredits(f[0], revision, revisionUID, n)
	w.execute(f[2], cs)
	return nil
}

// arrive REQUEST... [tag=T] [dump=PERCENT] [by=AGE]
func (w *fixture) arrive(f []string) error {
	tag, draw, by := "", uint32(0), time.Minute
	for _, a := range f {
		name, val, opt := strings.Cut(a, "=")
		switch {
		case !opt:
		case name == "tag":
			tag = val
		case name == "by":
			d, err := time.ParseDuration(val)
			if err != nil {
				return err
			}
			by = d
		case name == "draw":
			n, err := strconv.Atoi(val)
			if err != nil {
				return err
			}
			draw = uint32(uint64(n) << 32 / 100)
		}
	}
	for _, a := range f {
		if !strings.Contains(a, "=") {
			w.requests[a] = &dispatch.Request{Arrived: w.now, Deadline: w.now + by, Tag: tag, UserData: a}
			w.choose(a, draw, false)
			w.now++ // keep arrival times distinct
		}
	}
	return nil
}

// retry REQUEST: releases the permit and queues the request again.
func (w *fixture) retry(f []string) error {
	inst := w.permits[f[0]]
	w.requests[f[0]].Avoid = inst
	if err := w.release(f); err != nil {
		return err
	}
	w.decisions[f[0]]--
	w.choose(f[0], 0, true)
	return nil
}

func (w *fixture) release(f []string) error {
	for _, name := range f {
		inst := w.permits[name]
		if inst == nil {
			return fmt.Errorf("%s has no permit", name)
		}
		delete(w.permits, name)
		g := w.group[inst.ID]
		w.execute(g, w.queue(g).Release(inst))
	}
	return nil
}

func (w *fixture) refused(f []string) error {
	inst := w.permits[f[0]]
	delete(w.permits, f[0])
	g := w.group[inst.ID]
	w.execute(g, w.queue(g).ReleaseRefused(inst))
	w.decisions[f[0]]--
	w.choose(f[0], 0, true)
	return nil
}

func (w *fixture) hangup(f []string) error {
	g := w.requestGroup[f[0]]
	waited, cs := w.queue(g).Cancel(w.requests[f[0]])
	if waited {
		w.decisions[f[0]]++
		w.logf("left %s", f[0])
	}
	w.execute(g, cs)
	return nil
}

// at AGE: advances the clock and expires overdue requests.
func (w *fixture) at(f []string) error {
	d, err := time.ParseDuration(f[0])
	if err != nil {
		return err
	}
	w.now = d
	for _, name := range slices.Sorted(maps.Keys(w.requests)) {
		if g, ok := w.requestGroup[name]; ok {
			w.execute(g, w.queue(g).Expire(w.requests[name], w.now))
		}
	}
	return nil
}

// view [INSTANCE=WEIGHT[a][m][@REVISION]]...: a sets RemoteZone and m sets HealthIgnored. With no
// arguments, it removes the view.
func (w *fixture) view(f []string) error {
	w.statuses = nil
	for _, a := range f {
		id, val, _ := strings.Cut(a, "=")
		val, revision, _ := strings.Cut(val, "@")
		weight, marked := strings.CutSuffix(val, "m")
		weight, remote := strings.CutSuffix(weight, "a")
		n, err := strconv.Atoi(weight)
		if err != nil {
			return err
		}
		if w.statuses == nil {
			w.statuses = map[string]dispatch.EndpointStatus{}
		}
		w.statuses[id] = dispatch.EndpointStatus{Weight: n, Revision: revision, HealthIgnored: marked, RemoteZone: remote}
	}
	for _, g := range slices.Sorted(maps.Keys(w.queues)) {
		w.execute(g, w.queue(g).SetStatuses(w.statuses))
	}
	return nil
}

func (w *fixture) failOpen([]string) error {
	for _, g := range slices.Sorted(maps.Keys(w.queues)) {
		w.execute(g, w.queue(g).FailOpen(w.now))
	}
	return nil
}

func (w *fixture) terminating(f []string) error {
	g := w.group[f[0]]
	w.execute(g, w.queue(g).Terminate(f[0]))
	return nil
}

func (w *fixture) exited(f []string) error {
	g := w.group[f[0]]
	w.execute(g, w.queue(g).Remove(f[0]))
	return nil
}

func (w *fixture) recall(f []string) error {
	n, err := strconv.Atoi(f[1])
	if err != nil {
		return err
	}
	g := w.group[f[0]]
	w.execute(g, w.queue(g).ReturnCredits(f[0], n))
	return nil
}

// dump prints the state of each queue.
func (w *fixture) dump([]string) error {
	for _, g := range slices.Sorted(maps.Keys(w.queues)) {
		q := w.queues[g]
		head := "not in the route table"
		if r := q.Rules(); r != nil {
			head = fmt.Sprintf("table %s allows %s", r.VersionText, allowed(r))
		}
		w.logf("%s: %s; waiting %d, free %d", g, head, q.Waiting(), q.FreeCredits())
		for _, inst := range q.Instances() {
			w.logf("  %s %s %-11s %s%s", inst.ID, withUID(inst.Revision, inst.RevisionUID), inst.State(),
				strings.Repeat("●", inst.InFlight()), strings.Repeat("○", max(0, inst.Credits()-inst.InFlight())))
		}
	}
	return nil
}

// allowed formats the allowed revisions in script syntax.
func allowed(r *dispatch.Rules) string {
	var out []string
	for i, name := range r.Splits[0].Allowed {
		revisionUID := ""
		if uids := r.Splits[0].RevisionUIDs; uids != nil {
			revisionUID = uids[i]
		}
		if r.AllowsRevision(name, revisionUID) {
			out = append(out, withUID(name, revisionUID))
		}
	}
	return strings.Join(out, ",")
}

func withUID(name, revisionUID string) string {
	if revisionUID == "" {
		return name
	}
	return name + "@" + revisionUID
}

// firstChoice makes every random choice select the first candidate, which keeps scripts readable.
type firstChoice struct{}

func (firstChoice) Uint64() uint64 { return 1 << 32 }
