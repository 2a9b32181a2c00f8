package workload

import (
	"cmp"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// RuntimeHosts is the runtime that consists of Fairlead's own hosts. Any other is a Kubernetes cluster, which
// appears as one host that has the runtime's name. See docs/adr/0104.
const RuntimeHosts = "hosts"

// KubernetesSettings applies only on a Kubernetes runtime, whose operator must allow each value. There,
// [Template.HostSelector] selects nodes.
type KubernetesSettings struct {
	Namespace      string       `json:"namespace,omitempty" label:"pod namespace"` // empty selects the runtime's first
	ServiceAccount string       `json:"serviceAccount,omitempty" label:"service account"`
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

// CheckRuntime returns an error if t's runtime cannot run it. A template that names none has yet to be given one.
func (t Template) CheckRuntime() error {
	switch runtime := t.KubernetesRuntime(); {
	case t.Runtime == RuntimeHosts && len(t.Kubernetes.ExtendedResources) > 0:
		return naming.Invalidf("choose a Kubernetes runtime with --runtime, or remove them from the manifest's limits",
			"hosts cannot provide extended resources, such as GPUs")
	case runtime == "":
	case !t.IsContainer() || t.Container.IsUploaded() || len(t.Artifacts()) > 0:
		return naming.Invalidf("push an image to a registry that the nodes can reach, and name it with --image or in the file; or use --runtime hosts",
			"the Kubernetes runtime %.63s can run only images from a registry: not a process, a source directory or an image from this machine", runtime)
	case !numericUser.MatchString(t.User):
		return naming.Invalidf("use UID or UID:GID, or omit the user to get the image's", "Kubernetes cannot select the user %q by name", t.User)
	default:
		for name, c := range t.Containers() {
			if err := c.checkFilesOnKubernetes(); err != nil {
				return InContainer(name, err)
			}
		}
		return cmp.Or(t.checkPodPorts(), t.Kubernetes.Validate())
	}
	return t.Kubernetes.Validate()
}

var kubernetesName = naming.LazyRegexp(`^([a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?)?$`)

// Validate returns an error if Kubernetes would refuse the settings.
func (k KubernetesSettings) Validate() (err error) {
	switch {
	case !kubernetesName().MatchString(k.Namespace) || len(k.Namespace) > 63 || strings.Contains(k.Namespace, "."):
		return naming.Invalidf("use up to 63 lower-case letters, digits and dashes", "invalid Kubernetes namespace %q", k.Namespace)
	case !kubernetesName().MatchString(k.ServiceAccount):
		return naming.Invalidf("use lower-case letters, digits, dots and dashes", "invalid Kubernetes service account %q", k.ServiceAccount)
	}
	for _, t := range k.Tolerations {
		exists, equal := t.Operator == "Exists" && t.Value == "", cmp.Or(t.Operator, "Equal") == "Equal" && t.Key != ""
		if !exists && !equal || !slices.Contains([]string{"", "NoSchedule", "PreferNoSchedule", "NoExecute"}, t.Effect) {
			return naming.Invalidf("use the operator Equal with a key, or Exists without a value, and the effect NoSchedule, PreferNoSchedule or NoExecute",
				"invalid toleration for the key %q", t.Key)
		}
		err = cmp.Or(err, naming.CheckLabels(map[string]string{cmp.Or(t.Key, "any"): t.Value}))
	}
	for name, amount := range k.ExtendedResources {
		if amount < 1 || !strings.Contains(name, "/") || naming.CheckLabels(map[string]string{name: ""}) != nil {
			return naming.Invalidf("use a name such as nvidia.com/gpu, and a whole number", "invalid extended resource %q", name)
		}
	}
	return err
}

// RuntimeWarning describes the settings that t's runtime ignores, or returns "".
func (t Template) RuntimeWarning() string {
	if t.KubernetesRuntime() == "" && len(appendKubernetesSettings(nil, &t.Kubernetes)) > 0 {
		return "serviceAccountName, tolerations and kubernetesNamespace have no effect on hosts"
	}
	return ""
}
