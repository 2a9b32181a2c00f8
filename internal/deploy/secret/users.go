package secret

import (
	"cmp"
	"context"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// User is a revision, or a service's desired state, that refers to a secret.
type User struct {
	Service  string
	Revision string // empty for the desired state
	Version  int    // zero for a pull secret
	Active   bool   // false for a stopped revision
}

// Users returns the users of each secret, by name. A desired state is listed only if none of the
// service's active revisions uses the same version.
func (s *Store) Users(ctx context.Context) (map[string][]User, error) {
	definitions, revisions, err := state.References(ctx, s.Records)
	if err != nil {
		return nil, err
	}
	users := map[string][]User{}
	add := func(t workload.Template, u User) {
		for _, sel := range t.SecretSelectors() {
			u.Version = sel.Version
			if !slices.ContainsFunc(users[sel.Name], u.isCoveredBy) {
				users[sel.Name] = append(users[sel.Name], u)
			}
		}
	}
	for _, r := range revisions {
		active := r.State == service.RevisionPending || r.State == service.RevisionServing || len(r.Slots) > 0
		add(r.Template, User{Service: r.Service, Revision: r.Name, Active: active})
	}
	for _, d := range definitions {
		if !d.Deleted {
			add(d.Template, User{Service: d.Name, Active: true})
		}
	}
	return users, nil
}

func (u User) isCoveredBy(other User) bool {
	u.Revision = cmp.Or(u.Revision, other.Revision)
	return u == other
}

// activeNames returns the sorted names of the active revisions and services among users.
func activeNames(users []User) (names []string) {
	for _, u := range users {
		if u.Active {
			names = append(names, cmp.Or(u.Revision, u.Service))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func activeWorkloads(users []User) (names []string) {
	for _, u := range users {
		if u.Active {
			names = append(names, u.Service)
		}
	}
	return names
}

// freezeUsers returns a secret's users, and makes tx fail if [Store.Claim] adds another.
func (s *Store) freezeUsers(ctx context.Context, tx *records.Tx, name string) ([]User, error) {
	_, version, _, err := records.Get(ctx, s.Records, kindUse, name)
	if err != nil {
		return nil, err
	}
	tx.RequireVersion(kindUse, name, version)
	users, err := s.Users(ctx)
	return users[name], err
}

// Resolve returns t with the ResolvedVersion of each secret set. It returns an error if a required
// secret, version or key is missing, or if the values cannot be delivered as t specifies.
func (s *Store) Resolve(ctx context.Context, t workload.Template) (workload.Template, error) {
	secrets := map[string]Secret{} // read once, so that all references get the same latest version
	err := t.EditContainers(func(_ string, c *workload.Template) error { return s.resolveContainer(ctx, c, secrets) })
	return t, err
}

func (s *Store) resolveContainer(ctx context.Context, c *workload.Template, secrets map[string]Secret) (err error) {
	c.Secrets = slices.Clone(c.Secrets)
	for i, ref := range c.Secrets {
		secret, loaded := secrets[ref.Name]
		if !loaded {
			if secret, _, err = s.load(ctx, ref.Name); err != nil {
				return err
			}
			secrets[ref.Name] = secret
		}
		requested := workload.SecretSelector{Name: ref.Name, Version: ref.Version, Key: ref.Key}
		if c.HoldsMountedFiles(ref.Name) {
			requested.Version = cmp.Or(ref.Version, ref.ResolvedVersion)
		}
		if c.Secrets[i].ResolvedVersion, err = secret.find(requested); err != nil && !ref.Optional {
			return err
		}
	}
	_, err = c.ExpandSecrets(func(sel workload.SecretSelector) (workload.SecretValues, error) {
		return s.Read(ctx, sel)
	})
	return err
}

// Claim returns an [errcode.NotFound] error unless the secrets of the resolved template t exist. It
// extends tx, which must store t, so that tx and a concurrent deletion cannot both succeed.
func (s *Store) Claim(ctx context.Context, tx *records.Tx, t workload.Template) error {
	claimed := map[string]bool{}
	for _, sel := range t.SecretSelectors() {
		secret, recordVersion, err := s.load(ctx, sel.Name)
		if err != nil {
			return err
		}
		if _, err := secret.find(sel); err != nil {
			return err
		}
		if !claimed[sel.Name] {
			claimed[sel.Name] = true
			tx.RequireVersion(kindSecret, sel.Name, recordVersion)
			records.Overwrite(tx, kindUse, sel.Name, struct{}{})
		}
	}
	return nil
}

// Authorize returns an error unless host is assigned a revision that refers to exactly these values.
func (s *Store) Authorize(ctx context.Context, host string, sel workload.SecretSelector) error {
	if err := workload.CheckSecretName(sel.Name); err != nil {
		return errcode.Wrap(errcode.Invalid, "", err)
	}
	revisions, err := state.WorkloadRevisions(ctx, s.Records, "")
	if err != nil {
		return err
	}
	for _, r := range revisions {
		if r.AssignedTo(host) && slices.Contains(r.Template.SecretSelectors(), sel) {
			return nil
		}
	}
	return errcode.New(errcode.Forbidden, "", "host %s has no assignment that uses secret %s", host, sel.Name)
}

// Alerts reports the secrets of a service that cannot be read, or that a deploy would update.
func (s *Store) Alerts(ctx context.Context, d service.Desired) (alerts alert.List) {
	reported := map[string]bool{}
	for _, ref := range d.Template.AllSecrets() {
		if reported[ref.Name] {
			continue
		}
		secret, _, err := s.load(ctx, ref.Name)
		if err == nil && ref.ResolvedVersion > 0 {
			_, err = s.Read(ctx, ref.Selector())
		}
		next, _ := secret.find(workload.SecretSelector{Name: ref.Name, Version: ref.Version, Key: ref.Key})
		switch {
		case err != nil:
			alerts.Add("SecretUnavailable",
				"Instances cannot start on new hosts without secret {secret}: {error}", ref.Name, err)
		case next > ref.ResolvedVersion:
			alerts.Add("SecretOutdated",
				"Secret {secret} has a newer version ({version}). To use it, run `"+d.Template.Kind.Command("deploy")+" {service}`.",
				ref.Name, next, d.Service)
		default:
			continue
		}
		reported[ref.Name] = true
	}
	return alerts
}
