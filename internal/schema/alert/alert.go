// Package alert defines the conditions that discovery, deploy and the server report to operators.
package alert

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"
)

// Reason identifies the kind of an alert, in CamelCase: for example, NoHealthyInstances. Reasons
// are part of the API. Each package declares the reasons that it raises.
type Reason string

// Alert is a condition reported to operators: an active alert, a warning or an explanation.
type Alert struct {
	Reason Reason
	// Message gives the condition and the next step. It is for display and must not be parsed.
	Message string
	// Details holds the names and numbers that appear in Message, such as "host" or "healthy".
	Details map[string]string
	// Since is when the alert was raised, or zero if unknown.
	Since time.Time
	// History lists the changes that led to the condition, oldest first. Most alerts have none.
	History []string
	// Actions lists the next steps that Message suggests.
	Actions []Action
}

// Action is a suggested next step. Name is that of the CLI's command, such as "cluster hosts retire".
type Action struct {
	Name      string
	Arguments []string
}

var (
	placeholder = regexp.MustCompile(`\{[a-z_]+\}`)
	// suggestion matches a command in a template. Its operands must be placeholders, flags or in capitals.
	suggestion = regexp.MustCompile("`fairlead ((?:[a-z][a-z-]* )*[a-z][a-z-]*)((?: [^`]*)?)`")
)

// New builds an alert from a message template. Each distinct {key} takes the next value, which is
// also stored in Details under that key. Each `fairlead COMMAND` in the template becomes an [Action].
// Text that is not Fairlead's own must therefore be a value, and never part of the template.
func New(reason Reason, template string, values ...any) Alert {
	return Alert{Reason: reason}.Append(template, values...)
}

// Append returns a copy of the alert with template added to its message. Each new {key} in template
// takes the next value. A {key} that is already in Details keeps its value.
func (a Alert) Append(template string, values ...any) Alert {
	details := map[string]string{}
	maps.Copy(details, a.Details)
	a.Details = details
	expand := func(match string) string {
		key := match[1 : len(match)-1]
		if _, ok := details[key]; !ok && len(values) > 0 {
			details[key], values = formatDetailValue(values[0]), values[1:]
		}
		return details[key]
	}
	a.Message += placeholder.ReplaceAllStringFunc(template, expand)
	for _, m := range suggestion.FindAllStringSubmatch(template, -1) {
		a.Actions = append(slices.Clip(a.Actions), Action{m[1], strings.Fields(placeholder.ReplaceAllStringFunc(m[2], expand))})
	}
	return a
}

// Suggest returns a copy of the alert with an action for each of the commands, which take one argument. It is
// for alerts whose message does not come from a template.
func (a Alert) Suggest(argument string, commands ...string) Alert {
	for _, name := range commands {
		a.Actions = append(slices.Clip(a.Actions), Action{name, []string{argument}})
	}
	return a
}

// AppendIf returns the alert with the expanded template added to its message if condition is true.
func (a Alert) AppendIf(condition bool, template string, values ...any) Alert {
	if !condition {
		return a
	}
	return a.Append(template, values...)
}

func formatDetailValue(value any) string {
	switch v := value.(type) {
	case time.Time:
		return v.UTC().Format(time.RFC3339)
	case time.Duration:
		return v.Round(time.Second).String()
	case []string:
		return strings.Join(v, ", ")
	}
	return fmt.Sprint(value)
}

// List is a sequence of alerts.
type List []Alert

// Add appends an alert whose message is template with each {key} replaced by the next value.
func (l *List) Add(reason Reason, template string, values ...any) {
	*l = append(*l, New(reason, template, values...))
}
