package engine

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/host"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/sourcetest"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/static"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/view"
)

// fixture runs successive leaders in virtual time against one store, bucket and fake host.
type fixture struct {
	readyPath     string // of the revisions' readiness probe
	desired       int    // see fakeLeader
	gatewayStates func() []routing.GatewayState

	t         *testing.T
	store     *memory.Store
	tables    *table.DB // follows store
	bucket    *fakeBucket
	retention history.Retention
	hosts     *fakeHost
	dns       sourcetest.DNS
	epoch     uint64

	hostLister   hostStates           // replaces hosts if set
	logger       *slog.Logger         // nil discards logs
	promRegistry *prometheus.Registry // metrics of the latest leader
	replacements int
	applied      int              // counter for unique write IDs
	views        output           // for the next leader; may be nil
	now          func() time.Time // for the next leader; nil means time.Now
	stopping     []string         // stopping slots for the next leader
	loadDelay    time.Duration    // added to the time in which the next leader loads its state

	deployments func(*fakeLeader) Deployments // if set, its result replaces the fake's one service

	orchestrators *orchestrator.Manager // optional
	retired       bool                  // whether the next leader treats the host as retired
	checkPort     func(context.Context, string) error

	backlog atomic.Pointer[[]byte] // the last that a leader has shared

	region     string
	federation federation.Holder
}

func withFixture(t *testing.T, f func(r *fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		r := &fixture{t: t, store: memory.Open(memory.Options{}), bucket: &fakeBucket{objects: map[string][]byte{}}, hosts: &fakeHost{changed: make(chan struct{})}}
		defer r.store.Close()
		r.tables = tabletest.Open(t, r.store)
		f(r)
	})
}

// runningEngine is an engine during one leadership term.
type runningEngine struct {
	*Engine
	*lease.Source
	fake   *fakeLeader
	cancel context.CancelFunc
	done   chan struct{}

	sequence uint64 // of the last outcome batch
}

// startLeader starts a leader in a new epoch without stopping the previous one.
func (r *fixture) startLeader() *runningEngine { return r.lead(r.newEngine(r.store)) }

// lead makes an engine the leader of a new epoch.
func (r *fixture) lead(l *runningEngine) *runningEngine {
	r.t.Helper()
	r.epoch++
	w := store.Write{Key: epochKey, Unconditional: true, Body: fmt.Appendf(nil, "%d", r.epoch)}
	res, err := r.store.Apply(r.t.Context(), store.Transaction{ID: fmt.Sprint("epoch ", r.epoch), Writes: []store.Write{w}})
	if err != nil {
		r.t.Fatal(err)
	}
	ctx, end := context.WithCancel(r.t.Context())
	l.fake = &fakeLeader{
		store: r.tables, number: r.epoch, version: res.Sequence, stopping: r.stopping, retired: r.retired, desired: r.desired,
		backlog: &r.backlog, readyPath: r.readyPath,
	}
	l.cancel, l.done = end, make(chan struct{})
	deployments := Deployments(l.fake)
	if r.deployments != nil {
		deployments = r.deployments(l.fake)
	}
	go func() {
		defer close(l.done)
		l.Engine.Run(ctx, l.fake, deployments)
	}()
	return l
}

func (r *fixture) newEngine(st store.Store) *runningEngine {
	r.promRegistry = prometheus.NewRegistry()
	leases := lease.New(lease.Config{CheckPort: r.checkPort, Logger: r.logger, Metrics: r.promRegistry})
	hosts := hostSource(r.source())
	loadDelay := r.loadDelay
	sources := func(l Leader) []source.Source {
		time.Sleep(loadDelay)
		all := []source.Source{hosts, leases, static.New(r.dns.Lookup)}
		if r.orchestrators != nil {
			all = append(all, r.orchestrators.Source(l))
		}
		return all
	}
	return &runningEngine{
		Engine: New(Config{Store: st, Bucket: r.bucket, Retention: r.retention, Sources: sources, Logger: r.logger, Metrics: r.promRegistry, Publisher: orDiscard(r.views), Acks: orDiscard(r.views), Now: r.now, Region: r.region, Federation: &r.federation, Gateways: r.gatewayStates}),
		Source: leases,
	}
}

func (r *fixture) source() hostStates {
	if r.hostLister != nil {
		return r.hostLister
	}
	return r.hosts
}

// inspect calls f on the shard that owns a service.
func (l *runningEngine) inspect(service string, f func(*shard)) { l.query(service, f) }

// instances returns the records of a service, sorted by ID.
func (l *runningEngine) instances(service string) (all []registry.Instance) {
	l.inspect(service, func(sh *shard) {
		for x := range sh.eval.Health(service).Records {
			all = append(all, *x)
		}
	})
	slices.SortFunc(all, func(a, b registry.Instance) int { return cmp.Compare(a.ID, b.ID) })
	return all
}

func (r *ClientReceiver) submit(sequence uint64, rows []outcome.Observation, loads ...outcome.Load) bool {
	return r.Submit(outcome.Report{Sequence: sequence, Rows: rows, Loads: loads})
}

func (r *RelayReceiver) submit(sequence uint64, service string, report outcome.ServiceReport) {
	r.Submit(sequence, []outcome.EncodedReport{{Service: service, Rows: len(report.Rows), Data: report.Append(nil)}})
}

// stop shuts the engine down gracefully.
func (l *runningEngine) stop() {
	l.cancel()
	<-l.done
}

var epochKey = store.Key{Kind: leader.Kind.Name, Name: "epoch"}

// fakeLeader is a Leader whose commits are fenced by the stored epoch.
type fakeLeader struct {
	takenSequence atomic.Uint64
	revoked       []routing.SlotRange // guarded by mu
	evicted       bool                // guarded by mu
	retired       bool
	desired       int // instances of every revision; 0 if unknown

	store   *table.DB
	number  uint64
	version uint64
	backlog *atomic.Pointer[[]byte]
	outage  atomic.Bool // reported as such; see also blockCommits

	mu                sync.Mutex
	commits           int
	rejected          int
	stopping          []string
	current           []string
	rules, takenRules string        // those of the service "front", which has no instances
	readyPath         string        // for every revision
	deleted           bool          // whether the service was deleted
	blocked           chan struct{} // if set, commits wait until it is closed
	// crashAfter, if set, selects a write after whose commit no other succeeds.
	crashAfter func(store.Write) bool
}

// blockCommits blocks commits until unblock is called.
func (l *fakeLeader) blockCommits() (unblock func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	blocked := make(chan struct{})
	l.blocked = blocked
	return func() { close(blocked) }
}

func (l *fakeLeader) StoreOutage() time.Duration {
	if l.outage.Load() {
		return time.Minute
	}
	return 0
}

func (l *fakeLeader) ShareBacklog(ctx context.Context, encode func() []byte) {
	for retry.Sleep(ctx, time.Second) {
		if l.outage.Load() {
			l.backlog.Store(new(encode()))
		}
	}
}

func (l *fakeLeader) InheritedBacklog() []byte {
	if l.backlog == nil {
		return nil
	}
	return *cmp.Or(l.backlog.Load(), new([]byte))
}

func (l *fakeLeader) Epoch() view.Epoch {
	return view.Epoch{Incarnation: l.store.Incarnation(), Number: l.number}
}

func (l *fakeLeader) Commit(ctx context.Context, writes []store.Write) error {
	l.mu.Lock()
	l.commits++
	id := fmt.Sprintf("%d.%d", l.number, l.commits)
	held := l.blocked
	if held == nil && l.crashAfter != nil && slices.ContainsFunc(writes, l.crashAfter) {
		l.blocked = make(chan struct{})
	}
	l.mu.Unlock()
	if held != nil {
		select {
		case <-held:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	_, err := l.store.Apply(ctx, store.Transaction{ID: id, Checks: []store.Check{{Key: epochKey, Version: l.version}}, Writes: writes})
	if err != nil {
		l.mu.Lock()
		l.rejected++
		l.mu.Unlock()
	}
	return err
}

func (l *fakeLeader) TakeRouteChanges(all bool) routing.Changes {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.deleted {
		return l.changesAt(2, all)
	}
	r := routeTo("s-00001")
	r.Revoked = l.revoked
	changes := l.changesAt(uint64(1+len(l.revoked)), all, r)
	if l.rules != l.takenRules || l.rules != "" && changes.Full {
		changes.Unrouted, l.takenRules = []string{"front"}, l.rules
	}
	return changes
}

// changesAt returns all routes if the engine has not received the sequence yet, and otherwise none.
func (l *fakeLeader) changesAt(sequence uint64, all bool, routes ...routing.Route) routing.Changes {
	if l.takenSequence.Swap(sequence) == sequence && !all {
		return routing.Changes{Sequence: sequence}
	}
	return routing.Changes{Sequence: sequence, Full: true, Routes: routes}
}

func (l *fakeLeader) RoutesChanged() <-chan struct{} { return nil }

// Sync waits until the tables show the store's latest commit, whoever made it.
func (l *fakeLeader) Sync(ctx context.Context) (*table.Snapshot, error) {
	_, latest, err := l.store.List(ctx, store.Query{Kind: epochKey.Kind, Limit: 1})
	if err != nil {
		return nil, err
	}
	return l.store.Wait(ctx, latest)
}

// Snapshot is never stale, so that tests do not depend on when the watch runs.
func (l *fakeLeader) Snapshot() *table.Snapshot {
	if s, err := l.Sync(context.Background()); err == nil {
		return s
	}
	return l.store.Snapshot() // the store is closed
}

func (l *fakeLeader) HasService(name string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return name == "s" && !l.deleted
}

func (l *fakeLeader) IsWithheld(string) bool { return false }

func (l *fakeLeader) IsExposed(string) bool { return false }

func (l *fakeLeader) GatewayListeners() routing.GatewayListeners { return routing.GatewayListeners{} }

func (l *fakeLeader) ViewAttributes(name string, a view.Attributes, _ routing.GatewayListeners) view.Attributes {
	l.mu.Lock()
	defer l.mu.Unlock()
	if name == "front" {
		a.Rules = l.rules
	}
	return a
}

func (l *fakeLeader) IsActive(name string) bool { return l.HasService(name) }

func (l *fakeLeader) Activators(_ string, g routing.GatewayListeners) []string { return g.Public }

func (l *fakeLeader) FailoverGateways(string, routing.GatewayListeners) ([]string, string) {
	return []string{"10.0.0.9:80"}, ""
}

func (l *fakeLeader) InstanceCounts(string, string) (desired, reached int, ok bool) {
	return l.desired, 0, l.desired > 0
}

func (l *fakeLeader) StoppingSlots(string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.stopping
}

func (l *fakeLeader) CurrentSlots(string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.current
}

func (l *fakeLeader) setSlots(current, stopping []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.current, l.stopping = current, stopping
}

func (l *fakeLeader) IsHostExcluded(string) bool { return l.retired }

func (l *fakeLeader) HasInstancesOnExcludedHosts(string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.evicted
}

func (l *fakeLeader) ReadinessCheck(string, string) fleet.NetworkCheck {
	return fleet.NetworkCheck{Probe: fleet.HTTPProbe(l.readyPath)}
}

// fakeHost is a host lister with a single host.
type fakeHost struct {
	mu            sync.Mutex
	all           []fleet.Instance
	sinceLastSeen time.Duration
	neverSeen     bool // has not connected to this leader
	changed       chan struct{}
	fullReports   uint64
	exited        []string // instances reported as exited
	left          bool
	lastAnnounced string
	idleHosts     []fleet.HostState // others, which run nothing
}

func (h *fakeHost) States() []fleet.HostState {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.neverSeen {
		return slices.Clone(h.idleHosts)
	}
	return append([]fleet.HostState{{Host: fleet.Host{Name: "a", Zone: "z"}, Connected: h.sinceLastSeen == 0, Reported: true, SinceLastSeen: h.sinceLastSeen, Instances: hosttest.Pointers(h.all), FullReports: h.fullReports, RecentlyExited: h.exited, Left: h.left, LastAnnounced: h.lastAnnounced}}, h.idleHosts...)
}

func (h *fakeHost) Changed() <-chan struct{} {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.changed
}

func (h *fakeHost) edit(f func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f()
	close(h.changed)
	h.changed = make(chan struct{})
}

// run replaces the host's instances with n live ones, named i1, i2 and so on.
func (h *fakeHost) run(n int) {
	h.edit(func() {
		h.all = nil
		for i := range n {
			h.all = append(h.all, fleet.Instance{
				ID: fmt.Sprint("i", i+1), Service: "s", Revision: "s-00001", Slot: fmt.Sprint("s-00001.", i), Host: "a", Zone: "z",
				Address: "127.0.0.1:1", State: fleet.InstanceLive,
			})
		}
	})
}

func (h *fakeHost) set(id string, s fleet.InstanceState) {
	h.edit(func() {
		for i := range h.all {
			if h.all[i].ID == id {
				h.all[i].State = s
			}
		}
	})
}

// verdicts formats the verdicts of service s, such as "i1 eligible serving".
func (l *runningEngine) verdicts() string {
	all, _ := l.InstanceStatuses("s")
	var out []string
	for _, s := range all {
		out = append(out, fmt.Sprintf("%s %s %s", s.ID, s.Verdict, s.Rule))
	}
	return strings.Join(out, ", ")
}

func (r *fixture) wantVerdicts(l *runningEngine, want string) {
	r.t.Helper()
	synctest.Wait()
	if got := l.verdicts(); got != want {
		r.t.Fatalf("verdicts:\n%s\nwant:\n%s", got, want)
	}
}

// history returns the stored transitions, oldest first.
func (r *fixture) history() (all []history.Record) {
	r.t.Helper()
	docs, _, err := r.store.List(context.Background(), store.Query{Kind: history.KindTransition.Name})
	if err != nil {
		r.t.Fatal(err)
	}
	for _, d := range docs {
		var x history.Record
		if err := json.Unmarshal(d.Body, &x); err != nil {
			r.t.Fatal(err)
		}
		all = append(all, x)
	}
	return all
}

// fakeBucket is an in-memory bucket with fault injection.
type fakeBucket struct {
	hangs   atomic.Bool // Put blocks until its context is done
	mu      sync.Mutex
	objects map[string][]byte
	broken  bool
	stuck   chan struct{} // if set, calls ignore their context and wait until it is closed
}

var errBroken = errors.New("bucket unavailable")

// block makes every call hang, like a dead network mount, until free is called.
func (b *fakeBucket) block() (free func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	stuck := make(chan struct{})
	b.stuck = stuck
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.stuck = nil
		close(stuck)
	}
}

func (b *fakeBucket) use(f func() error) error {
	b.mu.Lock()
	if stuck := b.stuck; stuck != nil {
		b.mu.Unlock()
		<-stuck
		b.mu.Lock()
	}
	defer b.mu.Unlock()
	if b.broken {
		return errBroken
	}
	return f()
}

func (b *fakeBucket) setBroken(enabled bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.broken = enabled
}

func (b *fakeBucket) names() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Sorted(maps.Keys(b.objects))
}

func (b *fakeBucket) Put(ctx context.Context, name string, r io.Reader, _ bool) (i bucket.Info, err error) {
	if b.hangs.Load() {
		<-ctx.Done()
		return i, ctx.Err()
	}
	body, err := io.ReadAll(r)
	if err != nil {
		return i, err
	}
	return i, b.use(func() error { b.objects[name] = body; return nil })
}

func (b *fakeBucket) Open(_ context.Context, name string) (r io.ReadCloser, i bucket.Info, err error) {
	err = b.use(func() error {
		body, ok := b.objects[name]
		if !ok {
			return bucket.ErrNotFound
		}
		r = io.NopCloser(bytes.NewReader(body))
		return nil
	})
	return r, i, err
}

func (b *fakeBucket) Stat(context.Context, string) (i bucket.Info, err error) {
	return i, bucket.ErrNotFound
}

func (b *fakeBucket) List(_ context.Context, prefix, after string) (all []bucket.Info, err error) {
	err = b.use(func() error {
		for _, name := range slices.Sorted(maps.Keys(b.objects)) {
			if strings.HasPrefix(name, prefix) && name > after {
				all = append(all, bucket.Info{Name: name, Size: int64(len(b.objects[name]))})
			}
		}
		return nil
	})
	return all, err
}

func (b *fakeBucket) Delete(_ context.Context, name string) error {
	return b.use(func() error { delete(b.objects, name); return nil })
}

func onlyHosts(h hostStates) func(Leader) []source.Source {
	return func(Leader) []source.Source { return []source.Source{hostSource(h)} }
}

type output interface {
	Publisher
	AckTracker
}

// hostStates is a fake that lists every host.
type hostStates interface {
	States() []fleet.HostState
	Changed() <-chan struct{}
}

type completeListings struct{ hostStates }

func (h completeListings) ChangesSince(uint64) fleet.HostChanges {
	return fleet.HostChanges{Hosts: h.States(), Complete: true}
}

func hostSource(h hostStates) host.Source {
	if l, tracksChanges := h.(host.Lister); tracksChanges {
		return host.Source{Hosts: l}
	}
	return host.Source{Hosts: completeListings{h}}
}

// noopPublisher is the output of an engine without subscribers.
type noopPublisher struct{}

func (noopPublisher) BeginTerm(view.Epoch)                                   {}
func (noopPublisher) Publish(*view.Service, viewdiff.ChangeKind)             {}
func (noopPublisher) Forget(string)                                          {}
func (noopPublisher) EndTerm()                                               {}
func (noopPublisher) SampleLoad() (_ slo.Load)                               { return }
func (noopPublisher) SetShedding(time.Duration, string)                      {}
func (noopPublisher) SlowPropagationByService() map[string]string            { return nil }
func (noopPublisher) StaleCallers(string, []string) (_ routing.StaleCallers) { return }

func orDiscard(o output) output { return cmp.Or(o, output(noopPublisher{})) }
