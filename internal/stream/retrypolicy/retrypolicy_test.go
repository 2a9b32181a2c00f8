package retrypolicy

import "testing"

func TestAfterDrop_SparesTheLastInstance(t *testing.T) {
	t.Parallel()
	for drops, bySpare := range [][]Step{
		{Retry, Retry, Retry},
		{Retry, AwaitReplacement, Retry},
		{GiveUp, GiveUp, Retry},
	} {
		for spare, want := range bySpare {
			if got := AfterDrop(drops, spare); got != want {
				t.Errorf("%d drops and %d spare instances: step %d, want %d", drops, spare, got, want)
			}
		}
	}
}

func TestBudget_RefillsByRatioPlusMinimum(t *testing.T) {
	t.Parallel()
	b := NewBudget(0.2, 10)
	spend := func() (n int) {
		for b.Take() {
			n++
		}
		return n
	}
	if n := spend(); n != 100 {
		t.Errorf("initial budget = %d, want 100 (ten seconds at the minimum rate)", n)
	}
	for _, c := range []struct{ requests, want int }{{0, 10}, {100, 30}, {10_000, 2010}, {1, 10}} {
		b.Refill(uint64(c.requests))
		if n := spend(); n != c.want {
			t.Errorf("%d after %d requests, want %d", n, c.requests, c.want)
		}
	}
	for range 100 {
		b.Refill(100)
	}
	if n := spend(); n != 300 {
		t.Errorf("accumulated budget = %d, want 300 (ten seconds of refills)", n)
	}
}
