package engine

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/view"
)

// This is like TestVerdicts_MatchRecording for several services, zones and relays. It also has silence, a faulty zone of
// callers, and the counts behind the verdicts.
func TestRegionVerdicts_MatchRecording(t *testing.T) {
	var got strings.Builder
	for seed := range uint64(2) {
		withFixture(t, func(r *fixture) {
			fmt.Fprintln(&got, "seed", seed)
			s := newTroubledRegion(startRegion(r, seed, 60))
			var lines []string
			for range 10 {
				s.run(60)
				lines = append(lines, fmt.Sprintf("%03d counts %s", s.second, s.digestOfCounts()))
			}
			s.leader.stop()
			for _, h := range r.history() {
				id := strings.TrimLeft(h.Instance, "0")
				lines = append(lines, fmt.Sprintf("%03d %s %s %s %d", h.Tick-s.firstTick, id, h.To, h.Rule, h.State.Weight))
			}
			slices.Sort(lines)
			fmt.Fprintln(&got, strings.Join(lines, "\n"))
		})
	}
	compareWithRecording(t, "testdata/region_verdicts.txt", got.String())
}

// silent is an incident in which nothing is reported about an instance, except by its host.
const silent = numIncidents

// troubledRegion gives random instances random faults.
type troubledRegion struct {
	*simRegion
	firstTick int64
	clients   []*simClients // by relay
	incidents map[string]incident
}

func newTroubledRegion(s *simRegion) *troubledRegion {
	tr := &troubledRegion{simRegion: s, firstTick: s.leader.firstTick(), incidents: map[string]incident{}}
	tr.clients = append(tr.clients, s.newClients("gateway/g", "service/a", "service/a"))
	for i := 1; i < simRelays; i++ {
		tr.clients = append(tr.clients, s.newClients(fmt.Sprint("service/b", i), fmt.Sprint("service/c", i)))
	}
	return tr
}

func (s *troubledRegion) run(seconds int) {
	for range seconds {
		s.changeIncidents()
		s.runSecond(func(relay int) []outcome.EncodedReport { return s.report(s.clients[relay], s.call) }, s.probe)
	}
}

func (s *troubledRegion) changeIncidents() {
	switch second := s.second; {
	case second < 30:
	case second == 400, second == 440: // a host's heartbeats stop, and return
		s.hosts.edit(0, func(h *fleet.HostState) { h.Connected = !h.Connected })
	case second%90 == 0:
		clear(s.incidents)
	case second%25 == 0:
		s.restartOne()
	case second%6 == 0:
		service, slot := s.randomSlot()
		s.incidents[service.slots[slot].ID] = []incident{someErrors, allErrors, slowResponses, closedPort, hungProbes, silent}[s.random.IntN(6)]
	}
}

// isCutOff reports whether nothing reaches the leader about an instance.
func (s *troubledRegion) isCutOff(id string) bool {
	x := s.byID[id]
	return x == nil || s.incidents[id] == silent || x.Host == s.hosts.all[0].Name && !s.hosts.all[0].Connected
}

func (s *troubledRegion) call(zone, id string) outcome.Observation {
	var endpoint view.Endpoint
	if v := s.leader.View(s.byID[id].Service); v != nil {
		endpoint, _ = v.Endpoint(id)
	}
	if !endpoint.InRotation() || s.isCutOff(id) {
		return outcome.Observation{}
	}
	if zone == "b" && s.second/20 == 14 { // these callers' network fails for 20 s
		return observe(s.random, id, allErrors)
	}
	return observe(s.random, id, s.incidents[id])
}

func (s *troubledRegion) probe(id string) (result eligibility.ProbeResult, sent bool) {
	return map[incident]eligibility.ProbeResult{closedPort: eligibility.Refused, hungProbes: eligibility.TimedOut}[s.incidents[id]], !s.isCutOff(id)
}

// digestOfCounts summarizes the instances' decayed counts of probes and requests, and their displayed statistics.
func (s *troubledRegion) digestOfCounts() string {
	counts := map[string][]any{}
	for _, service := range s.services {
		statuses, _ := s.leader.InstanceStatuses(service.name)
		s.leader.inspect(service.name, func(sh *shard) {
			for _, x := range statuses {
				state := sh.eval.State(x.NumericID)
				o := state.Outcomes
				counts[x.ID] = []any{
					state.Probes.Total, state.Probes.Failed, state.Self.At - s.firstTick, o.Results, o.Failed, o.Compared, o.Expected, o.Reporters,
					x.RequestStats.Requests, x.RequestStats.Errors, x.RequestStats.Latency.Quantile(0.5) / time.Millisecond,
				}
			}
		})
	}
	h := sha256.New()
	for _, id := range slices.Sorted(maps.Keys(counts)) {
		_ = json.NewEncoder(h).Encode(counts[id]) // they are numbers
	}
	return fmt.Sprintf("%x", h.Sum(nil)[:8])
}
