package service

import (
	"github.com/fairlead-platform/fairlead/internal/deploy/autoscale"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/view"
)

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
