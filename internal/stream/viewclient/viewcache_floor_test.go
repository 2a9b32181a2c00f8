package viewclient

import (
	"testing"

	"github.com/fairlead-platform/fairlead/view"
)

func TestShrinkCap_UsesGuardFloor(t *testing.T) {
	for floor, want := range map[view.GuardFloor]int{0: 5, 200: 2, 750: 8, view.NoFloor: 0, -7: 5, 1001: 5} {
		p := newPublisher("i", 1)
		healthy, failed := p.view(10, 0), p.view(0, 10)
		failed.GuardFloor = floor
		got := restarted(t, applyViews(t, nil, 0, healthy, failed), 0).Serving()
		if got.InRotation() != want || got.GuardFloor != floor {
			t.Errorf("floor %d: %d in rotation with floor %d, want %d",
				floor, got.InRotation(), got.GuardFloor, want)
		}
	}
}

func TestShrinkCap_DropsRemovedEndpointsAfterEmptyView(t *testing.T) {
	p := newPublisher("i", 1)
	h := restarted(t, applyViews(t, nil, 0, p.view(20, 0), p.view(0, 0)), 0)
	if n := applyViews(t, h, 0, p.view(1, 0)).Serving().InRotation(); n != 1 {
		t.Errorf("%d in rotation, want 1", n)
	}
}

func TestShrinkCap_KeepsInheritedEndpointsWithoutFloor(t *testing.T) {
	h, other := applyViews(t, nil, 0, newPublisher("i", 1).view(10, 0)), newPublisher("j", 1)
	for range 3 {
		v := other.view(2, 0)
		v.GuardFloor = view.NoFloor
		if h = restarted(t, applyViews(t, h, 0, v), 0); h.Serving().InRotation() != 5 {
			t.Fatalf("%d in rotation, want 5", h.Serving().InRotation())
		}
	}
}

func TestShrinkCap_DependsOnRemovalReason(t *testing.T) {
	for reason, want := range map[view.RemovalReason]int{view.RemovedByOverride: 1, view.RemovedByHealth: 5, 0: 5, 99: 5} {
		p := newPublisher("i", 1)
		oldEntry, after := p.view(10, 0), p.view(1, 9)
		for i := 1; i < 10; i++ {
			after.Endpoints[i].RemovalReason = reason
		}
		if got := applyViews(t, nil, 0, oldEntry, after).Serving().InRotation(); got != want {
			t.Errorf("reason %d: %d in rotation, want %d", reason, got, want)
		}
	}
}
