package grpcresolver

import (
	"testing"

	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/view"
)

func TestClassifyRPC_UsesFailureCodes(t *testing.T) {
	notFound := []uint32{uint32(codes.NotFound)}
	for _, c := range []struct {
		failures []uint32
		code     codes.Code
		answered bool
		want     resolver.Outcome
	}{
		{nil, codes.ResourceExhausted, true, resolver.Failed},
		{nil, codes.ResourceExhausted, false, resolver.Unknown},
		{nil, codes.NotFound, true, resolver.Good},
		{notFound, codes.NotFound, true, resolver.Failed},
		{notFound, codes.Unavailable, true, resolver.Good},
		{notFound, codes.Unavailable, false, resolver.Failed},
		{notFound, codes.Canceled, false, resolver.Unknown},
	} {
		done := balancer.DoneInfo{Err: status.Error(c.code, ""), BytesSent: true, BytesReceived: c.answered}
		if got := classifyRPC(done, "a", &view.FailureCodes{GRPC: c.failures}); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}
