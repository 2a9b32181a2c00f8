package condition

import (
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

// Alert reports that a condition holds.
type Alert struct{ note }

// note gives an Alert the fields of [alert.Alert] under a name that other packages cannot use in a literal.
type note = alert.Alert

// Raise returns an alert of the condition. Its message is made as by [alert.New].
func (c Condition) Raise(template string, values ...any) Alert {
	return Alert{alert.New(c.Reason, template, values...)}
}

// RaiseWith returns an alert of the condition that has everything but its reason from a.
func (c Condition) RaiseWith(a alert.Alert) Alert {
	a.Reason = c.Reason
	return Alert{a}
}

// foreign stands in for the condition of an alert that another release has stored, until that alert is resolved.
var foreign = Condition{&declaration{Severity: Warning, Subjects: "host gateway prober source sink job queue record instance", Runbook: "other-alerts"}}

// Condition returns the condition that was raised.
func (a Alert) Condition() Condition {
	if c, ok := Lookup(a.Reason); ok {
		return c
	}
	return foreign
}

// Is reports whether a is an alert of c.
func (a Alert) Is(c Condition) bool { return a.Reason == c.Reason }

// Note returns the alert in the form that explanations, events and API responses share.
func (a Alert) Note() alert.Alert { return a.note }

// ScopedNote is like Note, for a user who may not read the cluster.
func (a Alert) ScopedNote() alert.Alert {
	template := a.Condition().Scoped
	if template == "" {
		return a.note
	}
	out := alert.Alert{Reason: a.Reason, Since: a.Since, Message: template + " An administrator has the details.", Details: map[string]string{}}
	for name, value := range a.Details {
		if placeholder := "{" + name + "}"; strings.Contains(template, placeholder) {
			out.Message, out.Details[name] = strings.ReplaceAll(out.Message, placeholder, value), value
		}
	}
	return out
}

// Append is like [alert.Alert.Append].
func (a Alert) Append(template string, values ...any) Alert {
	return Alert{a.note.Append(template, values...)}
}

// AppendIf is like [alert.Alert.AppendIf].
func (a Alert) AppendIf(holds bool, template string, values ...any) Alert {
	return Alert{a.note.AppendIf(holds, template, values...)}
}

// Suggest is like [alert.Alert.Suggest].
func (a Alert) Suggest(argument string, commands ...string) Alert {
	return Alert{a.note.Suggest(argument, commands...)}
}

// Alerts is a sequence of alerts.
type Alerts []Alert

// Raise appends an alert of c.
func (l *Alerts) Raise(c Condition, template string, values ...any) {
	*l = append(*l, c.Raise(template, values...))
}

// Notes returns the [Alert.Note] of each alert.
func (l Alerts) Notes() (notes alert.List) {
	for _, a := range l {
		notes = append(notes, a.note)
	}
	return notes
}
