package workload

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"regexp"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

const (
	maxSidecars = 16
	// initAllowance is the time that the default ready timeout gives to a template's init containers.
	initAllowance = 5 * time.Minute
)

// numericUser matches the users that a manifest's securityContext can express.
var numericUser = regexp.MustCompile(`^(\d+(:\d+)?)?$`)

// Containers iterates over the containers of an instance by name, in the order in which they start. Each is
// a template without sidecars. The main container, or the process, has the name "".
func (t Template) Containers() iter.Seq2[string, Template] {
	return func(yield func(string, Template) bool) {
		main := t
		main.Sidecars = nil
		sidecars := func(afterMain bool) bool {
			for _, s := range t.Sidecars {
				if s.AfterMain == afterMain && !yield(s.Name, s.Template(t.Kind)) {
					return false
				}
			}
			return true
		}
		_ = sidecars(false) && yield("", main) && sidecars(true)
	}
}

// EditContainers calls edit for each of [Template.Containers], and stores the results in t. It stops at the
// first error, to which it adds a sidecar's name. edit must replace the collections that it changes.
func (t *Template) EditContainers(edit func(name string, c *Template) error) error {
	sidecars := slices.Clone(t.Sidecars)
	t.Sidecars = nil
	defer func() { t.Sidecars = sidecars }()
	if err := edit("", t); err != nil {
		return err
	}
	for i, s := range sidecars {
		c := s.Template(t.Kind)
		if err := edit(s.Name, &c); err != nil {
			return InContainer(s.Name, err)
		}
		sidecars[i] = s.With(c)
	}
	return nil
}

// InContainer adds the name of a sidecar to err, which may be nil.
func InContainer(name string, err error) error {
	if name == "" || err == nil {
		return err
	}
	return fmt.Errorf("container %s: %w", name, err)
}

// Template returns the settings of s as those of a workload's only container.
func (s Sidecar) Template(kind WorkloadKind) Template {
	return Template{
		Kind: kind, Command: s.Command, Env: s.Env, Dir: s.Dir, User: s.User, Container: s.Container, Resources: s.Resources,
		Probes: Probes{Startup: s.Startup, Liveness: s.Liveness}, Secrets: s.Secrets, Volumes: s.Volumes,
	}
}

// With returns s with the settings of c. It is the inverse of [Sidecar.Template].
func (s Sidecar) With(c Template) Sidecar {
	s.Command, s.Env, s.Dir, s.User, s.Container, s.Resources = c.Command, c.Env, c.Dir, c.User, c.Container, c.Resources
	s.Startup, s.Liveness, s.Secrets, s.Volumes = c.Probes.Startup, c.Probes.Liveness, c.Secrets, c.Volumes
	return s
}

// Sidecar returns the sidecar with the given name, or the zero value.
func (t Template) Sidecar(name string) Sidecar {
	if i := slices.IndexFunc(t.Sidecars, func(s Sidecar) bool { return s.Name == name }); i >= 0 {
		return t.Sidecars[i]
	}
	return Sidecar{}
}

// HasNetworkProbe reports whether a probe of s connects to its Container.Port.
func (s Sidecar) HasNetworkProbe() bool {
	connects := func(p fleet.Probe) bool { return p.Type != "" && p.Type != fleet.ProbeExec }
	return connects(s.Startup) || connects(s.Liveness)
}

// AllSecrets returns the secret references of all containers.
func (t Template) AllSecrets() (all []SecretRef) {
	for _, c := range t.Containers() {
		all = append(all, c.Secrets...)
	}
	return all
}

// PullSecrets returns the distinct pull secrets of all containers.
func (t Template) PullSecrets() (names []string) {
	for _, c := range t.Containers() {
		if name := c.Container.PullSecret; name != "" && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// WithSecretsOf returns t with the secret references of o, which must have the same containers.
func (t Template) WithSecretsOf(o Template) Template {
	t.Secrets, t.Sidecars = o.Secrets, slices.Clone(t.Sidecars)
	for i, s := range t.Sidecars {
		t.Sidecars[i].Secrets = o.Sidecar(s.Name).Secrets
	}
	return t
}

// Limited reports whether any container has a resource limit.
func (t Template) Limited() bool {
	return t.Resources.Limited() || slices.ContainsFunc(t.Sidecars, func(s Sidecar) bool { return s.Resources.Limited() })
}

// sidecarStartTime returns how long the sidecars may delay the readiness of an instance.
func (t Template) sidecarStartTime() time.Duration {
	var inits, probes time.Duration
	for _, s := range t.Sidecars {
		if probes += s.Startup.StartupBudget(); s.Init {
			inits = initAllowance
		}
	}
	return inits + probes
}

func (t Template) checkSidecars() error {
	switch n := len(t.Sidecars); {
	case n > 0 && !t.IsContainer():
		return naming.Invalidf("give the main container an image", "a process cannot have sidecars or init containers")
	case n > maxSidecars:
		return naming.Invalidf("", "too many sidecars and init containers: %d (the limit is %d)", n, maxSidecars)
	}
	for i, s := range t.Sidecars {
		switch earlier := (Template{Sidecars: t.Sidecars[:i]}); {
		case !naming.IsDNSLabel(s.Name):
			return naming.Invalidf("use lower-case letters, digits and single dashes", "invalid container name %q", s.Name)
		case earlier.Sidecar(s.Name).Name != "":
			return naming.Invalidf("rename one of them", "two containers are named %s", s.Name)
		case i > 0 && t.Sidecars[i-1].AfterMain && !s.AfterMain:
			return naming.Invalidf("list the sidecars in the order in which they start", "container %s is out of order", s.Name)
		}
		if err := s.Validate(); err != nil {
			return InContainer(s.Name, err)
		}
	}
	return nil
}

// Validate returns an error if the container cannot be run.
func (s Sidecar) Validate() error {
	switch {
	case s.Container.Image == "":
		return naming.Invalidf("", "a sidecar or init container needs an image")
	case s.Init && (s.AfterMain || cmp.Or(s.Startup.Type, s.Liveness.Type) != ""):
		return naming.Invalidf("to make it a sidecar, set restartPolicy: Always",
			"an init container runs to completion before the main container, and cannot have probes")
	case s.HasNetworkProbe() && s.Container.Port == 0:
		return naming.Invalidf("set the probe's port to the one that the container listens on", "a sidecar's probe needs a port")
	case !numericUser.MatchString(s.User):
		return naming.Invalidf("use UID or UID:GID", "the user %q of a sidecar is not numeric", s.User)
	}
	c := s.Template(ServiceWorkload)   // a sidecar has a port and probes in any kind of workload
	if port, ok := c.Env["PORT"]; ok { // reserved only in the main container
		c.Env = maps.Clone(c.Env)
		delete(c.Env, "PORT")
		c.Env["_PORT"] = port
	}
	return c.Validate()
}

// checkEmptyDirNames validates the names under which containers share directories.
func (c Container) checkEmptyDirNames() error {
	for dir, name := range c.EmptyDirNames {
		if !slices.Contains(c.EmptyDirs, dir) && !slices.Contains(c.ReadOnlyDirs, dir) {
			return naming.Invalidf("", "the shared directory %q is not mounted", dir)
		}
		if !naming.IsDNSLabel(name) {
			return naming.Invalidf("use lower-case letters, digits and single dashes", "invalid name %q for a shared emptyDir volume", name)
		}
	}
	return nil
}
