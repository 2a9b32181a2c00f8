package health

import (
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

// ApplyStartOrStop accounts for a start or stop in d that has not been carried out yet. The instances of a start
// count as pending. Those that are to stop do not count, because gateways already refuse the workload's requests.
func (h *Summary) ApplyStartOrStop(d *service.Desired) {
	stops := d.Instances == 0 && (d.PreviousSettings == nil || d.PreviousSettings.Instances == 0) && d.Service != "" && !d.Deleted
	switch {
	case h.Stopped && !d.MayBeStopped():
		h.Stopped, h.Pending = false, d.Instances
	case stops && !h.Stopped && !h.NoRevision:
		*h = Summary{Observed: h.Observed, Restoring: h.Restoring, UnreachableHosts: h.UnreachableHosts, Stopped: true, Exiting: true}
	}
}

// StoppedNotice says how to start the workload. It is empty unless d stops it.
func StoppedNotice(d service.Desired) (out alert.List) {
	if d.Instances == 0 && d.Service != "" && !d.Deleted {
		out.Add(alert.Reason(ReasonStopped), "{service} is set to run no instances. To start it, run `{command}`.", d.Service, d.StartCommand())
	}
	return out
}
