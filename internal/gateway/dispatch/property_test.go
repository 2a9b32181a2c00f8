package dispatch_test

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// ledger is a host's account of the credits it granted.
type ledger struct {
	*fixture
	granted  map[string]int // outstanding credits, keyed by instance ID
	dead     map[string]bool
	ejected  map[string]bool // by the last view that listed the instance
	counter  uint64
	allowed  map[string][]string // revisions, keyed by group
	t        *rapid.T
	arrivals int
}

var (
	groups       = []string{"one", "two", "three"}
	revisions    = []string{"hello-00001", "hello-00002"}
	revisionUIDs = []string{"", "1", "2"}
)

func newLedger(t *rapid.T) *ledger {
	l := &ledger{
		ejected: map[string]bool{},
		fixture: newFixture(), t: t, granted: map[string]int{}, dead: map[string]bool{},
		allowed: map[string][]string{},
	}
	l.onGrant = l.checkGrant
	l.newTable()
	return l
}

// isAllowed reports whether the group's only split matches the instance's revision and UID.
func isAllowed(c dispatch.Command) bool {
	s := c.Rules.Splits[0]
	return s.Allowed[0] == c.Instance.Revision && s.RevisionUIDs[0] == c.Instance.RevisionUID
}

// checkGrant checks the invariants of a new permit.
func (l *ledger) checkGrant(name string, c dispatch.Command) {
	g := l.requestGroup[name]
	if c.Instance.State() != dispatch.Live || !isAllowed(c) {
		l.t.Fatalf("%s got %s of %s (%s), which is not allowed", name, c.Instance.ID, c.Instance.Revision, c.Instance.State())
	}
	if inst := c.Instance; inst.InFlight() > inst.Credits() {
		l.t.Fatalf("%s has %d permits on %d credits", inst.ID, inst.InFlight(), inst.Credits())
	}
	l.checkEligibility(name, c)
	mine := l.requests[name].Arrived
	for other, r := range l.requests {
		if other != name && l.decisions[other] == 0 && l.requestGroup[other] == g && r.Tag == c.Request.Tag && r.Arrived < mine {
			l.t.Fatalf("%s overtook %s in %s", name, other, g)
		}
	}
}

// checkEligibility checks that an ejected instance gets no permit while an eligible one has credits.
func (l *ledger) checkEligibility(name string, c dispatch.Command) {
	if s, listed := l.statuses[c.Instance.ID]; !listed || s.Weight > 0 {
		return
	}
	for _, inst := range l.queues[l.requestGroup[name]].Instances() {
		if inst.State() == dispatch.Live && c.Rules.AllowsRevision(inst.Revision, inst.RevisionUID) && !l.ejected[inst.ID] && inst.Credits() > 0 {
			l.t.Fatalf("%s was dispatched to ejected %s while %s is eligible", name, c.Instance.ID, inst.ID)
		}
	}
}

func (l *ledger) newView() {
	var f []string
	for _, id := range slices.Sorted(maps.Keys(l.granted)) {
		if s := rapid.SampledFrom([]string{"", "0", "100", "500", "1000", "1000m"}).Draw(l.t, "status"); s != "" {
			f, l.ejected[id] = append(f, id+"="+s), s == "0"
		}
	}
	l.must(l.view(f))
}

func (l *ledger) newTable() {
	l.counter++
	v := view.Version{Incarnation: "7f", Epoch: 1, Counter: l.counter}
	route := routing.Route{Service: "hello", Limits: routing.Limits{MaxWaiting: rapid.IntRange(1, 4).Draw(l.t, "max")}}
	for _, g := range groups {
		if rapid.Bool().Draw(l.t, "routed") {
			route.Splits = append(route.Splits, routing.Split{
				Group: g, Percent: rapid.SampledFrom([]int{0, 50, 100}).Draw(l.t, "percent"),
				Allowed:      []string{rapid.SampledFrom(revisions).Draw(l.t, "allowed")},
				RevisionUIDs: []string{rapid.SampledFrom(revisionUIDs).Draw(l.t, "uid")},
				Tag:          rapid.SampledFrom([]string{"", "t"}).Draw(l.t, "tag"),
			})
		}
	}
	l.apply(v, route)
}

// checkInvariants applies returned credits to the ledger and compares it with the queues.
func (l *ledger) checkInvariants() {
	for line := range strings.Lines(l.flushOutput()) {
		var id string
		var n int
		for _, verb := range []string{"return", "refuse"} {
			if k, _ := fmt.Sscanf(line, verb+" %s %d", &id, &n); k == 2 {
				l.granted[id] -= n
			}
		}
	}
	for id, n := range l.granted {
		inst := l.queues[l.group[id]].Instance(id)
		if l.dead[id] {
			continue
		}
		if inst == nil || inst.Credits() != n {
			l.t.Fatalf("%s: the host granted %d credits, but the queue has %v", id, n, inst)
		}
		if inst.InFlight() > inst.Credits() {
			l.t.Fatalf("%s has %d permits on %d credits", id, inst.InFlight(), inst.Credits())
		}
	}
	for name, n := range l.decisions {
		if n > 1 {
			l.t.Fatalf("%s got %d decisions, want 1", name, n)
		}
	}
	for g, q := range l.queues {
		if q.Waiting() > 0 && q.FreeCredits() > 0 {
			l.t.Fatalf("%s: %d wait while %d credits are free", g, q.Waiting(), q.FreeCredits())
		}
	}
}

// holder returns a random request that has a permit, or "".
func (l *ledger) holder() string {
	names := slices.Sorted(maps.Keys(l.permits))
	if len(names) == 0 {
		return ""
	}
	return rapid.SampledFrom(names).Draw(l.t, "holder")
}

func (l *ledger) instance() string {
	names := slices.Sorted(maps.Keys(l.granted))
	if len(names) == 0 {
		return ""
	}
	return rapid.SampledFrom(names).Draw(l.t, "instance")
}

func (l *ledger) must(err error) {
	if err != nil {
		l.t.Fatal(err)
	}
}

func (l *ledger) step() {
	switch rapid.IntRange(0, 13).Draw(l.t, "input") {
	case 0:
		l.newTable()
	case 1, 2:
		id := fmt.Sprintf("i%d", len(l.granted))
		if old := l.instance(); old != "" && !l.dead[old] && rapid.Bool().Draw(l.t, "again") {
			id = old
		}
		if l.group[id] == "" {
			l.group[id] = rapid.SampledFrom(groups).Draw(l.t, "group")
		}
		n := rapid.IntRange(0, 3).Draw(l.t, "grant")
		l.granted[id] += n
		number, err := strconv.Atoi(id[1:])
		l.must(err)
		revision := withUID(revisions[number%2], revisionUIDs[number/2%3])
		l.must(l.offer([]string{id, revision, l.group[id], fmt.Sprint(n)}))
	case 3, 4, 5:
		l.arrivals++
		args := []string{fmt.Sprintf("r%d", l.arrivals), fmt.Sprintf("draw=%d", rapid.IntRange(0, 99).Draw(l.t, "draw"))}
		if rapid.IntRange(0, 3).Draw(l.t, "tagged") == 0 {
			args = append(args, "tag=t")
		}
		l.must(l.arrive(args))
	case 6, 7:
		if h := l.holder(); h != "" {
			l.must(l.release([]string{h}))
		}
	case 8:
		if h := l.holder(); h != "" {
			l.must(l.retry([]string{h}))
		}
	case 9:
		if h := l.holder(); h != "" {
			l.must(l.refused([]string{h}))
		}
	case 10:
		if l.arrivals > 0 {
			name := fmt.Sprintf("r%d", rapid.IntRange(1, l.arrivals).Draw(l.t, "caller"))
			if l.requestGroup[name] != "" {
				l.must(l.hangup([]string{name}))
			}
		}
	case 11:
		l.injectHostEvent()
	case 12:
		l.newView()
	case 13:
		l.now += time.Second
		l.must(l.failOpen(nil))
	}
}

func (l *ledger) injectHostEvent() {
	id := l.instance()
	if id == "" || l.dead[id] {
		return
	}
	switch rapid.IntRange(0, 2).Draw(l.t, "event") {
	case 0:
		l.must(l.terminating([]string{id}))
	case 1:
		l.dead[id] = true
		l.must(l.exited([]string{id}))
	case 2:
		l.must(l.recall([]string{id, fmt.Sprint(rapid.IntRange(0, 4).Draw(l.t, "recalled"))}))
	}
}

// Permits never exceed credits, only allowed revisions are used, dispatch is FIFO, each request gets
// one decision, and the host and the queue agree on credits.
func TestQueue_InvariantsHoldForRandomInput(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l := newLedger(t)
		for range rapid.IntRange(1, 80).Draw(t, "steps") {
			l.step()
			l.checkInvariants()
		}
		for _, h := range slices.Sorted(maps.Keys(l.permits)) {
			l.must(l.release([]string{h}))
			l.checkInvariants()
		}
		l.must(l.at([]string{"2h"}))
		for _, h := range slices.Sorted(maps.Keys(l.permits)) {
			l.must(l.release([]string{h}))
		}
		l.checkInvariants()
		for name := range l.requests {
			if l.decisions[name] != 1 {
				t.Fatalf("%s got %d decisions, want 1", name, l.decisions[name])
			}
		}
	})
}
