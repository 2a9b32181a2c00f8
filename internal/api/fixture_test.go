package api

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/control/alerting"
	"github.com/fairlead-platform/fairlead/internal/control/keyring"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/deploy/rollout"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/secret"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/sourcetest"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/static"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/sqlite"
	"github.com/fairlead-platform/fairlead/view"
)

// eachStore runs a test over the memory store and SQLite.
func eachStore(t *testing.T, test func(*testing.T, *fixture)) {
	t.Run("memory", func(t *testing.T) { test(t, newFixture(t, memory.Open(memory.Options{}))) })
	t.Run("sqlite", func(t *testing.T) { test(t, newFixture(t, sqliteStore(t))) })
}

func sqliteStore(t *testing.T) store.Store {
	t.Helper()
	st, err := sqlite.Open(sqlite.Options{Path: filepath.Join(t.TempDir(), "store.db")})
	if err != nil {
		t.Fatal(err)
	}
	return st
}

// fixture serves the API over HTTP and fakes the cluster state behind it.
type fixture struct {
	rollout   service.RolloutStatus
	t         *testing.T
	ctx       context.Context
	st        *table.DB
	config    Config
	api       *API
	handler   atomic.Value // http.Handler
	cluster   atomic.Pointer[service.ClusterState]
	url       string
	services  fairleadv1connect.ServiceAPIServiceClient
	admin     fairleadv1connect.AdminAPIServiceClient
	discovery fairleadv1connect.DiscoveryAPIServiceClient
	resources fairleadv1connect.ResourceServiceClient
	bucket    *fakeBucket

	mu       sync.Mutex
	hosts    []fleet.HostState
	gateways []routing.GatewayState
	retired  []string
	stops    []service.PendingStop
	retryAt  time.Time
	alerts   condition.Alerts // returned for every service
	lines    []workload.LogLine
}

func newFixture(t *testing.T, underlying store.Store) *fixture {
	st := tabletest.Open(t, underlying)
	ca, err := identity.OpenCA(t.TempDir(), identity.CAOptions{})
	if err != nil {
		t.Fatal(err)
	}
	w := &fixture{t: t, st: st, bucket: &fakeBucket{blobs: map[string]blob{}}}
	keys := &keyring.Keyring{Path: filepath.Join(t.TempDir(), "key"), Store: st}
	w.config = Config{
		Keyring: keys, Secrets: &secret.Store{Records: st, Keyring: keys},
		Static:  static.New(new(sourcetest.DNS).Set("*.example", "192.0.2.1").Set("b.example", "192.0.2.2").Set("c.example", "192.0.2.3").Lookup),
		Sources: orchestrator.New(orchestrator.Config{Records: orchestrator.Records{Store: st, Keyring: keys}}),
		Store:   st, Bucket: w.bucket, Hosts: hostReader{w}, Gateways: gatewayReader{w}, Logs: w, Leader: w, CA: ca,
		MaxArtifactSize: 1 << 20, Alerts: alerting.New(alerting.Config{Observe: w.observeAlerts}),
		Discovery: &fakeDiscovery{}, Diagnostics: &fakeDiscovery{}, Views: noViews{},
	}
	w.configure(func(*Config) {})
	srv := httptest.NewServer(rpcauth.LocalMiddleware(identity.DefaultTrustDomain, "ann", w))
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	t.Cleanup(func() {
		cancel()
		srv.Close()
		if err := st.Close(); err != nil {
			t.Error(err)
		}
		if err := ca.Close(); err != nil {
			t.Error(err)
		}
	})
	w.ctx, w.url = ctx, srv.URL
	w.services = fairleadv1connect.NewServiceAPIServiceClient(srv.Client(), srv.URL)
	w.admin = fairleadv1connect.NewAdminAPIServiceClient(srv.Client(), srv.URL)
	w.discovery = fairleadv1connect.NewDiscoveryAPIServiceClient(srv.Client(), srv.URL)
	w.resources = fairleadv1connect.NewResourceServiceClient(srv.Client(), srv.URL)
	return w
}

type hostReader struct{ w *fixture }

func (r hostReader) States() []fleet.HostState {
	r.w.mu.Lock()
	defer r.w.mu.Unlock()
	return r.w.hosts
}

type gatewayReader struct{ w *fixture }

func (r gatewayReader) States() []routing.GatewayState {
	r.w.mu.Lock()
	defer r.w.mu.Unlock()
	return r.w.gateways
}

func (w *fixture) Logs(_ context.Context, q workload.LogQuery, emit func(workload.LogBatch) error) error {
	if q.Tail != 100 && q.Instance == "" {
		return fmt.Errorf("tail is %d", q.Tail)
	}
	return emit(workload.LogBatch{Lines: w.lines})
}

func (*fixture) Snapshot(string) *service.Snapshot { return nil }

func (w *fixture) ClusterState() *service.ClusterState { return w.cluster.Load() }
func (w *fixture) Leading() bool                       { return true }
func (w *fixture) Epoch() view.Epoch                   { return view.Epoch{Incarnation: w.st.Incarnation(), Number: 3} }
func (w *fixture) RetryAt(string) time.Time            { return w.retryAt }
func (w *fixture) ScalingReasons(string) []alert.Alert { return nil }

func (w *fixture) TemplateRollout(string) rollout.TemplateDecision {
	return rollout.TemplateDecision{}
}

func (w *fixture) Move(string, uint64) (rollout.MoveDecision, bool) {
	return rollout.MoveDecision{}, false
}

func (w *fixture) Rollout(string) (service.RolloutStatus, bool) {
	return w.rollout, w.rollout.Revision != ""
}

func (w *fixture) PendingStops(string) []service.PendingStop { return w.stops }
func (w *fixture) Alerts() condition.Alerts                  { return condition.Alerts{condition.StoreFull.Raise("")} }

func (w *fixture) observeAlerts(name string) ([]alerting.Alert, bool) {
	out := []alerting.Alert{{Alert: w.Alerts()[0]}}
	for _, a := range w.alerts {
		out = append(out, alerting.Alert{Alert: a, Service: name})
	}
	return out, true
}

func (w *fixture) RetireGateway(_ context.Context, name string, _ ...store.Write) error {
	w.retired = append(w.retired, name)
	return nil
}

func (w *fixture) DrainHost(ctx context.Context, name string, drain bool) error {
	doc, err := w.st.Get(ctx, store.Key{Kind: service.KindHost.Name, Name: name})
	if err != nil {
		return err
	}
	var h fleet.Host
	if err := json.Unmarshal(doc.Body, &h); err != nil {
		return err
	}
	h.Draining = drain
	body, err := json.Marshal(h)
	if err != nil {
		return err
	}
	_, err = w.st.Apply(ctx, store.Transaction{ID: fmt.Sprint("drain ", drain, doc.Version), Writes: []store.Write{{Key: doc.Key, Expect: doc.Version, Body: body}}})
	return err
}

func (w *fixture) RetireHost(_ context.Context, name string, _ ...store.Write) error {
	w.retired = append(w.retired, "host "+name)
	return nil
}

// put writes a document unconditionally and returns its sequence number.
func (w *fixture) put(kind, name string, value any) uint64 {
	w.t.Helper()
	body, err := json.Marshal(value)
	if err != nil {
		w.t.Fatal(err)
	}
	res, err := w.st.Apply(w.ctx, store.Transaction{ID: ulid.Make().String(), Writes: []store.Write{{Key: store.Key{Kind: kind, Name: name}, Unconditional: true, Body: body}}})
	if err != nil {
		w.t.Fatal(err)
	}
	return res.Sequence
}

func (w *fixture) erase(kind, name string) {
	w.t.Helper()
	if _, err := w.st.Apply(w.ctx, store.Transaction{ID: ulid.Make().String(), Writes: []store.Write{{Key: store.Key{Kind: kind, Name: name}, Unconditional: true, Delete: true}}}); err != nil {
		w.t.Fatal(err)
	}
}

func (w *fixture) deploy(m *fairleadv1.DeployRequest) (*fairleadv1.DeployResponse, error) {
	if m.Template == nil {
		m.Template = &fairleadv1.Template{Command: []string{"python3"}}
	}
	resp, err := w.services.Deploy(w.ctx, m)
	if err != nil {
		return nil, err
	}
	return resp, nil
}

func (w *fixture) mustDeploy(m *fairleadv1.DeployRequest) *fairleadv1.DeployResponse {
	w.t.Helper()
	resp, err := w.deploy(m)
	if err != nil {
		w.t.Fatal(err)
	}
	return resp
}

// set replaces a resource's spec.
func (w *fixture) set(name string, spec proto.Message) error {
	_, err := w.resources.ApplyResources(w.ctx, &fairleadv1.ApplyResourcesRequest{Resources: []*fairleadv1.Resource{apikind.New(name, spec)}})
	return errcode.FromConnect(err)
}

// get returns the resource KIND/NAME.
func (w *fixture) get(ref string) (*fairleadv1.Resource, error) {
	kind, name, _ := strings.Cut(ref, "/")
	resp, err := w.resources.GetResource(w.ctx, &fairleadv1.GetResourceRequest{Kind: kind, Name: name})
	return resp.GetResource(), errcode.FromConnect(err)
}

// remove deletes the resource KIND/NAME.
func (w *fixture) remove(ref string) error {
	kind, name, _ := strings.Cut(ref, "/")
	_, err := w.resources.DeleteResource(w.ctx, &fairleadv1.DeleteResourceRequest{Kind: kind, Name: name})
	return errcode.FromConnect(err)
}

// dumpStore returns the store's contents for comparison.
func (w *fixture) dumpStore() string {
	w.t.Helper()
	docs, _, err := w.st.List(w.ctx, store.Query{})
	if err != nil {
		w.t.Fatal(err)
	}
	var b strings.Builder
	for _, d := range docs {
		fmt.Fprintf(&b, "%s %d %s\n", d.Key, d.Version, d.Body)
	}
	return b.String()
}

func sagaRecord(generation int32, state saga.State, steps ...saga.Step) saga.Record {
	return saga.Record{ID: fmt.Sprint("hello-", generation), Kind: "deploy", Owner: "hello", Subject: "hello-00001", Generation: generation, Attempt: 1, State: state, Steps: steps, Started: time.Unix(int64(generation), 0)}
}

// fakeBucket is a bucket in memory.
type fakeBucket struct {
	mu    sync.Mutex
	blobs map[string]blob // keyed by name
}

type blob struct {
	body []byte
	at   time.Time
}

func (b *fakeBucket) Put(_ context.Context, name string, r io.Reader, ifAbsent bool) (bucket.Info, error) {
	conflicts := func() bool {
		_, ok := b.blobs[name]
		return ok && ifAbsent
	}
	b.mu.Lock()
	exists := conflicts()
	b.mu.Unlock()
	if exists {
		return bucket.Info{}, bucket.ErrExists // without reading r
	}
	body, err := io.ReadAll(r)
	if err != nil {
		return bucket.Info{}, err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if conflicts() {
		return bucket.Info{}, bucket.ErrExists
	}
	b.blobs[name] = blob{body, time.Now()}
	return bucket.Info{Name: name, Size: int64(len(body))}, nil
}

func (b *fakeBucket) Open(_ context.Context, name string) (io.ReadCloser, bucket.Info, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	h, ok := b.blobs[name]
	if !ok {
		return nil, bucket.Info{}, bucket.ErrNotFound
	}
	return io.NopCloser(bytes.NewReader(h.body)), bucket.Info{Name: name}, nil
}

func (b *fakeBucket) Stat(ctx context.Context, name string) (bucket.Info, error) {
	_, info, err := b.Open(ctx, name)
	return info, err
}

func (b *fakeBucket) List(_ context.Context, prefix, _ string) ([]bucket.Info, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	var out []bucket.Info
	for n, h := range b.blobs {
		if strings.HasPrefix(n, prefix) {
			out = append(out, bucket.Info{Name: n, Size: int64(len(h.body)), Modified: h.at})
		}
	}
	return out, nil
}

func (b *fakeBucket) Delete(_ context.Context, name string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.blobs, name)
	return nil
}

// configure rebuilds the API with a changed configuration.
func (w *fixture) configure(edit func(*Config)) {
	edit(&w.config)
	w.api = New(w.config)
	w.handler.Store(w.api.Handler())
}

func (w *fixture) ServeHTTP(rw http.ResponseWriter, r *http.Request) {
	w.handler.Load().(http.Handler).ServeHTTP(rw, r)
}

// setSource assigns a service name to a source.
func (w *fixture) setSource(name, source string) {
	w.put(ownership.Kind.Name, name, ownership.Record{Service: name, Source: source})
}

// notObserving is the discovery engine of a standby.
type notObserving struct{ *fakeDiscovery }

func (notObserving) DecideEjections(context.Context, string, engine.EjectionDecision) ([]engine.FractionGuardStatus, error) {
	return nil, errcode.New(errcode.Unavailable, "", "not leading")
}

// noViews has no published views and no subscribers.
type noViews struct{}

func (noViews) PublishedVersion(service string) (_ view.Version)             { return }
func (noViews) NewestView(service string) (_ *view.Service, _ time.Duration) { return }
func (noViews) ServiceSubscribers(service string) (_ []routing.Subscription) { return }
func (noViews) Subscribers() (_ []routing.Subscriber)                        { return }
func (noViews) Subscriptions(ctx context.Context, service string, limit int) (_ routing.Subscriptions) {
	return
}
func (noViews) DeniedCount(service string) (_ int)                { return }
func (noViews) Propagation(service string) (_ slo.Report, _ bool) { return }
func (noViews) ShedDelay() (_ time.Duration, _ string)            { return }
