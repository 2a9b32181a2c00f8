package workload

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// The values of [Template.HostAccess].
const (
	// AccessLoopback is every server on the host's loopback addresses, except instances that the workload may not call.
	AccessLoopback = "loopback"
	// AccessMetadata is the link-local addresses, at which a cloud hands out the machine's credentials.
	AccessMetadata = "metadata"
)

// HasHostAccess reports whether the template asks for [AccessLoopback] or [AccessMetadata].
func (t Template) HasHostAccess(kind string) bool { return slices.Contains(t.HostAccess, kind) }

// NormalizeHostAccess returns the form in which a template stores a list, so that its order creates no revision.
func NormalizeHostAccess(kinds []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(kinds)))
}

func (t Template) checkHostAccess() error {
	for _, kind := range t.HostAccess {
		if kind != AccessLoopback && kind != AccessMetadata {
			return naming.Invalidf("use loopback or metadata", "unknown host access %.63q", kind)
		}
	}
	if len(t.HostAccess) > 0 && t.KubernetesRuntime() != "" {
		return naming.Invalidf("remove it with --host-access '', or use --runtime hosts",
			"a Kubernetes runtime cannot apply host access, because the cluster decides what its pods reach")
	}
	return t.checkBlockOutbound()
}

func (t Template) checkBlockOutbound() error {
	switch {
	case !t.BlockOutbound:
	case !t.IsContainer() || t.Application == "":
		return naming.Invalidf("give it an image and an application", "only a container in an application can have its outbound connections blocked")
	case len(t.HostAccess) > 0:
		return naming.Invalidf("remove one of them", "host access cannot be combined with blocking outbound connections")
	case t.KubernetesRuntime() != "":
		return naming.Invalidf("use a NetworkPolicy and set blockOutbound to false, or use --runtime hosts",
			"a Kubernetes runtime cannot block outbound connections")
	}
	return nil
}
