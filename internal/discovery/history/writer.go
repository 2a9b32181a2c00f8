// Package history persists the results of discovery. A [Writer] stores instances and their verdict
// changes (transitions), and an [Archiver] moves old records and evidence to the bucket.
package history

import (
	"context"
	"encoding/json"
	"log/slog"
	"slices"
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
	// lateAfter is how long a verdict change may wait to be stored before it is marked as late.
	lateAfter = time.Second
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

// Writer stores verdict changes (records), instances and other documents in the background. Records
// are stored in order. It is safe for concurrent use.
type Writer struct {
	Index *Index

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
	recordsInFlight   int                      // how many of pendingRecords are being committed
	written           chan struct{}            // closed when nothing is pending
	wake              chan struct{}            // capacity 1
	dropped           uint64                   // records lost because the queue was full
	lateCount         uint64                   // records that were marked as late
}

// pendingRecord is a verdict change that is waiting to be stored.
type pendingRecord struct {
	Record
	queuedAt      time.Time
	writtenAsLate bool // the last write had StoredLate set
}

// NewWriter returns a Writer. commit must fail once this replica is no longer the leader. index has the
// records of earlier leaders.
func NewWriter(st store.Store, index *Index, commit func(context.Context, []store.Write) error, log *slog.Logger) *Writer {
	names := ownership.NewTracker(st, commit)
	r := &Writer{
		names: names, commit: names.Commit, log: log, wake: make(chan struct{}, 1), written: make(chan struct{}),
		Index: index, pendingInstances: map[string]instanceWrite{},
	}
	disk, ok := st.(interface{ DiskFull() bool })
	r.diskFull = func() bool { return ok && disk.DiskFull() }
	close(r.written)
	return r
}

// Queue starts storing the records, the instances that they changed, and all staged writes. It returns a channel
// that is closed once they are stored, or nil if there is nothing new to store.
func (wr *Writer) Queue(records []Record, instances ...registry.Instance) (written <-chan struct{}) {
	wr.mu.Lock()
	defer wr.mu.Unlock()
	if len(records) == 0 && !wr.needsCommit {
		return nil
	}
	wr.needsCommit = false
	if notify.IsClosed(wr.written) { // otherwise, earlier writes are pending
		wr.written = make(chan struct{})
	}
	for _, x := range instances {
		wr.pendingInstances[x.ID] = instanceWrite{instance: WhenStored(x)}
	}
	for _, x := range records {
		wr.pendingRecords = append(wr.pendingRecords, &pendingRecord{Record: x, queuedAt: time.Now()})
	}
	if excess := len(wr.pendingRecords) - maxPendingRecords; excess > 0 && excess <= len(wr.pendingRecords)-wr.recordsInFlight {
		wr.pendingRecords = slices.Delete(wr.pendingRecords, wr.recordsInFlight, wr.recordsInFlight+excess)
		wr.dropped += uint64(excess)
	}
	notify.Signal(wr.wake)
	return wr.written
}

// Stored returns a channel that is closed once everything queued so far is stored.
func (wr *Writer) Stored() <-chan struct{} {
	wr.mu.Lock()
	defer wr.mu.Unlock()
	return wr.written
}

// MarkLate marks the records that have waited too long to be stored. Call it once a second.
func (wr *Writer) MarkLate() {
	wr.mu.Lock()
	defer wr.mu.Unlock()
	for _, w := range wr.pendingRecords {
		if !w.StoredLate && time.Since(w.queuedAt) >= lateAfter {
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
		retry.Sleep(ctx, commitRetryDelay)
		return wr.finishBatch(false)
	}
	err := wr.commit(ctx, writes)
	if err != nil && ctx.Err() == nil {
		wr.log.Warn("cannot store instances and their health changes; retrying", "writes", len(writes), "error", err)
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
	wr.recordsInFlight, wr.instancesInFlight = min(len(wr.pendingRecords), maxWritesPerCommit/2), map[string]instanceWrite{}
	records = make([]Record, wr.recordsInFlight)
	for i, w := range wr.pendingRecords[:wr.recordsInFlight] {
		records[i], w.writtenAsLate = w.Record, w.StoredLate
		if x, pending := wr.pendingInstances[w.Instance]; pending { // a new leader cannot use the record without it
			wr.instancesInFlight[w.Instance] = x
		}
	}
	wr.docsInFlight = min(len(wr.pendingDocs), maxWritesPerCommit-len(records)-len(wr.instancesInFlight))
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
			wr.Index.Add(&w.Record)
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
	if left == 0 && committed && !notify.IsClosed(wr.written) {
		close(wr.written)
	}
	return left > 0
}

// Counts returns how many health changes were stored late, and how many were lost.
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
	if excess := len(wr.pendingDocs) - maxPendingDocs; excess > 0 {
		wr.pendingDocs = slices.Delete(wr.pendingDocs, wr.docsInFlight, wr.docsInFlight+excess)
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

// WhenStored returns x without the fields that a new leader recomputes instead of loading.
func WhenStored(x registry.Instance) registry.Instance {
	x.Listening = x.Listening && (x.Source == registry.Lease || x.Source == registry.Static) // it cannot change for these
	x.Expired, x.Unannounced, x.RevisionUID = false, false, ""
	return x
}

// SameWhenStored reports whether two versions of an instance differ only in what is not stored.
func SameWhenStored(a, b registry.Instance) bool {
	return WhenStored(a) == WhenStored(b)
}

// StageInstance adds an instance to the next batch.
func (wr *Writer) StageInstance(x registry.Instance) {
	wr.mu.Lock()
	defer wr.mu.Unlock()
	wr.pendingInstances[x.ID], wr.needsCommit = instanceWrite{instance: WhenStored(x)}, true
}

// StageDelete adds the deletion of an instance to the next batch.
func (wr *Writer) StageDelete(id string) {
	wr.mu.Lock()
	defer wr.mu.Unlock()
	wr.pendingInstances[id], wr.needsCommit = instanceWrite{deleted: true}, true
}

// CreateInstance stores an instance synchronously. It also reserves the service name, so that no
// other source can register instances under it. Deleting the last such instance releases the name.
func (wr *Writer) CreateInstance(ctx context.Context, x registry.Instance) error {
	err := wr.names.Create(ctx, newOwnershipRecord(x), instanceWrite{instance: WhenStored(x)}.toStoreWrite(x.ID))
	if err != nil {
		wr.StageDelete(x.ID) // it may have been stored despite the error
	}
	return err
}

// RestoreReservations resumes tracking the service names that earlier leaders reserved for a source.
// It releases the names under which that source has no instance left.
func (wr *Writer) RestoreReservations(source registry.Source, instances []*registry.Instance, reservations []store.Document) {
	used := map[string]bool{}
	for _, x := range instances {
		if x.Source == source {
			used[x.Service] = true
			wr.names.Track(newOwnershipRecord(*x), store.Key{Kind: KindInstance.Name, Name: x.ID})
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
