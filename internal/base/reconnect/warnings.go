package reconnect

import (
	"log/slog"
	"slices"
	"sync"
)

const maxWarnings = 16

// Warnings keeps a client's recent messages for the operator. It is safe for concurrent use.
type Warnings struct {
	Log *slog.Logger
	// OnChange, if set, is called after each new warning. It must not block.
	OnChange func()

	mu     sync.Mutex
	recent []string
}

// Add logs and keeps each text, unless it repeats the previous one.
func (w *Warnings) Add(texts ...string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, text := range texts {
		if n := len(w.recent); n == 0 || w.recent[n-1] != text {
			w.Log.Warn(text)
			w.recent = append(w.recent[max(0, n+1-maxWarnings):], text)
			if w.OnChange != nil {
				w.OnChange()
			}
		}
	}
}

// Recent returns the latest warnings, oldest first.
func (w *Warnings) Recent() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.recent)
}
