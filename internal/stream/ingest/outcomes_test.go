package ingest

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

func TestMergedBatch_RoundTrips(t *testing.T) {
	some := outcome.Outcomes{OK: 5, Failed: 3, Unanswered: 2, Compared: 8, ExpectedMilliFailures: 3000, Reporters: 3, Failing: 3, Refused: 1}
	some.TopFailingClients = outcome.FailuresByClient{{Identity: "service/web", Sample: some.Sample()}}
	groups := []outcome.ServiceSubtotal{{Service: "s", IsRevision: true, LabelIndex: 3, Results: 9, Failed: 2, Reporters: 7, Failing: 1}, {Service: "s"}}
	stats := outcome.Stats{Requests: 900, Errors: 3, Timing: outcome.Timing{BusyMicros: 7, Latency: outcome.Histogram{99}, Overdue: 1, ClientErrors: 5}}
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
		m := EncodeRelayBatch(sent)[0].Message
		m.Sequence = sent.Sequence
		var generated pb.ReportMergedRequest
		if err := proto.Unmarshal(marshal(t, m), &generated); err != nil {
			t.Fatal(err)
		}
		if row := generated.GetRows()[0]; name == "no partition" && row.GetHealthyCallers() != nil {
			t.Errorf("the empty partition was encoded: %v", row)
		}
		if d := cmp.Diff(sent, decodeMerged(t, &generated)); d != "" {
			t.Errorf("%s (-sent +read): %s", name, d)
		}
	}
}

func marshal(tb testing.TB, m proto.Message) []byte {
	tb.Helper()
	b, err := proto.Marshal(m)
	if err != nil {
		tb.Fatal(err)
	}
	return b
}

func decodeMerged(t *testing.T, m *pb.ReportMergedRequest) outcome.MergedBatch {
	t.Helper()
	var d RelayDecoder
	if err := d.Decode(marshal(t, m)); err != nil {
		t.Fatal(err)
	}
	return d.batch
}

// fill sets every field of m to a distinct value.
func fill(m protoreflect.Message, n *uint32) {
	for i := range m.Descriptor().Fields().Len() {
		f := m.Descriptor().Fields().Get(i)
		*n++
		switch {
		case f.IsList() && f.Message() != nil:
			fill(m.Mutable(f).List().AppendMutable().Message(), n)
		case f.Message() != nil:
			fill(m.Mutable(f).Message(), n)
		default:
			v := map[protoreflect.Kind]any{
				protoreflect.StringKind: fmt.Sprint("s", *n), protoreflect.BoolKind: true, protoreflect.Uint32Kind: *n,
				protoreflect.Uint64Kind: uint64(*n), protoreflect.Fixed64Kind: uint64(*n) << 40,
			}[f.Kind()]
			if f.IsList() {
				m.Mutable(f).List().Append(protoreflect.ValueOf(v))
			} else {
				m.Set(f, protoreflect.ValueOf(v))
			}
		}
	}
}

// This fails if a field is added to a row but not to the handwritten code.
func TestRows_EveryFieldSurvives(t *testing.T) {
	client, merged := &pb.ReportOutcomesRequest{}, &pb.ReportMergedRequest{}
	fill(client.ProtoReflect(), new(uint32))
	if got, err := decodeClientReport(marshal(t, client)); err != nil || !proto.Equal(got, client) {
		t.Errorf("decoded %v, %v; want %v", got, err, client)
	}
	fill(merged.ProtoReflect(), new(uint32))
	want := merged.GetRows()[0]
	want.Total.Caller, want.HealthyCallers.Caller = 0, 0 // unused
	var got pb.ReportMergedRequest
	err := proto.Unmarshal(marshal(t, EncodeRelayBatch(decodeMerged(t, merged))[0].Message), &got)
	if err != nil || !proto.Equal(got.GetRows()[0], want) {
		t.Errorf("got %v, %v; want %v", got.GetRows(), err, want)
	}
}

func FuzzDecodeReports(f *testing.F) {
	for _, m := range []proto.Message{&pb.ReportOutcomesRequest{}, &pb.ReportMergedRequest{}} {
		fill(m.ProtoReflect(), new(uint32))
		for b := marshal(f, m); len(b) > 0; b = b[:max(len(b)-17, 0)] {
			f.Add(b)
		}
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var client pb.ReportOutcomesRequest
		if got, err := decodeClientReport(b); proto.Unmarshal(b, &client) == nil && validate.Request(&client) == nil {
			if err != nil || !proto.Equal(got, &client) {
				t.Errorf("decoded %v, %v; want %v", got, err, &client)
			}
		}
		var merged pb.ReportMergedRequest
		var d RelayDecoder
		if err := d.Decode(b); proto.Unmarshal(b, &merged) == nil && validate.Request(&merged) == nil {
			if diff := cmp.Diff(decodeMerged(t, &merged), d.batch); err != nil || diff != "" {
				t.Errorf("error %v, difference from the canonical encoding: %s", err, diff)
			}
		}
	})
}

func TestRelayDecoder_RejectsUnprintableIdentity(t *testing.T) {
	row := &pb.MergedOutcomes{Total: &pb.Subtotal{Sources: []*pb.ClientFailures{{Identity: "a\x1b[2J"}}}}
	if new(RelayDecoder).Decode(marshal(t, &pb.ReportMergedRequest{Rows: []*pb.MergedOutcomes{row}})) == nil {
		t.Error("the report was accepted")
	}
}

func TestEncodeRelayBatch_SplitsLargeBatches(t *testing.T) {
	sent := outcome.MergedBatch{Reports: 7, Labels: []string{"z"}, Loads: []outcome.Load{{Service: "s"}}}
	for i := range 5000 {
		sent.Instances = append(sent.Instances, outcome.MergedOutcomes{
			Instance: fmt.Sprintf("%026d", i), Outcomes: outcome.Outcomes{OK: 10, Reporters: 1},
			Stats: outcome.Stats{Requests: 10, Timing: outcome.Timing{Latency: outcome.Histogram{323}}},
		})
	}
	sent.Instances[4999].Zones = []outcome.Subtotal{{LabelIndex: 1}}
	var d RelayDecoder
	var rows, loads int
	for _, r := range EncodeRelayBatch(sent) {
		b := marshal(t, r.Message)
		allocations := testing.AllocsPerRun(1, func() {
			if err := d.Decode(b); err != nil {
				t.Fatal(err)
			}
		})
		if len(b) > 2*relayReportBytes || d.batch.Reports != 7 || len(d.batch.Instances) != r.Rows || allocations > 50 {
			t.Errorf("%d bytes, %d reports, %d of %d rows, %v allocations", len(b), d.batch.Reports, len(d.batch.Instances), r.Rows, allocations)
		}
		if !reflect.DeepEqual(d.batch.Instances, sent.Instances[rows:][:r.Rows]) {
			t.Errorf("the rows from %d on differ", rows)
		}
		rows, loads = rows+r.Rows, loads+len(d.batch.Loads)
	}
	if rows != 5000 || loads != 1 || len(d.batch.Labels) != 1 {
		t.Errorf("%d rows, %d loads, and labels %v in the last message", rows, loads, d.batch.Labels)
	}
}

func TestEncodeRelayBatch_SplitsCalls(t *testing.T) {
	var sent, got []outcome.Calls
	for i := range uint32(2*relayReportCalls + 1) {
		sent = append(sent, outcome.Calls{Caller: authz.ParseCaller("agent/m/w"), Service: "s", Requests: i, Errors: 2, Denied: 3})
	}
	reports := EncodeRelayBatch(outcome.MergedBatch{Calls: sent})
	for _, r := range reports {
		got = append(got, decodeMerged(t, r.Message).Calls...)
	}
	if len(reports) != 3 || !slices.Equal(got, sent) {
		t.Errorf("%d messages have %d calls, want 3 with the %d that were sent", len(reports), len(got), len(sent))
	}
}

func TestRowDecoder_RetainsOnlyTheLastReport(t *testing.T) {
	var d RowDecoder
	d.Decode([]*pb.InstanceOutcomes{{}, {Instance: "old", Latency: []uint64{1}}})
	d.Decode([]*pb.InstanceOutcomes{{}})
	if row, timing := d.rows[:2][1], d.timings[:2][1]; row.Instance != "" || timing.Latency != nil {
		t.Errorf("the buffers still hold %+v and %+v", row, timing)
	}
}

func TestRelayDecoder_RejectsLongNestedLists(t *testing.T) {
	for name, row := range map[string]*pb.MergedOutcomes{
		"zones":   {Zones: slices.Repeat([]*pb.Subtotal{{}}, maxNestedElements+1)},
		"clients": {Total: &pb.Subtotal{Sources: slices.Repeat([]*pb.ClientFailures{{Identity: "a"}}, maxNestedElements+1)}},
	} {
		encoded, err := proto.Marshal(&pb.ReportMergedRequest{Rows: []*pb.MergedOutcomes{row}})
		if err != nil || new(RelayDecoder).Decode(encoded) == nil {
			t.Errorf("%s: the message was accepted (encoding error: %v)", name, err)
		}
	}
}
