package alerting

import (
	"cmp"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/paging"
)

const (
	// coverGrace is how long an alert stays covered after its page is resolved, because effects outlast their cause.
	coverGrace = time.Minute
	// maxAffected limits the services that a page lists.
	maxAffected = 20
)

func (a Alert) page() paging.Page {
	return paging.Page{Root: a.Origin.Root, Owner: a.Owner, Critical: a.Severity() == condition.Critical, Since: a.Since}
}

// needsPerson reports whether every receiver of the alert's owner gets it.
func (a Alert) needsPerson() bool { return a.Condition().Pages && a.CoveredBy == "" }

// WithOrigin returns the alert with its likeliest origin and the other services that it affects. Both can name
// workloads that a user who may read only the alert's service must not see.
func (a Alert) WithOrigin() condition.Alert {
	out := a.Alert.AppendIf(a.Origin.Text != "", " {origin_text}", a.Origin.Text)
	if a.Origin.Text != "" {
		delete(out.Details, "origin_text")
		out.Details["origin"], out.Details["origin_kind"] = a.Origin.Name, string(a.Origin.Kind)
	}
	listed := a.Affected[:min(len(a.Affected), maxAffected)]
	switch omitted := len(a.Affected) - len(listed); {
	case omitted > 0:
		return out.Append(" Also affected: {affected}, and {affected_omitted} more.", listed, omitted)
	case len(listed) > 0:
		return out.Append(" Also affected: {affected}.", listed)
	}
	return out
}

// sharePages lets one of the firing alerts that have the same origin page, and marks the others as covered by it.
// An alert that has paged is never covered, because its receivers would take that for a recovery.
func (t tracker) sharePages(now time.Time) {
	byRoot := map[string][]*tracked{}
	for _, x := range t {
		byRoot[x.Origin.Root] = append(byRoot[x.Origin.Root], x)
	}
	delete(byRoot, "")
	for _, group := range byRoot {
		slices.SortFunc(group, byPreference)
		for _, x := range group {
			if x.firing && !x.paged {
				x.coverOrPage(group, now)
			}
		}
		for _, x := range group {
			if x.paged {
				x.Affected = x.affectedIn(group)
			}
		}
	}
}

// byPreference puts the alerts that make the best page first: critical ones, then those of the origin itself, then the oldest.
func byPreference(a, b *tracked) int {
	rank := func(x *tracked) int { return slices.Index(condition.Severities, x.Severity()) }
	distance := func(x *tracked) int {
		if x.Service == "" || x.Origin.Root == paging.OfService(x.Service).Root {
			return 0
		}
		return 1
	}
	if order := cmp.Or(rank(a)-rank(b), distance(a)-distance(b), a.Since.Compare(b.Since)); order != 0 {
		return order
	}
	return cmp.Compare(a.conditionKey(), b.conditionKey())
}

func (x *tracked) coverOrPage(group []*tracked, now time.Time) {
	i := slices.IndexFunc(group, func(o *tracked) bool { return o.paged && o.page().Covers(x.page()) })
	switch {
	case i >= 0:
		x.CoveredBy, x.coveredUntil = group[i].ID(), now.Add(coverGrace)
	case !now.Before(x.coveredUntil):
		x.CoveredBy, x.paged = "", true
	}
}

// affectedIn returns the other services whose alerts the page stands for, or will once they fire.
func (x *tracked) affectedIn(group []*tracked) (services []string) {
	for _, o := range group {
		if !o.paged && o.Service != "" && o.Service != x.Service && x.page().Covers(o.page()) {
			services = append(services, o.Service)
		}
	}
	slices.Sort(services)
	return slices.Compact(services)
}
