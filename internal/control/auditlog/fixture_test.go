package auditlog

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// fixture runs a leader over a store and a bucket in memory.
type fixture struct {
	*Log
	t      *testing.T
	store  store.Store
	bucket *memoryBucket
	stop   func()
	added  []string // the objects of the records, newest first
	// around, if set, wraps each write that the sealer makes to the store or the bucket.
	around func(write func() error) error
}

func inBubble(t *testing.T, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t, store: memory.Open(memory.Options{}), stop: func() {}}
		f.bucket = &memoryBucket{f: f, blobs: map[string][]byte{}}
		f.restart()
		defer func() { f.stop() }()
		test(f)
	})
}

func (f *fixture) restart() {
	f.stop()
	st := audit.Store{Store: hookedStore{f.store, f}}
	f.Log = New(Config{Store: st, Bucket: f.bucket})
	ctx, cancel := context.WithCancel(f.t.Context())
	var running sync.WaitGroup
	running.Go(func() { leader.New(leader.Config{Store: st, ExclusiveStore: true}).Run(ctx, f) })
	f.stop = func() { cancel(); running.Wait() }
	synctest.Wait()
}

func (f *fixture) check(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) write(do func() error) error {
	if f.around == nil {
		return do()
	}
	return f.around(do)
}

// add commits a change with a record for each of the services.
func (f *fixture) add(services ...string) {
	for _, service := range services {
		object := fmt.Sprint(service, len(f.added))
		ctx, end := f.cfg.Recorder.Begin(f.t.Context(), audit.Record{Actor: "user/" + service + "-owner", Service: service, Object: object}, false)
		var tx records.Tx
		records.Put(&tx, kind.Of[int]{Name: "thing"}, object, 0, 1)
		f.check(tx.Commit(ctx, f.cfg.Store))
		end(nil)
		f.added = slices.Insert(f.added, 0, object)
	}
}

// addSegments seals n segments with two records each.
func (f *fixture) addSegments(n int) {
	for range n {
		f.add("web", "db")
		time.Sleep(sealDelay + time.Second)
		synctest.Wait()
	}
}

// list returns the objects of the records on all pages.
func (f *fixture) list(q Query) (objects []string, problems alert.List) {
	for {
		page, err := f.List(f.t.Context(), q)
		f.check(err)
		for _, r := range page.Records {
			if r.Object != "" {
				objects = append(objects, r.Object)
			}
		}
		if problems, q.PageToken = append(problems, page.Problems...), page.NextToken; q.PageToken == "" {
			return objects, problems
		}
	}
}

func summary(alerts alert.List) string {
	var out []string
	for _, a := range alerts {
		out = append(out, strings.TrimPrefix(string(a.Reason), "Segment")+a.Details["number"])
	}
	return strings.Join(out, " ")
}

// wantIntact checks that the log verifies, and that it lists every record once.
func (f *fixture) wantIntact(notes string) Report {
	f.t.Helper()
	r, err := f.Verify(f.t.Context(), time.Time{})
	if f.check(err); len(r.Problems) > 0 || r.Unsealed > 0 || summary(r.Notes) != notes {
		f.t.Errorf("report = %+v, want notes %q only", r, notes)
	}
	if got, problems := f.list(Query{}); !slices.Equal(got, f.added) || len(problems) > 0 {
		f.t.Errorf("listed %v with %v, want %v", got, problems, f.added)
	}
	return r
}

type hookedStore struct {
	store.Store
	f *fixture
}

func (s hookedStore) Apply(ctx context.Context, txn store.Transaction) (result store.Result, err error) {
	if len(txn.Writes) == 0 || txn.Writes[0].Kind != headKind.Name {
		return s.Store.Apply(ctx, txn)
	}
	err = s.f.write(func() (err error) { result, err = s.Store.Apply(ctx, txn); return err })
	return result, err
}

type memoryBucket struct {
	bucket.Bucket
	f     *fixture
	hung  atomic.Bool
	reads atomic.Int32

	mu       sync.Mutex
	blobs    map[string][]byte
	shadowed []string
}

func (b *memoryBucket) lock(ctx context.Context) error {
	if b.hung.Load() {
		<-ctx.Done()
		return ctx.Err()
	}
	b.mu.Lock()
	return nil
}

func (b *memoryBucket) names() []string { return slices.Sorted(maps.Keys(b.blobs)) }

func (b *memoryBucket) Shadowed(context.Context, string) ([]string, error) { return b.shadowed, nil }

func (b *memoryBucket) Put(ctx context.Context, name string, r io.Reader, _ bool) (bucket.Info, error) {
	return bucket.Info{}, b.f.write(func() (err error) {
		if err := bucket.CheckName(name); err != nil {
			return err
		}
		if err := b.lock(ctx); err != nil {
			return err
		}
		defer b.mu.Unlock()
		if b.blobs[name] != nil {
			return bucket.ErrExists
		}
		b.blobs[name], err = io.ReadAll(r)
		return err
	})
}

func (b *memoryBucket) Open(ctx context.Context, name string) (io.ReadCloser, bucket.Info, error) {
	if err := b.lock(ctx); err != nil {
		return nil, bucket.Info{}, err
	}
	defer b.mu.Unlock()
	if b.reads.Add(1); b.blobs[name] == nil {
		return nil, bucket.Info{}, bucket.ErrNotFound
	}
	return io.NopCloser(bytes.NewReader(b.blobs[name])), bucket.Info{}, nil
}

func (b *memoryBucket) List(ctx context.Context, prefix, after string) (out []bucket.Info, _ error) {
	if err := b.lock(ctx); err != nil {
		return nil, err
	}
	defer b.mu.Unlock()
	for _, name := range b.names() {
		if strings.HasPrefix(name, prefix) && name > after {
			out = append(out, bucket.Info{Name: name})
		}
	}
	return out, nil
}
