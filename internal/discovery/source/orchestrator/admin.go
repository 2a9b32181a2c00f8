package orchestrator

import (
	"context"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/ownership"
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
	old, version, found, err := records.Get[sourceRecord](ctx, m.cfg.Store, kindSource, name)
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
	tx.Put(kindSource, name, version, rec)
	return result, m.commit(ctx, &tx)
}

// DeleteSource deletes a source, which deregisters its instances. Without force, it refuses to remove
// a service's last instances.
func (m *Manager) DeleteSource(ctx context.Context, name string, force bool) error {
	t, err := m.leading()
	if err != nil {
		return err
	}
	_, version, found, err := records.Get[sourceRecord](ctx, m.cfg.Store, kindSource, name)
	if err != nil {
		return err
	}
	if !found {
		return errNoSource(name)
	}
	var emptied []string
	for service, providers := range t.providers() {
		if slices.Equal(providers, []string{name}) {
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

// SetServiceSources declares which sources may provide a service. The instances of other sources are
// deregistered. An empty list deletes the declaration.
func (m *Manager) SetServiceSources(ctx context.Context, service string, sources []string, opts WriteOptions) (Result, error) {
	if err := naming.CheckServiceName(service); err != nil {
		return "", err
	}
	t, err := m.leading()
	if err != nil {
		return "", err
	}
	owner, err := ownership.Claim(ctx, m.cfg.Store, service, ownership.Orchestrator)
	if err != nil {
		return "", err
	}
	old, version, _, err := records.Get[claim](ctx, m.cfg.Store, kindClaim, service)
	if err != nil {
		return "", err
	}
	next, result, err := redeclare(old, service, sources, t.providers()[service])
	if err != nil || result == Unchanged || opts.DryRun {
		return result, err
	}
	for _, name := range sources {
		if _, _, found, err := records.Get[sourceRecord](ctx, m.cfg.Store, kindSource, name); err != nil {
			return "", err
		} else if !found && !slices.Contains(old.Sources, name) {
			return "", errcode.Wrap(errcode.Invalid, "add it first with: fairlead source add", errNoSource(name))
		}
	}
	var tx records.Tx
	tx.Put(kindClaim, service, version, next)
	tx.Add(owner)
	return result, m.commit(ctx, &tx)
}

// redeclare returns the claim that replaces old. providers are the sources that have instances now.
func redeclare(old claim, service string, sources, providers []string) (claim, Result, error) {
	next := claim{Service: service, Sources: slices.Compact(slices.Sorted(slices.Values(sources))), Declared: len(sources) > 0}
	listed := func(name string) bool { return slices.Contains(sources, name) }
	switch {
	case !next.Declared && !old.Declared, old.Declared && slices.Equal(old.Sources, next.Sources):
		return old, Unchanged, nil
	case !next.Declared && len(providers) > 1:
		return old, "", errcode.New(errcode.Invalid, "first keep only one, with: fairlead source share "+service+" SOURCE",
			"%s has instances from several sources: %s", service, strings.Join(providers, ", "))
	case !next.Declared:
		next.Sources = providers
		return next, Deleted, nil
	case len(providers) > 0 && !slices.ContainsFunc(providers, listed):
		return old, "", errcode.New(errcode.Invalid, "list both the old and the new sources until the new instances are healthy",
			"cannot remove all instances of %s, which come from %s", service, strings.Join(providers, ", "))
	case old.Declared:
		return next, Updated, nil
	}
	return next, Created, nil
}

// commit stores tx, and applies it before it returns so that the next read reflects it.
func (m *Manager) commit(ctx context.Context, tx *records.Tx) error {
	if err := tx.Commit(ctx, m.cfg.Store); err != nil {
		return err
	}
	if t := m.term.Load(); t != nil {
		t.reload(ctx, true)
	}
	return nil
}
