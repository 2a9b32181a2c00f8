package crashpoints_test

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/hostrpc"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	hostsource "github.com/fairlead-platform/fairlead/internal/discovery/source/host"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/testutil/crashpoints"
	"github.com/fairlead-platform/fairlead/internal/testutil/gatewaytest"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	name           = "hello"
	rollbackWindow = 20 * time.Second
	// readyAfter exceeds the request queue timeout, so that routing to an unready instance is detected.
	readyAfter = 1200 * time.Millisecond
)

// cluster simulates one service, two gateways and two hosts in virtual time. Crashed controllers are
// replaced.
type cluster struct {
	handedOver sync.Map // has the IDs of instances whose host passes their address to a successor

	t            *testing.T
	store        store.Store
	hosts        *hosttest.Sim
	gateways     *gatewaytest.Sim
	caller       *gatewaytest.Caller // sends requests through gateways
	clients      *clients            // pick instances from views
	demand       fixedDemand
	points       *crashpoints.PlanInjector
	traffic      sleepTraffic
	sleeps       bool // traffic replaces demand
	writes       int
	restartDelay time.Duration // from a crash until the next controller starts
	starts       int
	discovery    bool            // run the discovery engine with the controller
	staged       string          // the revision that was deployed without traffic, if any
	pool         bool            // the workload is a worker pool
	partitioned  bool            // gateway g2 is unreachable
	misreported  map[string]bool // gateways whose reports have injected faults
	current      *replica
	leader       atomic.Pointer[controller.Controller] // of current, for the hosts
	log          *syncBuffer
	violations   syncBuffer
	closed       chan struct{}
	watching     sync.WaitGroup
	cachedAt     uint64 // store sequence of cached
	cached       snapshot
	decoded      sync.Map // by documentVersion

	servesWithoutLeader bool        // requests must be answered by the end of restartDelay
	mayStayHeld         bool        // a failed handover may have no previous revision to release the requests to
	storeFull           atomic.Bool // only essential writes and deletions succeed
	hasBadRelease       atomic.Bool // the second revision fails its requests
}

// syncBuffer is a text buffer that is safe for concurrent use.
type syncBuffer struct {
	mu    sync.Mutex
	lines strings.Builder
}

func (r *syncBuffer) Write(b []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.lines.Write(b)
}

func (r *syncBuffer) String() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.lines.String()
}

// replica is one controller process.
type replica struct {
	*leader.Elector
	*controller.Controller
	process *crashpoints.Process
	routes  *gatewaytest.SimPublisher
	cancel  context.CancelFunc
	done    chan struct{}
}

// newCluster returns a cluster with its first controller started. The caller must close it.
func newCluster(t *testing.T, s store.Store, points *crashpoints.PlanInjector, o operation) *cluster {
	w := &cluster{
		t: t, store: s, points: points, discovery: o.discovery, pool: o.pool, log: &syncBuffer{}, closed: make(chan struct{}),
		hosts:    hosttest.NewSim(fleet.Host{Name: "a", Zone: "z1"}, fleet.Host{Name: "b", Zone: "z2"}),
		gateways: gatewaytest.NewSim("g1", "g2"),
	}
	maxQueueWait := time.Second
	if o.sleeps {
		w.sleeps, maxQueueWait = true, maxQueueWait+readyAfter
		w.gateways.Gateway("g1").SetConnectedHosts("a", "b")
	}
	w.caller = w.gateways.NewCaller(gatewaytest.CallerConfig{
		Service: name, MaxQueueWait: maxQueueWait, Exclusive: o.exclusive, DowntimeAllowed: func() bool { return o.unserved },
		OnViolation: func(desc string) { fmt.Fprintf(&w.violations, "at %s: %s\n", time.Now().Format(time.StampMilli), desc) },
	})
	w.clients, w.demand.w = newClients(w), w
	w.hosts.SetObserver(w.clients)
	w.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
		return hosttest.Behaviour{ReadyAfter: readyAfter}
	})
	w.start()
	w.hosts.ServeTasks(t.Context(), func() hostrpc.JobTasks { return w.leader.Load() })
	return w
}

func (w *cluster) close() {
	w.points.Stop()
	w.points.Close()
	close(w.closed)
	w.watching.Wait()
	w.current.stop()
	w.gateways.Close()
	w.store.Close()
}

func (l *replica) stop() {
	l.cancel()
	<-l.done
	l.routes.Close()
}

func (w *cluster) start() {
	ctx, cancel := context.WithCancel(w.t.Context())
	l := &replica{cancel: cancel, done: make(chan struct{})}
	l.process = w.points.NewProcess(w.starts == 0, cancel)
	w.starts++
	done := make(chan struct{})
	l.routes = w.gateways.Attach(gatewaytest.PublisherConfig{
		Admit: func(ctx context.Context, g routing.GatewayState) (view.Epoch, error) {
			<-done
			return l.AdmitGateway(ctx, g)
		},
		OnDeregister: func(ctx context.Context, name string) error { return l.DeregisterGateway(ctx, name) },
	})
	out := io.Writer(w.log)
	docs, hosts := l.process.Store(&checkedStore{w.store, w}), l.process.Hosts(&checkedHosts{w.hosts, w})
	cfg := controller.Config{
		Store: docs, Hosts: hosts, Gateways: l.process.Gateways(l.routes),
		RollbackWindow: rollbackWindow, Requests: &w.demand, Analyzer: analyzer{w, time.Now()},
		Logger:  slog.New(slog.NewTextHandler(out, &slog.HandlerOptions{Level: slog.LevelInfo})),
		Callers: noCallers{}, Verdicts: allReady{}, Federation: &federation.Holder{}, Metrics: prometheus.NewRegistry(),
		SetGateways:   func(view.Epoch, []service.Gateway) {},
		Backlog:       func(string) (int, bool) { return 0, false },
		BusyInstances: func(string) []string { return nil },
		BusyWorkers:   func(string) []string { return nil },
		HasSink:       func(string) bool { return false },
	}
	if w.sleeps {
		cfg.Requests = &w.traffic
	}
	runEngine := func(context.Context, *leader.Term) {}
	if w.discovery {
		// The engine's reads are not crash points. Its writes are, because they go through the leader.
		views := &publisher{c: w.clients}
		eng := engine.New(engine.Config{Store: w.store, Bucket: unavailableBucket{}, Sources: func(engine.Leader) []source.Source {
			return []source.Source{hostsource.Source{Hosts: hostLister{hosts}}}
		}, Publisher: views, Acks: views})
		cfg.Callers, cfg.Verdicts, runEngine = waitRecorder{eng, w.clients}, engineVerdicts{eng}, func(ctx context.Context, t *leader.Term) { eng.Run(ctx, t, l.State()) }
	}
	peer := func(ctx context.Context, l *leader.Term) {
		w.hosts.AnnounceLeader(l.Epoch())
		runEngine(ctx, l)
	}
	l.Elector = leader.New(leader.Config{Store: docs, Name: fmt.Sprintf("c%d", w.starts), ExclusiveStore: true, Logger: cfg.Logger})
	l.Controller = controller.New(l.Elector, cfg)
	close(done)
	go func() {
		defer close(l.done)
		l.Run(ctx, l, leader.Func(peer))
	}()
	w.current = l
	w.leader.Store(l.Controller)
}

// engineVerdicts exposes the discovery engine's verdicts to the controller.
type engineVerdicts struct{ *engine.Engine }

func (b engineVerdicts) Lookup(service, instance string) controller.Verdict {
	r := b.Readiness(service, instance)
	return controller.Verdict{Ready: r.Ready, WasReady: r.EverReady, NoEvidence: r.HealthUnknown, Overridden: r.Overridden, Reason: r.Reason}
}

// unavailableBucket fails every call, so evidence is lost when a controller crashes.
type unavailableBucket struct{}

var errUnavailable = errors.New("the bucket is unavailable")

func (unavailableBucket) Put(context.Context, string, io.Reader, bool) (bucket.Info, error) {
	return bucket.Info{}, errUnavailable
}

func (unavailableBucket) Open(context.Context, string) (io.ReadCloser, bucket.Info, error) {
	return nil, bucket.Info{}, errUnavailable
}

func (unavailableBucket) Stat(context.Context, string) (bucket.Info, error) {
	return bucket.Info{}, errUnavailable
}

func (unavailableBucket) List(context.Context, string, string) ([]bucket.Info, error) {
	return nil, errUnavailable
}

func (unavailableBucket) Delete(context.Context, string) error { return errUnavailable }

// restartIfCrashed replaces the controller if it has crashed.
func (w *cluster) restartIfCrashed() {
	select {
	case <-w.current.done:
	default:
		return
	}
	w.current.routes.Close()
	time.Sleep(w.restartDelay)
	if w.restartDelay > 0 && w.servesWithoutLeader {
		if problem := cmp.Or(w.checkAnswers(), w.caller.DescribeOverdue()); problem != "" {
			fmt.Fprintf(&w.violations, "%s after the controller crashed: %s\n", w.restartDelay, problem)
		}
	}
	w.start()
}

// editDesired updates the desired state as the API would.
func (w *cluster) editDesired(edit func(d *service.Desired)) {
	k := store.Key{Kind: service.KindDesired.Name, Name: name}
	doc, _ := w.store.Get(w.t.Context(), k)
	d := service.Desired{Service: name, Instances: 1}
	if doc.Version != 0 {
		w.decode(doc, &d)
	}
	generation := d.Generation
	edit(&d)
	d.Generation = generation + 1
	body, err := json.Marshal(d)
	if err != nil {
		w.t.Fatal(err)
	}
	w.writes++
	_, err = w.store.Apply(w.t.Context(), store.Transaction{ID: fmt.Sprintf("test-%d", w.writes), Writes: []store.Write{{Key: k, Expect: doc.Version, Body: body}}})
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *cluster) release(release string) {
	w.editDesired(func(d *service.Desired) { d.Template.Command = []string{release} })
}

func (w *cluster) decode(d store.Document, v any) {
	if err := json.Unmarshal(d.Body, v); err != nil {
		w.t.Fatalf("%s: %v", d.Key, err)
	}
}

// documentVersion identifies the contents of a document.
type documentVersion struct {
	store.Key
	version uint64
}

// decodeOnce decodes each version of a document once. The caller must not modify the result.
func decodeOnce[T any](w *cluster, d store.Document) T {
	key := documentVersion{d.Key, d.Version}
	if v, ok := w.decoded.Load(key); ok {
		return v.(T)
	}
	var v T
	w.decode(d, &v)
	w.decoded.Store(key, v)
	return v
}

func (w *cluster) list(q store.Query) (docs []store.Document, sequence uint64) {
	docs, sequence, err := w.store.List(w.t.Context(), q)
	if err != nil {
		w.t.Fatal(err)
	}
	return docs, sequence
}

// snapshot is the decoded contents of the store.
type snapshot struct {
	desired   *service.Desired
	catalog   service.Catalog
	routes    service.Routes
	revisions map[string]service.Revision
	sagas     []saga.Record
	remaining int // documents that deleting the service must remove
}

func (w *cluster) snapshot() snapshot {
	if _, sequence := w.list(store.Query{Kind: "none"}); sequence == w.cachedAt && sequence > 0 {
		return w.cached
	}
	docs, sequence := w.list(store.Query{})
	f := snapshot{revisions: map[string]service.Revision{}}
	for _, d := range docs {
		switch d.Kind {
		case service.KindDesired.Name:
			f.desired = new(decodeOnce[service.Desired](w, d))
		case service.KindCatalog.Name:
			f.catalog = decodeOnce[service.Catalog](w, d)
		case service.KindRoutes.Name:
			f.routes = decodeOnce[service.Routes](w, d)
		case service.KindRevision.Name:
			f.revisions[d.Name] = decodeOnce[service.Revision](w, d)
		case service.KindSaga.Name:
			f.sagas = append(f.sagas, decodeOnce[saga.Record](w, d))
		}
		switch d.Kind {
		case service.KindGateway.Name, service.KindHost.Name, leader.Kind.Name, service.KindRoutes.Name, engine.KindIDReservation.Name:
		case history.KindTransition.Name: // remains until it is archived to the bucket
		case engine.KindUsualErrors.Name: // one for the whole region
		case engine.KindTombstone.Name: // remains for clients that are offline
		default:
			f.remaining++
		}
	}
	w.cachedAt, w.cached = sequence, f
	return f
}

// converge polls check in virtual time, replacing crashed controllers, until it returns "" or the
// limit passes. It returns the last result.
func (w *cluster) converge(limit time.Duration, check func() string) string {
	end := time.Now().Add(limit)
	for {
		synctest.Wait()
		w.restartIfCrashed()
		problem := check()
		if problem == "" || !time.Now().Before(end) {
			return problem
		}
		time.Sleep(500 * time.Millisecond)
	}
}

func (w *cluster) must(desc, problem string) {
	if problem != "" {
		w.t.Fatalf("%s: %s\n%s", desc, problem, w.dump())
	}
}

func (w *cluster) dump() string {
	docs, _, _ := w.store.List(context.Background(), store.Query{})
	var b strings.Builder
	for _, d := range docs {
		if d.Kind != alert.KindEvent.Name && d.Kind != leader.Kind.Name {
			fmt.Fprintf(&b, "%s@%d %s\n", d.Key, d.Version, d.Body)
		}
	}
	for _, i := range w.hosts.Running() {
		fmt.Fprintf(&b, "running %+v\n", i)
	}
	for _, p := range w.points.RecordedCalls() {
		fmt.Fprintln(&b, "point", p.Name())
	}
	fmt.Fprintf(&b, "hit: %q\nneeds operator: %q\n%s", w.points.InjectedFaults(), w.current.NeedsOperator(name), w.log)
	return b.String()
}

// hostLister shows discovery the same reports, with the same faults, as the controller.
type hostLister struct{ hosts controller.Hosts }

func (l hostLister) ChangesSince(uint64) fleet.HostChanges {
	return fleet.HostChanges{Hosts: l.hosts.ChangesSince(0).Hosts, Complete: true}
}

func (l hostLister) Changed() <-chan struct{} { return l.hosts.Changed() }

// allReady stands in for discovery's verdicts.
type allReady struct{}

func (allReady) Lookup(_, _ string) controller.Verdict {
	return controller.Verdict{Ready: true, WasReady: true}
}
func (allReady) Changed() <-chan struct{} { return nil }

// noCallers describes a cluster in which all requests go through gateways.
type noCallers struct{}

func (noCallers) ViewReflects(string, uint64) (string, bool)         { return "", true }
func (noCallers) Withdraw(string, []string)                          {}
func (noCallers) Reinstate(_, _ string)                              {}
func (noCallers) StaleCallers(string, []string) routing.StaleCallers { return routing.StaleCallers{} }
func (noCallers) Changed() <-chan struct{}                           { return nil }
