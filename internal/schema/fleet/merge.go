package fleet

import (
	"iter"
	"slices"
)

// This file combines sorted streams.

// MergeSorted yields the values of all sources in order, holding only one value of each at a time. A
// source returns its values in order, and then false.
func MergeSorted[T any](sources []func() (T, bool), compare func(a, b T) int) iter.Seq[T] {
	type head struct {
		value T
		next  func() (T, bool)
	}
	return func(yield func(T) bool) {
		var heads []head // in descending order
		advance := func(next func() (T, bool)) {
			if value, ok := next(); ok {
				i, _ := slices.BinarySearchFunc(heads, value, func(h head, v T) int { return compare(v, h.value) })
				heads = slices.Insert(heads, i, head{value, next})
			}
		}
		for _, next := range sources {
			advance(next)
		}
		for len(heads) > 0 {
			least := heads[len(heads)-1]
			heads = heads[:len(heads)-1]
			if !yield(least.value) {
				return
			}
			advance(least.next)
		}
	}
}
