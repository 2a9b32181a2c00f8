package prober

import (
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
)

const (
	// BatchDelay is how long a batch waits for more results.
	BatchDelay = 20 * time.Millisecond
	// maxQueuedResults limits the queue of a stalled stream. The oldest results are dropped.
	maxQueuedResults = 20_000
	maxBatchSize     = 5_000
	maxDetailBytes   = 200
	// MinRoutineInterval is the shortest probe interval at which a repeated success waits for the next heartbeat.
	MinRoutineInterval = 5 * time.Second
)

// NewSuccessLimiter returns the limit on batches that have only successes. While many instances start, those would
// be most of the leader's messages. A success that exceeds it waits for the next batch or heartbeat.
func NewSuccessLimiter() *rate.Limiter { return rate.NewLimiter(2, 30) }

// outbox queues probe results for the control plane. It drops them while disconnected.
type outbox struct {
	ready chan struct{} // signals that results are queued

	mu         sync.Mutex
	numericIDs map[string]uint32 // by instance ID; nil while disconnected
	queue      []queuedResult
	dropped    uint64 // results never sent
	due        bool   // ready has been signaled for the queue
	successes  *rate.Limiter

	passing map[uint32]bool // the targets whose last result on this stream was a success
	// passed has the repeated successes. They cannot change a verdict, so they wait for the next batch or heartbeat.
	passed      []uint32
	passedBytes int
}

type queuedResult struct {
	Sample
	at time.Time
}

func newOutbox() *outbox {
	return &outbox{ready: make(chan struct{}, 1), passing: map[uint32]bool{}, successes: NewSuccessLimiter()}
}

// setNumericIDs sets the numbers that identify instances on the current stream, by instance ID. A nil
// map means that the stream has closed, and drops the queued results.
func (o *outbox) setNumericIDs(numericIDs map[string]uint32) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if numericIDs == nil {
		o.dropped += uint64(len(o.queue) + len(o.passed))
		o.queue, o.passed, o.passedBytes = nil, nil, 0
		clear(o.passing)
	}
	o.numericIDs = numericIDs
}

// reset makes the next result about a target count as its first.
func (o *outbox) reset(numericID uint32) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.passing, numericID)
}

func (o *outbox) add(sample Sample) {
	o.mu.Lock()
	defer o.mu.Unlock()
	numericID, assigned := o.numericIDs[sample.ID]
	if !assigned {
		o.dropped++
		return
	}
	good := sample.Result == eligibility.Good
	if good && o.passing[numericID] && sample.interval >= MinRoutineInterval && len(o.passed) < maxBatchSize {
		o.passed, o.passedBytes = append(o.passed, numericID), o.passedBytes+sample.Bytes
		return
	}
	o.passing[numericID] = good
	if len(o.queue) >= maxQueuedResults {
		o.dropped++
		o.queue = o.queue[1:]
	}
	o.queue = append(o.queue, queuedResult{sample, time.Now()})
	if o.due = o.due || !good || o.successes.Allow(); o.due {
		notify.Signal(o.ready)
	}
}

// nextBatch returns the next results, or nil.
func (o *outbox) nextBatch() *pb.ProbeBatch {
	o.mu.Lock()
	defer o.mu.Unlock()
	now := time.Now()
	var batch []*pb.ProbeSample
	for len(o.queue) > 0 && len(batch) < maxBatchSize {
		w := o.queue[0]
		o.queue = o.queue[1:]
		numericID, named := o.numericIDs[w.ID]
		if !named {
			o.dropped++
			continue
		}
		batch = append(batch, &pb.ProbeSample{
			Instance: numericID, Result: resultProtos[w.Result], AgeMs: clampedMillis(now.Sub(w.at)),
			DurationMs: clampedMillis(w.Duration), Bytes: uint32(max(w.Bytes, 0)), Detail: truncateDetail(w.Detail), Answered: w.Answered,
		})
	}
	if len(o.queue) == 0 {
		o.queue, o.due = nil, false
	}
	if len(batch)+len(o.passed) == 0 {
		return nil
	}
	m := &pb.ProbeBatch{Samples: batch, Passed: o.passed, PassedBytes: uint32(o.passedBytes)}
	o.passed, o.passedBytes = nil, 0
	return m
}

var resultProtos = [...]pb.ProbeResult{
	eligibility.Good: pb.ProbeResult_PROBE_RESULT_GOOD, eligibility.Failed: pb.ProbeResult_PROBE_RESULT_FAILED,
	eligibility.TimedOut: pb.ProbeResult_PROBE_RESULT_TIMED_OUT, eligibility.Refused: pb.ProbeResult_PROBE_RESULT_REFUSED,
}

func clampedMillis(d time.Duration) uint32 {
	return uint32(min(max(d.Milliseconds(), 0), int64(time.Hour/time.Millisecond)))
}

// truncateDetail returns text as valid UTF-8 of at most maxDetailBytes.
func truncateDetail(text string) string {
	text = strings.ToValidUTF8(text, "?")
	return strings.ToValidUTF8(text[:min(len(text), maxDetailBytes)], "") // drops a character that was cut
}

func (o *outbox) droppedCount() float64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return float64(o.dropped)
}

// registerMetrics registers the prober's metrics, unless reg is nil, and returns the probe counter.
func registerMetrics(proberName string, reg *prometheus.Registry, out *outbox) *prometheus.CounterVec {
	label := prometheus.Labels{"prober": proberName}
	probes := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "fairlead_prober_probes_total", Help: "Probes performed, by result.", ConstLabels: label,
	}, []string{"result"})
	if reg != nil {
		reg.MustRegister(probes, telemetry.CounterFunc(prometheus.CounterOpts{
			Name: "fairlead_prober_dropped_results_total", Help: "Probe results dropped without being sent to the control plane.", ConstLabels: label,
		}, out.droppedCount))
	}
	return probes
}
