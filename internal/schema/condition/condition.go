// Package condition declares everything that Fairlead alerts on, once each. An [Alert] can be made only by raising a
// declared [Condition], and nothing else is listed or delivered as an alert. `make generate` writes the alerts reference
// and the runbook's index from the declarations.
package condition

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

// Severity is how urgently an alert needs a person.
type Severity string

// The severities. They are the usual values of Alertmanager's severity label.
const (
	Critical Severity = "critical" // requests are failing, or soon will
	Warning  Severity = "warning"
	Info     Severity = "info" // listed, but never delivered
)

// Severities lists the most urgent first.
var Severities = []Severity{Critical, Warning, Info}

// Condition is something that operators may have to know of. Only this package can declare one.
type Condition struct{ *declaration }

type declaration struct {
	Reason   alert.Reason
	Severity Severity
	// Pages is true if every receiver gets the alert. Other warnings usually clear by themselves, or precede one
	// that pages, so a receiver must ask for them.
	Pages bool
	// SharesPage is true if the alert reports an outage, or a fault of a host that can cause one. Such an alert
	// has an origin, and does not page if another with the same origin has.
	SharesPage bool
	// Delay is how long the condition must last before its alert fires.
	Delay time.Duration
	// Evident is true if the present state of instances and nodes shows the condition, without a history of evidence.
	Evident bool
	// Subjects names the details that tell the alerts of one service apart. They become labels, so their values
	// must not change while the condition lasts.
	Subjects string
	// Runbook is the anchor of the entry in docs/reference/runbook.md.
	Runbook string
	// Text says when the condition holds, Details what its alerts carry, and Advice what to do. They are Markdown.
	Text, Details, Advice string
	// Scoped, if set, replaces the message for a user who may read a service but not the cluster, because the message
	// can name other workloads or quote their output. It may refer to details.
	Scoped string
}

// DetectionTime is how long a new leader may take to observe the condition. It keeps its predecessor's alert until then.
func (c Condition) DetectionTime() time.Duration {
	if c.Evident {
		return 30 * time.Second
	}
	return 5 * time.Minute
}

// Topic is a section of the alerts reference.
type Topic struct {
	Title      string
	Conditions []Condition // in the order of their declarations
}

var (
	services     = &Topic{Title: "Services"}
	jobs         = &Topic{Title: "Jobs and queues"}
	evacuations  = &Topic{Title: "Evacuations"}
	sources      = &Topic{Title: "Sources"}
	machines     = &Topic{Title: "Gateways and hosts"}
	identities   = &Topic{Title: "Identities"}
	regionSignal = &Topic{Title: "The region signal"}
	certificates = &Topic{Title: "Certificates"}
	probers      = &Topic{Title: "Probers"}
	controlPlane = &Topic{Title: "Control plane"}

	byReason = map[alert.Reason]Condition{}
)

func (t *Topic) declare(d declaration) Condition {
	if _, taken := byReason[d.Reason]; taken {
		panic("condition " + d.Reason + " is declared twice")
	}
	c := Condition{&d}
	t.Conditions = append(t.Conditions, c)
	byReason[d.Reason] = c
	return c
}

// Topics returns the conditions by topic.
func Topics() []*Topic {
	return []*Topic{services, jobs, evacuations, sources, machines, identities, regionSignal, certificates, probers, controlPlane}
}

// All returns every condition.
func All() (all []Condition) {
	for _, t := range Topics() {
		all = slices.Concat(all, t.Conditions)
	}
	return all
}

// Lookup returns the condition that has a reason.
func Lookup(reason alert.Reason) (Condition, bool) {
	c, ok := byReason[reason]
	return c, ok
}
