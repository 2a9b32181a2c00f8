package rescue

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// A request has stalled once it has waited stallFactor times as long as its path's slowest response, and MinPatience.
	MinPatience, stallFactor = 2 * time.Second, 4
	// A slow response is forgotten after slownessPeriod, unless no other takes its place.
	slownessPeriod = time.Hour

	// At most one page is noted in each sampleInterval. It is rehearsed once it has been noted familiarAfter times.
	sampleInterval, familiarAfter = 50 * time.Millisecond, 10
	// maxRehearsed limits the pages of a rehearsal, and maxPageBytes the length of a page's host name and path.
	maxRehearsed, maxPageBytes = 8, 512
)

// Page is an anonymous GET request without a query.
type Page struct {
	// Scheme is what the client used. Path is escaped.
	Scheme, Host, Path string
}

// Memory is what one proxy has seen of a service's requests, across its revisions. Its size is bounded. The zero
// value is empty, and it is safe for concurrent use.
type Memory struct {
	nextSample atomic.Int64 // in Unix nanoseconds

	mu      sync.Mutex
	pages   map[Page]int // the number of successes that were noted
	slowest map[Path]slowResponse
}

type slowResponse struct {
	latency time.Duration
	at      time.Time
}

// Sample reports whether to note a page that succeeded at this time.
func (m *Memory) Sample(now time.Time) bool {
	next := m.nextSample.Load()
	return now.UnixNano() >= next && m.nextSample.CompareAndSwap(next, now.Add(sampleInterval).UnixNano())
}

// NotePage counts a success. If there is no room for the page, every other loses one instead, so the frequent ones stay.
func (m *Memory) NotePage(p Page) {
	if len(p.Host)+len(p.Path) > maxPageBytes || IsHashedAsset("GET", p.Path) { // the next revision need not have that
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.pages == nil {
		m.pages = map[Page]int{}
	}
	if m.pages[p] > 0 || len(m.pages) < maxPaths {
		// The strings share their memory with the rest of a request's head.
		m.pages[Page{strings.Clone(p.Scheme), strings.Clone(p.Host), strings.Clone(p.Path)}]++
		return
	}
	for other := range m.pages {
		m.pages[other]--
	}
	maps.DeleteFunc(m.pages, func(_ Page, n int) bool { return n == 0 })
}

// Familiar returns the pages to rehearse, the most frequent first.
func (m *Memory) Familiar() []Page {
	m.mu.Lock()
	defer m.mu.Unlock()
	pages := slices.SortedFunc(maps.Keys(m.pages), func(a, b Page) int { return cmp.Compare(m.pages[b], m.pages[a]) })
	pages = slices.DeleteFunc(pages, func(p Page) bool { return m.pages[p] < familiarAfter })
	return pages[:min(len(pages), maxRehearsed)]
}

// NoteLatency takes the time that a response took to begin.
func (m *Memory) NoteLatency(method, path string, latency time.Duration, now time.Time) {
	if latency*stallFactor <= MinPatience {
		return
	}
	p := PathOf(method, path)
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.slowest == nil {
		m.slowest = map[Path]slowResponse{}
	}
	if _, known := m.slowest[p]; !known && len(m.slowest) >= maxPaths {
		p = otherPaths
	}
	if earlier := m.slowest[p]; latency > earlier.latency || now.Sub(earlier.at) > slownessPeriod {
		m.slowest[p] = slowResponse{latency, now}
	}
}

// Patience returns how long a request may wait for its response before it has stalled.
func (m *Memory) Patience(method, path string) time.Duration {
	p := PathOf(method, path)
	m.mu.Lock()
	defer m.mu.Unlock()
	slowest := cmp.Or(m.slowest[p], m.slowest[otherPaths])
	return max(MinPatience, stallFactor*slowest.latency)
}
