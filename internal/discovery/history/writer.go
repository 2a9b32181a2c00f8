// Package history persists the results of discovery. A [Writer] stores transitions and instances,
// and an [Archiver] moves old records and evidence to the bucket.
package history

import (
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/internal/platform/ownership"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

const (
	// commitWait limits how long storing a transition may delay a view. After that, the transition
	// takes effect and is marked Late.
	commitWait = 50 * time.Millisecond
	// MaxStoredTransitions is the number of transitions per service that stay in the store, in addition
	// to each registered instance's last one, which a rebuild needs.
	MaxStoredTransitions = 500
	SlackTransitions     = 50
	// maxPendingRecords limits the queue while the store is unavailable.
	maxPendingRecords = 10_000
	retryAfter        = time.Second
	FinalWriteTimeout = time.Second // for flushing at the end of a term
)

// Writer stores changes of health verdict (transitions) in order and in the background, together with
// changed instances. It is safe for concurrent use.
type Writer struct {
	commit func(context.Context, []store.Write) error
	names  *ownership.Tracker // which source owns each service name
	log    *slog.Logger

	mu        sync.Mutex
	pending   []*pendingRecord
	rows      map[string]instanceWrite         // pending, by instance ID
	sent      map[string]instanceWrite         // in flight, by instance ID
	posts     []store.Write                    // other pending writes
	posting   int                              // length of the in-flight prefix of posts
	staged    bool                             // a write was added since the last Queue
	known     map[string]registry.Instance     // stored or staged values, by instance ID
	writing   int                              // length of the in-flight prefix of pending
	written   chan struct{}                    // closed when nothing is pending
	wake      chan struct{}                    // capacity 1
	stored    map[string][]entry               // by service, oldest first
	last      map[string]map[string]lastChange // by service, then by instance ID
	dropped   uint64                           // transitions lost because the queue was full
	lateCount uint64                           // transitions that took effect before they were stored
}

// pendingRecord is a verdict transition that waits to be stored.
type pendingRecord struct {
	Record
	sentAsLate bool // value of Late in the last write
}

// lastChange identifies an instance's latest stored transition.
type lastChange struct {
	tick int64
	at   time.Time
	name string // of the record
}

// entry identifies a stored transition or policy change.
type entry struct {
	key      store.Key
	instance string
	tick     int64
}

// NewWriter returns a Writer. commit must fail once this replica is no longer the leader.
func NewWriter(st store.Store, commit func(context.Context, []store.Write) error, log *slog.Logger) *Writer {
	names := ownership.NewTracker(st, commit)
	r := &Writer{
		names: names, commit: names.Commit, log: log, wake: make(chan struct{}, 1), written: make(chan struct{}),
		stored: map[string][]entry{}, last: map[string]map[string]lastChange{}, rows: map[string]instanceWrite{},
		known: map[string]registry.Instance{},
	}
	close(r.written)
	return r
}

// index adds a stored record to the in-memory indexes.
func (r *Writer) index(x Record) {
	e := entry{x.Key(), x.Instance, x.Tick}
	list := r.stored[x.Service]
	if i, found := slices.BinarySearchFunc(list, e, func(a, b entry) int { return strings.Compare(a.key.Name, b.key.Name) }); !found {
		r.stored[x.Service] = slices.Insert(list, i, e)
	}
	if r.last[x.Service] == nil {
		r.last[x.Service] = map[string]lastChange{}
	}
	if old := r.last[x.Service][x.Instance]; old.tick <= x.Tick {
		r.last[x.Service][x.Instance] = lastChange{x.Tick, x.At, e.key.Name}
	}
}

// ChangedAt returns the time of an instance's last verdict or rule change.
func (r *Writer) ChangedAt(service, instance string) time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.last[service][instance].at
}

// Put queues the records, and waits up to commitWait for them and other new writes to be stored.
func (r *Writer) Put(ctx context.Context, all []Record) {
	written, queued := r.Queue(all)
	if !queued {
		return
	}
	timer := time.NewTimer(commitWait)
	defer timer.Stop()
	select {
	case <-written:
	case <-timer.C:
		r.markLate()
	case <-ctx.Done():
	}
}

// Queue starts storing the records and any writes added by Stage, StageDelete or Post. written is
// closed when all are stored. queued is false if nothing is new, even if earlier writes are pending.
func (r *Writer) Queue(all []Record) (written <-chan struct{}, queued bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(all) == 0 && !r.staged {
		return nil, false
	}
	r.staged = false
	select {
	case <-r.written:
		r.written = make(chan struct{})
	default: // earlier writes are pending
	}
	for _, x := range all {
		r.pending = append(r.pending, &pendingRecord{Record: x})
	}
	if excess := len(r.pending) - maxPendingRecords; excess > 0 && excess <= len(r.pending)-r.writing {
		r.pending = slices.Delete(r.pending, r.writing, r.writing+excess)
		r.dropped += uint64(excess)
	}
	notify.Signal(r.wake)
	return r.written, true
}

// markLate marks all pending transitions as having taken effect before being stored.
func (r *Writer) markLate() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, w := range r.pending {
		if !w.Late {
			w.Late = true
			r.lateCount++
		}
	}
}

// Run stores queued writes until ctx is done, and then makes one final attempt.
func (r *Writer) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			last, cancel := context.WithTimeout(context.WithoutCancel(ctx), FinalWriteTimeout)
			defer cancel()
			r.write(last)
			return
		case <-r.wake:
		}
		for r.write(ctx) && ctx.Err() == nil {
		}
	}
}

// write commits one batch and reports whether more writes are pending.
func (r *Writer) write(ctx context.Context) (more bool) {
	writes := r.nextBatch()
	if len(writes) == 0 {
		return r.finishBatch(true)
	}
	err := r.commit(ctx, writes)
	if err != nil && ctx.Err() == nil {
		r.log.Warn("cannot store instances and their health changes; retrying", "writes", len(writes), "error", err)
		r.markLate()
		retry.Sleep(ctx, retryAfter)
	}
	return r.finishBatch(err == nil)
}

const maxWritesPerCommit = 500

func (r *Writer) nextBatch() (writes []store.Write) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.writing = min(len(r.pending), maxWritesPerCommit)
	for _, w := range r.pending[:r.writing] {
		w.sentAsLate = w.Late
		writes = append(writes, w.write())
	}
	r.posting = min(len(r.posts), maxWritesPerCommit-len(writes))
	writes = append(writes, r.posts[:r.posting]...)
	r.sent = map[string]instanceWrite{}
	for id, w := range r.rows {
		if len(writes) == maxWritesPerCommit {
			break
		}
		writes, r.sent[id] = append(writes, w.write(id)), w
	}
	return writes
}

// finishBatch dequeues the in-flight writes if they were committed, and reports whether any remain.
func (r *Writer) finishBatch(committed bool) (more bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if committed {
		rewrite := r.pending[:0:0]
		for _, w := range r.pending[:r.writing] {
			r.index(w.Record)
			if w.Late != w.sentAsLate {
				rewrite = append(rewrite, w)
			}
		}
		r.pending = append(rewrite, r.pending[r.writing:]...)
		r.posts = r.posts[r.posting:]
		for id, w := range r.sent {
			if r.rows[id] == w { // unchanged during the commit
				delete(r.rows, id)
			}
		}
	}
	r.writing, r.posting = 0, 0
	left := len(r.pending) + len(r.rows) + len(r.posts)
	if left == 0 && committed {
		select {
		case <-r.written: // already closed
		default:
			close(r.written)
		}
	}
	return left > 0
}

// services returns the names of the services that have records.
func (r *Writer) services() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Keys(r.stored))
}

// Counts returns how many health changes took effect before being stored, and how many were lost.
func (r *Writer) Counts() (late, dropped uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.lateCount, r.dropped
}

// maxPendingPosts limits the writes queued by Post while the store is unavailable.
const maxPendingPosts = 1000

// Post queues an arbitrary store write for the next commit, without waiting for it.
func (r *Writer) Post(w store.Write) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.posts, r.staged = append(r.posts, w), true
	if excess := len(r.posts) - maxPendingPosts; excess > 0 && r.posting == 0 {
		r.posts = slices.Delete(r.posts, 0, excess)
	}
}

// instanceWrite is a pending update or deletion of a stored instance.
type instanceWrite struct {
	row     registry.Instance
	deleted bool
}

// write returns the corresponding idempotent store write.
func (w instanceWrite) write(id string) store.Write {
	key := store.Key{Kind: KindInstance, Name: id}
	if w.deleted {
		return store.Write{Key: key, Unconditional: true, Delete: true}
	}
	b, err := json.Marshal(w.row)
	if err != nil { // unreachable
		panic("discovery: cannot encode an instance: " + err.Error())
	}
	return store.Write{Key: key, Unconditional: true, Body: b}
}

// persistentFields returns x without the fields that need no storing because its source resends them.
func persistentFields(x registry.Instance) registry.Instance {
	x.Listening, x.Expired, x.Missing = false, false, 0
	return x
}

// Stage adds an instance to the next batch if it differs from the stored one.
func (r *Writer) Stage(x registry.Instance) {
	x = persistentFields(x)
	r.mu.Lock()
	defer r.mu.Unlock()
	if old, known := r.known[x.ID]; known && old == x {
		return
	}
	r.known[x.ID], r.rows[x.ID], r.staged = x, instanceWrite{row: x}, true
}

// StageDelete adds the deletion of an instance to the next batch.
func (r *Writer) StageDelete(id string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.known, id)
	r.rows[id], r.staged = instanceWrite{deleted: true}, true
}

// archivable returns a service's records that exceed the count or age limit. It excludes each
// registered instance's last record, from which a new leader resumes.
func (r *Writer) archivable(service string, now int64, registered func(id string) bool) (excess []entry) {
	list := r.entries(service)
	last := map[string]string{} // record name by instance ID
	for _, e := range list {
		last[e.instance] = e.key.Name
	}
	n, old := 0, false
	if len(list) > MaxStoredTransitions+SlackTransitions {
		n = len(list) - MaxStoredTransitions
	}
	for i, e := range list {
		needed := last[e.instance] == e.key.Name && registered(e.instance)
		if !needed && (i < n || now-e.tick > ArchiveMinAgeTicks) {
			excess, old = append(excess, e), old || now-e.tick > ArchiveAfterTicks
		}
	}
	if n == 0 && !old {
		return nil
	}
	return excess[:min(len(excess), maxWritesPerCommit)]
}

// entries returns a service's stored records, oldest first.
func (r *Writer) entries(service string) []entry {
	r.mu.Lock()
	defer r.mu.Unlock()
	return append([]entry(nil), r.stored[service]...)
}

// markDeleted removes deleted records from the indexes.
func (r *Writer) markDeleted(all []entry) {
	r.mu.Lock()
	defer r.mu.Unlock()
	gone := map[string]bool{} // by record name
	for _, e := range all {
		gone[e.key.Name] = true
	}
	for name, list := range r.stored {
		r.stored[name] = slices.DeleteFunc(list, func(e entry) bool { return gone[e.key.Name] })
		maps.DeleteFunc(r.last[name], func(_ string, x lastChange) bool { return gone[x.name] })
		if len(r.stored[name]) == 0 {
			delete(r.stored, name)
			delete(r.last, name)
		}
	}
}

// Stored returns the number of transitions in the store.
func (r *Writer) Stored() (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, list := range r.stored {
		n += len(list)
	}
	return n
}

// Persist stores an instance synchronously and reserves its service's name for the instance's source,
// such as leases. The name is released when the last instance stored this way is deleted.
func (r *Writer) Persist(ctx context.Context, x registry.Instance) error {
	err := r.names.Create(ctx, ownerOf(x), instanceWrite{row: persistentFields(x)}.write(x.ID))
	if err != nil {
		r.StageDelete(x.ID) // it may have been stored despite the error
	}
	return err
}

// Adopt takes over the service names that earlier leaders reserved for a source with Persist. rows
// holds the stored instances and owners the stored reservations. Names for which the source has no
// instance left are released.
func (r *Writer) Adopt(source registry.Source, rows map[string]registry.Instance, owners []store.Document) {
	used := map[string]bool{}
	for id, x := range rows {
		if x.Source == source {
			used[x.Service] = true
			r.names.Track(ownerOf(x), store.Key{Kind: KindInstance, Name: id})
		}
	}
	for _, d := range owners {
		var owner ownership.Record
		if !used[d.Name] && json.Unmarshal(d.Body, &owner) == nil && owner.Source == string(source) {
			// Deleting a placeholder releases the name unless an instance is created first.
			id := "placeholder." + d.Name
			r.names.Track(owner, store.Key{Kind: KindInstance, Name: id})
			r.StageDelete(id)
		}
	}
}

func ownerOf(x registry.Instance) ownership.Record {
	return ownership.Record{Service: x.Service, Source: string(x.Source)}
}

// Load indexes the stored transitions and instances, skipping corrupt ones. It returns each
// instance's last transition and the instances, by ID. It must be called before Run.
func (r *Writer) Load(transitions, instances []store.Document) (map[string]Record, map[string]registry.Instance) {
	last := map[string]Record{}
	for _, d := range transitions {
		var x Record
		if err := json.Unmarshal(d.Body, &x); err != nil {
			r.log.Warn("skipping a corrupt health history record", "record", d.Key, "error", err)
			continue
		}
		r.index(x)
		if last[x.Instance].Tick <= x.Tick {
			last[x.Instance] = x
		}
	}
	clear(r.known)
	for _, d := range instances {
		var x registry.Instance
		if err := json.Unmarshal(d.Body, &x); err != nil || x.ID != d.Name || x.Handle == 0 {
			r.log.Warn("skipping a corrupt instance record", "record", d.Key, "error", err)
			continue
		}
		r.known[x.ID] = x
	}
	return last, maps.Clone(r.known)
}
