package crashpoints_test

import (
	"fmt"
	"hash/fnv"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/testutil/crashpoints"
)

// testCase is an operation and the faults to inject into it, in order.
type testCase struct {
	op     operation
	points []crashpoints.Point
	faults []crashpoints.Fault
}

// id returns the value for the -case flag.
func (p testCase) id() string {
	parts := []string{p.op.name}
	for i := range p.points {
		parts = append(parts, p.points[i].Name()+" = "+string(p.faults[i]))
	}
	return strings.Join(parts, " | ")
}

// misreported returns the gateways whose reports have injected faults.
func (p testCase) misreported() map[string]bool {
	out := map[string]bool{}
	for _, at := range p.points {
		if g, ok := strings.CutPrefix(at.Call, "report of gateway "); ok {
			out[g] = true
		}
	}
	return out
}

// parseCase is the inverse of testCase.id.
func parseCase(t *testing.T, id string) testCase {
	parts := strings.Split(id, " | ")
	for _, o := range allOperations() {
		if o.name != parts[0] {
			continue
		}
		p := testCase{op: o}
		for _, s := range parts[1:] {
			at, fault, ok := strings.Cut(s, " = ")
			var point crashpoints.Point
			processAndCall, n, _ := cutLast(at, "#")
			_, err := fmt.Sscanf(n, "%d", &point.Occurrence)
			process, call, found := strings.Cut(processAndCall, ":")
			if _, bad := fmt.Sscanf(process, "%d", &point.Process); bad != nil || err != nil || !ok || !found {
				t.Fatalf("invalid point and fault %q", s)
			}
			point.Call = call
			p.points, p.faults = append(p.points, point), append(p.faults, crashpoints.Fault(fault))
		}
		return p
	}
	t.Fatalf("unknown operation %q", parts[0])
	return testCase{}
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

// result lists the points that a case reached and counts the faults injected.
type result struct {
	seen []crashpoints.Point
	hit  int
}

// run runs a case and fails the test if an invariant is violated.
func run(t *testing.T, p testCase, open func(t *testing.T) store.Store) (res result) {
	faults := crashpoints.Plan{}
	for i := range p.points {
		faults[p.points[i].Name()] = p.faults[i]
	}
	if p.op.job != nil {
		return runJobScenario(t, *p.op.job, faults)
	}
	synctest.Test(t, func(t *testing.T) {
		points := crashpoints.New(faults)
		w := newCluster(t, open(t), points, p.op)
		defer w.close()
		w.servesWithoutLeader = p.op.exclusive && !p.op.pool && !p.op.want.failed && len(p.points) == 1
		if p.op.longOutage || hash(p.id())%4 == 0 {
			w.restartDelay = 45 * time.Second // longer than the collection grace period and the host lease
		}
		w.misreported = p.misreported()
		p.op.prepare(w)
		w.watch(p.op)
		points.Start()
		p.op.request(w)
		w.wantStable(p, "after the operation", p.op.want)
		if p.op.followUp != nil {
			p.op.followUp(w)
			w.wantStable(p, "after the follow-up", p.op.wantFinal)
		}
		points.Stop()
		res = result{seen: points.RecordedCalls(), hit: len(points.InjectedFaults())}
	})
	return res
}

// wantStable waits for the expected state and checks that it persists.
func (w *cluster) wantStable(p testCase, desc string, e expected) {
	check := func() string { return w.checkState(e) }
	problem := w.converge(30*time.Minute, check) // longer than the backoff of five consecutive failed attempts and undos
	// A handover must survive one fault. Two may undo it, and it then waits for an operator to retry it.
	if problem != "" && !e.failed && len(p.points) > 1 && w.handoverUndone() {
		w.applyCommand(func(d service.Desired, _ service.Catalog, _ []service.Revision, sagas []saga.Record) (service.Desired, error) {
			return service.Retry(d, sagas)
		})
		e.revisions++
		problem = w.converge(30*time.Minute, check)
	}
	if problem == "" && !e.failed {
		time.Sleep(15 * time.Second) // longer than the collection grace period
		synctest.Wait()
		w.restartIfCrashed()
		if problem = w.converge(3*time.Minute, check); problem != "" {
			problem = "the state did not persist: " + problem
		}
	}
	if answered := w.caller.ResponseCounts(); problem == "" && !e.failed && !w.pool && !e.asleep && len(answered) < len(e.traffic) {
		problem = fmt.Sprintf("too few revisions served requests: %v", answered)
	}
	if problem == "" {
		problem = w.checkHistory()
	}
	if broken := w.violations.String(); broken != "" {
		problem += "\ninvariant violations:\n" + broken
	}
	if problem != "" {
		w.t.Fatalf("%s: %s\ncase: %s\n%s", desc, problem, p.id(), w.dump())
	}
}

func (w *cluster) handoverUndone() bool {
	return slices.ContainsFunc(w.snapshot().sagas, func(s saga.Record) bool { return s.State == saga.Failed && s.Code == service.FailureHandoverUndone })
}

func inMemory(*testing.T) store.Store { return memory.Open(memory.Options{}) }

// An assignment that arrives after its revision was abandoned leaves a stray instance. An exclusive
// handover must not start another while it runs.
func TestExclusiveHandover_StopsStrayInstance(t *testing.T) {
	run(t, parseCase(t, "exclusive deploy | 0:assign hello-00002.0#1 = late and out of order | 0:next revision hello-00002#2 = late"), inMemory)
}

func TestExclusiveHandover_CanBeRetriedAfterItIsUndone(t *testing.T) {
	run(t, parseCase(t, "exclusive deploy on two hosts | 0:stop hello-00001.2#1 = error before | 0:offer#4 = late"), inMemory)
}

func TestExclusiveHandover_UndoSeesAWriteThatSeemedToFail(t *testing.T) {
	for _, second := range slices.Repeat([]string{"error before", "error after"}, 5) { // the cache may win the race
		run(t, parseCase(t, "exclusive rollback | 0:apply revision hello-00002#1 = error after | 0:apply saga hello.traffic.-#1 = "+second), inMemory)
	}
}

// A handover stops the old instances before it starts the new ones, so no leader may be needed in between.
func TestExclusiveHandover_ServesWhileTheLeaderIsDown(t *testing.T) {
	for _, o := range operations() {
		if !o.exclusive || o.pool || o.want.failed {
			continue
		}
		o.longOutage = true
		t.Run(o.name, func(t *testing.T) {
			t.Parallel()
			for _, at := range run(t, testCase{op: o}, inMemory).seen {
				if slices.Contains(at.Faults, crashpoints.CrashAfter) {
					c := testCase{o, []crashpoints.Point{at}, []crashpoints.Fault{crashpoints.CrashAfter}}
					t.Run(at.Name(), func(t *testing.T) { run(t, c, inMemory) })
				}
			}
		})
	}
}

// The host is declared lost and its instances are abandoned. It then reports one as running before
// the stop command arrives.
func TestStop_LateReportDoesNotRestoreRotation(t *testing.T) {
	run(t, parseCase(t, "scale up | 0:report of host b#1 = late | 0:stop hello-00001.2#1 = late and out of order"), inMemory)
}
