package history

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
)

// maxBacklogRecords keeps a backlog within the size of a request.
const maxBacklogRecords = 1000

// backlog holds the verdict changes that a leader could not store, oldest first.
type backlog struct {
	Incarnation string    `json:"incarnation"` // of the store
	Records     []*Record `json:"records"`
}

// Backlog encodes the records that wait for the store, or returns nil if there are none. If there are too many, it
// leaves out starts and exits first, because the next leader learns of those from the sources.
func (wr *Writer) Backlog(incarnation string) []byte {
	wr.mu.Lock()
	b, excess := backlog{Incarnation: incarnation}, len(wr.pendingRecords)-maxBacklogRecords
	for _, w := range wr.pendingRecords {
		if excess > 0 && (w.Registration.Gone || w.FromRule == eligibility.Starting) {
			excess--
		} else {
			b.Records = append(b.Records, new(w.Record))
		}
	}
	wr.mu.Unlock()
	if b.Records = b.Records[max(excess, 0):]; len(b.Records) == 0 {
		return nil
	}
	data, _ := json.Marshal(b) // records always encode
	return data
}

// DecodeBacklog returns the records in the result of [Writer.Backlog], unless they belong to another store.
func DecodeBacklog(data []byte, incarnation string) []*Record {
	var b backlog
	if json.Unmarshal(data, &b) != nil || b.Incarnation != incarnation {
		return nil
	}
	return slices.DeleteFunc(b.Records, func(r *Record) bool { return r == nil })
}

// ChangedAt is like [Index.ChangedAt], but includes the records that wait for the store.
func (wr *Writer) ChangedAt(service string) map[uint32]time.Time {
	wr.mu.Lock()
	defer wr.mu.Unlock()
	out := wr.Index.ChangedAt(service)
	for _, w := range wr.pendingRecords {
		if w.Service == service {
			out[w.Registration.NumericID] = w.At
		}
	}
	return out
}
