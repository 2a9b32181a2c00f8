package service

import (
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/canonical"
)

// RuntimeHosts is the runtime that consists of Fairlead's own hosts. Any other is a Kubernetes cluster, which
// appears as one host that has the runtime's name. See docs/adr/0104.
const RuntimeHosts = "hosts"

// KubernetesSettings applies only on a Kubernetes runtime, whose operator must allow each value. There,
// [Template.HostSelector] selects nodes.
type KubernetesSettings struct {
	Namespace      string       `json:"namespace,omitempty"` // empty selects the runtime's first
	ServiceAccount string       `json:"serviceAccount,omitempty"`
	Tolerations    []Toleration `json:"tolerations,omitempty"`
	// ExtendedResources has the main container's amounts, by names such as nvidia.com/gpu.
	ExtendedResources map[string]int64 `json:"extendedResources,omitempty"`
}

// Toleration lets pods run on nodes that have a taint. Its fields are those of Kubernetes.
type Toleration struct {
	Key      string `json:"key,omitempty"`
	Operator string `json:"operator,omitempty"`
	Value    string `json:"value,omitempty"`
	Effect   string `json:"effect,omitempty"`
}

// KubernetesRuntime returns the name of the template's runtime, or "" if it runs on hosts.
func (t Template) KubernetesRuntime() string {
	if t.Runtime == RuntimeHosts {
		return ""
	}
	return t.Runtime
}

func (k KubernetesSettings) encode() canonical.Message {
	var empty canonical.Message
	m := empty.Text(1, k.Namespace).Text(2, k.ServiceAccount)
	for _, t := range k.Tolerations {
		m = m.Nested(3, empty.Text(1, t.Key).Text(2, t.Operator).Text(3, t.Value).Text(4, t.Effect))
	}
	for _, name := range slices.Sorted(maps.Keys(k.ExtendedResources)) {
		m = m.Nested(4, empty.Text(1, name).Int(2, k.ExtendedResources[name]))
	}
	return m
}
