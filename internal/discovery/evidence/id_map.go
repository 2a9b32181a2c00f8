package evidence

// IDMap maps numeric instance IDs to values. The IDs are sequential, so it uses a paged array, and
// frees empty pages. The zero value is an empty map.
type IDMap[T any] struct{ pages []*page[T] }

const pageBits = 10 // log2 of the number of values in an IDMap page

// page holds the values of an IDMap for one range of consecutive numeric IDs.
type page[T any] struct {
	values [1 << pageBits]*T
	n      int // non-nil values
}

// Get returns the value for numericID, or nil.
func (b *IDMap[T]) Get(numericID uint32) *T {
	i := numericID >> pageBits
	if int(i) >= len(b.pages) || b.pages[i] == nil {
		return nil
	}
	return b.pages[i].values[numericID&(1<<pageBits-1)]
}

// Set stores x for numericID. A nil x deletes the entry.
func (b *IDMap[T]) Set(numericID uint32, x *T) {
	if b.Get(numericID) == x {
		return
	}
	i := int(numericID >> pageBits)
	for i >= len(b.pages) {
		b.pages = append(b.pages, nil)
	}
	if b.pages[i] == nil {
		b.pages[i] = &page[T]{}
	}
	p := b.pages[i]
	at := &p.values[numericID&(1<<pageBits-1)]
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
