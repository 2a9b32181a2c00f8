package service

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// DesiredShares returns the requested traffic split with every revision named. The share that follows
// the latest revision goes to the one named by latest. All others must exist, but may be retired,
// because a retired revision is restarted before it gets traffic.
func (s *Snapshot) DesiredShares(latest string) ([]TrafficShare, error) {
	targets := s.DesiredFor(latest).Traffic
	if len(targets) == 0 {
		targets = []Target{{Percent: 100}}
	}
	var parts []TrafficShare
	for _, t := range targets {
		name := cmp.Or(t.Revision, latest)
		if name == "" {
			continue // no revision exists yet
		}
		r := s.Revision(name)
		if name != latest && !r.Exists() {
			return nil, fmt.Errorf("cannot send traffic to revision %s: it does not exist", name)
		}
		group := name
		if r.Exists() {
			group = r.Value.RequestGroup()
		}
		parts = addShare(parts, TrafficShare{Revision: name, Percent: t.Percent, Tag: t.Tag, Group: group})
	}
	return parts, checkGroupConflicts(parts)
}

// checkGroupConflicts rejects routing to two revisions that share a request group (a gateway queue),
// because a queued request does not record which revision it is for.
func checkGroupConflicts(parts []TrafficShare) error {
	revisionByGroup := map[string]string{}
	for _, p := range parts {
		if p.Percent == 0 && p.Tag == "" {
			continue
		}
		if other, taken := revisionByGroup[p.Group]; taken && other != p.Revision {
			return fmt.Errorf("cannot split traffic between revisions %s and %s: they share request group %s", other, p.Revision, p.Group)
		}
		revisionByGroup[p.Group] = p.Revision
	}
	return nil
}

// TargetLatest returns the existing revision that should count as the latest: the target of a
// requested rollback, or else the one that is currently recorded as the latest.
func (s *Snapshot) TargetLatest() string {
	latest := s.Catalog.Value.Latest
	if r := s.Revision(latest); r.Exists() && s.matchesDesired(r.Value) {
		return latest
	}
	for _, t := range s.Desired.Value.Traffic {
		if r := s.Revision(t.Revision); t.Percent == 100 && r.Exists() && s.matchesDesired(r.Value) && r.Value.State != RevisionPending {
			return t.Revision
		}
	}
	return latest
}

// EffectDesiredTraffic is the key in saga.Record.Effects under which a traffic change notes the split
// that it is applying, so that it can detect a newer request for a different split.
const EffectDesiredTraffic = "desired traffic"

// DesiredTrafficKey returns a string that changes whenever the desired traffic or host names do.
func (s *Snapshot) DesiredTrafficKey() string {
	parts, err := s.DesiredShares(s.TargetLatest())
	if err != nil {
		return err.Error()
	}
	return fmt.Sprint(parts, s.EffectiveDesired().AllHostNames())
}

// UpdatedCatalog returns the service's applied state with the traffic split set to parts and the
// given latest revision. A revision that loses the largest share is added to the rollback history.
// Once it has no traffic, it keeps running for the duration warm to allow a fast rollback, unless
// revisions must not overlap.
func (s *Snapshot) UpdatedCatalog(parts []TrafficShare, latest string, now time.Time, warm time.Duration) Catalog {
	c := s.Catalog.Value
	before, after := Primary(c.Traffic), Primary(parts)
	served := c.Serves
	c.Traffic, c.Latest = parts, latest
	if before != "" && before != after {
		c.Earlier = append([]PastPrimary{{Revision: before, Ended: now}}, c.Earlier...)
		c.Earlier = c.Earlier[:min(len(c.Earlier), MaxRetiredRevisions)]
		c.Warm, c.WarmUntil = "", time.Time{}
	}
	if c.Serves(c.Warm) {
		c.Warm, c.WarmUntil = "", time.Time{}
	}
	left := slices.IndexFunc(c.Earlier, func(e PastPrimary) bool { return served(e.Revision) && !c.Serves(e.Revision) })
	if warm > 0 && left >= 0 && !s.Revision(c.Earlier[left].Revision).Value.Exclusive() && !s.Revision(after).Value.Exclusive() {
		c.Warm, c.WarmUntil = c.Earlier[left].Revision, now.Add(warm)
	}
	return c
}

// Primary returns the revision with the largest traffic share, or "" if none has traffic.
func Primary(parts []TrafficShare) string {
	primary, highest := "", 0
	for _, p := range parts {
		if p.Percent > highest {
			primary, highest = p.Revision, p.Percent
		}
	}
	return primary
}

// Exclusive reports whether the revision must not run at the same time as another revision of its
// service.
func (r Revision) Exclusive() bool { return r.Template.Handover == HandoverExclusive }

// addShare appends p to parts, or merges it into the same revision's share unless tags conflict.
func addShare(parts []TrafficShare, p TrafficShare) []TrafficShare {
	for i, o := range parts {
		if o.Revision == p.Revision && (o.Tag == p.Tag || o.Tag == "" || p.Tag == "") {
			parts[i].Percent += p.Percent
			parts[i].Tag = cmp.Or(o.Tag, p.Tag)
			return parts
		}
	}
	return append(parts, p)
}

// PlanRoutes builds the route that splits requests for the DNS names in hosts according to parts.
// Request limits come from the revision with the largest share.
func (s *Snapshot) PlanRoutes(parts []TrafficShare, hosts []string) routetable.Route {
	r := routetable.Route{Service: s.Service, Hosts: slices.Clone(hosts)}
	primary := TrafficShare{Percent: -1}
	for _, p := range parts {
		if p.Percent > primary.Percent {
			primary = p
		}
		if p.Percent == 0 && p.Tag == "" {
			continue
		}
		split := routetable.Split{Revision: p.Revision, Percent: p.Percent, Group: p.Group, Allowed: []string{p.Revision}, Tag: p.Tag}
		if uid := s.Revision(p.Revision).Value.UID; uid != "" {
			split.RevisionUIDs = []string{uid}
		}
		r.Splits = append(r.Splits, split)
	}
	if t := s.Revision(primary.Revision).Value.Template; primary.Percent >= 0 {
		r.Limits = routetable.Limits{FirstByte: t.RequestTimeout, Drain: t.Drain, Idempotent: t.Idempotent}
	}
	return r
}

// CatalogRoutes builds the route for the last successfully applied traffic split and host names.
func (s *Snapshot) CatalogRoutes() routetable.Route {
	c := s.Catalog.Value
	return s.PlanRoutes(c.Traffic, c.Hosts)
}

// WithQueueing returns a copy of r that makes gateways queue all requests instead of dispatching
// them.
func WithQueueing(r routetable.Route) routetable.Route {
	r.Splits = slices.Clone(r.Splits)
	for i := range r.Splits {
		r.Splits[i].Hold = true
	}
	return r
}

// RoutesTo reports whether r refers to the revision by percentage or by tag.
func RoutesTo(r routetable.Route, revision string) bool {
	return !r.Deleted && slices.ContainsFunc(r.Splits, func(s routetable.Split) bool {
		return s.Revision == revision || slices.Contains(s.Allowed, revision)
	})
}

// PlanText describes a route, such as "90% to web-00001, 10% to web-00002".
func PlanText(r routetable.Route) string {
	switch {
	case r.Deleted:
		return "withdrawn"
	case len(r.Splits) == 0:
		return "no traffic"
	}
	var shares []string
	for _, p := range r.Splits {
		text := percentText(p.Percent) + " to " + p.Revision
		if p.Tag != "" {
			text += " (tag " + p.Tag + ")"
		}
		if p.Hold {
			text += " with requests queued"
		}
		shares = append(shares, text)
	}
	return strings.Join(shares, ", ")
}
