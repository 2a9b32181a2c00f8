package controller

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/podtemplate"
)

func TestSteering_EndsEveryPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sent []podtemplate.Action
		var failure error
		s := newSteering(func(_ context.Context, o podtemplate.Order) (podtemplate.Control, error) {
			sent = append(sent, o.Action)
			return podtemplate.Control{Allowed: true, Paused: o.Action == podtemplate.Hold}, failure
		})
		hold := podtemplate.Order{Name: "web", Revision: "b", Action: podtemplate.Hold}
		ofOtherService := podtemplate.Order{Name: "web", Revision: "pods/b", Action: podtemplate.Proceed}
		expect := func(orders []podtemplate.Order, want ...podtemplate.Action) {
			t.Helper()
			sent = nil
			s.pursue(t.Context(), orders)
			if s.wait(); !slices.Equal(sent, want) {
				t.Fatalf("sent %v, want %v", sent, want)
			}
		}

		both := []podtemplate.Order{ofOtherService, hold}
		expect(both, podtemplate.Hold)
		expect(both)
		time.Sleep(pausedRepeat)
		expect(both, podtemplate.Hold)
		if !s.control([]podtemplate.Order{ofOtherService}, podtemplate.Control{}).Paused {
			t.Error("the other service does not learn of the pause")
		}

		failure = errors.New("the API server is down")
		expect(nil, podtemplate.Proceed)
		failure = nil
		time.Sleep(usualRepeat)
		expect(nil, podtemplate.Proceed)
		time.Sleep(usualRepeat)
		if expect(nil); len(s.deliveries) > 0 {
			t.Errorf("%d deliveries remain", len(s.deliveries))
		}
	})
}
