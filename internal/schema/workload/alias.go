package workload

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

func (m Metadata) Validate(service string) error {
	hint := "use a name such as " + service + "-v2, or omit it"
	number, err := strconv.ParseInt(strings.TrimPrefix(m.Name, service+"-"), 10, 32)
	switch {
	case m.Name != "" && !naming.IsDNSLabel(m.Name):
		return naming.Invalidf(hint, "revision name %q is not a DNS label", m.Name)
	case err == nil && number <= maxReservedNumber && m.Name == RevisionName(service, int32(number)):
		return naming.Invalidf(hint, "revision name %s is reserved for a numbered revision", m.Name)
	}
	return cmp.Or(naming.CheckLabels(m.Labels), naming.CheckAnnotations(m.Annotations))
}

// maxReservedNumber is beyond any real revision number, but leaves dates free, as in web-20260131.
const maxReservedNumber = 9_999_999

// Equivalent reports whether two templates were requested with the same settings. It ignores the
// image digest and secret versions that a deploy resolves, and any order that has no effect.
func (t Template) Equivalent(o Template) bool { return t.asRequested().Equal(o.asRequested()) }

func (t Template) asRequested() Template {
	_ = t.EditContainers(func(_ string, c *Template) error {
		*c = c.containerAsRequested()
		return nil
	})
	return t.WithoutUploadLists()
}

func (t Template) containerAsRequested() Template {
	t = t.Clone()
	t.Container.Digest, t.Container.ImageUser, t.Container.ExposedPort = "", "", 0
	for i := range t.Secrets {
		t.Secrets[i].ResolvedVersion = 0
	}
	target := func(s SecretRef) string {
		if s.AllKeys {
			return s.Path // sets of variables may overlap, so they keep their order
		}
		return cmp.Or(s.Path, s.Env)
	}
	slices.SortStableFunc(t.Secrets, func(a, b SecretRef) int { return cmp.Compare(target(a), target(b)) })
	return t
}

// CheckAliasReuse returns an error if deploying next would give t's alias to another revision.
func (t Template) CheckAliasReuse(next Template, force bool) error {
	alias := t.Metadata.Name
	if alias == "" || alias != next.Metadata.Name || !force && t.Equivalent(next) {
		return nil
	}
	return naming.Invalidf("change or remove spec.template.metadata.name", "revision %s already exists and cannot be changed", alias)
}

// RevisionName returns a name such as web-00001.
func RevisionName(service string, number int32) string {
	return fmt.Sprintf("%s-%05d", service, number)
}
