package viewclient_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
)

func TestRequestWriter_HeldAcknowledgementKeepsItsOrder(t *testing.T) {
	type writer = viewclient.RequestWriter
	send := func(m *pb.SubscribeRequest) func(*writer) error { return func(w *writer) error { return w.Send(m) } }
	acknowledge := func(counter uint64, nack string) func(*writer) error {
		return func(w *writer) error {
			return w.Acknowledge(&pb.ViewsApplied{Views: []*pb.AppliedView{{Counter: counter, NackReason: nack}}}, true)
		}
	}
	for name, c := range map[string]struct {
		next func(*writer) error
		want string // VERSION:HELD, and a semicolon after each message
	}{
		"outcomes":     {send(&pb.SubscribeRequest{Outcomes: []byte{1}}), "1:300 outcomes;"},
		"subscription": {send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: &pb.SubscriptionEdit{}}}), "1:300 ;edit;"},
		"another":      {acknowledge(2, ""), ""},
		"NACK":         {acknowledge(2, "no"), "1:300 2:0 ;"},
		"nothing":      {func(w *writer) error { <-w.Idle.C; return w.SendHeartbeat() }, "1:1250 ;"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var got strings.Builder
			w := viewclient.NewRequestWriter(func(m *pb.SubscribeRequest) error {
				for _, a := range m.GetApplied().GetViews() {
					fmt.Fprintf(&got, "%d:%d ", a.GetCounter(), a.GetHeldMs())
				}
				if m.GetEdit() != nil {
					got.WriteString("edit")
				} else if m.GetOutcomes() != nil {
					got.WriteString("outcomes")
				}
				return got.WriteByte(';')
			})
			_ = acknowledge(1, "")(w)
			time.Sleep(300 * time.Millisecond)
			if err := c.next(w); err != nil || got.String() != c.want {
				t.Errorf("%s: sent %q (%v), want %q", name, got.String(), err, c.want)
			}
		})
	}
}
