package grpcresolver

import (
	"net/url"
	"testing"

	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/metadata"

	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/view"
)

func TestPicker_AcceptsSuccessorInSameSlot(t *testing.T) {
	const picked = "01JAAAAAAAAAAAAA0123456789"
	for responder, want := range map[string]resolver.Outcome{
		"01JBBBBBBBBBBBBB0123456789": resolver.Good,
		"01JBBBBBBBBBBBBB9876543210": resolver.Stale,
	} {
		done := balancer.DoneInfo{BytesSent: true, Trailer: metadata.Pairs(InstanceTrailer, responder)}
		if got := classifyRPC(done, picked, &view.FailureCodes{}); got != want {
			t.Errorf("trailer %s: outcome = %v, want %v", responder, got, want)
		}
		id := &url.URL{Path: "/service/web/" + responder}
		if got := identityMismatch(id, endpointKey{destination: destination{service: "web"}, id: picked}); got != (want == resolver.Stale) {
			t.Errorf("certificate %s: rejected = %v", responder, got)
		}
	}
}
