package crashpoints_test

import (
	"flag"
	"fmt"
	"hash/fnv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/memory"
	"github.com/fairlead-platform/fairlead/internal/testutil/crashpoints"
)

var (
	pairs = flag.String("pairs", "none", "which pairs of faults are tried: none, sample, or all")
	only  = flag.String("case", "", "run this one case, as a failure names it")
)

// plan is a case: an operation and what fails in it, in order.
type plan struct {
	op     operation
	points []crashpoints.Point
	faults []crashpoints.Fault
}

// id names the case, so that it can be run again.
func (p plan) id() string {
	parts := []string{p.op.name}
	for i := range p.points {
		parts = append(parts, p.points[i].Name()+" = "+string(p.faults[i]))
	}
	return strings.Join(parts, " | ")
}

// unheard are the gateways of which a controller is told what is not so.
func (p plan) unheard() map[string]bool {
	out := map[string]bool{}
	for _, at := range p.points {
		if g, ok := strings.CutPrefix(at.Call, "report of gateway "); ok {
			out[g] = true
		}
	}
	return out
}

// parse reads what id wrote.
func parse(t *testing.T, id string) plan {
	parts := strings.Split(id, " | ")
	for _, o := range operations() {
		if o.name != parts[0] {
			continue
		}
		p := plan{op: o}
		for _, s := range parts[1:] {
			at, fault, ok := strings.Cut(s, " = ")
			var point crashpoints.Point
			lifeAndCall, n, _ := cutLast(at, "#")
			_, err := fmt.Sscanf(n, "%d", &point.N)
			process, call, found := strings.Cut(lifeAndCall, ":")
			if _, bad := fmt.Sscanf(process, "%d", &point.Process); bad != nil || err != nil || !ok || !found {
				t.Fatalf("%q is no point and fault", s)
			}
			point.Call = call
			p.points, p.faults = append(p.points, point), append(p.faults, crashpoints.Fault(fault))
		}
		return p
	}
	t.Fatalf("there is no operation %q", parts[0])
	return plan{}
}

func cutLast(s, sep string) (previous, after string, found bool) {
	i := strings.LastIndex(s, sep)
	if i < 0 {
		return s, "", false
	}
	return s[:i], s[i+len(sep):], true
}

func hash(s string) uint32 {
	h := fnv.New32a()
	h.Write([]byte(s))
	return h.Sum32()
}

// result is what became of a case.
type result struct {
	seen []crashpoints.Point
	hit  int
}

// run runs a case, and fails the test where the oracle finds something wrong.
func run(t *testing.T, p plan, open func(t *testing.T) store.Store) (res result) {
	synctest.Test(t, func(t *testing.T) {
		faults := crashpoints.Plan{}
		for i := range p.points {
			faults[p.points[i].Name()] = p.faults[i]
		}
		points := crashpoints.New(faults)
		w := newWorld(t, open(t), points, p.op)
		defer w.end()
		if hash(p.id())%4 == 0 {
			w.pause = 45 * time.Second // beyond the grace of collection and a host's lease
		}
		w.unheard = p.unheard()
		p.op.prepare(w)
		w.watch(p.op)
		points.Start()
		p.op.ask(w)
		w.holds(p, "it has settled", p.op.then)
		if p.op.end != nil {
			p.op.end(w)
			w.holds(p, "it has ended", p.op.last)
		}
		points.Stop()
		res = result{seen: points.Seen(), hit: len(points.Hit())}
	})
	return res
}

// holds waits until all is as expected, and looks whether it stays so.
func (w *world) holds(p plan, what string, e expected) {
	wrong := func() string { return w.wrong(e) }
	why := w.settles(30*time.Minute, wrong) // beyond the waits of five attempts and undos that fail in a row
	if why == "" && !e.failed {
		time.Sleep(15 * time.Second) // past the grace of collection
		synctest.Wait()
		w.revive()
		if why = w.settles(3*time.Minute, wrong); why != "" {
			why = "it did not stay so: " + why
		}
	}
	if answered := w.caller.Answered(); why == "" && !e.failed && len(answered) < len(e.traffic) {
		why = fmt.Sprintf("too few revisions answered: %v", answered)
	}
	if why == "" {
		why = w.history()
	}
	if broken := w.broken.String(); broken != "" {
		why += "\non the way:\n" + broken
	}
	if why != "" {
		w.t.Fatalf("%s: not so: %s\nrun it again by: go test -tags integration ./internal/testutil/crashpoints -case %q\n%s", what, why, p.id(), w.state())
	}
}

func inMemory(*testing.T) store.Store { return memory.Open(memory.Options{}) }

// A command that lands after its revision was given up leaves a process that no
// slot asks for; under an exclusive handover nothing else starts beside it.
func TestAnExclusiveHandoverStopsAlsoWhatNoSlotAsksFor(t *testing.T) {
	run(t, parse(t, "exclusive deploy | 0:assign hello-00002.0#1 = late and out of order | 0:next revision hello-00002#2 = late"), inMemory)
}

// The host was taken for lost, its instances were given up, and the order to stop
// one of them arrives after the host's report that it runs.
func TestAnInstanceThatIsToldOfWhileItIsToStopIsPickedByNobody(t *testing.T) {
	run(t, parse(t, "scale up | 0:report of host b#1 = late | 0:stop hello-00001.2#1 = late and out of order"), inMemory)
}
