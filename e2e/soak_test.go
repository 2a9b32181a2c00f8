//go:build slow && privileged

package e2e

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// The default is a short run. `make soak` runs the long one.
var soakPlan = flag.String("soak", "15x200ms", "soak runs as DEPLOYSxMIN_READY, e.g. 1000x200ms,100x3s")

const soakConnections = 64 // per gateway

// The soak test runs in rounds, each with a new caller. Early rounds kill a process during every
// second deploy, to expose leaks across restarts. Later rounds kill nothing, to expose leaks within a
// process.
const (
	rounds       = 15
	warmupRounds = 3
	killRounds   = 9
)

// soak runs consecutive deploys under load.
type soak struct {
	*cluster
	random      *rand.Rand
	variants    []soakVariant
	revisions   int
	kills       int
	failures    int
	calls       *caller
	times       soakTimes
	succeeded   int64
	interrupted int
	snapshots   []usage // after the warm-up, after the last kill, at the end
}

func TestSoak_NoLostRequestsOrLeaks(t *testing.T) {
	for _, part := range strings.Split(*soakPlan, ",") {
		t.Run(part, func(t *testing.T) {
			var deploys int
			count, text, _ := strings.Cut(part, "x")
			minReady, err := time.ParseDuration(text)
			if _, errN := fmt.Sscan(count, &deploys); errN != nil || err != nil || deploys < rounds {
				t.Fatalf("invalid -soak value %q: want DEPLOYSxMIN_READY with at least %d deploys", part, rounds)
			}
			seed := uint64(time.Now().UnixNano())
			t.Logf("seed %d", seed)
			s := &soak{cluster: newCluster(t, clusterOptions{controlArgs: []string{"--min-ready", minReady.String()}}), random: rand.New(rand.NewPCG(seed, 0))}
			s.variants = s.newVariants()
			s.run(deploys, minReady)
		})
	}
}

func (s *soak) run(deploys int, minReady time.Duration) {
	start := time.Now()
	s.deploy("hello", "--instances", "2")
	s.revisions = 1
	for n := range rounds {
		s.calls = s.call("hello", soakConnections, s.name())
		s.calls.waitMore(soakConnections)
		for i := range deploys*(n+1)/rounds - deploys*n/rounds {
			s.deployNext(n < killRounds && i%2 == 0, minReady)
		}
		s.finishRound()
		s.t.Logf("%d deploys, %d kills, %d responses", s.revisions-1, s.kills, s.succeeded)
		if n+1 == warmupRounds || n == killRounds || n+1 == rounds {
			s.settle()
			s.snapshots = append(s.snapshots, s.measureUsage())
		}
	}
	s.t.Logf("%d deploys, %d kills, %d responses to %d clients on two gateways, %d requests in flight on killed processes; %s", s.revisions-1, s.kills, s.succeeded, soakConnections, s.interrupted, time.Since(start).Round(time.Second))
	s.t.Log("\n" + s.times.String())
	early, afterKills, last := s.snapshots[0], s.snapshots[1], s.snapshots[2]
	s.t.Log("\n" + growthTable(early, afterKills, last))
	for _, problem := range append(excessGrowth("since the warm-up", early, last.acrossRestarts()), excessGrowth("since the last kill", afterKills, last)...) {
		s.t.Error(problem)
	}
	s.deleteAndCheckProcesses("hello", s.daemons()...)
}

func (s *soak) name() string { return fmt.Sprintf("hello-%05d", s.revisions) }

// deployNext deploys the next revision, optionally killing a process, and waits until it serves.
func (s *soak) deployNext(kill bool, minReady time.Duration) {
	s.t.Helper()
	old := s.name()
	s.revisions++
	s.calls.expect(old, s.name())
	h := handover{old: old, revision: s.name(), killed: kill}
	ended := make(chan commandResult, 1)
	go func() { ended <- s.deployOnce() }()
	if kill {
		time.Sleep(time.Duration(s.random.Int64N(int64(minReady + 400*time.Millisecond)))) // anywhere within the deploy
		s.killOne()
	}
	e := <-ended
	if kill && e.code == 3 { // the control plane died before the request
		e = s.deployOnce()
	}
	if e.err != nil { // continue, to find further failures
		s.failures++
		s.t.Errorf("deploy of %s failed: %v\n%s\n%s", s.name(), e.err, e.out, s.cluster.fixture.run("explain", "hello").all())
	}
	if kill || e.err != nil {
		s.waitServing("hello", s.name())
	}
	s.calls.expect(s.name())
	h.routes = routesDuration(string(e.out))
	s.times.add(h)
}

// commandResult is the result of a background command.
type commandResult struct {
	out  []byte
	err  error
	code int
}

func (s *soak) deployOnce() commandResult {
	args := []string{"deploy", "hello", "--env", "ROUND=" + s.name(), "--request-group", soakRequestGroup(s.revisions)}
	cmd := exec.Command(fairlead, append(args, s.variant(s.revisions).args...)...)
	cmd.Env = s.env()
	out, err := cmd.CombinedOutput()
	return commandResult{out, err, cmd.ProcessState.ExitCode()}
}

// killOne kills and restarts the next process in turn.
func (s *soak) killOne() {
	s.t.Helper()
	members := []*member{s.control, s.gateways[0], s.hosts[0], nil, s.control, s.gateways[1], s.hosts[1], nil}
	m := members[s.kills%len(members)]
	s.kills++
	start := time.Now()
	victim := "an instance"
	if m == nil {
		s.killInstances("hello", s.hosts[s.kills/4%2].name)
	} else {
		victim = m.name
		m.kill()
		m.start()
	}
	s.t.Logf("%s: killed %s; restarted after %s", start.Format(timeLayout), victim, time.Since(start).Round(time.Millisecond))
}

// finishRound stops the caller and checks its results.
func (s *soak) finishRound() {
	s.t.Helper()
	s.calls.waitMore(soakConnections)
	s.calls.finish()
	s.times.addRound(s.calls)
	s.succeeded += s.calls.succeeded.Load()
	s.interrupted += s.calls.found.interrupted
	// The next round starts with an empty ledger and no outages.
	if err := os.Remove(filepath.Join(s.ledger("hello"), "executed")); err != nil {
		s.t.Fatal(err)
	}
	s.mu.Lock()
	s.outages = nil
	s.mu.Unlock()
	if s.failures > 5 {
		s.t.Fatal("too many failed deploys")
	}
}

// settle waits until only the serving and the warm revision are running, and their instances account
// for every shim, network helper and workload process.
func (s *soak) settle() {
	s.t.Helper()
	warm := fmt.Sprintf("hello-%05d", s.revisions-1)
	eventually(s.t, "old revisions have stopped", func() bool {
		return !slices.ContainsFunc(s.status("hello").Instances, func(i instance) bool { return i.Revision != s.name() && i.Revision != warm })
	})
	perInstance := map[string]int{s.name(): s.variant(s.revisions).processes, warm: s.variant(s.revisions - 1).processes}
	s.awaitProcesses(s.daemons(), func() (total int) {
		for _, i := range s.status("hello").Instances {
			if alive(i.Pid) {
				total += perInstance[i.Revision]
			}
		}
		return total
	})
}

// daemons returns the current processes of the control plane, gateways and hosts.
func (s *soak) daemons() []*process {
	all := []*process{s.control.process}
	for _, m := range slices.Concat(s.gateways, s.hosts) {
		all = append(all, m.process)
	}
	return all
}

// measureUsage returns the resource usage of the daemons and the data directory.
func (s *soak) measureUsage() usage {
	s.t.Helper()
	l := usage{}
	for _, m := range append(append([]*member{s.control}, s.gateways...), s.hosts...) {
		if err := l.addProcess(m.name, m.cmd.Process.Pid, opsAddr(m)); err != nil {
			s.t.Fatal(err)
		}
	}
	if err := l.addDir(s.data, s.ledger("")); err != nil {
		s.t.Fatal(err)
	}
	return l
}

// opsAddr parses the ops address from the member's startup banner.
func opsAddr(m *member) string {
	line := m.waitFor("ops http://")
	_, rest, _ := strings.Cut(line, "ops http://")
	address, _, _ := strings.Cut(rest, "/")
	return cmp.Or(address, "no address in "+line)
}
