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
func (m *IDMap[T]) Get(numericID uint32) *T {
	i := numericID >> pageBits
	if int(i) >= len(m.pages) || m.pages[i] == nil {
		return nil
	}
	return m.pages[i].values[numericID&(1<<pageBits-1)]
}

// Set stores x for numericID. A nil x deletes the entry.
func (m *IDMap[T]) Set(numericID uint32, x *T) {
	if m.Get(numericID) == x {
		return
	}
	i := int(numericID >> pageBits)
	for i >= len(m.pages) {
		m.pages = append(m.pages, nil)
	}
	if m.pages[i] == nil {
		m.pages[i] = &page[T]{}
	}
	p := m.pages[i]
	at := &p.values[numericID&(1<<pageBits-1)]
	if *at != nil {
		p.n--
	}
	if *at = x; x != nil {
		p.n++
	}
	if p.n == 0 {
		m.pages[i] = nil
	}
}
