package evacuation

import (
	"context"
	"log/slog"
	"net/http"
	"reflect"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/internal/stream/regionsignal"
)

// This file stores where a region reads the region signal, and follows the signal on the leader.
// See docs/adr/0072.

var kindSignal = kind.New[record]("signal")

var recordKey = records.Key(kindSignal, "region")

// record is never deleted, so that the sequence does not go backwards when the sources change.
type record struct {
	Sources federation.SignalSources `json:"sources"`
	Signal  federation.Signal        `json:"signal"`
}

// SignalConfig holds a Manager's dependencies. All fields are required.
type SignalConfig struct {
	Store   store.Store
	Elector *leader.Elector
	Holder  *federation.Holder
	Region  string
	Log     *slog.Logger
}

// SignalManager keeps State.SignalSources and State.Signal equal to the stored record. It is safe for
// concurrent use.
type SignalManager struct {
	Follower *regionsignal.Follower
	cfg      SignalConfig
}

// NewSignalManager returns a Manager that does nothing until its replica leads.
func NewSignalManager(cfg SignalConfig) *SignalManager {
	return &SignalManager{cfg: cfg, Follower: regionsignal.NewFollower(cfg.Holder, "leader", cfg.Log)}
}

// Index implements [leader.Indexer]. It fills the Holder before any component starts.
func (m *SignalManager) Index(t *leader.Term) table.Index { return &index{cfg: m.cfg, term: t} }

// Lead implements [leader.Component].
func (m *SignalManager) Lead(t *leader.Term) {
	t.Go(func(ctx context.Context) { m.Follower.Run(ctx, acceptor{m, t}) })
}

// Collector returns the metrics of the signal's locations.
func (m *SignalManager) Collector() prometheus.Collector { return m.Follower }

// index copies the record to the Holder.
type index struct {
	cfg    SignalConfig
	term   *leader.Term
	copied table.Position
}

func (*index) Load(*table.Snapshot)                {}
func (*index) Apply(*table.Snapshot, store.Commit) {}

func (x *index) Updated() {
	tables := x.term.Snapshot()
	if tables.ChangedSince(x.copied, kindSignal) {
		r := table.Get(tables, kindSignal, recordKey.Name)
		if r.Err != nil {
			x.cfg.Log.Error("cannot read the stored region signal; run `fairlead region signal configure` again", "error", r.Err)
		}
		x.cfg.Holder.Update(func(s *federation.State) { s.SignalSources, s.Signal = r.Value.Sources, r.Value.Signal })
	}
	x.copied = tables.Position()
}

// errSuperseded means that the record changed after the caller read it.
var errSuperseded = errcode.New(errcode.Conflict, "repeat the command", "the signal or its sources have just changed")

// replace commits next if the stored record is still the one in from, and waits until the Holder has it.
func (m *SignalManager) replace(ctx context.Context, term *leader.Term, from *federation.State, next record) error {
	current, version, found, err := records.Get(ctx, m.cfg.Store, kindSignal, recordKey.Name)
	if records.IgnoreCorrupt(err) != nil {
		return err
	}
	if found && !(current.Signal.Equal(from.Signal) && reflect.DeepEqual(current.Sources, from.SignalSources)) {
		return errSuperseded
	}
	var tx records.Tx
	if records.Put(&tx, kindSignal, recordKey.Name, version, next); tx.Err() != nil {
		return tx.Err()
	}
	sequence, err := term.Apply(ctx, tx.Transaction)
	if store.AsConflict(err) != nil {
		return errSuperseded
	} else if err != nil {
		return err
	}
	return term.WaitIndexed(ctx, sequence)
}

// acceptor stores a signal before it takes effect, so that a later leader never has an older one.
type acceptor struct {
	m    *SignalManager
	term *leader.Term
}

func (acceptor) Next(s *federation.State, readings []regionsignal.Reading) federation.Signal {
	return regionsignal.Advance(s.Signal, readings)
}

func (a acceptor) Accept(ctx context.Context, from *federation.State, signal federation.Signal) error {
	if signal.Equal(from.Signal) {
		return nil
	}
	return a.m.replace(ctx, a.term, from, record{from.SignalSources, signal})
}

// KindSignal holds the metadata of the resource.
var KindSignal = resource.NewKind[*pb.SignalSourcesSpec]()

// Names implements [resource.Loader].
func (*SignalManager) Names(context.Context) ([]string, error) {
	return []string{apikind.Singleton}, nil
}

// Load implements [resource.Loader].
func (m *SignalManager) Load(ctx context.Context, _ string) (*pb.SignalSourcesSpec, error) {
	r, _, _, err := records.Get(ctx, m.cfg.Store, kindSignal, recordKey.Name)
	if !r.Sources.Enabled() {
		return nil, err
	}
	return regionsignal.SourcesProto(r.Sources), err
}

// Apply implements [resource.Handler]. It reads the sources, and stores them together with their signal.
// Unless the change is forced, they must provide a signal that covers this region and is not older than
// the accepted one.
func (m *SignalManager) Apply(ctx context.Context, c *resource.Change[*pb.SignalSourcesSpec]) error {
	sources := regionsignal.SourcesFromProto(c.New)
	if err := regionsignal.Validate(sources); err != nil || c.Same() && !c.Force {
		return err
	}
	if !m.cfg.Elector.Leading() {
		return m.cfg.Elector.NotLeaderError()
	}
	readings := regionsignal.Read(ctx, sources)
	term, state, err := m.current()
	if err != nil {
		return err
	}
	judged, next := regionsignal.Judge(readings, state.Signal), record{sources, regionsignal.Advance(state.Signal, readings)}
	if err := m.check(judged, state.Signal); err != nil && !c.Force {
		return err
	}
	for _, r := range judged {
		if r.Err != nil {
			c.Note("SignalLocationFailing", "The signal at {location} is not usable: {error}", r.Location, r.Err)
		}
	}
	if d, _ := regionsignal.Newest(readings); c.Force && d.Signal.Sequence > next.Signal.Sequence {
		next.Signal = d.Signal // however far ahead
	}
	if next.Signal.Observed && sources.ARC == nil { // forced, and there is no document yet
		next.Signal = cleared(next.Signal)
	}
	if c.Same() && next.Signal.Equal(state.Signal) {
		return nil
	}
	return m.replace(ctx, term, state, next)
}

func (m *SignalManager) check(readings []regionsignal.Reading, accepted federation.Signal) error {
	d, found := regionsignal.Newest(readings)
	switch {
	case !found && slices.ContainsFunc(readings, func(r regionsignal.Reading) bool { return r.Document.Signal.Sequence > 0 }):
		return errcode.New(errcode.Conflict, "run `fairlead region signal publish KEY --adopt` first",
			"the documents do not follow sequence %d, which this region has accepted: %s", accepted.Sequence, regionsignal.Describe(readings))
	case !found:
		return errcode.New(errcode.Invalid, "run `fairlead region signal publish` or turn the routing controls on, "+
			"and check that the control plane can read them; or add --force",
			"the sources provide no usable signal: %s", regionsignal.Describe(readings))
	case !slices.Contains(d.Regions, m.cfg.Region):
		return errcode.New(errcode.Invalid, "add this region to the key file and publish it, or give it a routing control",
			"the signal covers %s, but this region is %s", strings.Join(d.Regions, ", "), m.cfg.Region)
	}
	return nil
}

// Delete implements [resource.Deleter]. Unless it is forced, no region may be off.
func (m *SignalManager) Delete(ctx context.Context, c *resource.Change[*pb.SignalSourcesSpec]) error {
	term, state, err := m.current()
	if err != nil {
		return err
	}
	if off := regionsignal.OffRegions(state.Signal); len(off) > 0 && !c.Force {
		return errcode.New(errcode.Conflict, "restore the region first, or add --force to turn it on here",
			"cannot remove the signal while it turns off %s", strings.Join(off, ", "))
	}
	return m.replace(ctx, term, state, record{Signal: cleared(state.Signal)})
}

// cleared returns a successor of s that evacuates nothing.
func cleared(s federation.Signal) federation.Signal {
	if len(s.Regions) == 0 && !s.Observed {
		return s
	}
	return federation.Signal{Sequence: s.Sequence + 1}
}

func (m *SignalManager) current() (*leader.Term, *federation.State, error) {
	term := m.cfg.Elector.Term()
	if term == nil {
		return nil, nil, m.cfg.Elector.NotLeaderError()
	}
	state, _ := m.cfg.Holder.Get()
	return term, state, nil
}

// Routes implements [leader.RPCServer].
func (m *SignalManager) Routes(opts ...connect.HandlerOption) (string, http.Handler) {
	return fairleadv1connect.NewSignalAPIServiceHandler(m, opts...)
}

// GetRegionSignal returns the leader's state and latest readings.
func (m *SignalManager) GetRegionSignal(context.Context, *pb.GetRegionSignalRequest) (*pb.GetRegionSignalResponse, error) {
	_, state, err := m.current()
	if err != nil {
		return nil, err
	}
	return regionsignal.StatusProto(state.SignalSources, state.Signal, m.Follower.Status().Readings), nil
}

// Alerts reports the locations that the leader ignores.
func (m *SignalManager) Alerts() condition.Alerts {
	var out condition.Alerts
	status := m.Follower.Status()
	for _, r := range status.Readings {
		switch regionsignal.ProblemOf(r.Err) {
		case "":
		case regionsignal.Unreadable, regionsignal.Missing, regionsignal.Stale:
			out.Raise(condition.SignalLocationFailing, "The region signal at {location} is not usable: {error}. Run `fairlead region signal show`.", r.Location, r.Err)
		default:
			out.Raise(condition.SignalRejected, "The region signal at {location} was rejected: {error}. Run `fairlead region signal show`.", r.Location, r.Err)
		}
	}
	state, _ := m.cfg.Holder.Get()
	if len(out) >= max(len(state.SignalSources.Locations), 1) {
		out.Raise(condition.SignalUnavailable, "No location provides the region signal, so a failover may not reach this region. "+
			"Sequence {sequence} stays in effect.", state.Signal.Sequence)
	} else if status.AcceptErr != nil {
		out.Raise(condition.SignalUnavailable, "The latest region signal cannot be stored, so only gateways follow it: {error}", status.AcceptErr)
	}
	return out
}
