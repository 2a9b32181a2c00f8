package gateway

import (
	"log/slog"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func TestAttachHost_KeepsTheProcessWhoseInstancesAreAccepted(t *testing.T) {
	t.Parallel()
	s := &creditServer{g: &Gateway{log: slog.New(slog.DiscardHandler), metrics: newMetrics(nil), router: newRequestRouter(noViews{}, "")}}
	attach := func(session string, want bool) (detach func()) {
		t.Helper()
		h, box := s.g.router.attachHost("h", session, &pb.CreditWelcome{})
		if got := box != nil; got != want {
			t.Fatalf("%s accepted = %v, want %v", session, got, want)
		}
		if want && session != "copy" {
			offer := &pb.InstanceOffer{Instance: "a", Service: "s", Revision: "r", Group: "g", Address: "127.0.0.1:1"}
			s.handleMessage(h, box, &pb.ExchangeRequest{Message: &pb.ExchangeRequest_Offer{Offer: offer}})
		}
		return func() { s.g.router.detachHost(h, box) }
	}
	attach("original", true)
	attach("copy", true) // the host may have restarted after a power cut
	attach("original", true)
	attach("copy", false)
	attach("original", true)()
	attach("copy", true)
	attach("restarted", true)
	attach("copy", false)
	attach("rebooted", true)
}
