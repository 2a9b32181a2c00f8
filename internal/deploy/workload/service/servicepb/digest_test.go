package servicepb

import (
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/testutil/prototest"
)

func TestTemplateDigest_CoversEveryWireField(t *testing.T) {
	p := prototest.FillAsNewerServer(t, &pb.Template{})
	p.ProtoReflect().SetUnknown(nil)
	mac := hmac.New(sha256.New, []byte("key"))
	mac.Write(prototest.Bytes(t, p))
	if got, want := TemplateFromProto(p).Digest("key"), fmt.Sprintf("sha256:%x", mac.Sum(nil)); got != want {
		t.Errorf("digest = %s, want %s", got, want)
	}
}
