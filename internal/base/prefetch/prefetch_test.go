package prefetch

import (
	"slices"
	"testing"
)

func TestIterators_YieldEveryElementInOrder(t *testing.T) {
	for _, n := range []int{0, 1, batchSize, 2*batchSize + 1} {
		keys, want := make([]int, n), make([]*[100]byte, n)
		for i := range keys {
			if keys[i] = i; i%3 != 0 {
				want[i] = new([100]byte)
			}
		}
		each, all := make([]*[100]byte, 0, n), make([]*[100]byte, 0, n)
		for key, x := range Each(keys, func(key *int) *[100]byte { return want[*key] }) {
			if key != &keys[len(each)] {
				t.Fatalf("element %d of %d has the key %d", len(each), n, *key)
			}
			each = append(each, x)
		}
		for i, x := range All(want) {
			all = slices.Insert(all, i, x)
		}
		if !slices.Equal(each, want) || !slices.Equal(all, want) {
			t.Errorf("of %d elements, Each yields %v and All %v, want %v", n, each, all, want)
		}
	}
}
