package bulk

import (
	"testing"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func encode(t testing.TB, m proto.Message) []byte {
	t.Helper()
	encoded, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return encoded
}

func decode(d *Decoder, m proto.Message, encoded []byte) error {
	return d.Decode(m, len(encoded), func(to []byte) int { return copy(to, encoded) })
}

func FuzzDecoder_AgreesWithProto(f *testing.F) {
	data := []byte("data")
	for _, out := range []*pb.SessionOutput{
		nil,
		{},
		{Data: data},
		{ErrorData: data},
		{Data: data, Notice: "both"},
		{Error: "text"},
		{ExitCode: new(int32(1))},
		{NextVolume: &pb.VolumeCopy{Volume: "v"}},
	} {
		encoded := encode(f, &pb.SessionRequest{Output: out})
		f.Add(encoded)
		f.Add(append(encoded, encoded...))
		f.Add(encoded[:len(encoded)/2])
	}
	f.Fuzz(func(t *testing.T, encoded []byte) {
		want, got := new(pb.SessionRequest), &pb.SessionRequest{Id: "earlier"}
		wantErr, err := proto.Unmarshal(encoded, want), decode(new(Decoder), got, encoded)
		if (err == nil) != (wantErr == nil) || err == nil && !proto.Equal(got, want) {
			t.Errorf("got %v (%v), want %v (%v)", got, err, want, wantErr)
		}
	})
}

func TestDecoder_ReusesItsMemory(t *testing.T) {
	t.Parallel()
	var d Decoder
	var first, second pb.SessionRequest
	for _, m := range []*pb.SessionRequest{&first, &second} {
		if err := decode(&d, m, encode(t, &pb.SessionRequest{Output: &pb.SessionOutput{Data: []byte("data")}})); err != nil {
			t.Fatal(err)
		}
	}
	if &first.GetOutput().GetData()[0] != &second.GetOutput().GetData()[0] {
		t.Error("the second message has its own copy of the data")
	}
}
