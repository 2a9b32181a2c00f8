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
	// commitWait is how long a transition may keep a view waiting; one that
	// takes longer is in force first and marked as recorded late.
	commitWait = 50 * time.Millisecond
	// KeptTransitions of a service, beside the last one of each instance that
	// there is: a rebuild starts from it.
	KeptTransitions  = 500
	SlackTransitions = 50
	// mostWaiting transitions wait for a store that does not answer.
	mostWaiting       = 10_000
	retryAfter        = time.Second
	FinalWriteTimeout = time.Second // for what waits when the term ends
)

// Writer stores transitions in order, together with changed instances. It is safe for concurrent use.
type Writer struct {
	commit func(context.Context, []store.Write) error
	names  *ownership.Tracker
	log    *slog.Logger

	mu       sync.Mutex
	waiting  []*waiting
	rows     map[string]rowWrite          // :: instance → its row as it is to be written
	sent     map[string]rowWrite          // :: instance → its row as it was sent
	posts    []store.Write                // to be written beside them
	posting  int                          // of posts, at its front
	staged   bool                         // a row changed since put was last called
	known    map[string]registry.Instance // :: instance → its row as it is, or is to be, on disk
	writing  int                          // of waiting, at its front
	written  chan struct{}                // closed when nothing waits
	wake     chan struct{}                // holds one
	kept     map[string][]entry           // :: service → its records, oldest first
	last     map[string]map[string]lastly // :: service → instance → its last record
	dropped  uint64
	lateness uint64
}

type waiting struct {
	Record
	saidLate bool // as it was sent
}

// lastly is when an instance's verdict or rule changed last.
type lastly struct {
	tick int64
	at   time.Time
	name string // of the record
}

// entry is one record in the store.
type entry struct {
	key      store.Key
	instance string
	tick     int64
}

// NewWriter returns a Writer. The commit function must be fenced by the leader's epoch.
func NewWriter(st store.Store, commit func(context.Context, []store.Write) error, log *slog.Logger) *Writer {
	names := ownership.NewTracker(st, commit)
	r := &Writer{
		names: names, commit: names.Commit, log: log, wake: make(chan struct{}, 1), written: make(chan struct{}),
		kept: map[string][]entry{}, last: map[string]map[string]lastly{}, rows: map[string]rowWrite{},
		known: map[string]registry.Instance{},
	}
	close(r.written)
	return r
}

// note enters a record that the store has.
func (r *Writer) note(x Record) {
	e := entry{x.Key(), x.Instance, x.Tick}
	list := r.kept[x.Service]
	if i, found := slices.BinarySearchFunc(list, e, func(a, b entry) int { return strings.Compare(a.key.Name, b.key.Name) }); !found {
		r.kept[x.Service] = slices.Insert(list, i, e)
	}
	if r.last[x.Service] == nil {
		r.last[x.Service] = map[string]lastly{}
	}
	if old := r.last[x.Service][x.Instance]; old.tick <= x.Tick {
		r.last[x.Service][x.Instance] = lastly{x.Tick, x.At, e.key.Name}
	}
}

// ChangedAt is when the instance's verdict or rule changed last.
func (r *Writer) ChangedAt(service, instance string) time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.last[service][instance].at
}

// Put has transitions recorded, and the rows that were staged, and waits for
// that, though not for long.
func (r *Writer) Put(ctx context.Context, all []Record) {
	written, some := r.Queue(all)
	if !some {
		return
	}
	timer := time.NewTimer(commitWait)
	defer timer.Stop()
	select { // on disk, or too late
	case <-written:
	case <-timer.C:
		r.late()
	case <-ctx.Done():
	}
}

// Queue reports nothing where nothing is new: what waits from before waits on.
func (r *Writer) Queue(all []Record) (written <-chan struct{}, some bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(all) == 0 && !r.staged {
		return nil, false
	}
	r.staged = false
	select {
	case <-r.written:
		r.written = make(chan struct{})
	default: // something waits from before
	}
	for _, x := range all {
		r.waiting = append(r.waiting, &waiting{Record: x})
	}
	if over := len(r.waiting) - mostWaiting; over > 0 && over <= len(r.waiting)-r.writing {
		r.waiting = slices.Delete(r.waiting, r.writing, r.writing+over)
		r.dropped += uint64(over)
	}
	notify.Signal(r.wake)
	return r.written, true
}

// late marks everything that waits: it is in force, and not on disk.
func (r *Writer) late() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, w := range r.waiting {
		if !w.Late {
			w.Late = true
			r.lateness++
		}
	}
}

// Run writes until ctx ends, and then once more what waits.
func (r *Writer) Run(ctx context.Context) {
	for {
		select { // the end, or something to write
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

// write writes what waits. It reports whether something waits still.
func (r *Writer) write(ctx context.Context) (more bool) {
	writes := r.take()
	if len(writes) == 0 {
		return r.settle(true)
	}
	err := r.commit(ctx, writes)
	if err != nil && ctx.Err() == nil {
		r.log.Warn("transitions and rows are not recorded yet", "writes", len(writes), "error", err)
		r.late()
		retry.Sleep(ctx, retryAfter)
	}
	return r.settle(err == nil)
}

// most writes of one commit.
const mostWrites = 500

func (r *Writer) take() (writes []store.Write) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.writing = min(len(r.waiting), mostWrites)
	for _, w := range r.waiting[:r.writing] {
		w.saidLate = w.Late
		writes = append(writes, w.write())
	}
	r.posting = min(len(r.posts), mostWrites-len(writes))
	writes = append(writes, r.posts[:r.posting]...)
	r.sent = map[string]rowWrite{}
	for id, w := range r.rows {
		if len(writes) == mostWrites {
			break
		}
		writes, r.sent[id] = append(writes, w.write(id)), w
	}
	return writes
}

func (r *Writer) settle(done bool) (more bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if done {
		again := r.waiting[:0:0]
		for _, w := range r.waiting[:r.writing] {
			r.note(w.Record)
			if w.Late != w.saidLate {
				again = append(again, w)
			}
		}
		r.waiting = append(again, r.waiting[r.writing:]...)
		r.posts = r.posts[r.posting:]
		for id, w := range r.sent {
			if r.rows[id] == w { // it did not change meanwhile
				delete(r.rows, id)
			}
		}
	}
	r.writing, r.posting = 0, 0
	left := len(r.waiting) + len(r.rows) + len(r.posts)
	if left == 0 && done {
		select {
		case <-r.written: // said already
		default:
			close(r.written)
		}
	}
	return left > 0
}

func (r *Writer) forget(over []entry) {
	gone := map[string]bool{} // :: name of a record
	for _, e := range over {
		gone[e.key.Name] = true
	}
	for name, list := range r.kept {
		if len(gone) == 0 {
			return
		}
		r.kept[name] = slices.DeleteFunc(list, func(e entry) bool { return gone[e.key.Name] })
		for instance, x := range r.last[name] {
			if gone[x.name] {
				delete(r.last[name], instance)
			}
		}
	}
}

// services that have records.
func (r *Writer) services() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Keys(r.kept))
}

// Counts returns the numbers of transitions that were stored late or never.
func (r *Writer) Counts() (late, dropped uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.lateness, r.dropped
}

// mostPosts wait for a store that does not answer.
const mostPosts = 1000

// Post has something written with the next transitions.
func (r *Writer) Post(w store.Write) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.posts, r.staged = append(r.posts, w), true
	if over := len(r.posts) - mostPosts; over > 0 && r.posting == 0 {
		r.posts = slices.Delete(r.posts, 0, over)
	}
}

// rowWrite is what is to become of an instance's row in the store.
type rowWrite struct {
	row    registry.Instance
	erased bool
}

// write may be repeated: it says the same each time.
func (w rowWrite) write(id string) store.Write {
	key := store.Key{Kind: KindInstance, Name: id}
	if w.erased {
		return store.Write{Key: key, Any: true, Delete: true}
	}
	b, err := json.Marshal(w.row)
	if err != nil { // it holds nothing that JSON cannot say
		panic("discovery: cannot encode a row: " + err.Error())
	}
	return store.Write{Key: key, Any: true, Body: b}
}

// lasting is the row without what its authority says anew at each listing.
func lasting(x registry.Instance) registry.Instance {
	x.Listening, x.Expired, x.Missing = false, false, 0
	return x
}

// Stage has a row written with the next transitions, if it is not on disk as it
// is.
func (r *Writer) Stage(x registry.Instance) {
	x = lasting(x)
	r.mu.Lock()
	defer r.mu.Unlock()
	if was, known := r.known[x.ID]; known && was == x {
		return
	}
	r.known[x.ID], r.rows[x.ID], r.staged = x, rowWrite{row: x}, true
}

// Unstage has a row erased with the next transitions.
func (r *Writer) Unstage(id string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.known, id)
	r.rows[id], r.staged = rowWrite{erased: true}, true
}

// beyond are the service's records that are too many for the store, or too old:
// all but the last of each instance that there is, from which a rebuild starts.
func (r *Writer) beyond(service string, now int64, living func(id string) bool) (over []entry) {
	list := r.of(service)
	last := map[string]string{} // :: instance → name of its last record
	for _, e := range list {
		last[e.instance] = e.key.Name
	}
	n, old := 0, false
	if len(list) > KeptTransitions+SlackTransitions {
		n = len(list) - KeptTransitions
	}
	for i, e := range list {
		spare := last[e.instance] == e.key.Name && living(e.instance)
		if !spare && (i < n || now-e.tick > SealWith) {
			over, old = append(over, e), old || now-e.tick > SealAfter
		}
	}
	if n == 0 && !old {
		return nil
	}
	return over[:min(len(over), mostWrites)]
}

// of are the service's records in the store, oldest first.
func (r *Writer) of(service string) []entry {
	r.mu.Lock()
	defer r.mu.Unlock()
	return append([]entry(nil), r.kept[service]...)
}

// gone notes that records were erased.
func (r *Writer) gone(all []entry) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.forget(all)
	for name, list := range r.kept {
		if len(list) == 0 {
			delete(r.kept, name)
			delete(r.last, name)
		}
	}
}

// Stored is how many transitions the store holds.
func (r *Writer) Stored() (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, list := range r.kept {
		n += len(list)
	}
	return n
}

// Persist stores an instance synchronously. Its source owns the service name until the last such
// instance is deleted.
func (r *Writer) Persist(ctx context.Context, x registry.Instance) error {
	err := r.names.Create(ctx, ownerOf(x), rowWrite{row: lasting(x)}.write(x.ID))
	if err != nil {
		r.Unstage(x.ID) // it may have been stored despite the error
	}
	return err
}

// Adopt takes over the instances that a source stored with Persist in earlier terms, and releases
// the source's names that have no readable instance.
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
			r.Unstage(id)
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
			r.log.Warn("skipping a corrupt transition", "record", d.Key, "error", err)
			continue
		}
		r.note(x)
		if last[x.Instance].Tick <= x.Tick {
			last[x.Instance] = x
		}
	}
	clear(r.known)
	for _, d := range instances {
		var x registry.Instance
		if err := json.Unmarshal(d.Body, &x); err != nil || x.ID != d.Name || x.Handle == 0 {
			r.log.Warn("skipping a corrupt instance", "record", d.Key, "error", err)
			continue
		}
		r.known[x.ID] = x
	}
	return last, maps.Clone(r.known)
}
