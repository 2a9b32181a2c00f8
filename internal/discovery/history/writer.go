// Package history persists the results of discovery. A [Writer] stores instances and their verdict
// changes (transitions), and an [Archiver] moves old records and evidence to the bucket.
package history

import (
	"context"
	"encoding/json"
	"hash/maphash"
	"iter"
	"log/slog"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

const (
	// maxCommitWait limits how long publishing a verdict change waits for the change to be stored.
	maxCommitWait = 50 * time.Millisecond
	// MaxStoredTransitions is how many verdict changes per service stay in the store after archiving.
	// Each registered instance's last change also stays, because a new leader resumes from it.
	MaxStoredTransitions = 500
	// maxRegionTransitions lowers that limit if there are many services, because a new leader reads every
	// stored change.
	maxRegionTransitions   = 25_000
	MaxExcessTransitions   = 50 // allowed above the maximum before archiving starts
	minArchivedTransitions = 40 // per file, unless they are old
	// maxPendingRecords limits the verdict changes held in memory while the store is unavailable.
	maxPendingRecords  = 10_000
	maxPendingDocs     = 1000 // the same limit for other documents, such as audit entries
	maxWritesPerCommit = 500
	commitRetryDelay   = time.Second
	FinalWriteTimeout  = time.Second // for the last flush when leadership ends
)

var hashSeed = maphash.MakeSeed()

// Writer stores verdict changes (records), instances and other documents in the background. Records
// are stored in order. It is safe for concurrent use.
type Writer struct {
	diskFull func() bool
	commit   func(context.Context, []store.Write) error
	names    *ownership.Tracker // which source owns each service name
	log      *slog.Logger

	mu                sync.Mutex
	pendingRecords    []*pendingRecord         // verdict changes waiting to be stored
	pendingInstances  map[string]instanceWrite // instances waiting to be stored, by ID
	instancesInFlight map[string]instanceWrite // being committed, by instance ID
	pendingDocs       []store.Write            // other documents waiting to be stored
	docsInFlight      int                      // how many of pendingDocs are being committed
	needsCommit       bool                     // instances or documents were added since a commit was last requested
	instances         map[string]uint64        // hash of the latest stored or staged value, by instance ID
	recordsInFlight   int                      // how many of pendingRecords are being committed
	written           chan struct{}            // closed when nothing is pending
	wake              chan struct{}            // capacity 1
	storedRecords     map[string][]recordRef   // by service, oldest first
	lastChanges       map[instanceKey]lastChange
	queuedCount       uint64 // number of the latest record
	dropped           uint64 // records lost because the queue was full
	lateCount         uint64 // records that took effect before they were stored
}

// pendingRecord is a verdict change that is waiting to be stored.
type pendingRecord struct {
	Record
	number        uint64 // position among all queued records
	writtenAsLate bool   // the last write marked the change as stored only after it took effect
}

type instanceKey struct{ service, id string }

// lastChange identifies an instance's latest stored verdict change.
type lastChange struct {
	tick       int64
	at         time.Time
	recordName string
}

// recordRef identifies a stored verdict change or policy change.
type recordRef struct {
	key      store.Key
	instance string
	tick     int64
}

// NewWriter returns a Writer. commit must fail once this replica is no longer the leader.
func NewWriter(st store.Store, commit func(context.Context, []store.Write) error, log *slog.Logger) *Writer {
	names := ownership.NewTracker(st, commit)
	r := &Writer{
		names: names, commit: names.Commit, log: log, wake: make(chan struct{}, 1), written: make(chan struct{}),
		storedRecords: map[string][]recordRef{}, lastChanges: map[instanceKey]lastChange{}, pendingInstances: map[string]instanceWrite{},
		instances: map[string]uint64{},
	}
	disk, ok := st.(interface{ DiskFull() bool })
	r.diskFull = func() bool { return ok && disk.DiskFull() }
	close(r.written)
	return r
}

func (wr *Writer) addToIndex(x Record) {
	e := recordRef{x.Key(), x.Instance, x.Tick}
	list := wr.storedRecords[x.Service]
	if i, found := slices.BinarySearchFunc(list, e, func(a, b recordRef) int { return strings.Compare(a.key.Name, b.key.Name) }); !found {
		wr.storedRecords[x.Service] = slices.Insert(list, i, e)
	}
	if key := (instanceKey{x.Service, x.Instance}); wr.lastChanges[key].tick <= x.Tick {
		wr.lastChanges[key] = lastChange{x.Tick, x.At, e.key.Name}
	}
}

// ChangedAt returns the time of an instance's last stored verdict change, or zero if there is none.
func (wr *Writer) ChangedAt(service, instance string) time.Time {
	wr.mu.Lock()
	defer wr.mu.Unlock()
	return wr.lastChanges[instanceKey{service, instance}].at
}

// QueueAndWait calls Queue and waits up to maxCommitWait for the writes to be stored.
func (wr *Writer) QueueAndWait(ctx context.Context, records []Record) {
	written, last := wr.Queue(records)
	if written == nil {
		return
	}
	select {
	case <-written:
	case <-time.After(maxCommitWait):
		wr.markLate(last)
	case <-ctx.Done():
	}
}

// Queue starts storing the records and all staged writes. It returns a channel that is closed once
// they are stored, or nil if there is nothing new to store, and the number of the latest record.
func (wr *Writer) Queue(records []Record) (written <-chan struct{}, last uint64) {
	wr.mu.Lock()
	defer wr.mu.Unlock()
	if len(records) == 0 && !wr.needsCommit {
		return nil, 0
	}
	wr.needsCommit = false
	select {
	case <-wr.written:
		wr.written = make(chan struct{})
	default: // earlier writes are pending
	}
	for _, x := range records {
		wr.queuedCount++
		wr.pendingRecords = append(wr.pendingRecords, &pendingRecord{Record: x, number: wr.queuedCount})
	}
	if excess := len(wr.pendingRecords) - maxPendingRecords; excess > 0 && excess <= len(wr.pendingRecords)-wr.recordsInFlight {
		wr.pendingRecords = slices.Delete(wr.pendingRecords, wr.recordsInFlight, wr.recordsInFlight+excess)
		wr.dropped += uint64(excess)
	}
	notify.Signal(wr.wake)
	return wr.written, wr.queuedCount
}

// Stored returns a channel that is closed once everything queued so far is stored.
func (wr *Writer) Stored() <-chan struct{} {
	wr.mu.Lock()
	defer wr.mu.Unlock()
	return wr.written
}

// markLate notes in the pending records up to the given number that the change took effect before it
// was stored.
func (wr *Writer) markLate(last uint64) {
	wr.mu.Lock()
	defer wr.mu.Unlock()
	for _, w := range wr.pendingRecords {
		if !w.StoredLate && w.number <= last {
			w.StoredLate = true
			wr.lateCount++
		}
	}
}

// Run stores queued writes until ctx is done, and then makes one final attempt.
func (wr *Writer) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			last, cancel := context.WithTimeout(context.WithoutCancel(ctx), FinalWriteTimeout)
			defer cancel()
			wr.commitNextBatch(last)
			return
		case <-wr.wake:
		}
		for wr.commitNextBatch(ctx) && ctx.Err() == nil {
		}
	}
}

func (wr *Writer) commitNextBatch(ctx context.Context) (morePending bool) {
	writes := wr.nextBatch()
	if len(writes) == 0 {
		return wr.finishBatch(true)
	}
	if wr.diskFull() { // the store's reserve is for recovery; these writes can wait
		wr.markLate(math.MaxUint64)
		retry.Sleep(ctx, commitRetryDelay)
		return wr.finishBatch(false)
	}
	err := wr.commit(ctx, writes)
	if err != nil && ctx.Err() == nil {
		wr.log.Warn("cannot store instances and their health changes; retrying", "writes", len(writes), "error", err)
		wr.markLate(math.MaxUint64)
		retry.Sleep(ctx, commitRetryDelay)
	}
	return wr.finishBatch(err == nil)
}

// nextBatch encodes the next writes. It does so without the lock, for which the engine would wait.
func (wr *Writer) nextBatch() (writes []store.Write) {
	changes, docs, instances := wr.startBatch()
	for _, r := range changes {
		writes = append(writes, records.Replacement(KindTransition, r.Key().Name, r))
	}
	for i, w := range docs { // a transaction may write each key only once
		if !slices.ContainsFunc(docs[i+1:], func(later store.Write) bool { return later.Key == w.Key }) {
			writes = append(writes, w)
		}
	}
	for id, w := range instances {
		writes = append(writes, w.toStoreWrite(id))
	}
	return writes
}

// startBatch marks the next writes as in flight, and returns them.
func (wr *Writer) startBatch() (records []Record, docs []store.Write, instances map[string]instanceWrite) {
	wr.mu.Lock()
	defer wr.mu.Unlock()
	wr.recordsInFlight = min(len(wr.pendingRecords), maxWritesPerCommit)
	records = make([]Record, wr.recordsInFlight)
	for i, w := range wr.pendingRecords[:wr.recordsInFlight] {
		records[i], w.writtenAsLate = w.Record, w.StoredLate
	}
	wr.docsInFlight = min(len(wr.pendingDocs), maxWritesPerCommit-len(records))
	wr.instancesInFlight = map[string]instanceWrite{}
	for id, w := range wr.pendingInstances {
		if len(records)+wr.docsInFlight+len(wr.instancesInFlight) == maxWritesPerCommit {
			break
		}
		wr.instancesInFlight[id] = w
	}
	return records, slices.Clone(wr.pendingDocs[:wr.docsInFlight]), wr.instancesInFlight
}

// finishBatch dequeues the in-flight writes if they were committed, and reports whether any remain.
func (wr *Writer) finishBatch(committed bool) (morePending bool) {
	wr.mu.Lock()
	defer wr.mu.Unlock()
	if committed {
		rewrite := wr.pendingRecords[:0:0]
		for _, w := range wr.pendingRecords[:wr.recordsInFlight] {
			wr.addToIndex(w.Record)
			if w.StoredLate != w.writtenAsLate {
				rewrite = append(rewrite, w)
			}
		}
		wr.pendingRecords = append(rewrite, wr.pendingRecords[wr.recordsInFlight:]...)
		wr.pendingDocs = wr.pendingDocs[wr.docsInFlight:]
		for id, w := range wr.instancesInFlight {
			if wr.pendingInstances[id] == w { // unchanged during the commit
				delete(wr.pendingInstances, id)
			}
		}
		if len(wr.pendingInstances) == 0 { // a map keeps the size that it had during a burst
			wr.pendingInstances = map[string]instanceWrite{}
		}
	}
	wr.recordsInFlight, wr.docsInFlight = 0, 0
	left := len(wr.pendingRecords) + len(wr.pendingInstances) + len(wr.pendingDocs)
	if left == 0 && committed {
		select {
		case <-wr.written: // already closed
		default:
			close(wr.written)
		}
	}
	return left > 0
}

func (wr *Writer) servicesWithRecords() []string {
	wr.mu.Lock()
	defer wr.mu.Unlock()
	return slices.Collect(maps.Keys(wr.storedRecords))
}

// Counts returns how many health changes took effect before being stored, and how many were lost.
func (wr *Writer) Counts() (late, dropped uint64) {
	wr.mu.Lock()
	defer wr.mu.Unlock()
	return wr.lateCount, wr.dropped
}

// StageWrite adds an unconditional store write to the next batch. It supersedes earlier ones to its key.
func (wr *Writer) StageWrite(w store.Write) {
	wr.mu.Lock()
	defer wr.mu.Unlock()
	wr.pendingDocs, wr.needsCommit = append(wr.pendingDocs, w), true
	if excess := len(wr.pendingDocs) - maxPendingDocs; excess > 0 && wr.docsInFlight == 0 {
		wr.pendingDocs = slices.Delete(wr.pendingDocs, 0, excess)
	}
}

// instanceWrite is a pending update or deletion of a stored instance.
type instanceWrite struct {
	instance registry.Instance
	deleted  bool
}

func (w instanceWrite) toStoreWrite(instanceID string) store.Write {
	if w.deleted {
		return records.Removal(KindInstance, instanceID)
	}
	return records.Replacement(KindInstance, instanceID, w.instance)
}

// withoutTransientFields clears the fields that a new leader recomputes instead of loading.
func withoutTransientFields(x registry.Instance) registry.Instance {
	x.Listening = x.Listening && (x.Source == registry.Lease || x.Source == registry.Static) // it cannot change for these
	x.Expired, x.MissedListings = false, 0
	return x
}

// StageInstance adds an instance to the next batch if it differs from the stored one.
func (wr *Writer) StageInstance(x registry.Instance) {
	x = withoutTransientFields(x)
	wr.mu.Lock()
	defer wr.mu.Unlock()
	sum := maphash.Comparable(hashSeed, x)
	if old, known := wr.instances[x.ID]; known && old == sum {
		return
	}
	wr.instances[x.ID], wr.pendingInstances[x.ID], wr.needsCommit = sum, instanceWrite{instance: x}, true
}

// StageDelete adds the deletion of an instance to the next batch.
func (wr *Writer) StageDelete(id string) {
	wr.mu.Lock()
	defer wr.mu.Unlock()
	delete(wr.instances, id)
	wr.pendingInstances[id], wr.needsCommit = instanceWrite{deleted: true}, true
}

// archivable returns a service's records that exceed the count or age limit. It excludes each
// registered instance's last record, from which a new leader resumes.
func (wr *Writer) archivable(service string, nowTick int64, registered func(service string) map[string]bool) (excess []recordRef) {
	list, limit := wr.recordRefs(service), wr.storedLimit()
	n, old := 0, false
	if len(list) > limit+MaxExcessTransitions {
		n = len(list) - limit
	} else if len(list) == 0 || nowTick-list[0].tick <= ArchiveTriggerAgeSeconds {
		return nil
	}
	last := make(map[string]string, len(list)) // record name by instance ID
	for _, e := range list {
		last[e.instance] = e.key.Name
	}
	isRegistered := registered(service)
	for i, e := range list {
		needed := last[e.instance] == e.key.Name && isRegistered[e.instance]
		if !needed && (i < n || nowTick-e.tick > ArchiveBatchAgeSeconds) {
			excess, old = append(excess, e), old || nowTick-e.tick > ArchiveTriggerAgeSeconds
		}
	}
	if len(excess) < minArchivedTransitions && !old { // a large service would get a tiny file in every round
		return nil
	}
	return excess
}

// storedLimit returns how many verdict changes per service stay in the store.
func (wr *Writer) storedLimit() int {
	wr.mu.Lock()
	defer wr.mu.Unlock()
	return min(MaxStoredTransitions, maxRegionTransitions/max(len(wr.storedRecords), 1))
}

// recordRefs lists a service's stored records, oldest first.
func (wr *Writer) recordRefs(service string) []recordRef {
	wr.mu.Lock()
	defer wr.mu.Unlock()
	return append([]recordRef(nil), wr.storedRecords[service]...)
}

func (wr *Writer) removeFromIndex(service string, deleted []recordRef) {
	wr.mu.Lock()
	defer wr.mu.Unlock()
	gone := map[string]bool{} // by record name
	for _, e := range deleted {
		gone[e.key.Name] = true
		if key := (instanceKey{service, e.instance}); wr.lastChanges[key].recordName == e.key.Name {
			delete(wr.lastChanges, key)
		}
	}
	wr.storedRecords[service] = slices.DeleteFunc(wr.storedRecords[service], func(e recordRef) bool { return gone[e.key.Name] })
	if len(wr.storedRecords[service]) == 0 {
		delete(wr.storedRecords, service)
	}
}

// StoredCount returns the number of verdict changes in the store.
func (wr *Writer) StoredCount() (n int) {
	wr.mu.Lock()
	defer wr.mu.Unlock()
	for _, list := range wr.storedRecords {
		n += len(list)
	}
	return n
}

// CreateInstance stores an instance synchronously. It also reserves the service name, so that no
// other source can register instances under it. Deleting the last such instance releases the name.
func (wr *Writer) CreateInstance(ctx context.Context, x registry.Instance) error {
	err := wr.names.Create(ctx, newOwnershipRecord(x), instanceWrite{instance: withoutTransientFields(x)}.toStoreWrite(x.ID))
	if err != nil {
		wr.StageDelete(x.ID) // it may have been stored despite the error
	}
	return err
}

// RestoreReservations resumes tracking the service names that earlier leaders reserved for a source.
// It releases the names under which that source has no instance left.
func (wr *Writer) RestoreReservations(source registry.Source, instances map[string]registry.Instance, reservations []store.Document) {
	used := map[string]bool{}
	for id, x := range instances {
		if x.Source == source {
			used[x.Service] = true
			wr.names.Track(newOwnershipRecord(x), store.Key{Kind: KindInstance.Name, Name: id})
		}
	}
	for _, d := range reservations {
		var owner ownership.Record
		if !used[d.Name] && json.Unmarshal(d.Body, &owner) == nil && owner.Source == string(source) {
			// Deleting a placeholder releases the name unless an instance is created first.
			id := "placeholder." + d.Name
			wr.names.Track(owner, store.Key{Kind: KindInstance.Name, Name: id})
			wr.StageDelete(id)
		}
	}
}

// newOwnershipRecord returns a record that reserves x's service name for x's source.
func newOwnershipRecord(x registry.Instance) ownership.Record {
	return ownership.Record{Service: x.Service, Source: string(x.Source)}
}

// Load initializes the Writer from stored documents, skipping corrupt ones. Both results are keyed by
// instance ID: the latest verdict change, and the instance itself. Load must be called before Run.
// It passes each verdict change to visit.
func (wr *Writer) Load(transitions, instances []store.Document, visit func(Record)) (map[string]Record, map[string]registry.Instance) {
	last := map[string]Record{}
	for d, decoded := range decodeAll[Record](transitions) {
		x := decoded.value
		if decoded.err != nil {
			wr.log.Warn("skipping a corrupt health history record", "record", d.Key, "error", decoded.err)
			continue
		}
		wr.addToIndex(x)
		visit(x)
		if last[x.Instance].Tick <= x.Tick {
			last[x.Instance] = x
		}
	}
	clear(wr.instances)
	loaded := make(map[string]registry.Instance, len(instances))
	for d, decoded := range decodeAll[registry.Instance](instances) {
		x := decoded.value
		if err := decoded.err; err != nil || x.ID != d.Name || x.NumericID == 0 {
			wr.log.Warn("skipping a corrupt instance record", "record", d.Key, "error", err)
			continue
		}
		loaded[x.ID], wr.instances[x.ID] = x, maphash.Comparable(hashSeed, x)
	}
	return last, loaded
}

type decoded[T any] struct {
	value T
	err   error
}

// decodeAll iterates over the documents and their decoded bodies, in order. It decodes on all cores,
// because no views are published until a new leader has finished.
func decodeAll[T any](docs []store.Document) iter.Seq2[*store.Document, *decoded[T]] {
	const batchSize, perGoroutine = 4096, 256
	return func(yield func(*store.Document, *decoded[T]) bool) {
		results := make([]decoded[T], min(len(docs), batchSize))
		for batch := range slices.Chunk(docs, batchSize) {
			clear(results)
			var decoders sync.WaitGroup
			for first := 0; first < len(batch); first += perGoroutine {
				decoders.Go(func() {
					for i := first; i < min(first+perGoroutine, len(batch)); i++ {
						results[i].err = json.Unmarshal(batch[i].Body, &results[i].value)
					}
				})
			}
			decoders.Wait()
			for i := range batch {
				if !yield(&batch[i], &results[i]) {
					return
				}
			}
		}
	}
}
