package evidence

// HandleMap maps handles, the numeric IDs of instances, to values. Handles are sequential, so it uses
// a paged array, and frees empty pages. The zero value is an empty map.
type HandleMap[T any] struct{ pages []*page[T] }

const pageBits = 10 // log2 of the number of handles in a HandleMap page

// page holds the values of a HandleMap for one range of consecutive handles.
type page[T any] struct {
	values [1 << pageBits]*T
	n      int // non-nil values
}

// Get returns the value for handle, or nil.
func (b *HandleMap[T]) Get(handle uint32) *T {
	i := handle >> pageBits
	if int(i) >= len(b.pages) || b.pages[i] == nil {
		return nil
	}
	return b.pages[i].values[handle&(1<<pageBits-1)]
}

// Set stores x for handle. A nil x deletes the entry.
func (b *HandleMap[T]) Set(handle uint32, x *T) {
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
	at := &p.values[handle&(1<<pageBits-1)]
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
