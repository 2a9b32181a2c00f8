package downstream

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/internal/stream/viewwatch"
	"github.com/fairlead-platform/fairlead/view"
)

type idleUpstream struct{ Upstream }

func (idleUpstream) Retain(string) error { return nil }
func (idleUpstream) ClientsChanged()     {}

func TestHub_DenialOutlastsRepublishedView(t *testing.T) {
	var status viewclient.ViewStatus
	h := New(Config{
		Views: &viewwatch.Watch{}, Upstream: idleUpstream{},
		Status: func(string) (viewclient.ViewStatus, time.Duration, bool) { return status, 0, true },
	})
	c := h.Connect(Identity{Anonymous: true}, "session", "test")
	if err := c.Subscribe("web"); err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct {
		rejection string
		want      State
	}{{"", Ready}, {"not allowed", Denied}, {"", Ready}} {
		status.RejectReason = step.rejection
		h.refreshStates()
		h.setView("web", &view.Service{Name: "web"}) // as when a gateway reports a replaced instance
		if _, got := c.Lookup("web"); got != step.want {
			t.Errorf("with the rejection %q, the state is %v, want %v", step.rejection, got, step.want)
		}
	}
}
