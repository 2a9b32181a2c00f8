package credits

import (
	"encoding/binary"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

// each gives the messages of a script: two bytes of length and the protobuf.
func each[M proto.Message](in []byte, make func() M, say func(M)) {
	for len(in) >= 2 {
		n := min(int(binary.BigEndian.Uint16(in)), len(in)-2)
		m := make()
		if proto.Unmarshal(in[2:2+n], m) == nil {
			say(m)
		}
		in = in[2+n:]
	}
}

func scriptOf(f *testing.F, messages ...proto.Message) []byte {
	var out []byte
	for _, m := range messages {
		b, err := proto.Marshal(m)
		if err != nil {
			f.Fatal(err)
		}
		out = append(binary.BigEndian.AppendUint16(out, uint16(len(b))), b...)
	}
	return out
}

// FuzzWhatAGatewaySaysToAHost checks that no message of a gateway makes credits:
// what it says it returns is never more than it held.
func FuzzWhatAGatewaySaysToAHost(f *testing.F) {
	f.Add(scriptOf(f, &pb.PollResponse{Message: &pb.PollResponse_Returned{Returned: &pb.Return{Instance: "i", Credits: 5}}}))
	f.Add(scriptOf(f, &pb.PollResponse{Message: &pb.PollResponse_Returned{Returned: &pb.Return{Instance: "i", Credits: -5}}},
		&pb.PollResponse{Message: &pb.PollResponse_Refused{Refused: &pb.Refused{Instance: "i", Credits: 9}}}))
	f.Add(scriptOf(f, &pb.PollResponse{Message: &pb.PollResponse_Demand{Demand: &pb.Demand{Group: "g", Waiting: -1}}},
		&pb.PollResponse{Message: &pb.PollResponse_Withdrawn{Withdrawn: &pb.Withdrawn{Instance: "i"}}}, &pb.PollResponse{}))
	f.Fuzz(func(t *testing.T, in []byte) {
		const all = 3
		l := newLedger()
		l.know([]string{"gw"})
		l.connect("gw", nil)
		l.open("i", "g", all, false)
		each(in, func() *pb.PollResponse { return &pb.PollResponse{} }, func(m *pb.PollResponse) {
			switch {
			case m.GetReturned() != nil:
				l.returned("gw", m.GetReturned().GetInstance(), int(m.GetReturned().GetCredits()))
			case m.GetRefused() != nil:
				l.refuse("gw", m.GetRefused().GetInstance(), int(m.GetRefused().GetCredits()))
			case m.GetDemand() != nil:
				l.demand("gw", m.GetDemand().GetGroup(), int(m.GetDemand().GetWaiting()))
			}
			if held := l.held("i"); held < 0 || held > all {
				t.Fatalf("%d of %d credits are held after %v", held, all, m)
			}
		})
	})
}
