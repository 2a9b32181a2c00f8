package orchestrator

import (
	"cmp"
	"context"
	"slices"
	"strings"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Apply implements [resource.Handler]. A source that has instances is first listed with its new settings,
// unless the change is forced.
func (m *Manager) Apply(ctx context.Context, c *resource.Change[*pb.SourceSpec]) error {
	if err := c.CheckDNSLabel(); err != nil {
		return err
	}
	if TypeOf(c.New) == "" {
		return errcode.New(errcode.Invalid, "set one of kubernetes, ecs and autoscaling", "the source has no type")
	}
	provider, err := m.cfg.NewProvider(c.New, m.cfg.Log)
	switch {
	case err != nil:
		return errcode.Wrap(errcode.Invalid, describeSetupError(err).Remedy, err)
	case c.Same():
		return nil
	case c.Old != nil && TypeOf(c.Old) != TypeOf(c.New):
		return errcode.New(errcode.Invalid, "choose another name, or first run: fairlead delete source/"+c.Name,
			"the source already exists with type %s", TypeOf(c.Old))
	}
	if m.reloadOnCommit(ctx); !c.Exists || c.Force {
		return nil
	}
	t, err := m.leading()
	if err != nil {
		return err
	}
	return t.checkUpdate(ctx, c.Name, provider)
}

// Delete implements [resource.Deleter]. Deleting a source deregisters its instances, but its names stay
// bound to it. Unless it is forced, it must not remove a service's last instances.
func (m *Manager) Delete(ctx context.Context, c *resource.Change[*pb.SourceSpec]) error {
	t, err := m.leading()
	if err != nil {
		return err
	}
	var emptied []string
	for service, providers := range t.providers() {
		if !slices.ContainsFunc(providers, func(origin string) bool { return sourceOfOrigin(origin) != c.Name }) {
			emptied = append(emptied, service)
		}
	}
	if slices.Sort(emptied); len(emptied) > 0 && !c.Force {
		return errcode.New(errcode.Invalid, "to remove them anyway, add --force", "the source provides all instances of %s", strings.Join(emptied, ", "))
	}
	m.reloadOnCommit(ctx)
	return nil
}

// ServiceSources returns the sources that are declared for a service, and the origins to which its name is bound.
func (m *Manager) ServiceSources(ctx context.Context, service string) (declared, bound []string, _ error) {
	c, _, _, err := records.Get(ctx, m.cfg.Store, kindClaim, service)
	if c.Declared {
		declared = c.Sources
	}
	return declared, c.origins(), err
}

// SetServiceSources binds a service's name to sources, each written SOURCE or SOURCE/NAMESPACE. The
// instances of others are deregistered. An empty list deletes the declaration: the name stays bound to
// the origin of its instances or, if it has none, becomes free. ctx must have a transaction.
func (m *Manager) SetServiceSources(ctx context.Context, service string, sources []string) error {
	old, version, claimed, err := records.Get(ctx, m.cfg.Store, kindClaim, service)
	owner, ownerErr := ownership.Owner(ctx, m.cfg.Store, service)
	if err = cmp.Or(err, ownerErr); err != nil {
		return err
	}
	m.reloadOnCommit(ctx)
	var tx records.Tx
	if len(sources) == 0 && owner != ownership.Orchestrator { // there is no service to release, and its settings must stay
		if claimed && owner == "" {
			tx.Delete(kindClaim, service, version)
		}
		return tx.Commit(ctx, m.cfg.Store)
	}
	t, err := m.leading()
	if err = cmp.Or(err, ownership.Claim(ctx, m.cfg.Store, &tx, service, ownership.Orchestrator)); err != nil {
		return err
	}
	for _, origin := range sources {
		if err := m.checkOrigin(ctx, origin, old.hasSource(sourceOfOrigin(origin))); err != nil {
			return err
		}
	}
	next, changed, err := redeclare(old, service, sources, t.providers()[service])
	if err != nil || !changed {
		return err
	}
	records.Put(&tx, kindClaim, service, version, next)
	if next.isReleased() {
		disown, err := ownership.DropPolicyOwner(ctx, m.cfg.Store, service)
		if err != nil {
			return err
		}
		tx.Add(disown...)
	}
	return tx.Commit(ctx, m.cfg.Store)
}

// checkOrigin validates an origin of a declaration. Its source must exist unless mayBeMissing is set.
func (m *Manager) checkOrigin(ctx context.Context, origin string, mayBeMissing bool) error {
	name, namespace, hasNamespace := strings.Cut(origin, "/")
	if !naming.IsDNSLabel(name) || hasNamespace && !naming.IsDNSLabel(namespace) {
		return errcode.New(errcode.Invalid, "use SOURCE or SOURCE/NAMESPACE", "invalid source %q", origin)
	}
	rec, _, found, err := records.Get(ctx, m.cfg.Store, Kind, name)
	if err != nil || !found && mayBeMissing {
		return err
	}
	if !found {
		return errcode.Wrap(errcode.Invalid, "apply the source first, or together with the service", resource.NotFound[*pb.SourceSpec](name))
	}
	if hasNamespace && rec.Spec.GetKubernetes() == nil {
		return errcode.New(errcode.Invalid, "list it as "+name, "source %s has no namespaces", name)
	}
	return nil
}

// reloadOnCommit applies a change before its request ends, so that the next read reflects it.
func (m *Manager) reloadOnCommit(ctx context.Context) {
	m.cfg.Store.OnCommit(ctx, func() {
		if t := m.term.Load(); t != nil {
			if t.reload(t.ctx, true); t.updateClaims() {
				t.reload(t.ctx, true)
			}
		}
	})
}

// ResolveSource checks that a Kubernetes or AWS source refers to a Source of its type, and gives it a type
// if it has none. The Source may be missing if old, the service's present list, has it too.
func (m *Manager) ResolveSource(ctx context.Context, x policy.Source, old policy.Sources) (policy.Source, error) {
	if x.Type != "" && x.Type != policy.KubernetesSource && x.Type != policy.AWSSource {
		return x, nil
	}
	before, listed := old.Find(func(y policy.Source) bool { return y.Orchestrator == x.Orchestrator && y.Orchestrator != "" })
	if err := m.checkOrigin(ctx, strings.TrimSuffix(x.Orchestrator+"/"+x.Namespace, "/"), listed); err != nil {
		return x, err
	}
	rec, _, found, err := records.Get(ctx, m.cfg.Store, Kind, x.Orchestrator)
	actual := before.Type
	if found {
		actual = map[bool]policy.SourceType{true: policy.KubernetesSource, false: policy.AWSSource}[rec.Spec.GetKubernetes() != nil]
	}
	if x.Type = cmp.Or(x.Type, actual); err == nil && x.Type != actual {
		err = errcode.New(errcode.Invalid, "select it with "+string(actual)+" instead of "+string(x.Type), "source %s has another type", x.Orchestrator)
	}
	return x, err
}

// ChangeSources stages the change in the binding of a service's name when its list of sources changes.
// If next is empty, kept reports whether the name stays bound to the origin of its instances. ctx must have
// a transaction.
func (m *Manager) ChangeSources(ctx context.Context, service string, old, next policy.Sources, force bool) (kept bool, _ error) {
	if !old.Declared() && !next.Declared() {
		return false, m.SetServiceSources(ctx, service, nil)
	}
	return false, nil
}
