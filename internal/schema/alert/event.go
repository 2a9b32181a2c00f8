package alert

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
)

// This file defines the entries of a service's event log.

// Event is an entry in a service's event log.
type Event struct {
	Service    string            `json:"service"`
	At         time.Time         `json:"at"`
	Generation int32             `json:"generation,omitempty"`
	Revision   string            `json:"revision,omitempty"`
	Attempt    int32             `json:"attempt,omitempty"`
	Kind       string            `json:"kind"` // e.g. "step", "routes", "instance", "needs-operator"
	Text       string            `json:"text"` // for display only
	Reason     Reason            `json:"reason"`
	Details    map[string]string `json:"details,omitempty"`
}

// KindEvent holds the events of services, by SERVICE.ULID.
var KindEvent = kind.New[Event]("event")

// WithAlert returns a copy of the event with the alert's reason, details and message.
func (e Event) WithAlert(a Alert) Event {
	e.Reason, e.Details, e.Text = a.Reason, a.Details, a.Message
	return e
}
