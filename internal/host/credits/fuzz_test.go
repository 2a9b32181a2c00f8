package credits

import (
	"encoding/binary"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

// forEachMessage decodes protobuf messages, each prefixed with a two-byte length.
func forEachMessage[M proto.Message](inst []byte, make func() M, handle func(M)) {
	for len(inst) >= 2 {
		n := min(int(binary.BigEndian.Uint16(inst)), len(inst)-2)
		m := make()
		if proto.Unmarshal(inst[2:2+n], m) == nil {
			handle(m)
		}
		inst = inst[2+n:]
	}
}

func encodeMessages(f *testing.F, messages ...proto.Message) []byte {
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

// No sequence of gateway messages may create credits, for example by returning more than it was
// granted.
func FuzzGatewayMessages(f *testing.F) {
	f.Add(encodeMessages(f, &pb.ExchangeResponse{Message: &pb.ExchangeResponse_Returned{Returned: &pb.CreditReturn{Instance: "i", Credits: 5}}}))
	f.Add(encodeMessages(f, &pb.ExchangeResponse{Message: &pb.ExchangeResponse_Returned{Returned: &pb.CreditReturn{Instance: "i", Credits: -5}}},
		&pb.ExchangeResponse{Message: &pb.ExchangeResponse_Refused{Refused: &pb.ConnectionRefused{Instance: "i", Credits: 9}}}))
	f.Add(encodeMessages(f, &pb.ExchangeResponse{Message: &pb.ExchangeResponse_Demand{Demand: &pb.Demand{Group: "g", Waiting: -1}}},
		&pb.ExchangeResponse{Message: &pb.ExchangeResponse_Withdrawn{Withdrawn: &pb.WithdrawalAck{Instance: "i"}}}, &pb.ExchangeResponse{}))
	f.Fuzz(func(t *testing.T, inst []byte) {
		const all = 3
		l := newLedger()
		l.setGateways([]string{"gw"})
		l.connect("gw", nil)
		l.addInstance("i", "g", all, nil)
		forEachMessage(inst, func() *pb.ExchangeResponse { return &pb.ExchangeResponse{} }, func(m *pb.ExchangeResponse) {
			switch {
			case m.GetReturned() != nil:
				l.returnCredits("gw", m.GetReturned().GetInstance(), int(m.GetReturned().GetCredits()))
			case m.GetRefused() != nil:
				l.suspendGrants("gw", m.GetRefused().GetInstance(), int(m.GetRefused().GetCredits()))
			case m.GetDemand() != nil:
				l.setQueueLength("gw", m.GetDemand().GetGroup(), int(m.GetDemand().GetWaiting()))
			}
			if outstanding := l.outstandingCredits("i"); outstanding < 0 || outstanding > all {
				t.Fatalf("%d of %d credits are outstanding after %v", outstanding, all, m)
			}
		})
	})
}
