package api

import (
	"context"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

// readLog records the reads of cached kinds that reach a store.
type readLog struct {
	store.Store
	mu    sync.Mutex
	kinds []string
}

func (s *readLog) record(name string) {
	if k := kind.Lookup(name); name == "" || k != nil && k.Cached() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.kinds = append(s.kinds, name)
	}
}

func (s *readLog) take() (kinds []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	kinds, s.kinds = s.kinds, nil
	return kinds
}

func (s *readLog) Get(ctx context.Context, key store.Key) (store.Document, error) {
	s.record(key.Kind)
	return s.Store.Get(ctx, key)
}

func (s *readLog) List(ctx context.Context, q store.Query) ([]store.Document, uint64, error) {
	s.record(q.Kind)
	return s.Store.List(ctx, q)
}

// unaryProcedures returns the procedures of all RPCs without streams.
func unaryProcedures() (out []string) {
	protoregistry.GlobalFiles.RangeFilesByPackage("fairlead.v1", func(f protoreflect.FileDescriptor) bool {
		for i := range f.Services().Len() {
			methods := f.Services().Get(i).Methods()
			for j := range methods.Len() {
				if m := methods.Get(j); !m.IsStreamingServer() && !m.IsStreamingClient() {
					out = append(out, fmt.Sprintf("/%s/%s", m.Parent().FullName(), m.Name()))
				}
			}
		}
		return true
	})
	return out
}

func TestReadOnlyCalls_DoNotReadCachedKindsFromStore(t *testing.T) {
	t.Parallel()
	reads := &readLog{Store: memory.Open(memory.Options{})}
	w := newFixture(t, reads)
	w.seedTwoRevisions()
	if _, err := w.st.Wait(w.ctx, w.st.Written()); err != nil { // so that no call falls back to the store
		t.Fatal(err)
	}
	notInFixture := regexp.MustCompile(`\.(Alert|Job|Queue|Rebuild|Signal)APIService/|Drill$`)
	succeeded := 0
	for _, procedure := range unaryProcedures() {
		rule, _ := rpcauth.RuleFor(procedure)
		if !rule.ReadOnly || rule.Waits || notInFixture.MatchString(procedure) {
			continue
		}
		body := "{}"
		if rule.Field != "" {
			body = fmt.Sprintf(`{%q: "hello"}`, rule.Field)
		}
		reads.take()
		resp, err := http.Post(w.url+procedure, "application/json", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		if resp.Body.Close(); resp.StatusCode == http.StatusOK {
			succeeded++
		}
		var want []string
		if procedure == fairleadv1connect.AdminAPIServiceGetInfoProcedure { // checks that the store works
			want = []string{service.KindGateway.Name}
		}
		if got := reads.take(); !slices.Equal(got, want) {
			t.Errorf("%s read %q from the store, want %q", procedure, got, want)
		}
	}
	if succeeded < 24 {
		t.Errorf("only %d calls succeeded", succeeded)
	}
}

// laggingStore can stall its watches and refuse reads.
type laggingStore struct {
	store.Store
	stalled, down atomic.Bool
}

func (s *laggingStore) List(ctx context.Context, q store.Query) ([]store.Document, uint64, error) {
	if s.down.Load() {
		return nil, 0, store.ErrUnavailable
	}
	return s.Store.List(ctx, q)
}

func (s *laggingStore) Watch(ctx context.Context, after uint64) (store.Watcher, error) {
	w, err := s.Store.Watch(ctx, after)
	return laggingWatcher{w, s}, err
}

type laggingWatcher struct {
	store.Watcher
	s *laggingStore
}

func (w laggingWatcher) Next(ctx context.Context) (store.Commit, error) {
	c, err := w.Watcher.Next(ctx)
	if w.s.stalled.Load() {
		<-ctx.Done()
		return store.Commit{}, ctx.Err()
	}
	return c, err
}

func TestReadOnlyCalls_SeeOtherReplicasWrites(t *testing.T) {
	t.Parallel()
	st := &laggingStore{Store: memory.Open(memory.Options{})}
	leader := newFixture(t, st)
	leader.configure(func(c *Config) {
		c.StoreOutage = func() time.Duration { return map[bool]time.Duration{true: time.Minute}[st.down.Load()] }
	})
	generation := func() int32 {
		t.Helper()
		ctx, call := connect.NewClientContext(leader.ctx)
		resp, err := leader.services.GetService(ctx, &fairleadv1.GetServiceRequest{Service: "web"})
		if err != nil {
			t.Fatal(err)
		}
		if stale := call.ResponseHeader().Get(rpcauth.StaleHeader) != ""; stale != st.down.Load() {
			t.Errorf("the response is marked as stale: %t, want %t", stale, !stale)
		}
		return resp.GetService().GetGeneration()
	}
	leader.mustDeploy(&fairleadv1.DeployRequest{Service: "web"})
	generation() // waits for the tables
	st.stalled.Store(true)
	newFixture(t, st.Store).mustDeploy(&fairleadv1.DeployRequest{Service: "web", ExpectedGeneration: 1, Instances: 3})
	if got := generation(); got != 2 {
		t.Errorf("generation = %d after another replica's write, want 2", got)
	}
	if st.down.Store(true); generation() != 1 {
		t.Error("the tables did not answer during an outage")
	}
}

func TestReadOnlyCalls_DoNotWaitForAnOutageToBeDeclared(t *testing.T) {
	t.Parallel()
	st := &laggingStore{Store: memory.Open(memory.Options{})}
	leader := newFixture(t, st)
	leader.configure(func(c *Config) { c.StoreOutage = func() time.Duration { return 0 } })
	leader.mustDeploy(&fairleadv1.DeployRequest{Service: "web"})
	st.down.Store(true)
	defer st.down.Store(false)
	ctx, call := connect.NewClientContext(leader.ctx)
	if _, err := leader.services.ListServices(ctx, &fairleadv1.ListServicesRequest{}); err != nil || call.ResponseHeader().Get(rpcauth.StaleHeader) == "" {
		t.Errorf("ListServices = %v with headers %v, want a stale response", err, call.ResponseHeader())
	}
}
