package viewstream

import (
	"bytes"
	"cmp"
	"testing"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func encodeApplied(t testing.TB, m *pb.ViewsApplied) []byte {
	t.Helper()
	b, err := proto.Marshal(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Applied{Applied: m}})
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// FuzzPlainAcks checks that the shortcut agrees with the protobuf library on every message that it accepts.
func FuzzPlainAcks(f *testing.F) {
	plain := []*pb.AppliedView{{Service: "a", Epoch: 1, Counter: 1 << 40}, {Counter: 2, HeldMs: 300}, {}}
	f.Add(encodeApplied(f, &pb.ViewsApplied{Views: plain}))
	f.Add(encodeApplied(f, &pb.ViewsApplied{Views: append(plain, &pb.AppliedView{Service: "b", NackReason: "no"})}))
	f.Add(encodeApplied(f, &pb.ViewsApplied{Views: plain, Clients: []*pb.DownstreamClient{{Id: 1}}}))
	f.Add(encodeApplied(f, &pb.ViewsApplied{Views: plain, Unlisted: []*pb.ServiceUse{{}}}))
	f.Add(encodeApplied(f, &pb.ViewsApplied{Views: plain})[:7])
	f.Add(append([]byte{outcomesField<<3 | 2, 1, 7}, encodeApplied(f, &pb.ViewsApplied{Views: plain})...))
	f.Add([]byte{outcomesField<<3 | 2, 1, 7})
	f.Fuzz(func(t *testing.T, b []byte) {
		var r request
		if !r.decodePlain(mem.BufferSlice{mem.SliceBuffer(b[:len(b)/2]), mem.SliceBuffer(b[len(b)/2:])}) {
			if len(r.acks) > 0 {
				t.Fatalf("a refused message left %d acknowledgements", len(r.acks))
			}
			return
		}
		got, want := &pb.ViewsApplied{}, &pb.SubscribeRequest{}
		for _, a := range r.acks {
			got.Views = append(got.Views, &pb.AppliedView{Service: string(a.service), Epoch: a.version.Epoch, Counter: a.version.Counter, HeldMs: a.heldMillis})
		}
		if _, err := proto.Marshal(got); err != nil {
			return // a name that is not UTF-8 matches no subscription
		}
		err := proto.Unmarshal(b, want)
		if err != nil || !proto.Equal(got, cmp.Or(want.GetApplied(), &pb.ViewsApplied{})) || !bytes.Equal(r.Outcomes, want.GetOutcomes()) {
			t.Fatalf("decoded %v, want %v (%v)", got, want, err)
		}
	})
}

func TestCodec_AcknowledgementDoesNotAllocate(t *testing.T) {
	s := New(Config{})
	s.Views.BeginTerm(epoch)
	one := published("a", 1, 3)
	s.Views.Publish(one, 0)
	s.Views.Publish(published("a", 2, 4), 0)
	x, c, r := addTestSubscriber(s, "x", one), codec{encoding.GetCodecV2("proto")}, new(request)
	data := mem.BufferSlice{mem.SliceBuffer(encodeApplied(t, &pb.ViewsApplied{Views: []*pb.AppliedView{{Service: "a", Epoch: 1, Counter: 2}}}))}
	allocations := testing.AllocsPerRun(10, func() {
		r.reset()
		if err := c.Unmarshal(data, r); err != nil {
			t.Fatal(err)
		}
		s.handleDecodedAcks(x, r.acks)
	})
	if got := x.subscriptions["a"].progress.Applied().Counter; got != 2 || allocations > 0 {
		t.Errorf("acknowledged version %d with %v allocations, want version 2 with none", got, allocations)
	}
}
