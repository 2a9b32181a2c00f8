package placement

import (
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const limitsHint = "run the host as root or with `systemd-run --user --scope`, remove the limits, " +
	"or start the host with --ignore-limits to run workloads without them"

// CheckIsolation returns an error if all hosts that could run t accept it only from an administrator.
func CheckIsolation(cs *service.ClusterState, t workload.Template) error {
	if !t.HostChoosesUser() {
		return nil
	}
	if host, all := allCandidates(cs, t, func(h fleet.HostState) bool { return h.AdminsOnly }); all {
		return workload.NotIsolatedError(host.Name)
	}
	return nil
}

// CheckLimits returns an error if all hosts that could run t refuse its resource limits.
func CheckLimits(cs *service.ClusterState, t workload.Template) error {
	if !t.Limited() {
		return nil
	}
	if t.KubernetesRuntime() != "" && t.LimitsProcesses() {
		return naming.Invalidf("remove it with --max-processes 0, and set the kubelet's podPidsLimit",
			"a Kubernetes runtime cannot enforce a limit on processes")
	}
	if host, all := allCandidates(cs, t, func(h fleet.HostState) bool { return h.RefusesLimits }); all {
		return naming.Invalidf(limitsHint, "host %s cannot enforce resource limits: %s", host.Name, host.NoLimitsReason)
	}
	return nil
}

// allCandidates reports whether some hosts have t's labels and volumes, and all of them match. It returns the first by name.
func allCandidates(cs *service.ClusterState, t workload.Template, match func(fleet.HostState) bool) (first fleet.HostState, all bool) {
	if t.KubernetesRuntime() != "" {
		return first, false
	}
	f := hostFilter{cluster: cs, template: t}
	for name, h := range cs.Hosts {
		switch {
		case h.Kubernetes, cs.IsRetired(name), f.missingLabel(name) != "", f.missingVolume(name) != "":
		case !match(h):
			return first, false
		case !all || name < first.Name:
			first, all = h, true
		}
	}
	return first, all
}

// missingConfinement describes how a host would fail to confine the revision, or returns "". A revision that already
// serves may lose its limits rather than its instances.
func (f hostFilter) missingConfinement(host string) string {
	switch h := f.cluster.Hosts[host]; {
	case h.AdminsOnly && f.needsIsolation && f.template.HostChoosesUser():
		return "no isolation: " + workload.IsolationHint
	case h.RefusesLimits && f.template.Limited() && !f.serving:
		return "no resource limits: " + limitsHint
	}
	return ""
}
