package dispatch

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/view"
)

// Key identifies a queue. Group names are scoped to their service.
type Key struct{ Service, Group string }

// Rules is the part of the route table that applies to one group. It is immutable.
type Rules struct {
	// Table is the route table version.
	Table view.Version
	// Text is Table, formatted for response headers and logs.
	Text string
	// Splits lists the splits that use the group. A queued request does not record its split, so an
	// instance must be allowed by all of them.
	Splits []routetable.Split
	// Hold keeps all requests queued.
	Hold bool
	// MaxWaiting is the queue limit for new requests. It is never zero.
	MaxWaiting int
	// Untagged is set if the group receives a percentage of untagged traffic.
	Untagged bool
	// Tags lists the tags that route to the group.
	Tags []string
	// Revoked slots receive no requests.
	Revoked []routetable.SlotRange
}

// Allows reports whether instances of the revision with this name and UID may receive requests.
func (r *Rules) Allows(revision, revisionUID string) bool {
	return !r.Hold && !slices.ContainsFunc(r.Splits, func(s routetable.Split) bool { return !s.Allows(revision, revisionUID) })
}

// allowsName reports whether the named revision may receive requests, without checking its UID.
func (r *Rules) allowsName(revision string) bool {
	return !r.Hold && !slices.ContainsFunc(r.Splits, func(s routetable.Split) bool { return !slices.Contains(s.Allowed, revision) })
}

func (r *Rules) isSlotRevoked(slot string) bool {
	return routetable.Route{Revoked: r.Revoked}.Revokes(slot)
}

// Admits reports whether a request with the given tag, which may be empty, is routed to this group.
func (r *Rules) Admits(tag string) bool {
	if tag == "" {
		return r.Untagged
	}
	return slices.Contains(r.Tags, tag)
}

// RulesOf returns the rules for each group of a route, keyed by group name. A deleted route has none.
// If splits share a group, the restrictions of all of them apply.
func RulesOf(v view.Version, route routetable.Route) map[string]*Rules {
	out := map[string]*Rules{}
	if route.Deleted {
		return out
	}
	text := v.String()
	for _, s := range route.Splits {
		r := out[s.Group]
		if r == nil {
			r = &Rules{Table: v, Text: text, MaxWaiting: route.Limits.MaxWaiting, Revoked: route.Revoked}
			if r.MaxWaiting <= 0 {
				r.MaxWaiting = routetable.DefaultMaxWaiting
			}
			out[s.Group] = r
		}
		r.Splits = append(r.Splits, s)
		r.Hold = r.Hold || s.Hold
		r.Untagged = r.Untagged || s.Percent > 0
		if s.Tag != "" {
			r.Tags = append(r.Tags, s.Tag)
		}
	}
	return out
}

// Chooser assigns a request to one of a route's traffic splits, by tag or share. It is immutable.
type Chooser struct {
	upTo  []uint64 // cumulative percentages
	total uint64
	tags  map[string]int // split index by tag
}

// NewChooser returns a Chooser for the given splits.
func NewChooser(splits []routetable.Split) *Chooser {
	c := &Chooser{tags: map[string]int{}}
	for i, s := range splits {
		c.total += uint64(max(0, s.Percent))
		c.upTo = append(c.upTo, c.total)
		if s.Tag != "" {
			c.tags[s.Tag] = i
		}
	}
	return c
}

// Choose returns the index of the split for a request, or -1 if there is none. Untagged requests are
// assigned by draw, which must be uniformly random.
func (c *Chooser) Choose(tag string, draw uint32) int {
	if tag != "" {
		if i, ok := c.tags[tag]; ok {
			return i
		}
		return -1
	}
	at := uint64(draw) * c.total >> 32
	for i, up := range c.upTo {
		if at < up {
			return i
		}
	}
	return -1
}
