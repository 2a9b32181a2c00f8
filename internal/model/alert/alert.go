// Package alert defines the alerts that discovery, deploy and the server raise for operators.
package alert

import "time"

// Reason identifies the kind of an alert, in CamelCase: for example, NoHealthyInstances. Reasons
// are part of the API. Each package declares the reasons that it raises.
type Reason string

// Alert is an active condition that needs an operator's attention.
type Alert struct {
	Reason Reason
	// Message gives the condition and the next step. It is for display and must not be parsed.
	Message string
	// Details holds the names and numbers that appear in Message, such as "host" or "healthy".
	Details map[string]string
	// Since is when the alert was raised, or zero if unknown.
	Since time.Time
}
