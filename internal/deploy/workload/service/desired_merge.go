package service

import (
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
)

// DeployFlags holds the flags of a deploy command. A nil field keeps the current value.
type DeployFlags struct {
	// Command and Artifact are replaced together. An empty Command keeps both.
	Command  []string
	Artifact string
	// Env entries are K=V, which adds or replaces, and K-, which removes.
	Env            []string
	Dir            *string
	HostNames      []string // replaces the list; a single empty name clears it
	ReadyPath      *string
	User           *string
	Concurrency    *int
	RequestTimeout *time.Duration
	Drain          *time.Duration
	ReadyTimeout   *time.Duration
}

// Merge applies the flags to base, the current desired state, and returns the resulting template and
// host names. For a new service, base is nil or marked as deleted.
func (f DeployFlags) Merge(base *Desired) (Template, []string, error) {
	var t Template
	var hosts []string
	if base != nil && !base.Deleted {
		t, hosts = base.Template.clone(), slices.Clone(base.HostNames)
	}
	if len(f.Command) > 0 {
		t.Command, t.Artifact = slices.Clone(f.Command), f.Artifact
	}
	if err := f.mergeEnv(&t); err != nil {
		return Template{}, nil, err
	}
	setIfNonNil(&t.Dir, f.Dir)
	if f.ReadyPath != nil {
		t.Probes.Readiness = fleet.HTTPProbe(*f.ReadyPath)
	}
	setIfNonNil(&t.User, f.User)
	setIfNonNil(&t.Concurrency, f.Concurrency)
	setIfNonNil(&t.RequestTimeout, f.RequestTimeout)
	setIfNonNil(&t.Drain, f.Drain)
	setIfNonNil(&t.ReadyTimeout, f.ReadyTimeout)
	if f.HostNames != nil {
		hosts = slices.DeleteFunc(slices.Clone(f.HostNames), func(h string) bool { return h == "" })
	}
	return t, hosts, nil
}

func setIfNonNil[T any](dst *T, src *T) {
	if src != nil {
		*dst = *src
	}
}

func (f DeployFlags) mergeEnv(t *Template) error {
	for _, e := range f.Env {
		name, value, assigned := strings.Cut(e, "=")
		if !assigned {
			removed, ok := strings.CutSuffix(e, "-")
			if !ok {
				return naming.Invalidf("use "+name+"=VALUE to set the variable, or "+name+"- to remove it", "invalid --env value %q", e)
			}
			delete(t.Env, removed)
			continue
		}
		if name == "" {
			return naming.Invalidf("use NAME="+value, "invalid --env value %q: the variable name is empty", e)
		}
		if err := CheckEnvName(name); err != nil {
			return err
		}
		if t.Env == nil {
			t.Env = map[string]string{}
		}
		t.Env[name] = value
	}
	if len(t.Env) == 0 {
		t.Env = nil
	}
	return nil
}
