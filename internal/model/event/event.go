// Package event defines the entries of a service's event log.
package event

import "time"

// Event is one line of a service's history.
type Event struct {
	Service    string    `json:"service"`
	At         time.Time `json:"at"`
	Generation int32     `json:"generation,omitempty"`
	Revision   string    `json:"revision,omitempty"`
	Attempt    int32     `json:"attempt,omitempty"`
	Kind       string    `json:"kind"` // e.g. "step", "routes", "instance", "needs-operator"
	Text       string    `json:"text"`
}

// KindEvent is the store kind of events. Names have the form SERVICE.ULID.
const KindEvent = "event"
