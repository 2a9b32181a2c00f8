package secret

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Renew gives t, which was resolved at an earlier deploy, the current version of each secret. It leaves those whose
// reference names a version, and configuration, which belongs to the program. serving is the template that t replaces.
func (s *Store) Renew(ctx context.Context, t, serving workload.Template) (service.Renewal, error) {
	r := service.Renewal{Template: t}
	err := r.Template.EditContainers(func(_ string, c *workload.Template) error {
		c.Secrets = slices.Clone(c.Secrets)
		for i, ref := range c.Secrets {
			if ref.Version != 0 || t.IsConfiguration(ref) {
				continue
			}
			version, err := s.currentVersion(ctx, ref, serving)
			if err != nil {
				return err
			}
			if version != ref.ResolvedVersion && !slices.Contains(r.Secrets, ref.Name) {
				r.Secrets = append(r.Secrets, ref.Name)
			}
			c.Secrets[i].ResolvedVersion = version
		}
		return nil
	})
	return r, err
}

// currentVersion returns the latest version of ref's secret, provided that it still has what ref delivers. It passes over
// those of releases that the workload has not served, because such a value may be why the release failed.
func (s *Store) currentVersion(ctx context.Context, ref workload.SecretRef, serving workload.Template) (int, error) {
	secret, _, err := s.load(ctx, ref.Name)
	if err != nil {
		return 0, err
	}
	secret.dropUnserved(max(ref.ResolvedVersion, versionIn(serving, ref.Name)))
	version, err := secret.find(workload.SecretSelector{Name: ref.Name, Key: ref.Key})
	switch {
	case err != nil && ref.Optional:
		return 0, nil
	case err == nil && version != ref.ResolvedVersion && ref.Key == "":
		err = secret.checkDelivers(ref)
	}
	if err != nil {
		return 0, errcode.New(errcode.Invalid, service.OldSecretsHint, "cannot roll back with the current secrets: %v", err)
	}
	return version, nil
}

// versionIn returns the newest version of a secret that t uses, or zero.
func versionIn(t workload.Template, name string) (version int) {
	for _, ref := range t.ResolvedSecrets() {
		if ref.Name == name {
			version = max(version, ref.ResolvedVersion)
		}
	}
	return version
}

// dropUnserved removes the last versions, as long as they came with a release and are newer than served.
func (s *Secret) dropUnserved(served int) {
	for len(s.Versions) > 1 {
		last := s.Versions[len(s.Versions)-1]
		if !last.WithRelease || last.Number <= served {
			return
		}
		s.Versions = s.Versions[:len(s.Versions)-1]
		s.Latest = s.Versions[len(s.Versions)-1].Number
	}
}

// checkDelivers returns an error if the latest version does not suit ref, which selects no key.
func (s *Secret) checkDelivers(ref workload.SecretRef) error {
	if lost := s.KeysLostSince(ref.ResolvedVersion); ref.AllKeys && len(lost) > 0 {
		return fmt.Errorf("secret %s no longer has %s", ref.Name, strings.Join(lost, ", "))
	}
	if keys := s.Versions[len(s.Versions)-1].Keys; !ref.AllKeys && len(keys) != 1 {
		return fmt.Errorf("secret %s now has %d keys instead of one", ref.Name, len(keys))
	}
	return nil
}
