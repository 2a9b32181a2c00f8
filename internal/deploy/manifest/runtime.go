package manifest

import (
	"strconv"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

type toleration struct {
	Key      string `yaml:"key"`
	Operator string `yaml:"operator" enum:"Equal Exists"`
	Value    string `yaml:"value"`
	Effect   string `yaml:"effect" enum:"NoSchedule PreferNoSchedule NoExecute"`
}

func (toleration) foreign() foreignFields { return foreignFields{ignored: "tolerationSeconds"} }

// qualifiedKeys is the name of a struct's field that holds all its keys with a slash.
const qualifiedKeys = "DOMAIN/NAME"

func (c converter) runtime() {
	k := &c.t.Kubernetes
	c.t.Runtime, c.out.ownUsers = c.doc.Fairlead.Runtime, c.pod.HostUsers != nil && !*c.pod.HostUsers
	if account := c.pod.ServiceAccount; (workload.KubernetesSettings{ServiceAccount: account}).Validate() == nil {
		k.ServiceAccount = account
	} else { // such as one of Google Cloud
		c.add(NoEffect, podPath+".serviceAccountName", "has no effect")
	}
	k.Tolerations = wire.MapSlice(c.pod.Tolerations, func(t toleration) workload.Toleration { return workload.Toleration(t) })
	c.check(podPath+".tolerations", workload.KubernetesSettings{Tolerations: k.Tolerations}.Validate())
	k.Namespace = c.doc.Fairlead.Namespace
	c.check("fairlead.kubernetesNamespace", workload.KubernetesSettings{Namespace: k.Namespace}.Validate())
}

func (c converter) extendedResources() {
	in, amounts := c.container.Resources, map[string]int64{}
	for name, text := range in.Requests.Extended {
		if in.Limits.Extended[name] != text {
			c.add(Invalid, c.path+".resources.requests."+name, "must equal its limit")
		}
	}
	for name, text := range in.Limits.Extended {
		switch n, err := strconv.ParseUint(text, 10, 31); {
		case err != nil:
			c.add(Invalid, c.path+".resources.limits."+name, "must be a whole number")
		case n > 0 && c.isSidecar:
			c.add(Unsupported, c.path+".resources.limits."+name, "is supported only in the main container")
		case n > 0:
			amounts[name], c.t.Kubernetes.ExtendedResources = int64(n), amounts
		}
	}
}

func exportExtended(t workload.Template) map[string]string {
	amounts := map[string]string{}
	for name, n := range t.Kubernetes.ExtendedResources {
		amounts[name] = strconv.FormatInt(n, 10)
	}
	return amounts
}

// CheckRuntime returns an error if the runtime that s has been given cannot run it.
func (s Service) CheckRuntime() error {
	if s.ownUsers && s.template.KubernetesRuntime() != "" {
		return errcode.New(errcode.Invalid, "remove it, or use --runtime hosts", "hostUsers: false cannot be enforced on Kubernetes")
	}
	return s.Template("").CheckRuntime()
}

// withoutIdleSettings drops t's Kubernetes settings if it runs on hosts, and they are all that it adds to base.
// Manifests from other platforms often have some, which are no reason to replace the instances.
func withoutIdleSettings(t, base workload.Template) workload.Template {
	bare := t
	if bare.Kubernetes = (workload.KubernetesSettings{}); t.KubernetesRuntime() == "" && bare.Equivalent(base) {
		return bare
	}
	return t
}
