package dispatch

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// Key identifies a queue by service and request group.
type Key struct{ Service, Group string }

// Rules is the part of the route table that applies to one [Queue]. It is immutable.
type Rules struct {
	// TableVersion is the version of the route table that the rules come from.
	TableVersion view.Version
	// VersionText is TableVersion, formatted for response headers and logs.
	VersionText string
	// Splits lists the shares of the service's traffic that go to this queue. Each names the revisions
	// that may serve it. The queue mixes their requests, so it uses only revisions common to all.
	Splits []routing.Split
	// FromView selects the instances in the service's view instead of those that hosts offer.
	FromView bool
	// Hold keeps all requests queued.
	Hold bool
	// MaxWaiting is the queue limit for new requests. It is never zero.
	MaxWaiting int
	// Untagged is set if the queue receives a percentage of the requests that have no tag.
	Untagged bool
	// SessionsOnly is set if the queue receives the untagged requests of its instances' sessions, and no others.
	SessionsOnly bool
	// Diverted is set if the queue receives the untagged requests that were meant for another, as rescues or for assets.
	Diverted bool
	// Tags lists the host name prefixes (TAG---HOST) that route to the queue.
	Tags []string
	// Revoked lists the slots whose instances must receive no requests.
	Revoked []routing.SlotRange
}

// AllowsRevision reports whether instances of the given revision may receive requests.
func (r *Rules) AllowsRevision(revision, revisionUID string) bool {
	return !r.Hold && !slices.ContainsFunc(r.Splits, func(s routing.Split) bool { return !s.Allows(revision, revisionUID) })
}

// allows reports whether inst comes from the route's source and is of an allowed revision. The view's
// instances also stand in for those that no host has offered; see [Queue.LacksHosts].
func (r *Rules) allows(inst *Instance) bool {
	if inst.FromView && !r.FromView {
		return r.allowsRevisionName(inst.Revision)
	}
	return inst.FromView == r.FromView && (r.FromView && !r.Hold || r.AllowsRevision(inst.Revision, inst.RevisionUID))
}

// routes reports whether inst may receive requests as far as r, which may be nil, is concerned.
func (r *Rules) routes(inst *Instance) bool {
	return r != nil && r.allows(inst) && !r.isSlotRevoked(inst.Slot)
}

// allowsRevisionName is like [Rules.AllowsRevision] but does not check the revision's UID.
func (r *Rules) allowsRevisionName(revision string) bool {
	return !r.Hold && !slices.ContainsFunc(r.Splits, func(s routing.Split) bool { return !slices.Contains(s.Allowed, revision) })
}

// isSlotRevoked reports whether the route table forbids requests to instances in the named slot.
func (r *Rules) isSlotRevoked(slot string) bool {
	return routing.Route{Revoked: r.Revoked}.IsRevoked(slot)
}

// AcceptsTag reports whether requests with this traffic tag (empty for none) belong in the queue.
func (r *Rules) AcceptsTag(tag string) bool {
	if tag == "" {
		return r.Untagged
	}
	return slices.Contains(r.Tags, tag)
}

// IsFromView reports whether a split is served by instances from the view instead of deployed revisions.
func IsFromView(s routing.Split) bool { return slices.Contains(s.Allowed, routing.AnyRevision) }

// RulesByGroup returns the rules for each of a route's request groups. A deleted route has none.
func RulesByGroup(tableVersion view.Version, route routing.Route) map[string]*Rules {
	out := map[string]*Rules{}
	if route.Deleted {
		return out
	}
	text := tableVersion.String()
	for _, s := range route.Splits {
		r := out[s.Group]
		if r == nil {
			r = &Rules{TableVersion: tableVersion, VersionText: text, MaxWaiting: route.Limits.MaxWaiting, Revoked: route.Revoked}
			if r.MaxWaiting <= 0 {
				r.MaxWaiting = routing.DefaultMaxQueuedRequests
			}
			out[s.Group] = r
		}
		r.Splits = append(r.Splits, s)
		r.FromView = route.FromView() && IsFromView(s)
		r.Hold = r.Hold || s.Hold
		r.Untagged = r.Untagged || s.Percent != 0
		r.SessionsOnly = r.SessionsOnly || s.Role() == routing.Standby
		r.Diverted = r.Diverted || s.Role() != routing.Tagged
		if s.Tag != "" {
			r.Tags = append(r.Tags, s.Tag)
		}
	}
	return out
}

// Standby is the Percent of a split that gets only the untagged requests that no other can serve.
const Standby = -1

// SplitChooser assigns requests to a route's traffic splits, by tag or percentage. It is immutable.
type SplitChooser struct {
	cumulativePercent []uint64
	total             uint64
	tags              map[string]int // split index by tag
}

// NewSplitChooser returns a chooser that divides a service's requests among the given traffic shares.
func NewSplitChooser(splits []routing.Split) *SplitChooser {
	c := &SplitChooser{tags: map[string]int{}}
	for i, s := range splits {
		c.total += uint64(max(0, s.Percent))
		c.cumulativePercent = append(c.cumulativePercent, c.total)
		if s.Tag != "" {
			c.tags[s.Tag] = i
		}
	}
	return c
}

// Choose returns the index of the traffic split with the given tag, or -1 if there is none. If tag is
// empty, it chooses by percentage, using randomValue, which must be uniformly distributed.
func (c *SplitChooser) Choose(tag string, randomValue uint32) int {
	if tag != "" {
		if i, ok := c.tags[tag]; ok {
			return i
		}
		return -1
	}
	at := uint64(randomValue) * c.total >> 32
	for i, up := range c.cumulativePercent {
		if at < up {
			return i
		}
	}
	return -1
}

// HasLive reports whether the queue has a live instance of the named revision that s allows, and for which
// match is true.
func (q *Queue) HasLive(revision string, s routing.Split, match func(*Instance) bool) bool {
	return slices.ContainsFunc(q.ordered, func(inst *Instance) bool {
		return inst.state == Live && inst.Revision == revision && s.Allows(revision, inst.RevisionUID) && match(inst)
	})
}
