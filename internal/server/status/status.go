// Package status combines the alerts of leader election, deployment, discovery and the store.
package status

import (
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/server/standby"
)

// Reader implements the API's view of this replica.
type Reader struct {
	*leader.Elector
	*controller.Control
	Store     store.Store
	Discovery *engine.Plane
}

// Alarms are the installation's, or what only a person can settle of a service.
func (l Reader) Alarms(name string) []string {
	if name == "" {
		alarms := append(alertMessages(l.Control.Alerts()), alertMessages(l.Discovery.Alerts())...)
		if l.Suspended() {
			alarms = append(alarms, "a drill keeps control away: it answers no stream and leads nothing; fairlead cluster drill end ends it")
		} else if !l.Leading() {
			alarms = append(alarms, standby.Describe(l.Leader()))
		}
		if disk, ok := l.Store.(interface{ Full() bool }); ok && disk.Full() {
			alarms = append(alarms, "the disk of the store is full: until there is room only deletions and returns to an earlier route are recorded")
		}
		if st, ok := l.Store.(interface{ Health() error }); ok {
			if err := st.Health(); err != nil {
				alarms = append(alarms, err.Error())
			}
		}
		return alarms
	}
	alarms := alertMessages(l.Control.ServiceAlerts(name))
	for _, a := range l.Discovery.ServiceAlerts(name) {
		alarms = append(alarms, fmt.Sprintf("%s (since %s)", a.Message, a.Since.Format("15:04:05 UTC")))
	}
	return alarms
}

func alertMessages(alerts []alert.Alert) (out []string) {
	for _, a := range alerts {
		out = append(out, a.Message)
	}
	return out
}
