package requests

import (
	"math"
	"strings"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// Row counts the requests of one kind. Rows share their examples, which are immutable.
type Row struct {
	Kind
	Count    uint64
	Latency  outcome.Histogram // of whole responses
	Examples []*pb.RequestExample
}

// Proto returns the row's wire form, which shares its slices.
func (r Row) Proto() *pb.RequestRow {
	return &pb.RequestRow{
		Caller: r.Caller, Method: r.Method, Pattern: r.Pattern, Status: uint32(r.Status), GrpcCode: uint32(r.GRPCCode),
		Reason: r.Reason, Failed: r.Failed, Revision: r.Revision, RescuedFrom: r.RescuedFrom,
		Count: r.Count, Latency: r.Latency, Examples: r.Examples,
	}
}

const (
	maxNameBytes, maxIDBytes = 256, 64
	maxRowCount              = 1 << 40 // sums of such counts do not overflow
	maxRowExamples           = 1 + spareExamples
)

// RowOf converts an untrusted row. The result has only short, printable text, and no path that is not a pattern.
func RowOf(m *pb.RequestRow) Row {
	r := Row{Count: min(m.GetCount(), maxRowCount), Latency: m.GetLatency()}
	r.Caller = cleanName(m.GetCaller())
	if m.GetPattern() != "" {
		r.Method, r.Pattern = Method(m.GetMethod()), Pattern(m.GetPattern())
	}
	r.Result = Result{
		Status: uint16(min(m.GetStatus(), 999)), GRPCCode: uint8(min(m.GetGrpcCode(), math.MaxUint8)), Failed: m.GetFailed(),
		Reason: cleanID(m.GetReason()), Revision: cleanName(m.GetRevision()), RescuedFrom: cleanName(m.GetRescuedFrom()),
	}
	for _, x := range m.GetExamples()[:min(len(m.GetExamples()), maxRowExamples)] {
		r.Examples = append(r.Examples, &pb.RequestExample{
			EndUnixMicros: min(max(x.GetEndUnixMicros(), 0), 1<<55), DurationMicros: min(x.GetDurationMicros(), 1<<50),
			Instance: cleanName(x.GetInstance()), RequestId: cleanID(x.GetRequestId()),
		})
	}
	return r
}

// cleanName returns s if it could be the name of a caller, revision or instance, and otherwise "".
func cleanName(s string) string { return clean(s, maxNameBytes, "-_./:@[]") }

// cleanID is like cleanName for a request's ID, which its client may have chosen.
func cleanID(s string) string { return clean(s, maxIDBytes, "-_.") }

func clean(s string, maxBytes int, punctuation string) string {
	allowed := func(c byte) bool {
		return isLower(c) || isUpper(c) || isDigit(c) || strings.IndexByte(punctuation, c) >= 0
	}
	if len(s) > maxBytes || countPrefix(s, allowed) < len(s) {
		return ""
	}
	return s
}
