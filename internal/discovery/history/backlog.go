package history

import (
	"bytes"
	"encoding/json"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/view"
)

// maxBacklogRecords keeps a backlog within the size of a request.
const maxBacklogRecords = 1000

// backlogHeader is the first line of a backlog. Each further line is a verdict change that a leader could not store,
// oldest first. As one value, they would leave a buffer of megabytes in the JSON encoder's pool.
type backlogHeader struct {
	Epoch  view.Epoch `json:"epoch"`
	Minute int64      `json:"minute"` // the leader's tick divided by 60, so that it seldom changes
}

// Backlog encodes the records that wait for the store, or returns nil if there are none. If there are too many, it
// leaves out starts and exits first, because the next leader learns of those from the sources.
func (wr *Writer) Backlog(epoch view.Epoch, tick int64) []byte {
	var records []*Record
	wr.mu.Lock()
	excess := len(wr.pendingRecords) - maxBacklogRecords
	for _, w := range wr.pendingRecords {
		if excess > 0 && (w.Registration.Gone || w.FromRule == eligibility.Starting) {
			excess--
		} else {
			records = append(records, new(w.Record))
		}
	}
	wr.mu.Unlock()
	if records = records[max(excess, 0):]; len(records) == 0 {
		return nil
	}
	var data bytes.Buffer
	lines := json.NewEncoder(&data)
	_ = lines.Encode(backlogHeader{epoch, tick / 60}) // these types always encode
	for _, r := range records {
		_ = lines.Encode(r)
	}
	return bytes.Clone(data.Bytes()) // it is kept, so drop the spare capacity
}

// DecodeBacklog returns the records in the result of [Writer.Backlog], for a leader that starts the given epoch
// after the given tick. It returns none if another leader came between, or if the outage ended long before.
func DecodeBacklog(data []byte, epoch view.Epoch, tick int64) (records []*Record) {
	const maxMinutes = 10
	var h backlogHeader
	lines := json.NewDecoder(bytes.NewReader(data))
	if lines.Decode(&h) != nil || h.Epoch.Incarnation != epoch.Incarnation || h.Epoch.Number+1 != epoch.Number || tick/60-h.Minute > maxMinutes {
		return nil
	}
	for r := new(Record); lines.Decode(r) == nil; r = new(Record) {
		records = append(records, r)
	}
	return records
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
