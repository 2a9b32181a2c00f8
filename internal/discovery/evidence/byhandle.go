package evidence

// ByHandle finds what there is of instances by their handles, which are given away
// one after the other: pages of them, so that a look-up is no search. A page without
// an instance is dropped.
type ByHandle[T any] struct{ pages []*page[T] }

const pageBits = 10

type page[T any] struct {
	at [1 << pageBits]*T
	n  int
}

// Get is nil where there is nothing.
func (b *ByHandle[T]) Get(handle uint32) *T {
	i := handle >> pageBits
	if int(i) >= len(b.pages) || b.pages[i] == nil {
		return nil
	}
	return b.pages[i].at[handle&(1<<pageBits-1)]
}

// Set puts x, or nothing, in the handle's place.
func (b *ByHandle[T]) Set(handle uint32, x *T) {
	if b.Get(handle) == x {
		return
	}
	i := int(handle >> pageBits)
	for i >= len(b.pages) {
		b.pages = append(b.pages, nil)
	}
	if b.pages[i] == nil {
		b.pages[i] = &page[T]{}
	}
	p := b.pages[i]
	at := &p.at[handle&(1<<pageBits-1)]
	if *at != nil {
		p.n--
	}
	if *at = x; x != nil {
		p.n++
	}
	if p.n == 0 {
		b.pages[i] = nil
	}
}
