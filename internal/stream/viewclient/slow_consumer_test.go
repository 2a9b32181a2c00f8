package viewclient

import (
	"testing"
	"testing/synctest"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

func applyVersion(t *testing.T, h *Client, counter uint64) {
	t.Helper()
	v := &view.Service{
		Name: "s", Epoch: view.Epoch{Incarnation: "i", Number: 1},
		Version: view.Version{Incarnation: "i", Epoch: 1, Counter: counter},
	}
	if err := h.apply(viewdiff.NewChange(nil, v)); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
}

// openWithSlowConsumer returns a client whose consumer finishes one view per call of step.
func openWithSlowConsumer(t *testing.T) (h *Client, step func()) {
	h = openFilled(t, t.TempDir())
	h.Subscribe("s")
	proceed := make(chan struct{})
	t.Cleanup(h.OnChange(func(*view.Service) { <-proceed }))
	t.Cleanup(func() { close(proceed) })
	return h, func() {
		proceed <- struct{}{}
		synctest.Wait()
	}
}

func TestSlowConsumer_ResubscribingClaimsOnlyProcessedViews(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, step := openWithSlowConsumer(t)
		expect := func(counter uint64, digest bool) {
			t.Helper()
			got := h.table.takeSubscriptionEdits(map[string]bool{}).GetEdit().GetAdd()[0].GetCached()
			if got.GetVersion().GetCounter() != counter || (got.GetDigest() != "") != digest {
				t.Errorf("claimed %v, want version %d (with digest: %t)", got, counter, digest)
			}
		}
		applyVersion(t, h, 1)
		expect(0, false)
		step()
		expect(1, true)
		applyVersion(t, h, 2)
		expect(1, false)
		step()
		applyVersion(t, h, 2) // the server's answer to a claim without a digest
		step()
		expect(2, true)
	})
}

func TestSlowConsumer_DoesNotDelayChanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, _ := openWithSlowConsumer(t)
		changed := h.Changed()
		applyVersion(t, h, 1)
		select {
		case <-changed:
		default:
			t.Error("the first view did not wake waiters")
		}
	})
}
