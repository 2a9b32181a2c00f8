package hostrpc_test

import (
	"context"
	"encoding/binary"
	"io"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/hostrpc"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/view"
)

// scriptedStream decodes fuzz input as host messages, each with a two-byte length prefix.
type scriptedStream struct {
	grpc.ServerStream
	ctx context.Context
	in  []byte
}

func (s *scriptedStream) Context() context.Context      { return s.ctx }
func (s *scriptedStream) SendHeader(metadata.MD) error  { return nil }
func (s *scriptedStream) Send(*pb.AttachResponse) error { return nil }
func (s *scriptedStream) Recv() (*pb.AttachRequest, error) {
	if len(s.in) < 2 {
		return nil, io.EOF
	}
	n := min(int(binary.BigEndian.Uint16(s.in)), len(s.in)-2)
	m := &pb.AttachRequest{}
	err := proto.Unmarshal(s.in[2:2+n], m)
	s.in = s.in[2+n:]
	return m, err
}

func script(f *testing.F, messages ...*pb.AttachRequest) []byte {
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

// FuzzAttach checks that a host cannot crash the server or report state under another name.
func FuzzAttach(f *testing.F) {
	hello := &pb.AttachRequest{Message: &pb.AttachRequest_Hello{Hello: &pb.HostHello{Name: "h", Zone: "z", Session: "s"}}}
	report := &pb.AttachRequest{Message: &pb.AttachRequest_Report{Report: &pb.HostReport{Full: true, Slots: []string{"a-00001.0"}, Instances: []*pb.InstanceReport{{
		Id: "i", Slot: "a-00001.0", Service: "a", Revision: "a-00001", State: "live", LiveFor: durationpb.New(-1), Restarts: -1,
	}}}}}
	f.Add(script(f, hello))
	f.Add(script(f, hello, report, &pb.AttachRequest{Message: &pb.AttachRequest_Report{Report: &pb.HostReport{Removed: []string{"i", "j"}}}}))
	f.Add(script(f, hello, &pb.AttachRequest{Message: &pb.AttachRequest_Result{Result: &pb.CommandResult{Id: "none", Error: "e", Code: "c"}}}))
	f.Add(script(f, report, hello))
	f.Add(script(f, hello, &pb.AttachRequest{}, hello))
	f.Fuzz(func(t *testing.T, in []byte) {
		s := hostrpc.New(hostrpc.Config{
			Relays:             func() []string { return nil },
			ObsoleteSlots:      func(view.Epoch, []fleet.Instance) []string { return nil },
			OnRejectedInstance: func(string) {}, OnForcedKill: func(fleet.Instance) {},
			PeerName: func(context.Context) (string, error) { return "h", nil },
			Admit: func(context.Context, fleet.Host, view.Epoch) (view.Epoch, error) {
				return view.Epoch{Incarnation: "i", Number: 1, Nonce: "n"}, nil
			},
		})
		// Only the resulting state matters.
		_ = s.Attach(&scriptedStream{ctx: t.Context(), in: in})
		for _, h := range s.States() {
			if h.Name != "h" || h.Connected {
				t.Fatalf("state after disconnect = %+v", h)
			}
			for _, i := range h.Instances {
				if i.Host != "h" {
					t.Fatalf("host h reported an instance of host %q", i.Host)
				}
			}
		}
	})
}
