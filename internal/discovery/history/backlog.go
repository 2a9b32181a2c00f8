package history

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/view"
)

// maxBacklogRecords keeps a backlog within the size of a request.
const maxBacklogRecords = 1000

// backlog holds the verdict changes that a leader could not store, oldest first.
type backlog struct {
	Epoch   view.Epoch `json:"epoch"`
	Minute  int64      `json:"minute"` // the leader's tick divided by 60, so that it seldom changes
	Records []*Record  `json:"records"`
}

// Backlog encodes the records that wait for the store, or returns nil if there are none. If there are too many, it
// leaves out starts and exits first, because the next leader learns of those from the sources.
func (wr *Writer) Backlog(epoch view.Epoch, tick int64) []byte {
	wr.mu.Lock()
	b, excess := backlog{Epoch: epoch, Minute: tick / 60}, len(wr.pendingRecords)-maxBacklogRecords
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

// DecodeBacklog returns the records in the result of [Writer.Backlog], for a leader that starts the given epoch
// after the given tick. It returns none if another leader came between, or if the outage ended long before.
func DecodeBacklog(data []byte, epoch view.Epoch, tick int64) []*Record {
	const maxMinutes = 10
	var b backlog
	if json.Unmarshal(data, &b) != nil || b.Epoch.Incarnation != epoch.Incarnation || b.Epoch.Number+1 != epoch.Number || tick/60-b.Minute > maxMinutes {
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
