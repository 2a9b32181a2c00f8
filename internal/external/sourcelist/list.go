// Package sourcelist stores the sources that a service lists, and moves its traffic between them. It refuses a change that
// would leave requests without a healthy instance.
package sourcelist

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/rollout"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/static"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

const (
	hint = "see docs/reference/sources.md"
	// anyway ends the hint of a refusal that can be overridden.
	anyway = "; to do it anyway, add --force"
)

// Discovery reports on the instances of each source; see [engine.Engine].
type Discovery interface {
	SourceHealth(service string) map[string]policy.SourceHealth
	AwaitSources(service string)
	VisitVerdicts(service string, visit func(*engine.InstanceStatus)) bool
	Probers() (probers []scheduler.ProberState, unprobed int, observing bool)
}

// Clients reports on the subscribers to a service's view.
type Clients interface {
	Subscriptions(ctx context.Context, service string, limit int) routing.Subscriptions
	Propagation(service string) (slo.Report, bool)
}

// Lists reads and changes the sources of all services.
type Lists struct {
	Store         store.Store
	Discovery     Discovery
	Clients       Clients
	Orchestrators *orchestrator.Manager
	Static        *static.Source
	// LiveMove returns the leader's judgement of that version of a service's move, if it has one.
	LiveMove func(service string, version uint64) (rollout.MoveDecision, bool)
	// CheckDeployedClients returns an error if some client of the service could not call its deployed instances.
	CheckDeployedClients func(ctx context.Context, service string) error
}

// Change is a new list of sources for a service.
type Change struct {
	Name string
	// Spec is nil if the service's settings are being deleted.
	Spec *pb.ServiceSettings
	// Owner is the kind of source that has the service's name now; see package ownership.
	Owner string
	Force bool
}

// Get returns a service's sources, and its latest move between them.
func (l *Lists) Get(ctx context.Context, name string) (policy.Sources, rollout.Move, error) {
	s, err := l.read(ctx, name)
	return s.sources, s.move, err
}

// stored holds the records of a service's sources.
type stored struct {
	service                     string
	sources                     policy.Sources
	move                        rollout.Move
	sourcesVersion, moveVersion uint64
	// health has the present health of the sources. It is set by sourceHealth.
	health map[string]policy.SourceHealth
	// serving has the sources that have traffic and serve it. It is set by sourceHealth.
	serving []string
	// doubtful has the sources with traffic and with unhealthy instances, which may serve although their health check
	// is wrong: not every client reports its outcomes. It is set by sourceHealth.
	doubtful []string
	// unprobed is set, by sourceHealth, if no prober works.
	unprobed bool
}

// read returns a service's sources and latest move. A corrupt move counts as none.
func (l *Lists) read(ctx context.Context, name string) (s stored, err error) {
	var moveErr error
	s.service = name
	s.sources, s.sourcesVersion, _, err = records.Get(ctx, l.Store, policy.KindSources, name)
	s.move, s.moveVersion, _, moveErr = records.Get(ctx, l.Store, rollout.KindMove, name)
	return s, cmp.Or(err, records.IgnoreCorrupt(moveErr))
}

// Set stores the endpoints or sources of c. ownerless is true if that leaves the service with settings, but no source.
func (l *Lists) Set(ctx context.Context, c Change) (ownerless bool, _ error) {
	old, err := l.read(ctx, c.Name)
	if err = records.IgnoreCorrupt(err); err != nil { // a corrupt list is replaced
		return false, err
	}
	next, err := l.resolve(ctx, c, old.sources)
	if err != nil {
		return false, err
	}
	strategy := workloadpb.StrategyFromProto(c.Spec.GetSourceRollout())
	if err := checkMoveStrategy(strategy, next); err != nil {
		return false, err
	}
	if !next.Declared() {
		return l.remove(ctx, c, old)
	}
	return false, l.replace(ctx, c, old, next, strategy)
}

// resolve returns the validated sources of c, each with its type.
func (l *Lists) resolve(ctx context.Context, c Change, old policy.Sources) (next policy.Sources, err error) {
	next = FromProto(c.Spec)
	for i, x := range next.List {
		if next.List[i], err = l.Orchestrators.ResolveSource(ctx, x, old); err != nil {
			return next, err
		}
	}
	if err := next.Validate(c.Name, PortsOf(c.Spec)); err != nil {
		return next, errcode.New(errcode.Invalid, hint, "invalid sources: %w", err)
	}
	return l.Static.Prepare(ctx, old, next, c.Force)
}

// replace stores the next sources, and starts a move if their weights have changed.
func (l *Lists) replace(ctx context.Context, c Change, old stored, next policy.Sources, strategy service.Strategy) error {
	heirs := l.succession(old, next, c.Owner)
	health, move, desired := l.sourceHealth(&old, heirs), old.move, next.DesiredPercents()
	move.Declared = strategy
	if heirs.replacesFallback(old) {
		move = move.Forgotten()
	}
	if maps.Equal(withoutZeros(desired), withoutZeros(old.sources.DesiredPercents())) && rollout.Retains(desired, move.From) {
		next = next.WithPercents(old.sources.Percents())
	} else {
		next, move = startMove(old, next, heirs, move, strategy)
	}
	sameList := old.sourcesVersion != 0 && storedAlike(next, old.sources)
	if sameList && move.Declared.Equal(old.move.Declared) {
		return nil
	}
	var tx records.Tx
	if err := ownership.SetSources(ctx, l.Store, &tx, c.Name, next); err != nil {
		return err
	}
	if _, err := l.Orchestrators.ChangeSources(ctx, c.Name, old.sources, next, c.Force); err != nil {
		return err
	}
	// This comes second, because a refused selector says more than that its source has no healthy instance.
	if err := cmp.Or(checkTraffic(old, next, health), l.checkMoveClients(ctx, old, next, PortsOf(c.Spec))); err != nil && !c.Force {
		return err
	}
	records.Put(&tx, rollout.KindMove, c.Name, old.moveVersion, move)
	return tx.Commit(ctx, l.Store)
}

func storedAlike(a, b policy.Sources) bool {
	x, _ := json.Marshal(a) // cannot fail for this type
	y, _ := json.Marshal(b)
	return bytes.Equal(x, y)
}

func withoutZeros(percents map[string]int) map[string]int {
	out := maps.Clone(percents)
	maps.DeleteFunc(out, func(_ string, percent int) bool { return percent == 0 })
	return out
}

// settledSourceHealth returns the health of a service's stored sources by name, even if they have only just changed.
func (l *Lists) settledSourceHealth(service string) map[string]policy.SourceHealth {
	l.Discovery.AwaitSources(service)
	return l.Discovery.SourceHealth(service)
}

// sourceHealth returns the present health of those of the next sources that the service already has, under
// whichever name.
func (l *Lists) sourceHealth(old *stored, heirs succession) map[string]policy.SourceHealth {
	old.health = l.settledSourceHealth(old.service)
	for name, h := range old.health {
		if old.sources.Weighted && !old.sources.HasTraffic(name) {
			continue
		}
		if h.Serves() {
			old.serving = append(old.serving, name)
		}
		if h.Unhealthy > 0 {
			old.doubtful = append(old.doubtful, name)
		}
	}
	probers, _, observing := l.Discovery.Probers()
	old.unprobed = observing && !slices.ContainsFunc(probers, func(p scheduler.ProberState) bool {
		return p.Connected && !p.CutOff && p.SuspectSince.IsZero()
	})
	out := map[string]policy.SourceHealth{}
	for _, link := range heirs {
		if best, seen := out[link.next]; !seen || old.health[link.former].Healthy > best.Healthy {
			out[link.next] = old.health[link.former]
		}
	}
	return out
}

// startMove returns the next sources with their first shares, and the move that leads to the desired ones. If
// no shares of the next sources describe what serves now, the weights apply at once and nothing can be rolled back.
func startMove(old stored, next policy.Sources, heirs succession, m rollout.Move, s service.Strategy) (policy.Sources, rollout.Move) {
	current, known := heirs.servedShares(old, next)
	if !known {
		return next.WithPercents(next.DesiredPercents()), m.Forgotten()
	}
	if m = m.Next(current, next.DesiredPercents(), s, time.Now()); m.Active() {
		return next.WithPercents(m.Shares()), m
	}
	return next.WithPercents(next.DesiredPercents()), m
}

// remove stores that a service lists no sources. Its name then passes to the kind of source that has its instances, if that
// needs no list. Otherwise the service ends, and only its settings remain.
func (l *Lists) remove(ctx context.Context, c Change, old stored) (ownerless bool, _ error) {
	deleting := c.Spec == nil
	if old.sourcesVersion == 0 && !deleting {
		return false, nil
	}
	health := l.settledSourceHealth(c.Name)
	discovered, err := l.Orchestrators.ChangeSources(ctx, c.Name, old.sources, policy.Sources{}, c.Force || deleting)
	if err != nil || old.sourcesVersion == 0 {
		return false, err
	}
	_, registered := old.sources.Find(func(x policy.Source) bool {
		return x.Type == policy.RegisteredSource && health[x.Name].Instances > 0
	})
	heir, kept := "", []policy.SourceType(nil)
	switch {
	case c.Owner == ownership.Host:
		heir, kept = c.Owner, []policy.SourceType{policy.DeployedSource}
	case discovered:
		heir, kept = ownership.Orchestrator, []policy.SourceType{policy.KubernetesSource, policy.AWSSource}
	case registered:
		heir, kept = ownership.Lease, []policy.SourceType{policy.RegisteredSource}
	}
	if err := checkDropped(c, old.sources, kept, health); err != nil && !c.Force {
		return false, err
	}
	var tx records.Tx
	if err := ownership.RemoveSources(ctx, l.Store, &tx, c.Name, heir); err != nil {
		return false, err
	}
	return heir == "" && !deleting, tx.Commit(ctx, l.Store)
}
