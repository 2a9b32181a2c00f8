package sinks

import (
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/output/sink"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/remote"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// Together these fit in the time that a standby allows for a forwarded request.
	previewTimeout = 6 * time.Second
	removalWait    = 3 * time.Second

	minInterval, maxInterval = 100 * time.Millisecond, time.Hour
)

// SetOptions modifies [Manager.Set].
type SetOptions struct {
	By     string
	DryRun bool
}

// SetResult describes the effect of [Manager.Set].
type SetResult struct {
	Result    string // created, updated or unchanged
	Reachable bool   // the destination could be read, so Changes is complete
	Changes   []sink.Change
	Problems  []sink.Problem
}

// Set creates or updates a sink. It refuses a destination that is known to be wrong, but accepts one
// that cannot be read at present.
func (m *Manager) Set(ctx context.Context, name string, spec *pb.SinkSpec, o SetOptions) (out SetResult, err error) {
	destination, err := m.validate(name, spec)
	if err != nil {
		return out, err
	}
	t, err := m.term.Get()
	if err != nil {
		return out, err
	}
	rec, err := getRecord(ctx, m.cfg.Store, name)
	if err != nil {
		return out, err
	}
	switch old := t.destinationOf(rec); {
	case rec.version == 0:
		out.Result = "created"
	case old.Type != "" && (old.Type != destination.Type || old.ID != destination.ID):
		return out, errcode.New(errcode.Conflict, "add a sink with another name, and then run `fairlead sink remove "+name+"`",
			"sink %s writes to %s, and its destination cannot be changed", name, old.ID)
	case proto.Equal(rec.spec, spec) && !rec.Removing:
		out.Result = "unchanged"
	default:
		out.Result = "updated"
	}
	for _, other := range t.runners() {
		if rec.version == 0 && other.name != name && other.destination.Type == destination.Type && other.destination.ID == destination.ID {
			return out, errcode.New(errcode.Conflict, "update that sink, or first run `fairlead sink remove "+other.name+"`",
				"sink %s already writes to %s", other.name, destination.ID)
		}
	}
	v := m.cfg.Feed.Latest(spec.GetService())
	if p, ok := sink.CheckAllowed(name, v); !ok {
		return out, errcode.New(errcode.Forbidden, p.Remedy, "%s", p.Message)
	}
	snapshot, err := t.read(ctx, rec, destination)
	switch reason, remedy := remote.Describe(err); {
	case err == nil:
		out.Reachable = true
		out.Changes, out.Problems = sink.Preview(v, snapshot)
	case out.Result != "unchanged" && slices.Contains([]remote.Reason{remote.NotFound, remote.Misconfigured, remote.NameCollision}, reason):
		return out, errcode.Wrap(errcode.Invalid, remedy, err)
	default:
		out.Problems = []sink.Problem{sink.ErrorProblem(err)}
	}
	if o.DryRun || out.Result == "unchanged" {
		return out, nil
	}
	rec.spec, rec.By, rec.Removing = spec, o.By, false
	defer t.reload()
	return out, rec.put(ctx, t.leader)
}

func (m *Manager) validate(name string, spec *pb.SinkSpec) (Destination, error) {
	if !naming.IsDNSLabel(name) {
		return Destination{}, errcode.New(errcode.Invalid, "use up to 63 lower-case letters, digits and dashes", "invalid sink name %q", name)
	}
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

// read returns the state of a sink's destination, without any write to it or to the store.
func (t *term) read(ctx context.Context, rec record, d Destination) (sink.Snapshot, error) {
	ctx, cancel := context.WithTimeout(ctx, previewTimeout)
	defer cancel()
	driver, err := d.Open(ctx, sink.NewOwner(t.cfg.Region, rec.name), ledger{store: t.cfg.Store, sink: rec})
	if err != nil {
		return sink.Snapshot{}, err
	}
	return driver.Read(ctx)
}

// DeleteOptions modifies [Manager.Delete]; see DeleteSinkRequest.
type DeleteOptions struct{ KeepEntries, Force, DryRun bool }

// Delete removes a sink's entries and then the sink. It returns the entries to be removed, and whether
// that has finished. If not, the leader continues.
func (m *Manager) Delete(ctx context.Context, name string, o DeleteOptions) (changes []sink.Change, deleted bool, err error) {
	t, err := m.term.Get()
	if err != nil {
		return nil, false, err
	}
	rec := record{}
	if naming.IsDNSLabel(name) {
		rec, err = getRecord(ctx, m.cfg.Store, name)
	}
	switch {
	case err != nil:
		return nil, false, err
	case rec.version == 0:
		return nil, false, errcode.New(errcode.NotFound, "run `fairlead sink list`", "sink %q not found", name)
	case o.KeepEntries && o.DryRun:
		return nil, false, nil
	case o.KeepEntries:
		defer t.reload()
		err = rec.delete(ctx, t.leader)
		return nil, err == nil, err
	}
	if changes, err = t.previewRemoval(ctx, rec, o.Force || rec.Removing); err != nil || o.DryRun {
		return changes, false, err
	}
	if !rec.Removing {
		rec.Removing = true
		err = rec.put(ctx, t.leader)
		t.reload()
	}
	return changes, err == nil && t.awaitDeletion(ctx, name), err
}

// previewRemoval lists a sink's entries. Unless force is set, it returns an error if their removal may
// leave the destination empty.
func (t *term) previewRemoval(ctx context.Context, rec record, force bool) ([]sink.Change, error) {
	snapshot, err := t.read(ctx, rec, t.destinationOf(rec))
	if reason, _ := remote.Describe(err); err != nil && (force || reason == remote.NotFound) {
		return nil, nil
	} else if err != nil {
		return nil, errcode.New(errcode.Unavailable, "use --keep-entries to delete only the sink, or --force to remove its entries when that becomes possible",
			"cannot read the destination of sink %s: %w", rec.name, err)
	}
	changes, _ := sink.Preview(&view.Service{Empty: true}, snapshot)
	if len(changes) > 0 && snapshot.Foreign == 0 && !force {
		return nil, errcode.New(errcode.Conflict, "use --force to remove them, or --keep-entries to leave them in place",
			"the %d entries of sink %s are the only ones in its destination", len(changes), rec.name)
	}
	return changes, nil
}

func (t *term) awaitDeletion(ctx context.Context, name string) bool {
	ctx, cancel := context.WithTimeout(ctx, removalWait)
	defer cancel()
	for {
		reloaded := t.reloaded.Wait()
		if !slices.ContainsFunc(t.runners(), func(r *runner) bool { return r.name == name }) {
			return true
		}
		select {
		case <-reloaded:
		case <-ctx.Done():
			return false
		}
	}
}
