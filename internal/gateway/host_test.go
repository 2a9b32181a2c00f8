package gateway

import (
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func TestAttachHost_KeepsTheOlderOfTwoRunningProcesses(t *testing.T) {
	rt := newRequestRouter(noViews{}, "")
	attach := func(session string, want bool) (detach func()) {
		t.Helper()
		h, box := rt.attachHost("h", session, &pb.CreditWelcome{})
		if got := box != nil; got != want {
			t.Fatalf("process %s accepted = %v, want %v", session, got, want)
		}
		return func() { rt.detachHost(h, box) }
	}
	attach("1", true)
	attach("2", true) // the host may have restarted after a power cut
	attach("1", true)
	attach("2", false)
	detach := attach("1", true)
	attach("3", false)
	detach()
	attach("2", true)
	attach("3", true)
}
