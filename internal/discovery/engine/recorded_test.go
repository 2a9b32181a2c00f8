package engine

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/view"
)

var update = flag.Bool("update", false, "rewrite the recorded verdicts")

// A change in how evidence reaches the rules must not change any verdict, or its time.
func TestVerdicts_MatchRecording(t *testing.T) {
	var got strings.Builder
	for seed := range uint64(6) {
		withFixture(t, func(r *fixture) {
			fmt.Fprintln(&got, "seed", seed)
			l, changes := runIncidents(r, rand.New(rand.NewPCG(seed, 0)), 900)
			l.stop()
			for _, line := range changes {
				fmt.Fprintln(&got, line)
			}
		})
	}
	compareWithRecording(t, "testdata/verdicts.txt", got.String())
}

func compareWithRecording(t *testing.T, file, got string) {
	t.Helper()
	if *update {
		if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(file)
	if d := cmp.Diff(string(want), got); d != "" || err != nil {
		t.Errorf("%v (-recorded +now):\n%s", err, d)
	}
}

type incident int

const (
	noIncident incident = iota
	someErrors
	allErrors
	slowResponses
	closedPort
	hungProbes
	notReady
	restarted
	numIncidents
)

// runIncidents starts a leader, gives random instances random faults, and returns every change of verdict.
func runIncidents(r *fixture, random *rand.Rand, seconds int) (l *runningEngine, changes []string) {
	const instances = 8
	r.hosts.run(instances)
	l = r.startLeader()
	time.Sleep(time.Second / 2)
	var probers []*scheduler.ProberStream
	for _, name := range []string{"p1", "p2"} {
		p, _ := l.ConnectProber(name, "z")
		probers = append(probers, p)
	}
	var clients []*ClientReceiver
	for _, identity := range []string{"gateway/g", "service/a", "service/b", "service/c"} {
		clients = append(clients, l.NewClientReceiver(identity))
	}
	incidents := map[string]incident{}
	for second := 1; second <= seconds; second++ {
		time.Sleep(time.Second)
		synctest.Wait()
		all, _ := l.InstanceStatuses("s")
		all = slices.DeleteFunc(all, func(x InstanceStatus) bool { return x.Gone })
		if x := all[random.IntN(len(all))]; second > 30 && second%15 == 0 {
			for id := range incidents {
				if second%45 == 0 {
					r.hosts.set(id, fleet.InstanceLive)
					delete(incidents, id)
				}
			}
			switch incidents[x.ID] = incident(random.IntN(int(numIncidents))); incidents[x.ID] {
			case notReady:
				r.hosts.set(x.ID, fleet.InstanceStarting)
			case restarted:
				r.hosts.edit(func() {
					r.hosts.all[slices.IndexFunc(r.hosts.all, func(i fleet.Instance) bool { return i.ID == x.ID })].ID = fmt.Sprint("r", second)
				})
			}
		}
		for _, p := range probers {
			var results []scheduler.ProbeResult
			for i, x := range all {
				if (second+i)%5 == 0 {
					result := map[incident]eligibility.ProbeResult{closedPort: eligibility.Refused, hungProbes: eligibility.TimedOut}[incidents[x.ID]]
					results = append(results, scheduler.ProbeResult{Instance: x.NumericID, Result: result})
				}
			}
			p.Submit(uint64(second), results)
		}
		for _, c := range clients {
			var rows []outcome.Observation
			for _, x := range all {
				if row := observe(random, x.ID, incidents[x.ID]); x.Verdict != view.Ineligible && x.EverReady && row.OK+row.Failed > 0 {
					rows = append(rows, row)
				}
			}
			c.submit(uint64(second), rows)
		}
	}
	time.Sleep(time.Second)
	for _, h := range r.history() {
		changes = append(changes, fmt.Sprintf("%03d %s %s %s %d", h.Tick-l.firstTick(), h.Instance, h.To, h.Rule, h.State.Weight))
	}
	slices.Sort(changes)
	return l, changes
}

// observe returns one client's results with an instance in one second.
func observe(random *rand.Rand, id string, current incident) outcome.Observation {
	row, latency := outcome.Observation{Instance: id, Timing: &outcome.Timing{}}, 10*time.Millisecond
	if current == slowResponses {
		latency *= 50
	}
	failureRate := map[incident]float64{someErrors: 0.3, allErrors: 1, closedPort: 1}[current] + 0.005
	var timing outcome.Recorder
	for range random.IntN(8) {
		if random.Float64() < failureRate {
			row.Failed++
		} else {
			row.OK++
			timing.Record(latency, latency)
		}
	}
	if row.Timing.BusyMicros, row.Timing.Latency = timing.Flush(); current == closedPort {
		row.Refused = row.Failed
	}
	return row
}
