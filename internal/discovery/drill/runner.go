package drill

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
)

// Kind holds the results of outage drills, by ULID.
var Kind = kind.Define(kind.Of[drillRecord]{Name: "drill", Uncached: true})

// storeTimeout limits the time spent writing a drill's result to the store.
const storeTimeout = 2 * time.Second

// Leadership controls this replica's role as leader. A drill suspends it to simulate an outage.
type Leadership interface {
	Leading() bool
	// Suspend stops the leader's tasks for the duration, without giving up its lease.
	Suspend(time.Duration) error
	Suspended() bool
	// Resume ends a suspension early.
	Resume()
}

// Config configures a Runner. All fields are required.
type Config struct {
	Leader   Leadership
	Store    store.Store
	Views    *viewstream.Server
	Gateways func() []routing.GatewayState
	Hosts    func() []fleet.HostState
	// RoutingStatus returns, per service, the routes and endpoints each gateway and client holds.
	RoutingStatus func(services []string, subscriptions func(service string) routing.Subscriptions) []routing.Status
	Log           *slog.Logger
}

// Runner runs drills (simulated control-plane outages), one at a time. A drill finishes on schedule
// even if the operator who started it has disconnected.
type Runner struct {
	cfg       Config
	createdAt time.Time
	closed    chan struct{} // closed by Close
	wg        sync.WaitGroup

	mu        sync.Mutex
	running   bool
	last      *Drill    // nil before the first drill
	startedAt time.Time // of the last drill; for display only
}

// NewRunner returns an idle Runner.
func NewRunner(cfg Config) *Runner {
	return &Runner{cfg: cfg, createdAt: time.Now(), closed: make(chan struct{})}
}

// Close stops monitoring the current drill.
func (rn *Runner) Close() {
	close(rn.closed)
	rn.wg.Wait()
}

func (rn *Runner) sinceCreated() time.Duration { return time.Since(rn.createdAt) }

// connections returns the connected subscribers, gateways and hosts.
func (rn *Runner) connections() (conns []Connection) {
	// A host stands for its agent, which cannot be seen behind a relay unless its workloads call services.
	agents := map[string]*routing.OutageReport{}
	for _, s := range rn.cfg.Views.Inspector.Subscribers() {
		if s.Connected && s.Role == "host" {
			agents[s.Name] = s.Outage
		} else if s.Connected {
			conns = append(conns, Connection{Role: s.Role, Name: s.Name, Session: s.Session, Report: s.Outage})
		}
	}
	for _, g := range rn.cfg.Gateways() {
		if g.Connected {
			conns = append(conns, Connection{Role: RoleRouteStream, Name: g.Name, Session: g.Session})
		}
	}
	for _, h := range rn.cfg.Hosts() {
		if h.Connected {
			conns = append(conns, Connection{Role: "host", Name: h.Name, Report: agents[h.Name]})
		}
	}
	return conns
}

// routingStatusTimeout limits the time spent querying relays for their subscribers.
const routingStatusTimeout = 10 * time.Second

// routingStatus returns the routing state of all published services, or nil if not the leader.
func (rn *Runner) routingStatus() []routing.Status {
	ctx, cancel := context.WithTimeout(context.Background(), routingStatusTimeout)
	defer cancel()
	var published []string
	for _, r := range rn.cfg.Views.Acks.Propagations() {
		published = append(published, r.Service)
	}
	return rn.cfg.RoutingStatus(published, func(name string) routing.Subscriptions {
		return rn.cfg.Views.Inspector.Subscriptions(ctx, name, viewstream.MaxQueryResults)
	})
}

func (rn *Runner) checkCanStart(duration time.Duration) error {
	rn.mu.Lock()
	defer rn.mu.Unlock()
	return rn.checkCanStartLocked(duration)
}

func (rn *Runner) checkCanStartLocked(duration time.Duration) error {
	switch {
	case duration < MinDuration || duration > MaxDuration:
		return errcode.New(errcode.Invalid, fmt.Sprintf("set --for to between %s and %s", MinDuration, MaxDuration),
			"drill duration %s is out of range", duration)
	case rn.running:
		return errcode.New(errcode.Conflict, "wait for it to finish, or run `fairlead cluster drill end`", "a drill is already running")
	case !rn.cfg.Leader.Leading():
		return errcode.New(errcode.Unavailable, "", "cannot start a drill: this replica is not the leader")
	}
	return nil
}

// Prepare checks that a drill can start. It counts the connected processes and returns any
// [Warnings].
func (rn *Runner) Prepare(duration time.Duration) (participants int, warnings alert.List, err error) {
	if err := rn.checkCanStart(duration); err != nil {
		return 0, nil, err
	}
	return len(rn.connections()), Warnings(rn.routingStatus()), nil
}

// Start records a new drill and suspends the leader for the given duration.
func (rn *Runner) Start(ctx context.Context, duration time.Duration) error {
	if err := rn.checkCanStart(duration); err != nil {
		return err
	}
	statuses := rn.routingStatus()
	rn.mu.Lock()
	defer rn.mu.Unlock()
	if err := rn.checkCanStartLocked(duration); err != nil { // another drill may have started
		return err
	}
	next := New(ulid.Make().String(), duration, rn.connections(), statuses, rn.sinceCreated())
	next.ReconnectFloor = rn.cfg.Views.Admission.Params().Floor
	at := time.Now().UTC()
	if err := rn.saveDrill(ctx, next, at); err != nil {
		return fmt.Errorf("cannot record the start of the drill: %w", err)
	}
	if err := rn.cfg.Leader.Suspend(duration); err != nil {
		return err
	}
	rn.last, rn.startedAt, rn.running = next, at, true
	rn.cfg.Log.Warn("drill started; control plane suspended", "duration", duration, "id", next.ID)
	rn.wg.Go(func() { rn.monitor(next, at) })
	return nil
}

// monitor polls a drill until it finishes or the Runner is closed.
func (rn *Runner) monitor(drill *Drill, startedAt time.Time) {
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-rn.closed:
			return
		}
		if rn.poll() {
			rn.finish(drill, startedAt)
			return
		}
	}
}

// finish records and logs the result of a drill.
func (rn *Runner) finish(drill *Drill, startedAt time.Time) {
	rn.mu.Lock()
	rn.running = false
	rn.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), storeTimeout)
	defer cancel()
	if err := rn.saveDrill(ctx, drill, startedAt); err != nil {
		rn.cfg.Log.Warn("cannot record the drill result", "error", err)
	}
	v := drill.Result()
	rn.cfg.Log.Info("drill finished", "passed", v.Passed, "violations", v.Violations, "calls", v.Calls)
	rn.recordEvents(ctx, drill, v)
}

// poll advances the drill and reports whether it has finished.
func (rn *Runner) poll() bool {
	if !rn.pollConnections() {
		return false
	}
	statuses := rn.routingStatus() // queries relays, so it must run without the lock
	rn.mu.Lock()
	defer rn.mu.Unlock()
	rn.last.CheckRouting(rn.sinceCreated(), statuses)
	return rn.last.State == Finished
}

// pollConnections records whether the outage is over and which participants have reconnected. It
// reports whether CheckRouting should run now.
func (rn *Runner) pollConnections() (checkDue bool) {
	leading := rn.cfg.Leader.Leading()
	rn.mu.Lock()
	defer rn.mu.Unlock()
	if rn.last.State == Outage && !rn.cfg.Leader.Suspended() && leading {
		rn.last.StartRecovery(rn.sinceCreated())
	}
	if rn.last.State == Recovery {
		rn.last.ObserveConnections(rn.sinceCreated(), rn.connections())
	}
	return rn.last.RoutingCheckDue(rn.sinceCreated())
}

// Last returns a copy of the latest drill, or nil, with its start time and elapsed time.
func (rn *Runner) Last() (last *Drill, startedAt time.Time, elapsed time.Duration) {
	rn.mu.Lock()
	defer rn.mu.Unlock()
	if rn.last == nil {
		return nil, time.Time{}, 0
	}
	x := *rn.last
	x.Participants, x.Routers = slices.Clone(rn.last.Participants), slices.Clone(rn.last.Routers)
	return &x, rn.startedAt, rn.last.Elapsed(rn.sinceCreated())
}

// Stop aborts the current outage. The drill continues with its recovery phase.
func (rn *Runner) Stop() error {
	rn.mu.Lock()
	defer rn.mu.Unlock()
	if !rn.running || rn.last.State != Outage {
		return errcode.New(errcode.NotFound, "", "no drill outage is in progress")
	}
	rn.last.Aborted = true
	rn.cfg.Leader.Resume()
	return nil
}

// drillRecord is the stored summary of a simulated control-plane outage.
type drillRecord struct {
	StartedAt    time.Time  `json:"at"`
	Duration     string     `json:"duration"`
	State        State      `json:"state"`
	Aborted      bool       `json:"aborted,omitempty"`
	Participants int        `json:"participants"`
	Warnings     alert.List `json:"warnings,omitempty"`
	Verdict      *Result    `json:"verdict,omitempty"`
}

// retainedDrills is the number of past drill records to keep.
const retainedDrills = 20

// saveDrill stores a drill's state and deletes the oldest drill records.
func (rn *Runner) saveDrill(ctx context.Context, x *Drill, startedAt time.Time) error {
	r := drillRecord{
		StartedAt: startedAt, Duration: x.Duration.String(), State: x.State,
		Aborted: x.Aborted, Participants: len(x.Participants), Warnings: x.Warnings,
	}
	if x.State == Finished {
		r.Verdict = new(x.Result())
	}
	writes := []store.Write{records.Replacement(Kind, x.ID, r)}
	docs, _, err := rn.cfg.Store.List(ctx, store.Query{Kind: Kind.Name})
	if err != nil {
		return err
	}
	for i := 0; i < len(docs)-retainedDrills; i++ { // names are ULIDs, so the oldest come first
		writes = append(writes, records.Removal(Kind, docs[i].Name))
	}
	_, err = rn.cfg.Store.Apply(ctx, store.Transaction{ID: ulid.Make().String(), Writes: writes})
	return err
}

// recordEvents adds the drill's result to the events of every service.
func (rn *Runner) recordEvents(ctx context.Context, x *Drill, v Result) {
	a := alert.New("DrillEnded", "A {length} control-plane drill finished (passed: {passed}). {unroutable} of {total} requests had no route.",
		x.Duration, v.Passed, v.Unroutable, v.Calls)
	for _, violation := range v.Violations {
		a.Message += " " + violation.Message
	}
	docs, _, err := rn.cfg.Store.List(ctx, store.Query{Kind: service.KindDesired.Name})
	var tx records.Tx
	for _, doc := range docs {
		e := alert.Event{Service: doc.Name, At: time.Now().UTC(), Kind: "drill"}.WithAlert(a)
		records.Overwrite(&tx, alert.KindEvent, doc.Name+"."+ulid.Make().String(), e)
	}
	if err == nil {
		err = tx.Commit(ctx, rn.cfg.Store)
	}
	if err != nil {
		rn.cfg.Log.Warn("cannot record drill events", "error", err)
	}
}
