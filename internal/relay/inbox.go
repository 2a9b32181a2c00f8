package relay

import (
	"context"
	"sync"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/stream/ingest"
)

const (
	// inboxBytes limits the waiting reports, and what one stream may send in a second.
	inboxBytes = 8 << 20
	// minReportBytes is what a smaller report counts as, for its stream. That allows an agent four for each workload.
	minReportBytes = 4 << 10
	// maxWaitingReports limits their number.
	maxWaitingReports = 1 << 16
	// drainDelay is how long reports accumulate. Merging them together keeps the merger in the CPU's caches.
	drainDelay = 50 * time.Millisecond
)

// inbox holds clients' encoded reports until one goroutine merges them. Streams therefore never wait for the
// merger, and a flood of reports takes one core at most.
type inbox struct {
	discarded *outcome.Discards
	filled    chan struct{}

	mu      sync.Mutex
	waiting reportList

	draining sync.Mutex // guards the following fields
	taken    reportList
	decoder  ingest.Decoder
}

type reportList struct {
	data    []byte
	reports []waitingReport
}

type waitingReport struct {
	from *inboxSender
	size int
}

// inboxSender is the state of one stream.
type inboxSender struct {
	handle func(*pb.ReportOutcomesRequest) bool
	since  time.Time
	sent   int // bytes in the second that began then
}

// add keeps a copy of a report, or discards it and returns how long its stream must pause. In each second, a stream
// may send only as much as is still free, so those that send the most are refused first.
func (in *inbox) add(from *inboxSender, report []byte) (pause time.Duration) {
	now := time.Now()
	first := now.Sub(from.since) >= time.Second
	if first {
		from.since, from.sent = now, 0
	}
	from.sent += max(len(report), minReportBytes)
	in.mu.Lock()
	defer in.mu.Unlock()
	w := &in.waiting
	if from.sent > inboxBytes-len(w.data) || len(w.reports) == maxWaitingReports {
		in.discarded.Add(outcome.Overloaded, ingest.CountRows(report))
		if first { // it is not the cause, and a pause would delay its acknowledgements
			return 0
		}
		return time.Second - now.Sub(from.since)
	}
	if w.data, w.reports = append(w.data, report...), append(w.reports, waitingReport{from, len(report)}); len(w.reports) == 1 {
		notify.Signal(in.filled)
	}
	return 0
}

// run merges the reports until ctx is done.
func (in *inbox) run(ctx context.Context) {
	for {
		select {
		case <-in.filled:
			retry.Sleep(ctx, drainDelay)
			in.drain()
		case <-ctx.Done():
			return
		}
	}
}

// drain merges the waiting reports.
func (in *inbox) drain() {
	in.draining.Lock()
	defer in.draining.Unlock()
	in.mu.Lock()
	in.taken, in.waiting = in.waiting, reportList{in.taken.data[:0], in.taken.reports[:0]}
	in.mu.Unlock()
	data := in.taken.data
	for _, r := range in.taken.reports {
		if m, err := in.decoder.Decode(data[:r.size]); err == nil {
			r.from.handle(m)
		} else {
			in.discarded.Add(outcome.OutOfRange, max(1, ingest.CountRows(data[:r.size])))
		}
		data = data[r.size:]
	}
	clear(in.taken.reports)
}
