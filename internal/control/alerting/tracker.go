package alerting

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/paging"
)

// DefaultOwner owns the alerts of the cluster and of services whose policy has no owner.
const DefaultOwner = "default"

const (
	// resolveDelay is how long a condition must be absent before its alert is resolved.
	resolveDelay = 15 * time.Second
	// suspicionMemory replaces it for a suspected regression whose release is still watched.
	suspicionMemory = 5 * time.Minute
)

// Alert is a condition together with the party that is responsible for it.
type Alert struct {
	condition.Alert
	Service string // empty for an alert of the cluster
	Owner   string
	// Origin is set if the condition shares pages.
	Origin paging.Origin `json:",omitzero"`
	// CoveredBy is the ID of the alert that has paged for the same cause. Affected lists the other services that this one pages for.
	CoveredBy string   `json:",omitempty"`
	Affected  []string `json:",omitempty"`
}

// Severity returns the severity of the alert's condition.
func (a Alert) Severity() condition.Severity { return a.Condition().Severity }

// subjectLabels returns the labels that identify the condition.
func (a Alert) subjectLabels() map[string]string {
	labels := map[string]string{"alertname": string(a.Reason), "service": a.Service}
	for key := range strings.FieldsSeq(a.Condition().Subjects) {
		labels[key] = a.Details[key]
	}
	maps.DeleteFunc(labels, func(_, value string) bool { return value == "" })
	return labels
}

// conditionKey identifies the condition, regardless of its owner.
func (a Alert) conditionKey() string { return fmt.Sprintf("%q", a.subjectLabels()) }

// ID identifies the alert to receivers. It changes with the owner, because the labels do.
func (a Alert) ID() string {
	sum := sha256.Sum256([]byte(a.conditionKey() + a.Owner))
	return fmt.Sprintf("%x", sum[:8])
}

// tracker turns successive observations into pending and firing alerts. It has no clock.
type tracker map[string]*tracked // by condition key

type tracked struct {
	Alert
	firing bool
	// keepUntil is when a firing alert is resolved unless it is observed again. It is zero for an alert
	// of an earlier leader, until this leader's first observation.
	keepUntil time.Time
	// lastSeen is when this leader last observed the condition.
	lastSeen time.Time
	// paged is set once an alert with an origin has fired without being covered.
	paged        bool
	coveredUntil time.Time
}

// restore adds an alert that was firing under an earlier leader.
func (t tracker) restore(a Alert) {
	t[a.conditionKey()] = &tracked{Alert: a, firing: true, paged: a.CoveredBy == ""}
}

// observe records all conditions that hold at present. Of several with one identity, the first counts.
func (t tracker) observe(observed []Alert, now time.Time) {
	seen := make(map[string]bool, len(observed))
	for _, a := range observed {
		key := a.conditionKey()
		if seen[key] {
			continue
		}
		seen[key] = true
		x := t[key]
		if x == nil {
			x = &tracked{}
			t[key] = x
		}
		a.Since, a.Owner = cmp.Or(x.Since, a.Since, now), cmp.Or(a.Owner, DefaultOwner)
		if a.Since.After(now) { // it was stored while the clock was ahead
			a.Since = now
		}
		a.CoveredBy, x.lastSeen = x.CoveredBy, now
		x.Alert, x.keepUntil = a, now.Add(resolveDelay)
		x.firing = x.firing || now.Sub(a.Since) >= a.Condition().Delay
	}
	for key, x := range t {
		if x.keepUntil.IsZero() {
			x.keepUntil = now.Add(x.Condition().DetectionTime())
		}
		if !seen[key] && (!x.firing || !now.Before(x.keepUntil)) {
			delete(t, key)
		}
	}
}

// openSuspicions returns the firing alerts of regressions that stand even if they are not observed, because the signs of
// one regression come and go.
func (t tracker) openSuspicions(watched func(service, revision string) bool, now time.Time) (open []*tracked) {
	if watched == nil {
		return nil
	}
	for _, x := range t {
		recent := x.firing && now.Sub(x.lastSeen) < suspicionMemory
		if recent && x.Is(condition.RegressionSuspected) && watched(x.Service, x.Details["revision"]) {
			open = append(open, x)
		}
	}
	return open
}

// deliverable returns the firing alerts that are not informational, by ID.
func (t tracker) deliverable() map[string]Alert {
	out := map[string]Alert{}
	for _, x := range t {
		if x.firing && x.Severity() != condition.Info {
			out[x.ID()] = x.Alert
		}
	}
	return out
}

// Status is an alert's state for display.
type Status struct {
	Alert
	Firing     bool // otherwise pending
	Deliveries []*pb.AlertDelivery
}

// statuses returns the alerts, most severe first. Within a service, those with a shorter delay come first.
func (t tracker) statuses() (out []Status) {
	for _, key := range slices.Sorted(maps.Keys(t)) {
		out = append(out, Status{Alert: t[key].Alert, Firing: t[key].firing})
	}
	slices.SortStableFunc(out, func(a, b Status) int {
		return cmp.Or(slices.Index(condition.Severities, a.Severity())-slices.Index(condition.Severities, b.Severity()),
			cmp.Compare(a.Service, b.Service), cmp.Compare(a.Condition().Delay, b.Condition().Delay))
	})
	return out
}
