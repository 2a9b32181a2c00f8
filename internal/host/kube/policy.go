package kube

import (
	"cmp"
	"maps"
	"path"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/validate/content"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Policy lists the values that the runtime's operator lets templates choose. Each entry is VALUE, or
// VALUE=WORKLOAD to allow it only for some workloads. Both can be patterns such as shop-*, except a namespace.
type Policy struct {
	// Namespaces must not be empty. The first is the default.
	Namespaces      []string
	ServiceAccounts []string
	// NodeLabels has the keys for node selectors, besides those under kubernetes.io, and Taints those for tolerations.
	NodeLabels, Taints []string
	ExtendedResources  []string
	// Claims has the PersistentVolumeClaims that the runtime did not create, as NAME or NAMESPACE/NAME.
	Claims []string
}

func (c Config) check() error {
	if len(c.Allow.Namespaces) == 0 {
		return errcode.New(errcode.Invalid, "", "a Kubernetes runtime needs a namespace")
	}
	for _, namespace := range c.Allow.namespaces() {
		if problems := validation.IsDNS1123Label(namespace); len(problems) > 0 {
			return errcode.New(errcode.Invalid, "", "invalid namespace %q: %s", namespace, problems[0])
		}
	}
	if problems := content.IsLabelValue(c.ClusterID); len(problems) > 0 || c.ClusterID == "" {
		return errcode.New(errcode.Invalid, "use up to 63 letters, digits, dots and dashes", "invalid cluster ID %q", c.ClusterID)
	}
	if len(content.IsLabelValue(c.Name)) > 0 || c.Name == workload.RuntimeHosts {
		return errcode.New(errcode.Invalid, "choose another name", "a Kubernetes runtime cannot be named %q", c.Name)
	}
	return nil
}

func (p Policy) namespaces() (names []string) {
	for _, entry := range p.Namespaces {
		if name, _, _ := strings.Cut(entry, "="); !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// namespaceOf returns the namespace of a template's objects.
func (p Policy) namespaceOf(t workload.Template) string {
	return cmp.Or(t.Kubernetes.Namespace, p.namespaces()[0])
}

// wellKnownNodeLabels are those that hosts have too.
var wellKnownNodeLabels = []string{"kubernetes.io/*", "topology.kubernetes.io/*"}

// check returns [errcode.Invalid] unless a workload may use t's settings. An empty workload stands for any.
func (p Policy) check(workload string, t workload.Template) error {
	k := t.Kubernetes
	var accounts, taints []string
	if k.ServiceAccount != "" {
		accounts = []string{k.ServiceAccount}
	}
	for _, toleration := range k.Tolerations {
		taints = append(taints, toleration.Key) // an empty key tolerates every taint, and only * matches it
	}
	for _, setting := range []struct {
		name, chartValue string
		allowed, used    []string
	}{
		{"namespace", "namespaces", p.Namespaces, []string{p.namespaceOf(t)}},
		{"service account", "serviceAccounts", p.ServiceAccounts, accounts},
		{"node label", "nodeLabels", slices.Concat(p.NodeLabels, wellKnownNodeLabels), slices.Sorted(maps.Keys(t.HostSelector))},
		{"toleration", "taints", p.Taints, taints},
		{"extended resource", "extendedResources", p.ExtendedResources, slices.Sorted(maps.Keys(k.ExtendedResources))},
	} {
		for _, value := range setting.used {
			if !slices.ContainsFunc(setting.allowed, func(entry string) bool { return allows(entry, value, workload) }) {
				return errcode.New(errcode.Invalid, "", "the runtime does not allow this workload the %s %q; its operator can add that to "+
					"runtime.allow.%s", setting.name, value, setting.chartValue).WithReason(ReasonNotAllowed)
			}
		}
	}
	return nil
}

// CheckAllowed returns [errcode.Invalid] unless the [Policy] lets a workload use t's settings.
func (d *Driver) CheckAllowed(workload string, t workload.Template) error {
	return d.cfg.Allow.check(workload, t)
}

// ReasonNotAllowed is the reason of an error for a setting that is not in the [Policy].
const ReasonNotAllowed = "SettingNotAllowed"

func allows(entry, value, workload string) bool {
	matches := func(pattern, s string) bool {
		ok, _ := path.Match(pattern, s) // an invalid pattern matches nothing
		return ok || pattern == "*"
	}
	values, workloads, limited := strings.Cut(entry, "=")
	return matches(values, value) && (!limited || workload == "" || matches(workloads, workload))
}
