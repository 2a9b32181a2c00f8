package templatepb

import (
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/testutil/prototest"
)

func TestTemplateDigest_CoversEveryWireField(t *testing.T) {
	p := prototest.FillAsNewerServer(t, &pb.Template{})
	if err := (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(prototest.Bytes(t, p), p); err != nil {
		t.Fatal(err)
	}
	if got := TemplateProto(TemplateFromProto(p)); !proto.Equal(got, p) {
		t.Errorf("round trip = %v, want %v", got, p)
	}
	mac := hmac.New(sha256.New, []byte("key"))
	mac.Write(prototest.Bytes(t, p))
	if got, want := TemplateFromProto(p).Digest("key"), fmt.Sprintf("sha256:%x", mac.Sum(nil)); got != want {
		t.Errorf("digest = %s, want %s", got, want)
	}
}
