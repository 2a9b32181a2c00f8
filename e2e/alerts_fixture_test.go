//go:build slow || privileged

package e2e

import (
	"strings"
)

// awaitAlerts waits until there is an alert with each of the reasons.
func (w *fixture) awaitAlerts(reasons ...string) {
	w.t.Helper()
	for _, reason := range reasons {
		eventually(w.t, "there is an alert "+reason, func() bool { return w.hasAlert(reason) })
	}
}

// awaitNoAlerts waits until there is no alert with any of the reasons.
func (w *fixture) awaitNoAlerts(reasons ...string) {
	w.t.Helper()
	for _, reason := range reasons {
		eventually(w.t, "there is no alert "+reason, func() bool { return !w.hasAlert(reason) })
	}
}

func (w *fixture) hasAlert(reason string) bool {
	return strings.Contains(w.run("alerts", "-o", "json").stdout, `"`+reason+`"`)
}
