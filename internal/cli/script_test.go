package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/rogpeppe/go-internal/testscript"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/api"
	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/backup/schedule"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/bucket/dir"
	"github.com/fairlead-platform/fairlead/internal/control/alerting"
	"github.com/fairlead-platform/fairlead/internal/control/keyring"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/deploy/jobcontroller"
	"github.com/fairlead-platform/fairlead/internal/deploy/rollout"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/secret"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/taskqueue"
	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/discovery/drill"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/discovery/sinks"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/sourcetest"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/static"
	"github.com/fairlead-platform/fairlead/internal/region/evacuation"
	"github.com/fairlead-platform/fairlead/internal/region/peering"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/internal/stream/acks"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/view"
)

func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){
		"fairlead": func() {
			ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
			defer stop()
			os.Exit(Run(ctx, Env{Args: os.Args[1:], Stdout: os.Stdout, Stderr: os.Stderr, Getenv: os.Getenv, Roles: noRoles{}}))
		},
	})
}

// noRoles fails to start any role. These tests cover only the API client.
type noRoles struct{}

var errNoRoles = errors.New("no role runs in this test")

func (noRoles) Up(context.Context, options.Up) error           { return errNoRoles }
func (noRoles) Control(context.Context, options.Control) error { return errNoRoles }
func (noRoles) Gateway(context.Context, options.Gateway) error { return errNoRoles }
func (noRoles) Host(context.Context, options.Host) error       { return errNoRoles }
func (noRoles) Prober(context.Context, options.Prober) error   { return errNoRoles }
func (noRoles) Agent(context.Context, options.Agent) error     { return errNoRoles }
func (noRoles) Relay(context.Context, options.Relay) error     { return errNoRoles }

func (noRoles) Restore(context.Context, options.Restore) (backupfile.Summary, error) {
	return backupfile.Summary{}, errNoRoles
}

// TestScripts runs the CLI sessions in testdata against a real API server with an in-memory store.
// The script command `server` simulates the leader; see fakeServer.do.
func TestScripts(t *testing.T) {
	testscript.Run(t, testscript.Params{
		Dir: "testdata",
		Setup: func(e *testscript.Env) error {
			p, err := newFakeServer(e.Getenv("WORK"))
			if err != nil {
				return err
			}
			e.Values["server"] = p
			e.Setenv("FAIRLEAD_DATA", p.data)
			e.Setenv("NO_COLOR", "1")
			e.Setenv("GORACE", "atexit_sleep_ms=0") // or every successful command sleeps for a second
			e.Setenv("FREE", porttest.Free(t))
			e.Setenv("HOME", e.Getenv("WORK"))
			e.Defer(func() {
				if err := p.close(); err != nil {
					t.Error(err)
				}
			})
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"server": func(ts *testscript.TestScript, _ bool, args []string) {
				ts.Check(ts.Value("server").(*fakeServer).do(args))
			},
			// "image" sets $IMAGE to an empty image in a registry. For each argument /DIR, $IMAGE_DIR has that VOLUME.
			"image": func(ts *testscript.TestScript, _ bool, args []string) {
				registry := imagetest.StartRegistry(t)
				ts.Setenv("IMAGE", registry.Push(t, "app:1", imagetest.Image(t, imagetest.Config{})).Image)
				for _, volume := range args {
					img := imagetest.Image(t, imagetest.Config{Volumes: map[string]struct{}{volume: {}}})
					ts.Setenv("IMAGE_"+volume[1:], registry.Push(t, "app:"+volume[1:], img).Image)
				}
			},
			// "expand FILE" replaces the variables in a file.
			"expand": func(ts *testscript.TestScript, _ bool, args []string) {
				ts.Check(os.WriteFile(ts.MkAbs(args[0]), []byte(os.Expand(ts.ReadFile(args[0]), ts.Getenv)), 0o600))
			},
			// "exits CODE ARGS..." runs fairlead and checks its exit code.
			"exits": func(ts *testscript.TestScript, _ bool, args []string) {
				err := ts.Exec("fairlead", args[1:]...)
				got := "0"
				if err != nil {
					got = strings.TrimPrefix(err.Error(), "exit status ")
				}
				if got != args[0] {
					ts.Fatalf("exit code %s, want %s", got, args[0])
				}
			},
		},
	})
}

// view returns a view in which the fraction guard has tripped in one zone.
func (p *fakeServer) view(name string, allowed []string) *view.Service {
	e := p.Epoch()
	return &view.Service{
		Name: name, Epoch: e, Version: view.Version{Incarnation: e.Incarnation, Epoch: e.Number, Counter: 7}, Attributes: view.Attributes{
			Callers: allowed, AnyZone: len(allowed) > 0,
			Shares: []view.Share{{Percent: 90, Revisions: []string{"payments-00001"}}, {Percent: 10, Revisions: []string{"payments-00002"}}},
			Tags:   []view.Tag{{Name: "next", Revisions: []string{"payments-00002"}}},
		},
		Endpoints: []view.Endpoint{
			{ID: "i1", Revision: name + "-00001", Address: "10.0.0.7:20001", Zone: "a", Weight: 1000, Verdict: view.Eligible},
			{ID: "i2", Revision: name + "-00001", Address: "10.0.0.8:20001", Zone: "b", Weight: 0, Verdict: view.Ineligible, HealthUnknown: true},
		},
		Zones: []view.ZoneStatus{{Group: name + "-00001", Zone: "a", DegradedConfidence: true, Counted: 4, InRotation: 1}},
	}
}

// fakeServer serves the real API with fake backends that the test controls.
type fakeServer struct {
	data     string
	store    *table.DB
	bucket   *dir.Bucket
	ca       *identity.CA
	views    *viewstream.Server
	config   api.Config
	api      atomic.Pointer[http.Handler]
	server   *http.Server
	serveErr chan error

	mu             sync.Mutex
	instances      []fleet.Instance
	deployed       []fleet.Instance // of finished deploys; those of a service in instances replace them
	lines          []workload.LogLine
	lag            time.Duration
	lostSeconds    int // seconds of evidence missing from a replay
	differences    []inventory.Difference
	guards         []engine.FractionGuardStatus
	written        chan struct{} // closed when a log line is added
	leadershipLost chan struct{} // each send fails one log stream
	emitted        chan struct{} // receives a value per log line sent
	autoDeploy     bool          // deploy each new generation immediately
	streamOpened   chan struct{} // receives a value per stream opened
	cancel         context.CancelFunc
	watchErr       chan error
}

func newFakeServer(work string) (*fakeServer, error) {
	p := &fakeServer{data: filepath.Join(work, "data"), store: table.New(memory.Open(memory.Options{}), slog.New(slog.DiscardHandler)), watchErr: make(chan error, 1), streamOpened: make(chan struct{}, 1000), written: make(chan struct{}), emitted: make(chan struct{}, 1000), leadershipLost: make(chan struct{})}
	if err := os.MkdirAll(p.data, 0o700); err != nil {
		return nil, err
	}
	var err error
	if p.bucket, err = dir.Open(filepath.Join(p.data, "bucket")); err != nil {
		return nil, err
	}
	if p.ca, err = identity.OpenCA(filepath.Join(p.data, "ca"), identity.CAOptions{}); err != nil {
		return nil, err
	}
	p.views = viewstream.New(viewstream.Config{})
	p.views.Views.BeginTerm(p.Epoch())
	keys := &keyring.Keyring{Path: filepath.Join(p.data, "secret.key"), Store: p.store}
	p.config = api.Config{
		Keyring: keys, Secrets: &secret.Store{Records: p.store, Keyring: keys},
		Static: static.New(new(sourcetest.DNS).Set("*.example", "192.0.2.1").Lookup),
		Store:  p.store, Bucket: p.bucket, Hosts: fakeHosts{p}, Gateways: fakeGateways{}, Logs: p, Leader: p, CA: p.ca, Discovery: p, Diagnostics: p, Registry: p, Views: viewStatus{p.views.Inspector, p.views.Acks},
	}
	elector := leader.New(leader.Config{Store: p.store, Tables: p.store, ExclusiveStore: true})
	p.config.Queues = taskqueue.New(elector, taskqueue.Config{Store: p.store})
	p.config.Jobs = jobcontroller.New(elector, jobcontroller.Config{
		Queues: p.config.Queues, HostStates: fakeHosts{p}.States, Placer: noCapacity{},
	})
	sources := orchestrator.Records{Store: p.store, Keyring: p.config.Keyring}
	p.config.Sources, p.config.SourceSpec = orchestrator.New(orchestrator.Config{Records: sources}), sources.Get
	p.config.Alerts = alerting.New(alerting.Config{Store: p.store, Keyring: keys, Observe: p.observeAlerts})
	a := api.New(p.config)
	resource.Register(a.Kinds, orchestrator.Kind, inertHandler[*pb.SourceSpec]{})
	resource.Register(a.Kinds, peering.KindExport, inertHandler[*pb.ExportSpec]{})
	resource.Register(a.Kinds, sinks.Kind, stuckSinks{})
	resource.Register(a.Kinds, alerting.KindReceiver, inertHandler[*pb.AlertReceiverSpec]{})
	resource.Register(a.Kinds, evacuation.KindSignal, inertHandler[*pb.SignalSourcesSpec]{})
	resource.Register(a.Kinds, drill.KindSchedule, inertHandler[*pb.DrillScheduleSpec]{})
	resource.Register(a.Kinds, schedule.Kind, inertHandler[*pb.BackupScheduleSpec]{})
	p.setHandler(a.Handler())
	ctx, cancel := context.WithCancel(context.Background())
	go func() { _ = p.store.Run(ctx) }()
	go elector.Run(ctx, p.config.Queues, p.config.Jobs, p.config.Alerts)
	p.cancel = cancel
	go func() { p.watchErr <- p.watchDesired(ctx) }()
	return p, p.start()
}

func (p *fakeServer) handler() http.Handler     { return *p.api.Load() }
func (p *fakeServer) setHandler(h http.Handler) { p.api.Store(&h) }

// inertHandler accepts every spec, and does nothing with it.
type inertHandler[S proto.Message] struct{}

func (inertHandler[S]) Apply(context.Context, *resource.Change[S]) error { return nil }

// start serves the API on the local socket.
func (p *fakeServer) start() error {
	l, err := net.Listen("unix", filepath.Join(p.data, options.SocketName))
	if err != nil {
		return err
	}
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p.handler().ServeHTTP(w, r)
	})
	p.server, p.serveErr = &http.Server{Handler: p.trackStreams(rpcauth.LocalMiddleware(identity.DefaultTrustDomain, "ann", handler))}, make(chan error, 1)
	go func(s *http.Server, served chan error) { served <- s.Serve(l) }(p.server, p.serveErr)
	return nil
}

// trackStreams notifies streamOpened of each deployment watch and log stream.
func (p *fakeServer) trackStreams(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case fairleadv1connect.ServiceAPIServiceWatchDeploymentProcedure, fairleadv1connect.ServiceAPIServiceStreamLogsProcedure:
			p.streamOpened <- struct{}{}
		}
		next.ServeHTTP(w, r)
	})
}

func (p *fakeServer) stopServing() error {
	if p.server == nil {
		return nil
	}
	err := p.server.Close()
	p.server = nil
	if serr := <-p.serveErr; !errors.Is(serr, http.ErrServerClosed) {
		err = errors.Join(err, serr)
	}
	return err
}

func (p *fakeServer) close() error {
	p.cancel()
	err := p.stopServing()
	if ferr := <-p.watchErr; !errors.Is(ferr, context.Canceled) {
		err = errors.Join(err, ferr)
	}
	return errors.Join(err, p.store.Close(), p.ca.Close(), p.bucket.Close())
}

type fakeHosts struct{ p *fakeServer }

func (h fakeHosts) States() []fleet.HostState {
	h.p.mu.Lock()
	defer h.p.mu.Unlock()
	running := slices.Clone(h.p.instances)
	for _, i := range h.p.deployed {
		if !slices.ContainsFunc(h.p.instances, func(stated fleet.Instance) bool { return stated.Service == i.Service }) {
			running = append(running, i)
		}
	}
	return []fleet.HostState{{Host: fleet.Host{Name: "h1", Zone: "a"}, Connected: true, Reported: true, Instances: hosttest.Pointers(running)}}
}

// noCapacity places no tasks, so runs stay unfinished.
type noCapacity struct{ jobcontroller.Placer }

func (noCapacity) Place(context.Context, func(*service.ClusterState) error) error { return nil }

type fakeGateways struct{}

func (fakeGateways) States() []routing.GatewayState {
	return []routing.GatewayState{{Name: "gw", Connected: true, PublicAddress: "127.0.0.1:8080", HostAddress: "127.0.0.1:7702"}}
}

func (p *fakeServer) DiffSources() ([]inventory.ScopeStatus, []inventory.Difference, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return []inventory.ScopeStatus{{Source: registry.Host, Scope: "h1", Listed: 1, Registered: 1, Reported: true, Lag: p.lag}}, p.differences, true
}

func (p *fakeServer) VisitVerdicts(name string, visit func(*engine.InstanceStatus)) bool {
	all, observing := p.InstanceVerdicts(name)
	for i := range all {
		visit(&all[i])
	}
	return observing
}

func (p *fakeServer) InstanceVerdicts(name string) ([]engine.InstanceStatus, bool) {
	return p.InstanceStatuses(name)
}

func (p *fakeServer) EvidenceHistory(context.Context, string, string, time.Duration) ([]engine.EvidenceSample, error) {
	return nil, nil
}

func (p *fakeServer) TrafficHistory(string) []engine.TrafficSample { return nil }

func (p *fakeServer) Calls(string) (incoming, outgoing []outcome.RecentCalls) { return nil, nil }

func (p *fakeServer) RequestRates() map[string]engine.RequestRates { return nil }

// ReplayContract reports a regression if the error rate threshold is 10% or less.
func (p *fakeServer) ReplayContract(_ context.Context, _ string, c eligibility.Contract, since time.Duration) (engine.ReplayResult, error) {
	if since != 6*time.Hour {
		return engine.ReplayResult{}, fmt.Errorf("since is %s", since)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	t := engine.ReplayResult{MissingSeconds: p.lostSeconds, From: time.Unix(1_700_000_000, 0), To: time.Unix(1_700_000_600, 0), Seconds: 601, RecordedChanges: 2, ReproducedChanges: 2}
	t.FailureCodesChanged = !c.FailureCodes.Equal(eligibility.FailureCodes{})
	t.Ejections = append(t.Ejections, engine.ReplayedEjection{Instance: "i1", At: t.To, Rule: eligibility.FailingRequests, Reason: "a third of requests fail", UnderBothContracts: c.ErrorRateThreshold > 100})
	return t, nil
}

// InstanceStatuses reports every instance as degraded.
func (p *fakeServer) InstanceStatuses(name string) (out []engine.InstanceStatus, observing bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, i := range p.instances {
		if i.Service == name {
			out = append(out, engine.InstanceStatus{ChangedAt: time.Unix(1_700_000_000, 0), PublishedWeight: 400, EnabledSignals: eligibility.DefaultContract().Profile, InstanceStatus: evaluate.InstanceStatus{
				Freshness: eligibility.Freshness{Fresh: eligibility.SignalSet{Self: true, Outcomes: true}, Age: 4},
				Instance:  registry.Instance{ID: i.ID, Slot: i.Slot, Revision: i.Revision, Zone: "a"},
				Verdict:   view.Degraded, Rule: eligibility.ElevatedErrors, Weight: 800,
				Explanation: eligibility.Explanation{Reason: "a third of requests fail", Signals: []string{"probes: none", "self: ready", "outcomes: 33%"}, Next: "time"},
			}})
		}
	}
	return out, true
}

func (p *fakeServer) AwaitSources(string) {}

func (p *fakeServer) SourceHealth(string) map[string]policy.SourceHealth { return nil }

func (p *fakeServer) TemplateRollout(string) rollout.TemplateDecision {
	return rollout.TemplateDecision{}
}

func (p *fakeServer) Move(string, uint64) (rollout.MoveDecision, bool) {
	return rollout.MoveDecision{}, false
}

func (p *fakeServer) SourceSettings(string) engine.SourceSettings { return engine.SourceSettings{} }

// observeAlerts returns the alerts about a service's overrides.
func (p *fakeServer) observeAlerts(name string) (out []alerting.Alert, ok bool) {
	r, _, _, _ := records.Get(context.Background(), p.store, policy.KindOverride, name)
	for _, o := range r.Current(time.Now()) {
		out = append(out, alerting.Alert{Alert: o.Describe(name), Service: name})
	}
	return out, true
}

func (p *fakeServer) SignalMismatches(string) []engine.SignalMismatch { return nil }

func (p *fakeServer) OverridesChanged() {}

func (p *fakeServer) Routes(string) []engine.RouteStatus { return nil }

func (p *fakeServer) Traffic(string) []engine.RevisionTraffic {
	return []engine.RevisionTraffic{{Revision: "hello-00001", Requests: 50, Errors: 2, InFlight: 3, UnattributedRequests: 40}}
}

func (p *fakeServer) FractionGuards(string) []engine.FractionGuardStatus {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.guards)
}

// DecideEjections applies the decision to every tripped guard.
func (p *fakeServer) DecideEjections(_ context.Context, name string, d engine.EjectionDecision) ([]engine.FractionGuardStatus, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.guards) == 0 {
		return nil, errcode.New(errcode.NotFound, "`fairlead instances "+name+"` lists tripped guards", "no ejections of service %s await approval", name)
	}
	for i := range p.guards {
		p.guards[i].Decision, p.guards[i].DecidedBy = d.Decision, d.By
	}
	return slices.Clone(p.guards), nil
}

// Probers returns a healthy, a suspect and an unreachable prober.
func (p *fakeServer) Probers() (all []scheduler.ProberState, unprobed int, observing bool) {
	return []scheduler.ProberState{
		{Name: "p1", Zone: "a", Connected: true, Targets: 12, AssignmentVersion: 7},
		{Name: "p2", Zone: "a", Connected: true, Targets: 12, CrossZone: 3, AssignmentVersion: 7, SuspectSince: time.Unix(1_700_000_000, 0), SuspectReason: "9 of 12 recently probed targets failed"},
		{Name: "p3", Zone: "b", Unreachable: true, SinceLastSeen: 40 * time.Second},
	}, 2, true
}

// Rollout reports no live status, so the API returns the stored record.
func (p *fakeServer) Rollout(string) (service.RolloutStatus, bool) {
	return service.RolloutStatus{}, false
}

func (p *fakeServer) Snapshot(string) *service.Snapshot { return nil }

func (p *fakeServer) ClusterState() *service.ClusterState { return nil }
func (p *fakeServer) Leading() bool                       { return true }
func (p *fakeServer) Epoch() view.Epoch {
	return view.Epoch{Incarnation: p.store.Incarnation(), Number: 1}
}
func (p *fakeServer) Alerts() condition.Alerts                                    { return nil }
func (p *fakeServer) ScalingReasons(string) []alert.Alert                         { return nil }
func (p *fakeServer) PendingStops(string) []service.PendingStop                   { return nil }
func (p *fakeServer) RetryAt(string) time.Time                                    { return time.Time{} }
func (p *fakeServer) RetireGateway(context.Context, string, ...store.Write) error { return nil }
func (p *fakeServer) RetireHost(context.Context, string, ...store.Write) error    { return nil }
func (p *fakeServer) DrainHost(context.Context, string, bool) error {
	return nil
}

// Logs emits the recorded lines and, if q.Follow is set, new ones as they are added.
func (p *fakeServer) Logs(ctx context.Context, q workload.LogQuery, emit func(workload.LogBatch) error) error {
	for from := -1; ; {
		p.mu.Lock()
		if from < 0 {
			from = max(0, len(p.lines)-q.Tail)
		}
		lines, written := p.lines[from:], p.written
		p.mu.Unlock()
		if err := emit(workload.LogBatch{Lines: lines}); err != nil {
			return err
		}
		from += len(lines)
		for range lines {
			p.emitted <- struct{}{}
		}
		if !q.Follow {
			return nil
		}
		select {
		case <-written:
		case <-p.leadershipLost:
			return errcode.New(errcode.Unavailable, "try again", "this replica is no longer the leader")
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// watchDesired calls reconcile for each change to a service's desired state.
func (p *fakeServer) watchDesired(ctx context.Context) error {
	w, err := p.store.Watch(ctx, 0)
	if err != nil {
		return err
	}
	defer w.Close()
	for {
		c, err := w.Next(ctx)
		if err != nil {
			return err
		}
		for _, ch := range c.Changes {
			if ch.Kind != service.KindDesired.Name || ch.Deleted {
				continue
			}
			var d service.Desired
			if err := json.Unmarshal(ch.Body, &d); err != nil {
				return err
			}
			if err := p.reconcile(d); err != nil {
				return err
			}
		}
	}
}

func (p *fakeServer) reconcile(d service.Desired) error {
	p.mu.Lock()
	automatic := p.autoDeploy
	p.mu.Unlock()
	if !automatic {
		return nil
	}
	if d.Deleted {
		return errors.Join(p.remove(ownership.Kind.Name, d.Service), p.remove(service.KindDesired.Name, d.Service))
	}
	return p.finishDeploy(d)
}

// finishDeploy records a generation as applied. It only moves traffic if a matching revision exists,
// and otherwise records each step of a deploy.
func (p *fakeServer) finishDeploy(d service.Desired) error {
	var before service.Catalog
	if err := p.read(service.KindCatalog.Name, d.Service, &before); err != nil {
		return err
	}
	if existing, err := p.findRevision(d); err != nil {
		return err
	} else if existing != "" {
		after := updatedCatalog(d, before, existing)
		p.runOnly(d.Service, runningRevisions(after)...)
		return p.put(service.KindCatalog.Name, d.Service, after)
	}
	name := fmt.Sprintf("%s-%05d", d.Service, d.Generation)
	r := saga.Record{ID: d.Service + ".deploy." + name, Kind: "deploy", Owner: d.Service, Subject: name, Generation: d.Generation, Attempt: 1, State: saga.Running, Started: time.Now()}
	for _, s := range []string{"queue", "install", "instances", "ready", "routes", "finalize"} {
		r.Steps = append(r.Steps, saga.Step{Name: s, State: "done", Text: s + " is done", Took: 12 * time.Millisecond})
		if err := p.put(service.KindSaga.Name, r.ID, r); err != nil {
			return err
		}
	}
	r.State = saga.Done
	after := updatedCatalog(d, before, name)
	p.runOnly(d.Service, runningRevisions(after)...)
	return errors.Join(
		p.put(service.KindRevision.Name, name, service.Revision{
			Name: name, Service: d.Service, Number: d.Generation, State: service.RevisionServing, Template: d.Template, Force: d.Force,
			Digest: d.Template.Digest(p.store.Incarnation()), Slots: []service.Slot{{ID: name + ".0", Host: "h1"}}, CreatedAt: time.Now(),
		}),
		p.put(service.KindCatalog.Name, d.Service, after),
		p.put(service.KindSaga.Name, r.ID, r),
	)
}

// runningRevisions returns the revisions that the catalog keeps running.
func runningRevisions(c service.Catalog) []string {
	names := []string{c.Latest, cmp.Or(c.Warm, c.Latest)}
	for _, share := range c.Traffic {
		names = append(names, share.Revision)
	}
	return slices.Compact(slices.Sorted(slices.Values(names)))
}

// runOnly replaces a service's instances with one of each of the revisions.
func (p *fakeServer) runOnly(name string, revisions ...string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.deployed = slices.DeleteFunc(p.deployed, func(i fleet.Instance) bool { return i.Service == name })
	for _, r := range revisions {
		p.deployed = append(p.deployed, fleet.Instance{ID: ulid.Make().String(), Slot: r + ".0", Service: name, Revision: r, State: fleet.InstanceLive})
	}
}

// updatedCatalog returns c after d is applied, with latest as the latest revision.
func updatedCatalog(d service.Desired, c service.Catalog, latest string) service.Catalog {
	primary := service.Primary(c.Traffic)
	c.Service, c.ObservedGeneration, c.Latest, c.Traffic = d.Service, d.Generation, latest, nil
	c.ClusterLocal = d.ClusterLocal
	for _, t := range d.Traffic {
		name := cmp.Or(t.Revision, latest)
		c.Traffic = append(c.Traffic, service.TrafficShare{Revision: name, Percent: t.Percent, Tag: t.Tag, Group: name})
	}
	if len(d.Traffic) == 0 {
		c.Traffic = []service.TrafficShare{{Revision: latest, Percent: 100, Group: latest}}
	}
	if primary != "" && primary != service.Primary(c.Traffic) {
		c.PastPrimaries = append([]service.PastPrimary{{Revision: primary, Ended: time.Now()}}, c.PastPrimaries...)
		c.Warm, c.WarmUntil = primary, time.Now().Add(time.Minute)
	}
	return c
}

// findRevision returns the name of the revision that matches d, or "" if there is none.
func (p *fakeServer) findRevision(d service.Desired) (string, error) {
	docs, _, err := p.store.List(context.Background(), store.Query{Kind: service.KindRevision.Name})
	if err != nil {
		return "", err
	}
	for _, doc := range docs {
		var r service.Revision
		if err := json.Unmarshal(doc.Body, &r); err != nil {
			return "", err
		}
		if r.Service == d.Service && r.Force == d.Force && r.Template.Digest("") == d.Template.Digest("") {
			return r.Name, nil
		}
	}
	return "", nil
}

// read decodes a stored document. A missing document is not an error and leaves into unchanged.
func (p *fakeServer) read(kind, name string, into any) error {
	doc, err := p.store.Get(context.Background(), store.Key{Kind: kind, Name: name})
	if errors.Is(err, store.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	return json.Unmarshal(doc.Body, into)
}

func (p *fakeServer) put(kind, name string, value any) error {
	body, err := json.Marshal(value)
	if err != nil {
		return err
	}
	_, err = p.store.Apply(context.Background(), store.Transaction{ID: ulid.Make().String(), Writes: []store.Write{{Key: store.Key{Kind: kind, Name: name}, Unconditional: true, Body: body}}})
	return err
}

func (p *fakeServer) remove(kind, name string) error {
	_, err := p.store.Apply(context.Background(), store.Transaction{ID: ulid.Make().String(), Writes: []store.Write{{Key: store.Key{Kind: kind, Name: name}, Unconditional: true, Delete: true}}})
	return err
}

// do runs the script command `server`.
func (p *fakeServer) do(args []string) error {
	switch args[0] {
	case "crash":
		p.runOnly(args[1])
		return nil
	case "auto-deploy":
		p.mu.Lock()
		defer p.mu.Unlock()
		p.autoDeploy = args[1] == "on"
		return nil
	case "fail-deploy": // SERVICE: generation 2 fails at the ready step and will be retried
		return p.put(service.KindSaga.Name, args[1]+".failed", saga.Record{
			ID: args[1] + ".failed", Kind: "deploy", Owner: args[1], Subject: args[1] + "-00002", Generation: 2, Attempt: 1, State: saga.Waiting,
			Steps: []saga.Step{{Name: "queue", State: "done"}, {Name: "ready", State: "failed", Text: "exit status 3"}},
			Code:  saga.CodePlatformError, FailedStep: "ready", Error: "exit status 3", LastLines: []string{"no database", "\x1b]0;pwned\x07\u202etxt"}, RetryAt: time.Now().Add(time.Minute), Started: time.Now(),
		})
	case "crash-deploy": // SERVICE: generation 2 fails permanently
		return p.put(service.KindSaga.Name, args[1]+".crashed", saga.Record{
			ID: args[1] + ".crashed", Kind: "deploy", Owner: args[1], Subject: args[1] + "-00002",
			Generation: 2, Attempt: 1, State: saga.Failed, FailedStep: "ready",
			Code: service.FailureCrashLoop, Error: "exit status 3", Started: time.Now(),
		})
	case "set-step": // SERVICE STEP [PAUSE-REASON]
		r := saga.Record{
			ID: args[1] + ".deploy", Kind: "deploy", Owner: args[1], Subject: args[1] + "-00009", Generation: 2, Attempt: 1, State: saga.Running,
			Steps: []saga.Step{{Name: "queue", State: "done"}, {Name: args[2], State: "running"}}, Started: time.Now(),
		}
		if len(args) > 3 {
			r.PauseReason = args[3]
		}
		return p.put(service.KindSaga.Name, r.ID, r)
	case "finish-abort": // SERVICE
		return p.put(service.KindSaga.Name, args[1]+".deploy", saga.Record{
			ID: args[1] + ".deploy", Kind: "deploy", Owner: args[1], Generation: 2, Attempt: 1, State: saga.Failed, Error: "aborted", Started: time.Now(),
		})
	case "add-volume": // SERVICE: as if it had been deployed from an image, which would need a registry
		var d service.Desired
		err := p.read(service.KindDesired.Name, args[1], &d)
		d.Template.Container = workload.Container{Image: "store"}
		d.Template.Volumes = []workload.VolumeMount{{Name: "data", Path: "/data"}}
		return cmp.Or(err, p.put(service.KindDesired.Name, args[1], d))
	case "add-instance":
		p.mu.Lock()
		defer p.mu.Unlock()
		p.instances = append(p.instances, fleet.Instance{ID: args[2], Slot: args[1] + "-00001.0", Service: args[1], Revision: args[1] + "-00001", State: fleet.InstanceLive, Pid: 42})
		return nil
	case "eject": // SERVICE INSTANCE
		x := history.Record{
			Service: args[1], Instance: args[2], At: time.Now(), Tick: 7, To: eligibility.Ineligible, Rule: eligibility.FailingRequests,
			From: eligibility.Eligible, Reason: "a third of requests fail", Registration: registry.Instance{NumericID: 1},
		}
		return p.put(history.KindTransition.Name, args[1]+".000000000007.1", x)
	case "trip-guard": // GROUP MODE
		p.mu.Lock()
		defer p.mu.Unlock()
		p.guards = append(p.guards, engine.FractionGuardStatus{
			ActiveGuard: assemble.ActiveGuard{ZoneStatus: view.ZoneStatus{Group: args[1], Zone: "a", Counted: 10, InRotation: 3}, NumServing: 8}, Mode: policy.GuardMode(args[2]), Since: time.Unix(1_700_000_000, 0),
		})
		return nil
	case "add-difference": // SERVICE INSTANCE
		p.mu.Lock()
		defer p.mu.Unlock()
		p.differences = append(p.differences, inventory.Difference{Source: registry.Host, Scope: "h1", Service: args[1], Instance: args[2], Kind: inventory.UnconfirmedRemoval, SourceValue: "-", RegistryValue: "registered"})
		return nil
	case "set-lag": // DURATION since the host's last report
		p.mu.Lock()
		defer p.mu.Unlock()
		var err error
		p.lag, err = time.ParseDuration(args[1])
		return err
	case "lose-evidence": // SECONDS
		p.mu.Lock()
		defer p.mu.Unlock()
		var err error
		p.lostSeconds, err = strconv.Atoi(args[1])
		return err
	case "log":
		p.mu.Lock()
		defer p.mu.Unlock()
		p.lines = append(p.lines, workload.LogLine{Instance: args[1], Revision: "hello-00001", Text: args[2], Time: time.Unix(int64(len(p.lines)), 0)})
		close(p.written)
		p.written = make(chan struct{})
		return nil
	case "add-host":
		return p.put(service.KindHost.Name, args[1], fleet.Host{Name: args[1], Zone: "a"})
	case "add-gateway":
		return p.put(service.KindGateway.Name, args[1], service.Gateway{Name: args[1]})
	case "stop":
		return p.stopServing()
	case "await-stream":
		<-p.streamOpened
		return nil
	case "lose-leadership":
		p.leadershipLost <- struct{}{}
		return nil
	case "await-log-sent":
		<-p.emitted
		return nil
	case "finish-deploy":
		doc, err := p.store.Get(context.Background(), store.Key{Kind: service.KindDesired.Name, Name: args[1]})
		if err != nil {
			return err
		}
		var d service.Desired
		if err := json.Unmarshal(doc.Body, &d); err != nil {
			return err
		}
		return p.finishDeploy(d)
	case "await-registered", "await-deregistered":
		return p.awaitLease(args[1], args[0] == "await-registered")
	case "publish": // SERVICE ALLOWED-CALLER...
		p.views.Views.Publish(p.view(args[1], args[2:]), viewdiff.Adds)
		return nil
	case "start":
		return p.start()
	}
	return fmt.Errorf("unknown server command %q", args[0])
}

type viewStatus struct {
	*viewstream.Inspector
	*acks.Tracker
}
