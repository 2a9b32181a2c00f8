package ingest

import (
	"bytes"
	"fmt"
	"reflect"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// recordingSink keeps the reports that it receives.
type recordingSink struct{ reports []outcome.EncodedReport }

func (*recordingSink) AddWireBytes(uint64, uint64)     {}
func (*recordingSink) AddRequests([]*pb.RequestReport) {}

func (s *recordingSink) Submit(_ uint64, reports []outcome.EncodedReport) bool {
	s.reports = append(s.reports, reports...)
	return true
}

func TestRelayEncoder_SplitsAndRoundTrips(t *testing.T) {
	var e RelayEncoder
	var sent []outcome.EncodedReport
	for i := range 5 {
		sent = append(sent, outcome.EncodedReport{Service: fmt.Sprint("s", i), Refused: i == 1, Rows: i, Data: bytes.Repeat([]byte{byte(i)}, relayMessageBytes/2)})
		e.Add(sent[i])
	}
	var got recordingSink
	for _, m := range e.Messages {
		if _, err := SubmitMerged(marshal(t, m), &got); err != nil {
			t.Fatal(err)
		}
	}
	if len(e.Messages) != 3 || !reflect.DeepEqual(got.reports, sent) {
		t.Errorf("%d messages have %d reports, want 3 with those that were sent", len(e.Messages), len(got.reports))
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
				protoreflect.StringKind: fmt.Sprint("s", *n), protoreflect.BoolKind: true, protoreflect.BytesKind: []byte{1}, protoreflect.Uint32Kind: *n,
				protoreflect.Uint64Kind: uint64(*n), protoreflect.Fixed64Kind: uint64(*n) << 40, protoreflect.Int64Kind: int64(*n),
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
	client := &pb.ReportOutcomesRequest{}
	fill(client.ProtoReflect(), new(uint32))
	if got, err := new(Decoder).Decode(marshal(t, client)); err != nil || !proto.Equal(got, client) {
		t.Errorf("decoded %v, %v; want %v", got, err, client)
	}
}

func FuzzDecodeReports(f *testing.F) {
	for _, m := range []proto.Message{&pb.ReportOutcomesRequest{}, &pb.ReportMergedRequest{}} {
		fill(m.ProtoReflect(), new(uint32))
		for b := marshal(f, m); len(b) > 0; b = b[:max(len(b)-17, 0)] {
			f.Add(b)
		}
	}
	var reused Decoder
	f.Fuzz(func(t *testing.T, b []byte) {
		var client pb.ReportOutcomesRequest
		if got, err := reused.Decode(b); proto.Unmarshal(b, &client) == nil && validate.Request(&client) == nil {
			if err != nil || !proto.Equal(got, &client) {
				t.Errorf("decoded %v, %v; want %v", got, err, &client)
			}
		}
		var merged pb.ReportMergedRequest
		var got recordingSink
		if _, err := SubmitMerged(b, &got); proto.Unmarshal(b, &merged) == nil && validate.Request(&merged) == nil {
			if err != nil || len(got.reports) != len(merged.GetServices()) {
				t.Errorf("decoded %v, %v; want %v", got.reports, err, &merged)
			}
		}
	})
}
