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
	f.Add(scriptOf(f, &pb.ExchangeResponse{Message: &pb.ExchangeResponse_Returned{Returned: &pb.CreditReturn{Instance: "i", Credits: 5}}}))
	f.Add(scriptOf(f, &pb.ExchangeResponse{Message: &pb.ExchangeResponse_Returned{Returned: &pb.CreditReturn{Instance: "i", Credits: -5}}},
		&pb.ExchangeResponse{Message: &pb.ExchangeResponse_Refused{Refused: &pb.ConnectionRefused{Instance: "i", Credits: 9}}}))
	f.Add(scriptOf(f, &pb.ExchangeResponse{Message: &pb.ExchangeResponse_Demand{Demand: &pb.Demand{Group: "g", Waiting: -1}}},
		&pb.ExchangeResponse{Message: &pb.ExchangeResponse_Withdrawn{Withdrawn: &pb.WithdrawalAck{Instance: "i"}}}, &pb.ExchangeResponse{}))
	f.Fuzz(func(t *testing.T, in []byte) {
		const all = 3
		l := newLedger()
		l.setGateways([]string{"gw"})
		l.connect("gw", nil)
		l.addInstance("i", "g", all, false)
		each(in, func() *pb.ExchangeResponse { return &pb.ExchangeResponse{} }, func(m *pb.ExchangeResponse) {
			switch {
			case m.GetReturned() != nil:
				l.returnCredits("gw", m.GetReturned().GetInstance(), int(m.GetReturned().GetCredits()))
			case m.GetRefused() != nil:
				l.suspend("gw", m.GetRefused().GetInstance(), int(m.GetRefused().GetCredits()))
			case m.GetDemand() != nil:
				l.setDemand("gw", m.GetDemand().GetGroup(), int(m.GetDemand().GetWaiting()))
			}
			if held := l.outstanding("i"); held < 0 || held > all {
				t.Fatalf("%d of %d credits are held after %v", held, all, m)
			}
		})
	})
}
