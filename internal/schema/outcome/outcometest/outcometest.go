// Package outcometest passes made-up request results through a real [outcome.Merger] and its encoding.
package outcometest

import (
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// Counts is an [outcome.Observation] that identifies its instance by number.
type Counts struct {
	Instance                        uint32
	OK, Failed, Refused, Unanswered uint32
	Timing                          *outcome.Timing
}

// Batch is one client's report.
type Batch struct {
	Sequence  uint64
	Caller    outcome.Caller
	Instances []Counts
}

// NewStream returns the stream of a client with the given identity.
func NewStream(identity string) *outcome.Stream { return outcome.NewStream(identity, "") }

// Relay merges reports, and delivers them as the leader would receive them.
type Relay struct {
	merger   *outcome.Merger
	deliver  func(service string, r *outcome.ServiceReport)
	ids      map[uint32]string
	services map[string]string // by instance ID
	rows     []outcome.Observation
	report   outcome.ServiceReport
}

// NewRelay returns a Relay without instances.
func NewRelay(discarded *outcome.Discards, deliver func(service string, r *outcome.ServiceReport)) *Relay {
	r := &Relay{deliver: deliver, ids: map[uint32]string{}, services: map[string]string{}}
	r.merger = outcome.NewMerger(r, discarded)
	return r
}

// SetInstance makes the Relay accept results for an instance.
func (r *Relay) SetInstance(number uint32, id, service string) {
	r.ids[number], r.services[id] = id, service
}

// Locate implements [outcome.Catalog].
func (r *Relay) Locate(id string) (service, revision string, ok bool) {
	service, ok = r.services[id]
	return service, "", ok
}

var unrestricted outcome.ServiceInfo

// Describe implements [outcome.Catalog].
func (r *Relay) Describe(string) *outcome.ServiceInfo { return &unrestricted }

// Add merges a client's report.
func (r *Relay) Add(s *outcome.Stream, b Batch) {
	r.rows = r.rows[:0]
	for _, x := range b.Instances {
		r.rows = append(r.rows, outcome.Observation{
			Instance: r.ids[x.Instance], OK: x.OK, Failed: x.Failed, Refused: x.Refused, Unanswered: x.Unanswered, Timing: x.Timing,
		})
	}
	r.merger.Add(s, outcome.Report{Sequence: b.Sequence, Caller: b.Caller, Rows: r.rows})
}

// EndSecond delivers what has been merged, and starts the next second.
func (r *Relay) EndSecond() { r.merger.Flush(r.decode) }

// Flush delivers what has been merged so far in this second.
func (r *Relay) Flush() {
	for _, service := range slices.Compact(slices.Sorted(maps.Values(r.services))) {
		r.merger.FlushService(service, r.decode)
	}
}

func (r *Relay) decode(e outcome.EncodedReport) {
	if err := r.report.Decode(e.Service, e.Data); err != nil {
		panic(err)
	}
	r.deliver(e.Service, &r.report)
}
