package service

import (
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/autoscale"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/view"
)

// Alerts returns the service's alerts that need no verdicts from discovery.
func (s *Snapshot) Alerts(cs *ClusterState) condition.Alerts {
	if !s.Desired.Exists() || s.Desired.Value.Deleted {
		return nil
	}
	var revisions []Revision
	for _, r := range s.ActiveRevisions() {
		revisions = append(revisions, r.Value)
	}
	h := DeployedHealth(s.Catalog.Value, revisions, cs, nil, false)
	out := s.PoolAlerts(cs)
	if !s.HandingOver() {
		out = append(out, cs.ShortageAlerts(s.Service)...)
	}
	for _, r := range revisions {
		if w := r.In(cs).PodWait(r.Slots, 0); w.Blocked() {
			out.Raise(condition.PodsPending, "Kubernetes cannot start all instances of {revision}: {error}. "+PodAdvice(saga.Code(w.Reason)),
				r.Name, strings.TrimSuffix(w.Text, "."))
		}
	}
	if h.Unreachable > 0 {
		out.Raise(condition.InstancesUnsupervised, "{unreachable} of {total} instances are on unreachable hosts. They may still be serving, "+
			"but might not restart if they exit. Run `fairlead get hosts`.", h.Unreachable, h.Desired())
	}
	// Discovery raises this alert only for instances that have a process and have been ready.
	if !s.IsPool() && h.Healthy+h.Unreachable+h.Unknown+h.Recovering == 0 && h.Unhealthy > 0 {
		out.Raise(condition.NoHealthyInstances, "No healthy instances (0/{total}). Run `fairlead logs {service} --previous`.", h.Desired(), s.Service)
	}
	return out
}

// UnusedSettings returns a warning for each of d's settings that another one makes ineffective. They are
// not errors, because a deploy inherits the settings that it does not mention.
func (d Desired) UnusedSettings() (out alert.List) {
	t, a := d.Template, d.Autoscaling
	const noRequests = "it applies to HTTP requests, and the protocol is tcp"
	tcp := t.EffectiveProtocol() == view.TCP
	for _, s := range []struct {
		unused         bool
		setting, cause string
	}{
		{tcp && t.Concurrency != 0 && !a.Enabled(), "concurrency limit", noRequests},
		{tcp && t.Idempotent, "idempotent setting", noRequests},
		{tcp && t.SessionAffinity, "session affinity", noRequests},
		{tcp && len(d.HostNames) > 0, "list of host names", noRequests},
		{a.Min > 0 && a.IdleTimeout >= autoscale.ScaleDownDelay, "idle timeout", "the minimum instance count is not 0"},
		{a.TargetConcurrency > t.MaxConcurrency(), "target concurrency", "the concurrency limit is lower, and is used instead"},
	} {
		if s.unused {
			out.Add("SettingUnused", "the {setting} has no effect: {cause}", s.setting, s.cause)
		}
	}
	return out
}
