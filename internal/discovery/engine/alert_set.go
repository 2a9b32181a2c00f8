package engine

import (
	"log/slog"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/alert"
)

// alertSet holds the active alerts of services, and logs when one is raised or resolved.
type alertSet struct {
	active map[alertKey]alert.Alert
	now    func() time.Time
	log    *slog.Logger
	event  func(service string, a alert.Alert) // adds to the service's events
}

type alertKey struct {
	service string
	reason  alert.Reason
}

// raise activates an alert, or updates its message and details.
func (s *alertSet) raise(service string, a alert.Alert) {
	key := alertKey{service, a.Reason}
	if old, ok := s.active[key]; ok {
		a.Since = old.Since
	} else {
		a.Since = s.now().UTC()
		s.log.Error("alert: "+a.Message, "service", service, "reason", a.Reason)
		s.event(service, alert.Alert{Reason: a.Reason, Details: a.Details, Message: string(a.Reason) + ": " + a.Message})
	}
	s.active[key] = a
}

func (s *alertSet) resolve(service string, reason alert.Reason) {
	key := alertKey{service, reason}
	if _, ok := s.active[key]; ok {
		delete(s.active, key)
		s.log.Info("alert resolved", "service", service, "reason", reason)
		s.event(service, alert.New("AlertResolved", "{alert} resolved", reason))
	}
}

// forService returns the alerts of a service, most severe first.
func (s *alertSet) forService(service string) (out []alert.Alert) {
	for _, reason := range serviceReasons {
		if a, ok := s.active[alertKey{service, reason}]; ok {
			out = append(out, a)
		}
	}
	return out
}

func (s *alertSet) forget(service string) {
	for _, reason := range serviceReasons {
		delete(s.active, alertKey{service, reason})
	}
}
