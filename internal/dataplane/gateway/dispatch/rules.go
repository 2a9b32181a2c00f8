package dispatch

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/view"
)

// Key identifies a queue by service and instance group (by default, one group per revision).
type Key struct{ Service, Group string }

// Rules is the part of the route table that applies to one [Queue]. It is immutable.
type Rules struct {
	// Table is the route table version.
	Table view.Version
	// Text is Table, formatted for response headers and logs.
	Text string
	// Splits lists the shares of the service's traffic that go to this queue. A queued request does not
	// record its split, so an instance must be allowed by all of them.
	Splits []routetable.Split
	// Hold keeps all requests queued.
	Hold bool
	// MaxWaiting is the queue limit for new requests. It is never zero.
	MaxWaiting int
	// Untagged is set if the queue receives a percentage of the requests that have no tag.
	Untagged bool
	// Tags lists the host name prefixes (TAG---HOST) that route to the queue.
	Tags []string
	// Revoked lists the slots (replica positions) whose instances must receive no requests.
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

// Admits reports whether requests with this traffic tag (empty for none) are routed to the queue.
func (r *Rules) Admits(tag string) bool {
	if tag == "" {
		return r.Untagged
	}
	return slices.Contains(r.Tags, tag)
}

// RulesOf returns the rules for each of a route's queues, keyed by group name. v is the route table's
// version. A deleted route has no rules. If several traffic splits share a queue, the restrictions of
// all of them apply.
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

// Choose returns the index of the traffic split with the given tag, or -1 if there is none. If tag is
// empty, it chooses by the splits' percentages, using the uniformly random number draw.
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
