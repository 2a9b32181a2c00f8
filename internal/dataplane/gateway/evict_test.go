package gateway_test

import (
	"net/http"
	"testing"
)

func TestEvictHost_StopsRoutingToItsInstances(t *testing.T) {
	r := newRig(t)
	r.serve("hello", 1, &lone{})
	if _, body := r.get("hello.localhost", "/"); body != "ok" {
		t.Fatalf("before eviction: %q", body)
	}
	r.leases(0)
	r.g.EvictHost(r.g.ConnectedHosts()[0])
	r.later(t.Context(), r.request(http.MethodGet, "hello.localhost", "/", nil))
	r.waiting(1)
}
