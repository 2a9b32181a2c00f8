package engine

import (
	"sync"
	"time"

	"google.golang.org/grpc/mem"
)

// reportQueue holds the encoded reports about a service that wait for its shard. It is safe for concurrent use.
type reportQueue struct {
	mu      sync.Mutex
	reports []queuedReport
}

type queuedReport struct {
	relay reporterID // zero for the leader's own clients
	at    time.Time
	data  *[]byte // from reportPool
}

// reportPool serves all services, because a buffer for each would keep the size of that service's busiest second.
var reportPool = mem.NewTieredBufferPool(1<<7, 1<<8, 1<<9, 1<<10, 1<<11, 1<<12, 1<<13, 1<<14, 1<<15, 1<<16, 1<<17)

func (q *reportQueue) add(from reporterID, data []byte) {
	buffer := reportPool.Get(len(data))
	copy(*buffer, data)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.reports = append(q.reports, queuedReport{from, time.Now(), buffer})
}

// drain passes each report to f, which must not retain its data, and empties the queue.
func (q *reportQueue) drain(f func(queuedReport, []byte)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, r := range q.reports {
		f(r, *r.data)
		reportPool.Put(r.data)
	}
	const usualReports = 64
	clear(q.reports)
	q.reports = reuse(q.reports, usualReports)
}

// reuse empties a buffer. It drops one that a slow tick has grown beyond its usual capacity, once that is not needed.
func reuse[T any](buffer []T, usual int) []T {
	if cap(buffer) > max(usual, 2*len(buffer)) {
		return nil
	}
	return buffer[:0]
}
