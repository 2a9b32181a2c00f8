package host

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/redact"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// This file delivers secrets to a host's instances, and keeps them out of the host's reports.

const fetchTimeout = 30 * time.Second

// secretCache keeps the secrets that a host needs on its disk, so that instances can restart while the
// control plane is down. It is safe for concurrent use.
type secretCache struct {
	// Dir is an existing directory that only the host's user can access.
	Dir string
	// Fetch reads values from the control plane.
	Fetch func(context.Context, workload.SecretSelector) (workload.SecretValues, error)
}

func fileName(sel workload.SecretSelector) string {
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q %d %q", sel.Name, sel.Version, sel.Key)))
}

// Prepare fetches t's secrets. It replaces cached values if it can, because a store that was restored
// from a backup reuses version numbers.
func (c *secretCache) Prepare(ctx context.Context, t workload.Template) error {
	for _, ref := range t.ResolvedSecrets() {
		if _, err := c.download(ctx, ref.Selector()); err != nil && c.cached(ref.Selector()) == nil {
			return err
		}
	}
	return nil
}

// Load returns the secrets for an instance of t. It fetches only those that are not cached.
func (c *secretCache) Load(ctx context.Context, t workload.Template) (workload.InstanceSecrets, error) {
	return t.ExpandSecrets(func(sel workload.SecretSelector) (workload.SecretValues, error) {
		if values := c.cached(sel); values != nil {
			return values, nil
		}
		return c.download(ctx, sel)
	})
}

// Redactor returns a redactor for the credentials among t's variables and arguments, and for those of its secrets that are cached.
func (c *secretCache) Redactor(t workload.Template) (r redact.Redactor) {
	for _, container := range t.Containers() {
		for name, value := range container.Env {
			if workload.IsCredential(name, value) {
				r.Add(value)
			}
		}
		inCommand := workload.CredentialsIn(slices.Concat(container.Command, container.Container.Args))
		for _, value := range slices.Concat(inCommand, workload.CredentialsIn(container.ReleaseCommand), workload.CredentialsIn(container.SmokeTest)) {
			r.Add(value)
		}
		for _, v := range container.Volumes {
			for _, value := range workload.CredentialsIn(strings.Fields(v.BackupCommand)) {
				r.Add(value)
			}
		}
		for _, probe := range []fleet.Probe{container.Probes.Startup, container.Probes.Readiness, container.Probes.Liveness} {
			r.AddProbeCredentials(probe)
		}
	}
	for _, ref := range t.ResolvedSecrets() {
		for key, value := range c.cached(ref.Selector()) {
			r.AddAssignedCredentials(string(value))
			// A configuration file is a credential as a whole only if it is one word, and named like one.
			isValue := ref.Path == "" || len(bytes.Fields(value)) == 1
			if !t.IsConfiguration(ref) || isValue && workload.IsCredential(cmp.Or(ref.Env, ref.Path+key), string(value)) {
				r.Add(string(value))
			}
		}
	}
	return r
}

// cached returns nil if the values are missing or damaged.
func (c *secretCache) cached(sel workload.SecretSelector) (values workload.SecretValues) {
	if fsutil.ReadJSON(filepath.Join(c.Dir, fileName(sel)), &values) != nil {
		return nil
	}
	return values
}

func (c *secretCache) download(ctx context.Context, sel workload.SecretSelector) (workload.SecretValues, error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	values, err := c.Fetch(ctx, sel)
	if err != nil {
		return nil, fmt.Errorf("cannot fetch secret %s: %w", sel.Name, err)
	}
	return values, fsutil.WriteJSON(filepath.Join(c.Dir, fileName(sel)), values)
}

// pullSecretMaxAge is how long a pull secret is used before its latest version is fetched.
const pullSecretMaxAge = 5 * time.Second

// PullCredentials returns the Docker config.json file in a pull secret, or in its cached version if it cannot
// be fetched.
func (c *secretCache) PullCredentials(ctx context.Context, name string) ([]byte, error) {
	sel := workload.SecretSelector{Name: name}
	values := c.cached(sel)
	if info, err := os.Stat(filepath.Join(c.Dir, fileName(sel))); err != nil || values == nil || time.Since(info.ModTime()).Abs() > pullSecretMaxAge {
		if latest, err := c.download(ctx, sel); err == nil {
			values = latest
		} else if values == nil {
			return nil, err
		}
	}
	return values.RegistryCredentials(name)
}

// Export returns the cached values that t needs, for Import.
func (c *secretCache) Export(t workload.Template) map[string]workload.SecretValues {
	all := map[string]workload.SecretValues{}
	for _, sel := range t.SecretSelectors() {
		if values := c.cached(sel); values != nil {
			all[fileName(sel)] = values
		}
	}
	return all
}

// Import adds the values that the cache lacks.
func (c *secretCache) Import(all map[string]workload.SecretValues) (err error) {
	for name, values := range all {
		path := filepath.Join(c.Dir, filepath.Base(name))
		if _, statErr := os.Stat(path); statErr != nil {
			err = errors.Join(err, fsutil.WriteJSON(path, values))
		}
	}
	return err
}

// DeleteUnused deletes the values that were fetched before cutoff and that no template in use needs.
func (c *secretCache) DeleteUnused(inUse []workload.Template, cutoff time.Time) error {
	needed := map[string]bool{}
	for _, t := range inUse {
		for _, sel := range t.SecretSelectors() {
			needed[fileName(sel)] = true
		}
	}
	entries, err := os.ReadDir(c.Dir)
	errs := []error{fsutil.IgnoreNotExist(err)}
	for _, e := range entries {
		if info, err := e.Info(); err == nil && !needed[e.Name()] && !fsutil.ModifiedSince(info, cutoff) {
			errs = append(errs, fsutil.IgnoreNotExist(os.Remove(filepath.Join(c.Dir, e.Name()))))
		}
	}
	return errors.Join(errs...)
}
