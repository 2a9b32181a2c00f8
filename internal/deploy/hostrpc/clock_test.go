package hostrpc_test

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

func TestHeartbeat_ReportsClockOffset(t *testing.T) {
	p := newFixture(t, nil)
	stream, _, err := p.dial(t, "alpha", "alpha")
	if err != nil {
		t.Fatal(err)
	}
	for _, offset := range []time.Duration{24 * time.Hour, 0} {
		beat := &pb.HostHeartbeat{Time: timestamppb.New(time.Now().Add(offset))}
		if err := stream.Send(&pb.AttachRequest{Message: &pb.AttachRequest_Heartbeat{Heartbeat: beat}}); err != nil {
			t.Fatal(err)
		}
		p.await(t, "the offset", func(st fleet.HostState) bool { return st.ClockOffset == offset })
	}
}
