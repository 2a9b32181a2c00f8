package controller_test

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/testutil/gatewaytest"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/view"
)

// fixture is an in-memory cluster that runs in virtual time.
type fixture struct {
	t        *testing.T
	disk     *memory.Backend
	store    store.Store // the test's own handle
	hosts    *hosttest.Sim
	gateways *gatewaytest.Sim
	replicas []*replica
	finished chan struct{} // closed when the test finishes
	commits  int
}

// replica is a running controller and its elector.
type replica struct {
	*leader.Elector
	*controller.Controller
	port   *gatewaytest.SimPublisher
	store  store.Store
	cancel context.CancelFunc
	done   chan struct{}
	dead   chan struct{} // when closed, host commands fail
}

// withCluster runs f in a synctest bubble, with gateways g1, g2, ... and hosts a and b.
func withCluster(t *testing.T, gateways int, f func(r *fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		var names []string
		for i := range gateways {
			names = append(names, fmt.Sprintf("g%d", i+1))
		}
		r := &fixture{
			t: t, disk: memory.New(memory.Options{}),
			hosts:    hosttest.NewSim(fleet.Host{Name: "a", Zone: "z1"}, fleet.Host{Name: "b", Zone: "z2"}),
			gateways: gatewaytest.NewSim(names...), finished: make(chan struct{}),
		}
		defer close(r.finished)
		r.store = r.disk.Open()
		defer r.gateways.Close()
		defer func() {
			for _, c := range r.replicas {
				c.stop()
			}
		}()
		f(r)
	})
}

// options configures a replica.
type options struct {
	standby bool // compete for the lease instead of owning the store
	wrap    func(store.Store) store.Store
	dead    chan struct{}
	warm    time.Duration // rollback window; zero disables it
	edit    func(*controller.Config)
	elect   func(*leader.Config)
	peer    func(context.Context, *leader.Term, controller.State) // runs as a second leader task
	also    func(*leader.Elector) leader.Component
}

func (r *fixture) start(o options) *replica {
	r.t.Helper()
	ctx, cancel := context.WithCancel(r.t.Context())
	s := store.Store(r.disk.Open())
	c := &replica{cancel: cancel, done: make(chan struct{}), dead: o.dead}
	if c.dead == nil {
		c.dead = make(chan struct{})
	}
	if o.wrap != nil {
		s = o.wrap(s)
	}
	c.store = s
	created := make(chan struct{})
	defer close(created)
	c.port = r.gateways.Attach(gatewaytest.PublisherConfig{
		Admit: func(ctx context.Context, g routing.GatewayState) (view.Epoch, error) {
			<-created
			return c.AdmitGateway(ctx, g)
		},
		OnDeregister: func(ctx context.Context, name string) error { return c.DeregisterGateway(ctx, name) },
	})
	cfg := controller.Config{
		Store: s, Hosts: &killableHosts{r.hosts, c.dead}, Gateways: c.port,
		Logger:         testLog(r.t),
		RollbackWindow: cmp.Or(o.warm, -1),
	}
	if o.edit != nil {
		o.edit(&cfg)
	}
	election := leader.Config{Store: cfg.Store, Name: fmt.Sprintf("c%d", len(r.replicas)), ExclusiveStore: !o.standby, Logger: cfg.Logger}
	if o.elect != nil {
		o.elect(&election)
	}
	c.Elector = leader.New(election)
	c.Controller = controller.NewForTest(c.Elector, cfg)
	tasks := []leader.Component{c}
	if o.also != nil {
		tasks = append(tasks, o.also(c.Elector))
	}
	if o.peer != nil {
		tasks = append(tasks, leader.Func(func(ctx context.Context, t *leader.Term) { o.peer(ctx, t, c.State()) }))
	}
	go func() {
		defer close(c.done)
		c.Run(ctx, tasks...)
	}()
	r.replicas = append(r.replicas, c)
	return c
}

// stop shuts the replica down gracefully.
func (c *replica) stop() {
	c.cancel()
	<-c.done
	c.port.Close()
	c.store.Close()
}

// killableHosts fails all commands once the controller is killed.
type killableHosts struct {
	*hosttest.Sim
	dead chan struct{}
}

func (m *killableHosts) command(do func() error) error {
	select {
	case <-m.dead:
		return errDead
	default:
		return do()
	}
}

func (m *killableHosts) Assign(ctx context.Context, e view.Epoch, host string, a workload.Assignment) error {
	return m.command(func() error { return m.Sim.Assign(ctx, e, host, a) })
}

func (m *killableHosts) Prepare(ctx context.Context, e view.Epoch, host, revision string, t workload.Template) error {
	return m.command(func() error { return m.Sim.Prepare(ctx, e, host, revision, t) })
}

func (m *killableHosts) Stop(ctx context.Context, e view.Epoch, host string, s workload.Stop) error {
	return m.command(func() error { return m.Sim.Stop(ctx, e, host, s) })
}

func (m *killableHosts) PermitExit(ctx context.Context, e view.Epoch, host string, r workload.ExitPermission) error {
	return m.command(func() error { return m.Sim.PermitExit(ctx, e, host, r) })
}

// testWriter writes to the test's output.
type testWriter struct {
	mu sync.Mutex
	t  *testing.T
}

func (l *testWriter) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	fmt.Fprint(l.t.Output(), string(b))
	return len(b), nil
}

func testLog(t *testing.T) *slog.Logger {
	return slog.New(slog.NewTextHandler(&testWriter{t: t}, &slog.HandlerOptions{Level: slog.LevelInfo}))
}

// write edits the service's desired state as the API would.
func (r *fixture) write(name string, edit func(d *service.Desired)) service.Desired {
	r.t.Helper()
	doc, _ := r.store.Get(r.t.Context(), store.Key{Kind: service.KindDesired.Name, Name: name})
	d := service.Desired{Service: name, Instances: 1, Template: workload.Template{Command: []string{"run"}}}
	if doc.Version != 0 {
		decode(r.t, doc, &d)
	}
	if d.Deleted {
		d.Deleted = false
	}
	d.Generation++
	d.RequestedGeneration = 0
	edit(&d)
	r.put(store.Key{Kind: service.KindDesired.Name, Name: name}, doc.Version, d)
	return d
}

// deploy requests a release, which is identified by its command.
func (r *fixture) deploy(name, release string) service.Desired {
	r.t.Helper()
	return r.write(name, func(d *service.Desired) { d.Template.Command = []string{release} })
}

func (r *fixture) put(k store.Key, version uint64, v any) {
	r.t.Helper()
	b, err := json.Marshal(v)
	if err != nil {
		r.t.Fatal(err)
	}
	r.putRaw(k, version, b)
}

// versioned is a record and its expected version.
type versioned struct {
	version uint64
	value   any
}

// putAll writes several records in one commit.
func (r *fixture) putAll(docs map[store.Key]versioned) {
	r.t.Helper()
	r.commits++
	a := store.Transaction{ID: fmt.Sprintf("test-%d", r.commits)}
	for k, d := range docs {
		b, err := json.Marshal(d.value)
		if err != nil {
			r.t.Fatal(err)
		}
		a.Writes = append(a.Writes, store.Write{Key: k, Expect: d.version, Body: b})
	}
	if _, err := r.store.Apply(r.t.Context(), a); err != nil {
		r.t.Fatal(err)
	}
}

func (r *fixture) putRaw(k store.Key, version uint64, body []byte) {
	r.t.Helper()
	r.commits++
	_, err := r.store.Apply(r.t.Context(), store.Transaction{ID: fmt.Sprintf("test-%d", r.commits), Writes: []store.Write{{Key: k, Expect: version, Body: body}}})
	if err != nil {
		r.t.Fatal(err)
	}
}

func decode(t *testing.T, d store.Document, v any) {
	t.Helper()
	if err := json.Unmarshal(d.Body, v); err != nil {
		t.Fatalf("%s: %v", d.Key, err)
	}
}

func get[T any](r *fixture, kind, name string) (v T, found bool) {
	r.t.Helper()
	d, err := r.store.Get(r.t.Context(), store.Key{Kind: kind, Name: name})
	if err != nil {
		return v, false
	}
	decode(r.t, d, &v)
	return v, true
}

func list[T any](r *fixture, kind, service string) []T {
	r.t.Helper()
	docs, _, err := r.store.List(r.t.Context(), store.Query{Kind: kind})
	if err != nil {
		r.t.Fatal(err)
	}
	var out []T
	for _, d := range docs {
		if service == "" || strings.HasPrefix(d.Name, service+".") || strings.HasPrefix(d.Name, service+"-") {
			var v T
			decode(r.t, d, &v)
			out = append(out, v)
		}
	}
	return out
}

func (r *fixture) catalog(name string) service.Catalog {
	c, _ := get[service.Catalog](r, service.KindCatalog.Name, name)
	return c
}

// deploySaga returns the service's latest deploy.
func (r *fixture) deploySaga(name string) saga.Record {
	var newest saga.Record
	for _, s := range list[saga.Record](r, service.KindSaga.Name, name) {
		if s.Kind == service.WorkDeploy && !s.Started.Before(newest.Started) {
			newest = s
		}
	}
	return newest
}

// within polls f in virtual time and fails the test if it is still false after d.
func (r *fixture) within(d time.Duration, desc string, f func() bool) {
	r.t.Helper()
	end := time.Now().Add(d)
	for {
		synctest.Wait()
		if f() {
			return
		}
		if !time.Now().Before(end) {
			r.t.Fatalf("timed out after %s waiting until %s\n%s", d, desc, r.dump())
		}
		time.Sleep(min(max(d/1000, 20*time.Millisecond), 200*time.Millisecond))
	}
}

// awaitServing waits until the revision is the latest and the service is consistent.
func (r *fixture) awaitServing(d time.Duration, name, revision string) {
	r.t.Helper()
	r.within(d, revision+" serves "+name, func() bool {
		return r.catalog(name).Latest == revision && r.inconsistency(name) == ""
	})
}

// inconsistency describes a mismatch between the catalog, routes, gateways and live instances. It
// returns "" if there is none.
func (r *fixture) inconsistency(name string) string {
	c := r.catalog(name)
	routes, _ := get[service.Routes](r, service.KindRoutes.Name, name)
	if len(c.Traffic) == 0 {
		return "the catalog has no traffic"
	}
	want := c.Traffic[0].Revision
	if len(routes.Current.Splits) == 0 || routes.Current.Splits[0].Revision != want {
		return "routes and catalog differ"
	}
	for _, g := range []string{"g1", "g2"} {
		gw := r.gateways.Gateway(g)
		if gw == nil || gw.Table() == nil {
			continue
		}
		if route, _ := gw.Table().Route(name); len(route.Splits) == 0 || route.Splits[0].Revision != want {
			return "gateway " + g + " routes to another revision"
		}
	}
	if len(r.live(want)) == 0 {
		return want + " has no live instances"
	}
	return ""
}

// live returns the revision's live instances, including those on disconnected hosts.
func (r *fixture) live(revision string) []fleet.Instance {
	var out []fleet.Instance
	for _, h := range r.hosts.States() {
		for _, i := range h.Instances {
			if i.Revision == revision && i.State == fleet.InstanceLive {
				out = append(out, *i)
			}
		}
	}
	return out
}

// available reports whether each revision to which the gateway sends requests has a live instance.
func (r *fixture) available(name, gateway string) bool {
	t := r.gateways.Gateway(gateway).Table()
	if t == nil {
		return false
	}
	route, _ := t.Route(name)
	dead := slices.ContainsFunc(route.Splits, func(s routing.Split) bool {
		return s.Percent > 0 && !s.Hold && len(r.live(s.Revision)) == 0
	})
	if r.gateways.Gateway(gateway).Table() != t { // the instances may have stopped after the table changed
		return r.available(name, gateway)
	}
	return len(route.Splits) > 0 && !dead
}

// forbidOutage fails the test if the service is unavailable through the gateway at any time before
// stop is called.
func (r *fixture) forbidOutage(name, gateway string) (stop func()) {
	done, finished := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(finished)
		start, step := time.Now(), 10*time.Millisecond
		for {
			if time.Since(start) > 20*time.Second {
				step = 250 * time.Millisecond
			}
			if !r.available(name, gateway) {
				r.t.Errorf("%s is unavailable through %s at %s", name, gateway, time.Now().Format(time.StampMilli))
				return
			}
			select {
			case <-done:
				return
			case <-r.finished:
				return
			case <-time.After(step):
			}
		}
	}()
	return func() { close(done); <-finished }
}

func (r *fixture) dump() string {
	docs, _, _ := r.store.List(r.t.Context(), store.Query{})
	var b strings.Builder
	for _, d := range docs {
		if d.Kind != alert.KindEvent.Name && d.Kind != leader.Kind.Name {
			fmt.Fprintf(&b, "%s@%d %s\n", d.Key, d.Version, d.Body)
		}
	}
	for _, h := range r.hosts.States() {
		fmt.Fprintf(&b, "host %s connected=%v\n", h.Name, h.Connected)
		for _, i := range h.Instances {
			fmt.Fprintf(&b, "  %+v\n", *i)
		}
	}
	return b.String()
}

// runs reports whether the assignment is for the release.
func runs(a workload.Assignment, release string) bool {
	return len(a.Template.Command) > 0 && a.Template.Command[0] == release
}

// hasAlert reports whether an alert with the reason and the details (key, value, ...) is active.
func (c *replica) hasAlert(reason alert.Reason, details ...string) bool {
	return slices.ContainsFunc(c.Alerts(), func(a alert.Alert) bool {
		for pair := range slices.Chunk(details, 2) {
			if a.Details[pair[0]] != pair[1] || !strings.Contains(a.Message, pair[1]) {
				return false
			}
		}
		return a.Reason == reason
	})
}

func (r *fixture) stopCommand(slot string) workload.Stop {
	revision, _, _ := strings.Cut(slot, ".")
	return workload.Stop{Slot: slot, RevisionUID: r.revision(revision).UID}
}

// Alerts returns the controller's alerts, not the elector's.
func (c *replica) Alerts() alert.List { return c.Controller.Alerts().Notes() }
