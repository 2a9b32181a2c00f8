package outcome

import (
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
)

func sampleReport() *ServiceReport {
	some := Outcomes{OK: 5, Failed: 3, Unanswered: 2, Compared: 8, ExpectedMilliFailures: 3000, Reporters: 3, Failing: 3, Refused: 1}
	some.TopFailingClients = FailuresByClient{{Identity: "service/web", Sample: some.Sample()}}
	stats := Stats{Requests: 900, Errors: 3, Timing: Timing{BusyMicros: 7, Latency: Histogram{99}, Overdue: 1, ClientErrors: 5}}
	var labels callerLabels
	labels.set(Caller{Zone: "a", Revision: "web-00001"})
	zone, revision := labels.labels[ByZone], labels.labels[ByRevision]
	return &ServiceReport{
		Reports: 2,
		Rows: []Row{
			{Instance: 1, Healthy: Outcomes{OK: 4, Compared: 4, Reporters: 2}},
			{Instance: 2, Healthy: some, Samples: SampleSet{{Bucket: 3, FromGateways: 20, FromOthers: 2, Reporters: 5}}},
			{Instance: 1 << 63, Failing: &FailingCallers{{{Caller: zone, Outcomes: some}, {Outcomes: some}}, {{Caller: revision, Outcomes: some}}}},
		},
		Tallies:   [NumDimensions][]Tally{{{Caller: zone, Results: 9, Failed: 2, Reporters: 7, Failing: 1}, {}}, {{Caller: revision, Results: 1, Reporters: 1}}},
		Revisions: []RevisionStats{{"r", "", stats}}, Groups: []RevisionStats{{"r", "web", stats}}, Instances: []InstanceStats{{2, stats}},
		Loads: []Load{{Service: "s", Revision: "r", OK: 1, Failed: 2, InFlight: 3, MilliConcurrency: 4, AvoidedInstance: "i"}},
		Calls: []Calls{{Caller: authz.ParseCaller("agent/m/w"), Service: "s", Requests: 1, Errors: 2, Denied: 3}},
	}
}

var reportOptions = cmp.Options{cmpopts.IgnoreUnexported(ServiceReport{}), cmpopts.EquateEmpty(), cmpopts.EquateComparable(Label{})}

func TestServiceReport_RoundTrips(t *testing.T) {
	var got ServiceReport
	data := append(sampleReport().Append(nil), 99, 2, 0, 0) // with a section of an unknown kind
	for range 2 {
		if err := got.Decode("s", data); err != nil {
			t.Fatal(err)
		}
		if d := cmp.Diff(sampleReport(), &got, reportOptions); d != "" {
			t.Errorf("(-sent +read): %s", d)
		}
	}
}

func TestServiceReport_RejectsHostileRows(t *testing.T) {
	for name, row := range map[string]Row{
		"unprintable identity": {Healthy: Outcomes{Failed: 1, TopFailingClients: FailuresByClient{{Identity: "a\x1b[2J"}}}},
		"many clients":         {Healthy: Outcomes{Failed: 1, TopFailingClients: slices.Repeat(FailuresByClient{{Identity: "a"}}, 1000)}},
		"many zones":           {Failing: &FailingCallers{make(Breakdown, 1000)}},
	} {
		if new(ServiceReport).Decode("s", (&ServiceReport{Rows: []Row{row}}).Append(nil)) == nil {
			t.Errorf("%s: the report was accepted", name)
		}
	}
}

func FuzzServiceReport(f *testing.F) {
	for b := sampleReport().Append(nil); len(b) > 0; b = b[:max(len(b)-7, 0)] {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var first, second ServiceReport
		if first.Decode("s", b) != nil {
			return
		}
		if err := second.Decode("s", first.Append(nil)); err != nil || !cmp.Equal(first, second, reportOptions) {
			t.Errorf("%v: %s", err, cmp.Diff(first, second, reportOptions))
		}
	})
}
