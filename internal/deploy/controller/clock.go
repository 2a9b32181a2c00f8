package controller

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/platform/credential"
)

// Reasons for the alerts about clocks.
const (
	ReasonControlClockSkew alert.Reason = "ControlClockSkew"
	ReasonHostClockSkew    alert.Reason = "HostClockSkew"
)

// clockAlerts compares the clocks of the leader and the connected hosts. If most hosts, and at least two,
// differ from the leader in the same direction, it is the leader's clock that is reported. A wrong clock can
// disconnect a host, so its alert stays until the host has shut down or is retired.
func clockAlerts(hosts map[string]fleet.HostState, isRetired func(string) bool) (out []alert.Alert) {
	var offsets []time.Duration
	for _, h := range hosts {
		if h.Connected {
			offsets = append(offsets, h.ClockOffset)
		}
	}
	if n := len(offsets); n >= 2 {
		slices.Sort(offsets)
		if low, high := offsets[(n-1)/2], offsets[n/2]; low > 0 || high < 0 {
			return []alert.Alert{newAlert(ReasonControlClockSkew, details{"offset": describeOffset(-low)},
				"The control plane's clock is $offset those of most hosts. Certificates may be rejected as expired or "+
					"not yet valid, and times, ages and schedules may be wrong. Correct the clock of the leader's machine.")}
		}
	}
	for name, h := range hosts {
		if h.ClockOffset != 0 && !h.Left && !isRetired(name) {
			out = append(out, newAlert(ReasonHostClockSkew, details{"host": name, "offset": describeOffset(h.ClockOffset)},
				"The clock of host $host is $offset the control plane's, so certificates may be rejected as expired or "+
					"not yet valid. Check the clocks of both machines."))
		}
	}
	return out
}

func describeOffset(ahead time.Duration) string {
	if ahead < 0 {
		return credential.FormatAge(-ahead) + " behind"
	}
	return credential.FormatAge(ahead) + " ahead of"
}
