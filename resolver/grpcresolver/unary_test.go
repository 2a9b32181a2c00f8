package grpcresolver

import (
	"testing"

	"google.golang.org/grpc/health/grpc_health_v1"
)

func TestIsUnary(t *testing.T) {
	for path, want := range map[string]bool{
		grpc_health_v1.Health_Check_FullMethodName: true,
		grpc_health_v1.Health_Watch_FullMethodName: false,
		"/unknown.Service/Method":                  false,
	} {
		if first, cached := isUnary(path), isUnary(path); first != want || cached != want {
			t.Errorf("%s: got %v, then %v", path, first, cached)
		}
	}
}
