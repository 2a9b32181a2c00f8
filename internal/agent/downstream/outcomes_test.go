package downstream

import (
	"testing"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
)

type recordingUpstream struct {
	Upstream
	reports []*pb.ReportOutcomesRequest
}

func (u *recordingUpstream) NewReporter(authz.Caller) func(*pb.ReportOutcomesRequest) {
	return func(m *pb.ReportOutcomesRequest) { u.reports = append(u.reports, m) }
}

func TestOutcomeBuffer_SumsUnsentCalls(t *testing.T) {
	for _, anonymous := range []bool{false, true} {
		b, u := outcomeBuffer{callers: map[authz.Caller]*callerOutcomes{}}, &recordingUpstream{}
		b.add(Identity{Anonymous: anonymous}, "", []Load{{Service: "s", Unroutable: 2}, {Service: "s", Unroutable: 1, Denied: 4}})
		b.flush(u)
		b.flush(u)
		want := &pb.ReportOutcomesRequest{Sequence: 1, Unsent: []*pb.UnsentCalls{{Service: "s", Unroutable: 3, Denied: 4}}}
		if len(u.reports) != 1 || !proto.Equal(u.reports[0], want) {
			t.Errorf("anonymous = %t: got %v, want %v", anonymous, u.reports, want)
		}
	}
}
