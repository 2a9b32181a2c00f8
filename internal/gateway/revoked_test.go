package gateway_test

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

func TestOffer_RevokedSlotReceivesNoRequests(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	revoke := func(index int) {
		web := route("web", 1)
		web.Revoked = []routing.SlotRange{{Revision: "web-00001", Start: index, End: index + 1}}
		r.tables.publish(uint64(index+1), wire.Route(wire.RouteProto(web)))
	}
	expect := func(slot string) {
		t.Helper()
		for range 20 {
			if _, got := r.get("web.localhost", "/"); got != slot {
				t.Fatalf("response from %q, want %s", got, slot)
			}
		}
	}
	revoke(0)
	h := r.host("h1")
	for _, slot := range []string{"web-00001.0", "web-00001.1"} {
		address := r.backend(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, slot) }))
		h.offer(instance{ID: slot, Slot: slot, Service: "web", Revision: "web-00001", Address: address}, 10)
	}
	h.synced()
	expect("web-00001.1")
	revoke(1)
	expect("web-00001.0")
}
