// Package prefetch speeds up loops over objects that are not in the processor's cache. A loop that does some work
// on each waits for memory once per object. If a few dozen are loaded first, those waits overlap.
package prefetch

import (
	"iter"
	"slices"
	"unsafe"
)

const (
	batchSize     = 32
	cacheLineSize = 64
)

// Each yields a pointer to each element of list, and the result of find for it, which may be nil. It calls find
// several elements ahead, so the loop must not change what find would return for later ones.
func Each[E, T any](list []E, find func(*E) *T) iter.Seq2[*E, *T] {
	return func(yield func(*E, *T) bool) {
		var found [batchSize]*T
		for batch := range slices.Chunk(list, batchSize) {
			for i := range batch {
				found[i] = find(&batch[i])
			}
			load(found[:len(batch)])
			for i := range batch {
				if !yield(&batch[i], found[i]) {
					return
				}
			}
		}
	}
}

// All is like [slices.All] for a list of pointers.
func All[T any](list []*T) iter.Seq2[int, *T] {
	return func(yield func(int, *T) bool) {
		for i, x := range list {
			if i%batchSize == 0 {
				load(list[i:min(i+batchSize, len(list))])
			}
			if !yield(i, x) {
				return
			}
		}
	}
}

// load reads a byte in each cache line of the objects. If it were inlined, the compiler would remove the reads.
// They are not data races, because nothing uses their result.
//
//go:noinline
//go:norace
func load[T any](objects []*T) (sum byte) {
	for _, x := range objects {
		for offset := uintptr(0); x != nil && offset < unsafe.Sizeof(*x); offset += cacheLineSize {
			sum += *(*byte)(unsafe.Add(unsafe.Pointer(x), offset))
		}
	}
	return sum
}
