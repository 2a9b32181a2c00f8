package sourcelist

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/rollout"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// This file applies the traffic and rollout commands to a service's sources.

// maxAttempts limits how often a command is repeated after a conflict.
const maxAttempts = 3

// changeMove stores the sources and move that edit leaves, and repeats it after a conflict. edit returns
// false if the command concerns the service's revisions instead. So does changeMove, which does not call
// edit unless the service lists sources.
func (l *Lists) changeMove(ctx context.Context, name string, edit func(*stored, deployment) (bool, error)) (handled bool, err error) {
	for range maxAttempts {
		s, readErr := l.read(ctx, name)
		if readErr != nil || !s.sources.External() || s.sources.OnlyEndpoints() {
			readErr = records.IgnoreCorrupt(readErr)
			return readErr != nil, readErr
		}
		deployed, readErr := l.readDeployment(ctx, name)
		if readErr != nil {
			return true, readErr
		}
		if handled, err = edit(&s, deployed); !handled || err != nil {
			return handled, err
		}
		tx := records.Tx{Transaction: store.Transaction{Essential: true}}
		records.Put(&tx, policy.KindSources, name, s.sourcesVersion, s.sources)
		records.Put(&tx, rollout.KindMove, name, s.moveVersion, s.move)
		if meta, version, found, _ := records.Get(ctx, l.Store, ownership.KindSettings, name); found {
			records.Put(&tx, ownership.KindSettings, name, version, meta) // an edit of the earlier weights must conflict
		}
		if err = tx.Commit(ctx, l.Store); store.AsConflict(err) == nil {
			break
		}
	}
	return true, err
}

// deployment is what decides whether a command concerns a service's revisions or its sources.
type deployment struct {
	exists    bool
	busy      bool // a change is unfinished or has failed
	paused    bool
	changedAt time.Time
}

func (l *Lists) readDeployment(ctx context.Context, name string) (deployment, error) {
	desired, _, found, err := records.Get(ctx, l.Store, service.KindDesired, name)
	c, _, _, catalogErr := records.Get(ctx, l.Store, service.KindCatalog, name)
	return deployment{
		exists: found && !desired.Deleted, changedAt: desired.At, paused: desired.Paused,
		busy: found && !desired.Deleted && (!desired.IsApplied(&c) || c.Rollout.SetsTraffic()),
	}, cmp.Or(err, catalogErr)
}

// follow makes the sources' shares those of the move m.
func (s *stored) follow(m rollout.Move) {
	m.Since = time.Now()
	s.move, s.sources = m, s.sources.WithPercents(m.Shares())
}

func (s *stored) names() string {
	return strings.Join(wire.MapSlice(s.sources.List, func(x policy.Source) string { return x.Name }), ", ")
}

// SetTraffic handles a request that names sources.
func (l *Lists) SetTraffic(ctx context.Context, req *pb.SetTrafficRequest) (handled bool, _ error) {
	return l.changeMove(ctx, req.GetService(), func(s *stored, deployed deployment) (bool, error) {
		_, concernsSource := s.sources.Find(func(x policy.Source) bool {
			_, tagged := req.GetTags()[x.Tag]
			return tagged && x.Tag != "" || slices.Contains(targetsOf(req), x.Name)
		})
		if !concernsSource && deployed.exists {
			return false, nil
		}
		next, err := s.withTraffic(req)
		if err != nil {
			return true, err
		}
		p, _, _, err := records.Get(ctx, l.Store, policy.Kind, s.service)
		if invalid := next.Validate(s.service, p.Ports); err != nil || invalid != nil {
			return true, cmp.Or(err, errcode.Wrap(errcode.Invalid, hint, invalid))
		}
		if len(req.GetTraffic()) == 0 {
			s.sources = next
			return true, nil
		}
		if err := l.checkMoveClients(ctx, *s, next, p.Ports); err != nil && !req.GetForce() {
			return true, err
		}
		return true, l.moveTo(s, next, s.move.Declared.With(workloadpb.StrategyFromProto(req.GetStrategy())), req.GetForce())
	})
}

// moveTo starts the move to the weights of next.
func (l *Lists) moveTo(s *stored, next policy.Sources, strategy service.Strategy, force bool) error {
	if err := checkMoveStrategy(strategy, next); err != nil {
		return err
	}
	heirs := l.succession(*s, next, "")
	health := l.sourceHealth(s, heirs)
	next, move := startMove(*s, next, heirs, s.move, strategy)
	if s.move.Phase == service.PhaseWatching && maps.Equal(withoutZeros(next.Percents()), withoutZeros(s.move.To)) {
		move = s.move // repeating a command does not end the watch
	}
	s.sources = s.sources.WithWeights(s.sources.Percents()) // an earlier request's weights excuse nothing
	if err := checkTraffic(*s, next, health); err != nil && !force {
		return err
	}
	s.sources, s.move = next, move
	return nil
}

// withTraffic returns the sources with the weights and tags in req.
func (s *stored) withTraffic(req *pb.SetTrafficRequest) (policy.Sources, error) {
	next, weights, total := s.sources.WithPercents(s.sources.Percents()), map[string]int{}, 0
	for _, name := range targetsOf(req) {
		if _, listed := next.Get(name); !listed && name != "" {
			return next, errcode.New(errcode.Invalid, "name only sources ("+s.names()+"), or only deployed revisions", "%s has no source %q", s.service, name)
		}
	}
	for _, t := range req.GetTraffic() {
		if _, repeated := weights[t.GetRevision()]; repeated || t.GetRevision() == "" || t.GetPercent() < 0 {
			return next, errcode.New(errcode.Invalid, "name each source once, with 0 to 100", "invalid share for source %q", t.GetRevision())
		}
		weights[t.GetRevision()], total = int(t.GetPercent()), total+int(t.GetPercent())
	}
	if len(weights) > 0 && total != 100 {
		return next, errcode.New(errcode.Invalid, "give the rest to another source ("+s.names()+")", "the percentages add up to %d, not 100", total)
	}
	if len(weights) > 0 {
		next = next.WithWeights(weights)
	}
	for i, x := range next.List {
		if _, moved := req.GetTags()[x.Tag]; moved {
			next.List[i].Tag = ""
		}
		for tag, name := range req.GetTags() {
			if name == x.Name {
				next.List[i].Tag = tag
			}
		}
	}
	return next, nil
}

func noMove(name, command string) error {
	return errcode.New(errcode.Conflict, "run: fairlead status "+name, "%s has no move between sources to %s", name, command)
}

// Promote ends a step of a move's canary, and fills in the response.
func (l *Lists) Promote(ctx context.Context, req *pb.PromoteServiceRequest, out *pb.PromoteServiceResponse) (handled bool, _ error) {
	return l.changeMove(ctx, req.GetService(), func(s *stored, deployed deployment) (bool, error) {
		m, expected := s.move, req.GetExpectedRevision()
		switch stepping := m.Phase == service.PhaseProgressing; {
		case deployed.exists && (expected == "" && (!stepping || deployed.busy) || expected != "" && expected != m.Revision):
			return false, nil
		case !stepping:
			return true, noMove(s.service, "promote")
		case expected != "" && (expected != m.Revision || int(req.GetExpectedStep()) != m.Step):
			return true, errcode.New(errcode.Conflict, "run: fairlead status "+s.service,
				"the move of %s is now at another step; nothing was promoted", s.service)
		}
		s.follow(m.Promoted(req.GetFull()))
		out.Revision, out.Percent = m.Revision, wire.ClampInt32(s.move.Percent)
		return true, nil
	})
}

// Pause holds a move at its canary step, or lets it continue. The command is not handled if it also
// concerns the service's revisions.
func (l *Lists) Pause(ctx context.Context, name string, pause bool) (handled bool, _ error) {
	alsoRevisions := false
	handled, err := l.changeMove(ctx, name, func(s *stored, deployed deployment) (bool, error) {
		if s.move.Phase != service.PhaseProgressing && deployed.exists {
			return false, nil
		}
		if s.move.Phase != service.PhaseProgressing {
			return true, noMove(name, "pause or resume")
		}
		s.move.Paused, alsoRevisions = pause, deployed.busy || deployed.paused
		return true, nil
	})
	return handled && (err != nil || !alsoRevisions), err
}

// Abort returns the traffic to where it was before an unverified move.
func (l *Lists) Abort(ctx context.Context, name string) (handled bool, _ error) {
	return l.changeMove(ctx, name, func(s *stored, deployed deployment) (bool, error) {
		rolledBack := s.move.Phase == service.PhaseRolledBack && s.move.Reason != service.ReasonAborted
		switch {
		case deployed.busy, deployed.exists && !s.move.Active() && !rolledBack:
			return false, nil
		case rolledBack:
			s.move.Reason = service.ReasonAborted // which ends its alert
		case s.move.Active():
			s.follow(s.move.Aborted())
		default:
			return true, noMove(name, "abort")
		}
		return true, nil
	})
}

// Retry repeats a move that was rolled back.
func (l *Lists) Retry(ctx context.Context, name string) (handled bool, _ error) {
	return l.changeMove(ctx, name, func(s *stored, deployed deployment) (bool, error) {
		switch rolledBack := s.move.Phase == service.PhaseRolledBack; {
		case deployed.busy, deployed.exists && !rolledBack:
			return false, nil
		case !rolledBack:
			return true, noMove(name, "retry")
		}
		return true, l.moveTo(s, s.sources, s.move.Strategy, false)
	})
}

// RollBack undoes the latest move, unless the deployment has changed since, and fills in the response.
func (l *Lists) RollBack(ctx context.Context, req *pb.RollbackServiceRequest, out *pb.RollbackServiceResponse) (handled bool, err error) {
	handled, err = l.changeMove(ctx, req.GetService(), func(s *stored, deployed deployment) (bool, error) {
		m := s.move
		undoable := m.Revision != "" && m.Phase != service.PhaseRolledBack && req.GetTo() == ""
		switch expected := cmp.Or(req.GetExpectedRevision(), m.Baseline); {
		case deployed.exists && (!undoable || expected != m.Baseline || deployed.changedAt.After(m.Started)):
			return false, nil
		case !undoable || expected != m.Baseline:
			return true, noMove(s.service, "roll back")
		case !mayReturnTo(m.Baseline, l.settledSourceHealth(s.service)):
			return true, errcode.New(errcode.Conflict, "to do it anyway, run: fairlead traffic "+s.service+" "+m.Baseline+"=100 --force",
				"cannot return the traffic to source %s: it has no healthy instance", m.Baseline).WithReason("NoHealthyInstances")
		}
		out.Revision, out.Warm, out.ReasonCode, out.Reason = m.Baseline, true, "PreviousSource", "it had the traffic before the move to "+m.Revision
		s.follow(m.Aborted())
		return !req.GetDryRun(), nil
	})
	return handled || out.GetRevision() != "", err
}

// mayReturnTo reports whether a source serves, or has instances while no other source serves either.
func mayReturnTo(source string, health map[string]policy.SourceHealth) bool {
	anyServes := slices.ContainsFunc(slices.Collect(maps.Values(health)), policy.SourceHealth.Serves)
	return health[source].Serves() || !anyServes && health[source].Instances > 0
}

// Status describes the sources of a service. It returns nil unless the service names some.
func (l *Lists) Status(ctx context.Context, name string) (*pb.SourceTraffic, error) {
	s, err := l.read(ctx, name)
	if err != nil || !s.sources.Declared() || s.sources.OnlyEndpoints() {
		return nil, err
	}
	out, health, desired := &pb.SourceTraffic{Weighted: s.sources.Weighted}, l.Discovery.SourceHealth(name), s.sources.DesiredPercents()
	for _, x := range s.sources.List {
		out.Sources = append(out.Sources, &pb.SourceShare{
			Name: x.Name, Type: string(x.Type), Tag: x.Tag, Percent: int32(x.Percent), DesiredPercent: int32(desired[x.Name]),
			Instances: int32(health[x.Name].Instances), Healthy: int32(health[x.Name].Healthy - health[x.Name].Unknown),
			Unknown: int32(health[x.Name].Unknown),
		})
	}
	m, live := l.LiveMove(name, s.moveVersion)
	if !live {
		m = rollout.MoveDecision{Move: s.move}
	}
	out.Rollout = workloadpb.RolloutProto(service.RolloutStatus{Rollout: m.Rollout, Serving: m.Percent, Waiting: m.Waiting, WatchLeft: m.WatchLeft})
	return out, nil
}

// targetsOf returns the names to which a request gives traffic or a tag.
func targetsOf(req *pb.SetTrafficRequest) []string {
	return slices.AppendSeq(wire.MapSlice(req.GetTraffic(), (*pb.TrafficTarget).GetRevision), maps.Values(req.GetTags()))
}
