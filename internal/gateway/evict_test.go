package gateway_test

import (
	"net/http"
	"testing"
)

func TestEvictHost_StopsRoutingToItsInstances(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serve("hello", 1, &concurrencyTracker{})
	if _, body := r.get("hello.localhost", "/"); body != "ok" {
		t.Fatalf("before eviction: %q", body)
	}
	r.awaitPermits(0)
	r.g.EvictHost(r.g.ConnectedHosts()[0])
	r.doAsync(t.Context(), r.request(http.MethodGet, "hello.localhost", "/", nil))
	r.awaitQueued(1)
}
