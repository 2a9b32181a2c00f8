package orchestrator

import (
	"context"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// Result is the effect of a write.
type Result string

const (
	Created   Result = "created"
	Updated   Result = "updated"
	Unchanged Result = "unchanged"
	Deleted   Result = "deleted"
)

// WriteOptions are the options common to all writes.
type WriteOptions struct {
	By     string // the operator
	DryRun bool   // validate and return the result, but store nothing
	Force  bool   // update a source even if that loses its instances
}

// SetSource creates or updates a source. A source that has instances is first listed with the new
// settings, unless opts.Force is set.
func (m *Manager) SetSource(ctx context.Context, name string, spec *pb.SourceSpec, opts WriteOptions) (Result, error) {
	if !naming.IsDNSLabel(name) {
		return "", errcode.New(errcode.Invalid, "use at most 63 lower-case letters, digits and hyphens", "invalid source name %q", name)
	}
	if TypeOf(spec) == "" {
		return "", errcode.New(errcode.Invalid, "set one of kubernetes, ecs and autoscaling", "source %s has no type", name)
	}
	provider, err := m.cfg.NewProvider(spec, m.cfg.Log)
	if err != nil {
		return "", errcode.Wrap(errcode.Invalid, describeSetupError(err).Remedy, err)
	}
	old, version, found, err := records.Get(ctx, m.cfg.Store, kindSource, name)
	if err != nil {
		return "", err
	}
	result := Created
	if found {
		result = Updated
		// A record that cannot be decrypted is simply replaced.
		switch oldSpec, err := m.cfg.decrypt(old); {
		case err != nil:
		case proto.Equal(oldSpec, spec):
			return Unchanged, nil
		case TypeOf(oldSpec) != TypeOf(spec):
			return "", errcode.New(errcode.Invalid, "choose another name, or first run: fairlead source remove "+name,
				"source %s already exists with type %s", name, TypeOf(oldSpec))
		}
	}
	if found && !opts.Force {
		t, err := m.leading()
		if err == nil {
			err = t.checkUpdate(ctx, name, provider)
		}
		if err != nil {
			return "", err
		}
	}
	if opts.DryRun {
		return result, nil
	}
	rec, err := m.cfg.encrypt(ctx, name, spec)
	if err != nil {
		return "", err
	}
	rec.UpdatedBy = opts.By
	var tx records.Tx
	records.Put(&tx, kindSource, name, version, rec)
	return result, m.commit(ctx, &tx)
}

// DeleteSource deletes a source, which deregisters its instances. Without force, it refuses to remove
// a service's last instances. Its names stay bound to it.
func (m *Manager) DeleteSource(ctx context.Context, name string, force bool) error {
	t, err := m.leading()
	if err != nil {
		return err
	}
	_, version, found, err := records.Get(ctx, m.cfg.Store, kindSource, name)
	if err != nil {
		return err
	}
	if !found {
		return errNoSource(name)
	}
	var emptied []string
	for service, providers := range t.providers() {
		if !slices.ContainsFunc(providers, func(origin string) bool { return sourceOfOrigin(origin) != name }) {
			emptied = append(emptied, service)
		}
	}
	if slices.Sort(emptied); len(emptied) > 0 && !force {
		return errcode.New(errcode.Invalid, "to remove them anyway, add --force",
			"source %s provides all instances of %s", name, strings.Join(emptied, ", "))
	}
	var tx records.Tx
	tx.Delete(kindSource, name, version)
	return m.commit(ctx, &tx)
}

// SetServiceSources binds a service's name to sources, each written SOURCE or SOURCE/NAMESPACE. The
// instances of others are deregistered. An empty list deletes the declaration: the name stays bound to
// the origin of its instances or, if it has none, becomes free.
func (m *Manager) SetServiceSources(ctx context.Context, service string, sources []string, opts WriteOptions) (Result, error) {
	if err := naming.CheckServiceName(service); err != nil {
		return "", err
	}
	t, err := m.leading()
	if err != nil {
		return "", err
	}
	old, version, claimed, err := records.Get(ctx, m.cfg.Store, kindClaim, service)
	if err != nil {
		return "", err
	}
	owner, err := ownership.Owner(ctx, m.cfg.Store, service)
	if err != nil {
		return "", err
	}
	var tx records.Tx
	if len(sources) == 0 && owner == "" { // there is no service to release, and its settings must stay
		if !claimed {
			return Unchanged, nil
		}
		if tx.Delete(kindClaim, service, version); opts.DryRun {
			return Deleted, nil
		}
		return Deleted, m.commit(ctx, &tx)
	}
	if err := ownership.Claim(ctx, m.cfg.Store, &tx, service, ownership.Orchestrator); err != nil {
		return "", err
	}
	for _, origin := range sources {
		if err := m.checkOrigin(ctx, origin, opts.DryRun || old.hasSource(sourceOfOrigin(origin))); err != nil {
			return "", err
		}
	}
	next, result, err := redeclare(old, service, sources, t.providers()[service])
	if err != nil || result == Unchanged || opts.DryRun {
		return result, err
	}
	records.Put(&tx, kindClaim, service, version, next)
	if next.isReleased() {
		disown, err := ownership.DropPolicyOwner(ctx, m.cfg.Store, service)
		if err != nil {
			return "", err
		}
		tx.Add(disown...)
	}
	return result, m.commit(ctx, &tx)
}

// checkOrigin validates an origin of a declaration. Its source must exist unless mayBeMissing is set.
func (m *Manager) checkOrigin(ctx context.Context, origin string, mayBeMissing bool) error {
	name, namespace, hasNamespace := strings.Cut(origin, "/")
	if !naming.IsDNSLabel(name) || hasNamespace && !naming.IsDNSLabel(namespace) {
		return errcode.New(errcode.Invalid, "use SOURCE or SOURCE/NAMESPACE", "invalid source %q", origin)
	}
	rec, _, found, err := records.Get(ctx, m.cfg.Store, kindSource, name)
	if err != nil || !found && mayBeMissing {
		return err
	}
	if !found {
		return errcode.Wrap(errcode.Invalid, "add it first with: fairlead source add", errNoSource(name))
	}
	if spec, _ := rec.publicSpec(); hasNamespace && spec.GetKubernetes() == nil {
		return errcode.New(errcode.Invalid, "list it as "+name, "source %s has no namespaces", name)
	}
	return nil
}

// commit stores tx, and applies it before it returns so that the next read reflects it.
func (m *Manager) commit(ctx context.Context, tx *records.Tx) error {
	if err := tx.Commit(ctx, m.cfg.Store); err != nil {
		return err
	}
	if t := m.term.Load(); t != nil {
		if t.reload(ctx, true); t.updateClaims() {
			t.reload(ctx, true)
		}
	}
	return nil
}
