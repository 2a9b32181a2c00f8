package routing_test

import (
	"errors"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

func TestEpoch_Compare(t *testing.T) {
	existing := view.Epoch{Incarnation: "i", Number: 5, Nonce: "n"}
	for name, c := range map[string]struct {
		e    view.Epoch
		want view.Order
	}{
		"same":         {existing, view.Same},
		"older":        {view.Epoch{Incarnation: "i", Number: 4, Nonce: "z"}, view.Older},
		"newer":        {view.Epoch{Incarnation: "i", Number: 6, Nonce: "a"}, view.Newer},
		"conflicting":  {view.Epoch{Incarnation: "i", Number: 5, Nonce: "m"}, view.Conflicting},
		"incomparable": {view.Epoch{Incarnation: "j", Number: 9, Nonce: "n"}, view.Incomparable},
	} {
		t.Run(name, func(t *testing.T) {
			if got := c.e.Compare(existing); got != c.want {
				t.Errorf("got %d, want %d", got, c.want)
			}
		})
	}
}

func TestObserveEpoch_HighestSurvivesRestart(t *testing.T) {
	var h *routing.TableCache
	var err error
	for _, n := range []uint64{3, 5} {
		if h, _, err = h.ObserveEpoch(view.Epoch{Incarnation: "i", Number: n, Nonce: "n"}, authenticated); err != nil {
			t.Fatal(err)
		}
	}
	restored := routing.RestoreTable(h.Snapshot(), nil)
	if restored.Epoch().Number != 5 || restored.EpochOf("i").Number != 5 || !restored.EpochOf("j").IsZero() {
		t.Errorf("after a restart: %s", restored.Epoch())
	}
	if _, _, err := restored.ObserveEpoch(view.Epoch{Incarnation: "i", Number: 4, Nonce: "n"}, authenticated); !errors.Is(err, viewdiff.ErrOlderEpoch) {
		t.Errorf("got %v", err)
	}
}

func TestObserveEpoch_RequiresIncarnation(t *testing.T) {
	var h *routing.TableCache
	if _, _, err := h.ObserveEpoch(view.Epoch{}, authenticated); !errors.Is(err, viewdiff.ErrMalformed) {
		t.Errorf("got %v", err)
	}
}

func TestObserveEpoch_IsIdempotent(t *testing.T) {
	var h *routing.TableCache
	e := view.Epoch{Incarnation: "i", Number: 3, Nonce: "n"}
	h, _, err := h.ObserveEpoch(e, authenticated)
	if err != nil {
		t.Fatal(err)
	}
	if again, _, err := h.ObserveEpoch(e, authenticated); err != nil || again != h {
		t.Errorf("observing the same epoch changed the cache: %v", err)
	}
}
