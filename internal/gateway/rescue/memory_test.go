package rescue

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

func TestMemory_KeepsFrequentPagesAmongUniqueOnes(t *testing.T) {
	var m Memory
	for i := range 10_000 {
		m.NotePage(Page{Path: fmt.Sprint("/orders/", i)})
		m.NotePage(Page{Path: "/main.3f2a1b4c.js"})
		if i%5 == 0 {
			m.NotePage(Page{Path: "/"})
		}
		if i > 5000 && i%10 == 0 { // the memory is full by then
			m.NotePage(Page{Path: "/new"})
		}
	}
	if got := m.Familiar(); !slices.Equal(got, []Page{{Path: "/"}, {Path: "/new"}}) || len(m.pages) > maxPaths {
		t.Errorf("of %d pages, these are familiar: %v", len(m.pages), got)
	}
}

func TestMemory_Patience(t *testing.T) {
	var m Memory
	start := time.Unix(1e9, 0)
	for _, step := range []struct {
		name          string
		after, took   time.Duration
		report, other time.Duration
	}{
		{"a quick response", 0, 100 * time.Millisecond, MinPatience, MinPatience},
		{"a slow one", 0, time.Minute, 4 * time.Minute, MinPatience},
		{"the slowest counts", time.Minute, time.Second, 4 * time.Minute, MinPatience},
		{"until it is old", 2 * time.Hour, time.Second, 4 * time.Second, MinPatience},
	} {
		m.NoteLatency("GET", "/reports/17", step.took, start.Add(step.after))
		if report, other := m.Patience("GET", "/reports/18"), m.Patience("GET", "/"); report != step.report || other != step.other {
			t.Errorf("%s: %s for its path, and %s for another", step.name, report, other)
		}
	}
}
