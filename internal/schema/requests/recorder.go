package requests

import (
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

const (
	// maxRecordedKinds is a Recorder's limit for each class and level of detail.
	maxRecordedKinds = 48
	// spareExamples is the number of examples of each class in a report, besides the first of each kind.
	spareExamples = 16
	// maxIdleFlushes is how long a kind without requests keeps its place, unless others need that.
	maxIdleFlushes = 30
)

// Request is a request that has ended.
type Request struct {
	Method, Path string
	Result
	Start        time.Time
	Duration     time.Duration
	Instance, ID string
}

// Recorder counts one proxy's requests to one service. It is safe for concurrent use, and its zero value is ready.
// Between two flushes, only a bounded number of requests lock or allocate: examples, and the first of a new kind.
type Recorder struct {
	index  atomic.Pointer[index]
	spared [classes]atomic.Int32 // the spare examples since the last flush

	mu      sync.Mutex // held to replace index, and guards the following and counters' examples
	retired []*counter // dropped by the last flush; requests that were ending may still have added to them
}

// index is immutable.
type index struct {
	counters map[Kind]*counter
	census   census
}

var emptyIndex = &index{counters: map[Kind]*counter{}}

type counter struct {
	kind     Kind
	count    atomic.Uint64
	latency  outcome.Recorder
	examples []*pb.RequestExample
	idle     int // flushes
}

func (r *Recorder) load() *index {
	if ix := r.index.Load(); ix != nil {
		return ix
	}
	return emptyIndex
}

// Record counts a request. It does not retain q or its path.
func (r *Recorder) Record(q *Request) {
	c := r.counterFor(q)
	if q.Status/100 != 1 { // the lifetime of a tunnel is not a latency
		c.latency.Record(q.Duration, 0)
	}
	spared := &r.spared[q.class()]
	if first := c.count.Add(1) == 1; first || spared.Load() < spareExamples && spared.Add(1) <= spareExamples {
		r.addExample(c, q)
	}
}

func (r *Recorder) counterFor(q *Request) *counter {
	var buffer [192]byte
	ix, method, pattern := r.load(), Method(q.Method), appendPattern(buffer[:0], q.Path)
	if c := ix.counters[Kind{Method: method, Pattern: string(pattern), Result: q.Result}]; c != nil { // the conversion does not allocate
		return c
	}
	if ix.census[q.class()][byPath] < maxRecordedKinds {
		return r.add(Kind{Method: method, Pattern: string(pattern), Result: q.Result})
	}
	k, c := place(ix.counters, &ix.census, maxRecordedKinds, Kind{Result: q.Result})
	if c == nil {
		return r.add(k)
	}
	return c
}

func (r *Recorder) add(k Kind) *counter {
	r.mu.Lock()
	defer r.mu.Unlock()
	ix := r.load()
	k, c := place(ix.counters, &ix.census, maxRecordedKinds, k)
	if c == nil {
		c = &counter{kind: k}
		next := &index{maps.Clone(ix.counters), ix.census}
		next.counters[k] = c
		next.census.add(k)
		r.index.Store(next)
	}
	return c
}

func (r *Recorder) addExample(c *counter, q *Request) {
	example := &pb.RequestExample{
		EndUnixMicros: q.Start.Add(q.Duration).UnixMicro(), DurationMicros: uint64(q.Duration.Microseconds()),
		Instance: q.Instance, RequestId: strings.Clone(cleanID(q.ID)),
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	c.examples = append(c.examples, example)
}

// Flush returns the requests since the previous call, or nil if there are none.
func (r *Recorder) Flush(service string) *pb.RequestReport {
	r.mu.Lock()
	defer r.mu.Unlock()
	var rows []*pb.RequestRow
	flush := func(c *counter) {
		row := Row{Kind: c.kind, Count: c.count.Swap(0), Examples: c.examples}
		if row.Count == 0 && len(row.Examples) == 0 {
			c.idle++
			return
		}
		_, row.Latency = c.latency.Flush()
		c.examples, c.idle = nil, 0
		rows = append(rows, row.Proto())
	}
	for _, c := range r.retired {
		flush(c)
	}
	for _, c := range r.load().counters {
		flush(c)
	}
	r.retireIdleLocked()
	for i := range r.spared {
		r.spared[i].Store(0)
	}
	if len(rows) == 0 {
		return nil
	}
	return &pb.RequestReport{Service: service, Rows: rows}
}

func (r *Recorder) retireIdleLocked() {
	ix := r.load()
	r.retired = nil
	for k, c := range ix.counters {
		if c.idle >= maxIdleFlushes || c.idle > 0 && !ix.census.hasRoom(k, maxRecordedKinds) {
			r.retired = append(r.retired, c)
		}
	}
	if len(r.retired) == 0 {
		return
	}
	next := &index{counters: maps.Clone(ix.counters)}
	for _, c := range r.retired {
		delete(next.counters, c.kind)
	}
	for k := range next.counters {
		next.census.add(k)
	}
	r.index.Store(next)
}
