package ingest

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

func TestMergedBatch_RoundTrips(t *testing.T) {
	some := outcome.Outcomes{OK: 5, Failed: 3, Unanswered: 2, Compared: 8, ExpectedMilliFailures: 3000, Reporters: 3, Failing: 3, Refused: 1}
	some.TopFailingClients = outcome.FailuresByClient{{Identity: "service/web", Sample: some.Sample()}}
	groups := []outcome.ServiceSubtotal{{Service: "s", IsRevision: true, LabelIndex: 3, Results: 9, Failed: 2, Reporters: 7, Failing: 1}, {Service: "s"}}
	stats := outcome.Stats{Requests: 900, Errors: 3, Timing: outcome.Timing{BusyMicros: 7, Latency: outcome.Histogram{99}, Overdue: 1}}
	samples := outcome.SampleSet{{Bucket: 3, FromGateways: 20, FromOthers: 2, Reporters: 5}}
	for name, partition := range map[string]outcome.Partition{
		"no partition": {},
		"two zones and others": {
			Zones:     []outcome.Subtotal{{LabelIndex: 1, Outcomes: some}, {Outcomes: outcome.Outcomes{Failed: 1, Reporters: 4}}},
			Revisions: []outcome.Subtotal{{LabelIndex: 2, Outcomes: some}}, Healthy: outcome.Outcomes{OK: 1, Compared: 1, ExpectedMilliFailures: 1000, Reporters: 4},
		},
	} {
		sent := outcome.MergedBatch{
			Sequence: 4, Reports: 2, Labels: []string{"a"}, ServiceSubtotals: groups,
			Instances: []outcome.MergedOutcomes{{Instance: "i", Outcomes: some, Partition: partition, Stats: stats, Samples: samples}},
			Loads:     []outcome.Load{{Service: "s", Revision: "r", OK: 1, Failed: 2, InFlight: 3}},
		}
		m := EncodeRelayBatch(sent)
		if row := m.GetRows()[0]; name == "no partition" && row.GetHealthyCallers() != nil {
			t.Errorf("the empty partition was encoded: %v", row)
		}
		if d := cmp.Diff(sent, decodeRelayBatch(m)); d != "" {
			t.Errorf("%s (-sent +read): %s", name, d)
		}
	}
}
