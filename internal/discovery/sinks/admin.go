package sinks

import (
	"cmp"
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	previewTimeout = 6 * time.Second
	removalWait    = 3 * time.Second

	minInterval, maxInterval = 100 * time.Millisecond, time.Hour
)

// Apply implements [resource.Handler]. It refuses a destination that is known to be wrong, but accepts
// one that cannot be read at present.
func (m *Manager) Apply(ctx context.Context, c *resource.Change[*pb.SinkSpec]) error {
	destination, err := m.validate(c.New)
	if err = cmp.Or(c.CheckDNSLabel(), err); err != nil {
		return err
	}
	err = cmp.Or(m.checkDestination(ctx, c.Name, destination), m.checkAllowed(ctx, c.Name, c.New.GetService()))
	if err != nil || c.Same() && !c.DryRun {
		return err
	}
	snapshot, err := m.read(ctx, c.Name, destination)
	changes, problems := sink.Preview(m.cfg.Feed.Latest(c.New.GetService()), snapshot)
	if reason, remedy := remote.Describe(err); err != nil {
		if !c.Same() && slices.Contains([]remote.Reason{remote.NotFound, remote.Misconfigured, remote.NameCollision}, reason) {
			return errcode.Wrap(errcode.Invalid, remedy, err)
		}
		changes, problems = nil, []sink.Problem{sink.ErrorProblem(err)}
	}
	noteChanges(c, changes)
	for _, p := range problems {
		c.Note(alert.Reason(p.Reason), "{error}. To fix it, {remedy}.", p.Message, p.Remedy)
	}
	if t := m.term.Latest(); t != nil {
		m.cfg.Store.OnCommit(ctx, t.reload)
	}
	return nil
}

func noteChanges(c *resource.Change[*pb.SinkSpec], changes []sink.Change) {
	for _, x := range changes {
		if x.Weight == 0 {
			c.Note("SinkEntry", "{action} {address}", x.Action, sink.FormatAddress(x.Address))
		} else {
			c.Note("SinkEntry", "{action} {address} with weight {weight}", x.Action, sink.FormatAddress(x.Address), x.Weight)
		}
	}
}

func (m *Manager) validate(spec *pb.SinkSpec) (Destination, error) {
	if err := naming.CheckServiceName(spec.GetService()); err != nil {
		return Destination{}, err
	}
	if d := spec.GetDelay().AsDuration(); spec.GetDelay() != nil && (d < time.Second || d > routing.MaxGraceExtension) {
		return Destination{}, errcode.New(errcode.Invalid, "use 1s to "+routing.MaxGraceExtension.String(), "the delay %s is out of range", d)
	}
	if d := spec.GetInterval().AsDuration(); spec.GetInterval() != nil && (d < minInterval || d > maxInterval) {
		return Destination{}, errcode.New(errcode.Invalid, "use 100ms to 1h", "the interval %s is out of range", d)
	}
	return m.cfg.NewDestination(spec)
}

// checkDestination returns an error if the named sink has another destination, or another sink has d.
func (m *Manager) checkDestination(ctx context.Context, name string, d Destination) error {
	docs, _, err := m.cfg.Store.List(ctx, store.Query{Kind: Kind.Name})
	for _, doc := range docs {
		r, _ := Kind.Decode(doc.Body)
		stored := m.cfg.destinationOf(r.Spec)
		switch same := stored.Type == d.Type && stored.ID == d.ID; {
		case doc.Name == name && stored.Type != "" && !same:
			return errcode.New(errcode.Conflict, "add a sink with another name, and then run `fairlead delete sink/"+name+"`",
				"the sink writes to %s, and its destination cannot be changed", stored.ID)
		case doc.Name != name && same:
			return errcode.New(errcode.Conflict, "update that sink, or first run `fairlead delete sink/"+doc.Name+"`",
				"sink %s already writes to %s", doc.Name, d.ID)
		}
	}
	return err
}

// checkAllowed returns an error if the policy of an existing service denies the sink. The policy may have
// been changed in the same transaction, so its view would not show that yet.
func (m *Manager) checkAllowed(ctx context.Context, name, service string) error {
	if _, err := m.term.Get(); err != nil || m.cfg.Feed.Latest(service) == nil {
		return err
	}
	p, _, _, err := records.Get(ctx, m.cfg.Store, policy.Kind, service)
	mode, _, modeErr := engine.LoadDefaultAccess(ctx, m.cfg.Store)
	v := *m.cfg.Feed.Latest(service)
	v.Callers = mode.Publish(p.AllowedCallers)
	if problem, ok := sink.CheckAllowed(name, &v); !ok && err == nil && modeErr == nil {
		return errcode.New(errcode.Forbidden, problem.Remedy, "%s", problem.Message)
	}
	return cmp.Or(err, modeErr)
}

// read returns the state of a sink's destination, without any write to it or to the store.
func (m *Manager) read(ctx context.Context, name string, d Destination) (sink.Snapshot, error) {
	ctx, cancel := context.WithTimeout(ctx, previewTimeout)
	defer cancel()
	driver, err := d.Open(ctx, sink.NewOwner(m.cfg.Region, name), ledger{store: m.cfg.Store, sink: record{Name: name}})
	if err != nil {
		return sink.Snapshot{}, err
	}
	return driver.Read(ctx)
}

// Delete implements [resource.Deleter]. The leader removes the sink's entries before it deletes the sink.
// Unless that is forced, it must not leave the destination empty.
func (m *Manager) Delete(ctx context.Context, c *resource.Change[*pb.SinkSpec]) error {
	t, err := m.term.Get()
	if err != nil {
		return err
	}
	if m.cfg.Store.OnCommit(ctx, t.reload); c.Orphan || c.Force && c.Old == nil { // a corrupt sink's entries cannot be found
		var tx records.Tx
		tx.Add(records.Removal(KindClaims, c.Name))
		return tx.Commit(ctx, m.cfg.Store)
	}
	snapshot, err := m.read(ctx, c.Name, m.cfg.destinationOf(c.Old))
	changes, _ := sink.Preview(&view.Service{Empty: true}, snapshot)
	switch reason, _ := remote.Describe(err); {
	case c.Force || c.Deleting || err != nil && reason == remote.NotFound:
	case err != nil:
		return errcode.New(errcode.Unavailable, "use --orphan to delete only the sink, or --force to remove its entries when that becomes possible",
			"cannot read the destination: %w", err)
	case len(changes) > 0 && snapshot.Foreign == 0:
		return errcode.New(errcode.Conflict, "use --force to remove them, or --orphan to leave them in place",
			"the sink's %d entries are the only ones in its destination that can serve", len(changes))
	}
	noteChanges(c, changes)
	c.Finalize = true
	m.cfg.Store.OnCommit(ctx, func() {
		ctx, cancel := context.WithTimeout(ctx, removalWait)
		defer cancel()
		if _, err := m.cfg.Store.Await(ctx, func(s *table.Snapshot) bool { return !table.Get(s, Kind, c.Name).Exists() }); err == nil {
			t.reload()
			c.Finished()
		}
	})
	return nil
}

// ReportStatus implements [resource.Reporter].
func (m *Manager) ReportStatus(_ context.Context, spec *pb.SinkSpec, r *pb.Resource) error {
	r.State = pb.Resource_STATE_PROGRESSING
	for _, s := range m.statuses(spec.GetService()) {
		if s.Name != r.GetName() {
			continue
		}
		status := &pb.SinkStatus{
			Type: s.Type, Destination: s.Destination, State: pb.SinkState(s.State), Lag: durationpb.New(s.Lag),
			Entries: wire.ClampInt32(s.Entries), DesiredEntries: wire.ClampInt32(s.Desired),
		}
		switch apikind.SetStatus(r, status); status.State {
		case pb.SinkState_SINK_STATE_SYNCED, pb.SinkState_SINK_STATE_WAITING:
			r.State = pb.Resource_STATE_READY
		case pb.SinkState_SINK_STATE_FAILING:
			r.State = pb.Resource_STATE_FAILING
		}
		for _, p := range s.Problems {
			r.Problems = append(r.Problems, &pb.IntegrationProblem{
				Reason: string(p.Reason), Message: p.Message, Remedy: p.Remedy, Since: wire.TimestampProto(p.Since),
			})
		}
	}
	return nil
}
