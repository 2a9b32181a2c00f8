package drill

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/dataplane/viewstream"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/event"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// storeTimeout limits recording the result of a drill.
const storeTimeout = 2 * time.Second

// Leadership is the leader election that a drill suspends.
type Leadership interface {
	Leading() bool
	Suspend(time.Duration) error
	Suspended() bool
	Resume()
}

// Config configures a Runner. All fields are required.
type Config struct {
	Leader   Leadership
	Store    store.Store
	Views    *viewstream.Server
	Gateways func() []routing.GatewayState
	Hosts    func() []workload.HostState
	// Standings reports which routes and views of the given services each client holds.
	Standings func(services []string, holding func(service string) routing.Holding) []routing.Standing
	Log       *slog.Logger
}

// Runner runs one drill at a time. A drill ends on schedule even if its requester has disconnected.
type Runner struct {
	cfg     Config
	began   time.Time
	ended   chan struct{} // closed by Close
	follows sync.WaitGroup

	mu      sync.Mutex
	running bool
	last    *Drill        // nil before the first drill
	at      time.Time     // when last began; for display only
	end     chan struct{} // closed by End
}

// NewRunner returns an idle Runner.
func NewRunner(cfg Config) *Runner {
	return &Runner{cfg: cfg, began: time.Now(), ended: make(chan struct{})}
}

// Close stops monitoring the current drill.
func (d *Runner) Close() {
	close(d.ended)
	d.follows.Wait()
}

func (d *Runner) now() time.Duration { return time.Since(d.began) }

// there is everybody who is connected.
func (d *Runner) there() (all []Seen) {
	for _, s := range d.cfg.Views.Inspector.Subscribers() {
		if s.Connected {
			x := Seen{Role: s.Role, Name: s.Name, Session: s.Session}
			if s.Away != nil {
				x.Said = &Said{Away: s.Away.For, Calls: s.Away.Calls, Failed: s.Away.Failed, Unroutable: s.Away.Unroutable}
			}
			all = append(all, x)
		}
	}
	for _, g := range d.cfg.Gateways() {
		if g.Connected {
			all = append(all, Seen{Role: RouteTable, Name: g.Name, Session: g.Session})
		}
	}
	for _, h := range d.cfg.Hosts() {
		if h.Connected {
			all = append(all, Seen{Role: "host", Name: h.Name})
		}
	}
	return all
}

// tableWithin bounds how long relays are asked who subscribes there.
const tableWithin = 10 * time.Second

// table of who may route by what; nil where this control does not lead.
func (d *Runner) table() []routing.Standing {
	ctx, cancel := context.WithTimeout(context.Background(), tableWithin)
	defer cancel()
	var published []string
	for _, r := range d.cfg.Views.Acks.Propagations() {
		published = append(published, r.Service)
	}
	return d.cfg.Standings(published, func(of string) routing.Holding { return d.cfg.Views.Inspector.Holding(ctx, of, viewstream.MostRows) })
}

// may returns why a drill cannot begin now, or nil.
func (d *Runner) may(length time.Duration) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mayLocked(length)
}

func (d *Runner) mayLocked(length time.Duration) error {
	switch {
	case length < Shortest || length > Longest:
		return errcode.New(errcode.Invalid, fmt.Sprintf("give --for between %s and %s", Shortest, Longest), "a drill of %s is too short or too long", length)
	case d.running:
		return errcode.New(errcode.Conflict, "wait for it, or end it by: fairlead cluster drill end", "a drill is under way")
	case !d.cfg.Leader.Leading():
		return errcode.New(errcode.Unavailable, "", "this control does not lead")
	}
	return nil
}

// Prepare says how many are connected, and who would not route as they should.
func (d *Runner) Prepare(length time.Duration) (parties int, doubts alert.List, err error) {
	if err := d.may(length); err != nil {
		return 0, nil, err
	}
	return len(d.there()), Doubts(d.table()), nil
}

// Start one.
func (d *Runner) Start(ctx context.Context, length time.Duration) error {
	if err := d.may(length); err != nil {
		return err
	}
	table := d.table()
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.mayLocked(length); err != nil { // another began meanwhile
		return err
	}
	next := Begin(ulid.Make().String(), length, d.there(), table, d.now())
	next.Floor = d.cfg.Views.Admission.Doors().Floor
	at := time.Now().UTC()
	if err := d.record(ctx, next, at); err != nil {
		return fmt.Errorf("cannot record the drill, and it does not begin: %w", err)
	}
	if err := d.cfg.Leader.Suspend(length); err != nil {
		return err
	}
	d.last, d.at, d.running, d.end = next, at, true, make(chan struct{})
	d.cfg.Log.Warn("a drill has begun: control answers no stream", "for", length, "id", next.ID)
	d.follows.Go(func() { d.run(next, at, d.end) })
	return nil
}

// run follows one to its end.
func (d *Runner) run(last *Drill, at time.Time, early <-chan struct{}) {
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for {
		select { // somebody ends it, or it is time to look
		case <-early:
			d.cfg.Leader.Resume()
			early = nil
		case <-tick.C:
		case <-d.ended:
			return
		}
		if d.look() {
			d.over(last, at)
			return
		}
	}
}

// over tells what came of it.
func (d *Runner) over(last *Drill, at time.Time) {
	d.mu.Lock()
	d.running = false
	d.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), storeTimeout)
	defer cancel()
	if err := d.record(ctx, last, at); err != nil {
		d.cfg.Log.Warn("the end of a drill is not recorded", "error", err)
	}
	v := last.Verdict()
	d.cfg.Log.Info("a drill is over", "held", v.Held, "against", v.Against, "calls", v.Calls)
	d.tell(ctx, last, v)
}

// look reports that it is over.
func (d *Runner) look() bool {
	over, asks := d.see()
	if !asks {
		return over
	}
	table := d.table() // without the lock: relays are asked
	d.mu.Lock()
	defer d.mu.Unlock()
	d.last.Ask(d.now(), table)
	return d.last.State == Over
}

// see looks at the streams; asks says that it is time to look at the table.
func (d *Runner) see() (over, asks bool) {
	leads := d.cfg.Leader.Leading()
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.last.State == Outage && !d.cfg.Leader.Suspended() && leads {
		d.last.Answered(d.now())
	}
	if d.last.State == Return {
		d.last.See(d.now(), d.there())
	}
	return d.last.State == Over, d.last.Asks(d.now())
}

// Last drill, by the time that it has taken; nil is none.
func (d *Runner) Last() (last *Drill, at time.Time, elapsed time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.last == nil {
		return nil, time.Time{}, 0
	}
	x := *d.last
	x.Parties, x.Routers = slices.Clone(d.last.Parties), slices.Clone(d.last.Routers)
	return &x, d.at, d.last.Elapsed(d.now())
}

// End the one that is under way.
func (d *Runner) End() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.running || d.last.State != Outage {
		return errcode.New(errcode.NotFound, "", "no drill keeps control away")
	}
	if !d.last.Aborted {
		d.last.Aborted = true
		close(d.end)
	}
	return nil
}

// recordedDrill is one as the store keeps it.
type recordedDrill struct {
	At      time.Time  `json:"at"`
	Length  string     `json:"length"`
	State   State      `json:"state"`
	Aborted bool       `json:"aborted,omitempty"`
	Parties int        `json:"parties"`
	Doubts  alert.List `json:"doubts,omitempty"`
	Verdict *Verdict   `json:"verdict,omitempty"`
}

// keptDrills are recorded; older ones are erased.
const keptDrills = 20

func (d *Runner) record(ctx context.Context, x *Drill, at time.Time) error {
	r := recordedDrill{At: at, Length: x.Length.String(), State: x.State, Aborted: x.Aborted, Parties: len(x.Parties), Doubts: x.Doubts}
	if x.State == Over {
		v := x.Verdict()
		r.Verdict = &v
	}
	body, err := json.Marshal(r)
	if err != nil {
		return fmt.Errorf("cannot encode a drill: %w", err)
	}
	writes := []store.Write{{Key: store.Key{Kind: service.KindDrill, Name: x.ID}, Any: true, Body: body}}
	docs, _, err := d.cfg.Store.List(ctx, store.Query{Kind: service.KindDrill})
	if err != nil {
		return err
	}
	for i := 0; i < len(docs)-keptDrills; i++ { // in the order of their names, which begin with an instant
		writes = append(writes, store.Write{Key: docs[i].Key, Any: true, Delete: true})
	}
	_, err = d.cfg.Store.Apply(ctx, store.Apply{ID: ulid.Make().String(), Writes: writes})
	return err
}

// tell the history of each service that its callers went without control.
func (d *Runner) tell(ctx context.Context, x *Drill, v Verdict) {
	a := alert.New("DrillEnded", "A {length} control-plane drill ended (passed: {passed}). {unroutable} of {total} requests had no route.",
		x.Length, v.Held, v.Unroutable, v.Calls)
	for _, violation := range v.Against {
		a.Message += " " + violation.Message
	}
	docs, _, err := d.cfg.Store.List(ctx, store.Query{Kind: service.KindDesired})
	var writes []store.Write
	for _, doc := range docs {
		body, merr := json.Marshal(event.Event{Service: doc.Key.Name, At: time.Now().UTC(), Kind: "drill"}.With(a))
		err = errors.Join(err, merr)
		writes = append(writes, store.Write{Key: store.Key{Kind: event.KindEvent, Name: doc.Key.Name + "." + ulid.Make().String()}, Any: true, Body: body})
	}
	if err == nil && len(writes) > 0 {
		_, err = d.cfg.Store.Apply(ctx, store.Apply{ID: ulid.Make().String(), Writes: writes})
	}
	if err != nil {
		d.cfg.Log.Warn("the history of services does not tell of a drill", "error", err)
	}
}
