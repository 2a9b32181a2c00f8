package routetable

import (
	"fmt"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/fence"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// Cache is a client's route state: the table received, the table being served, and the reasons for
// any difference. It is immutable, and a nil Cache is empty.
//
//   - For one control-plane store, versions and epochs never decrease.
//   - A recreated or restored store must send a full table over an authenticated stream.
//   - Only an explicit deletion removes a route. One that is merely absent (an orphan) stays served.
//   - If a route is rejected, its predecessor is served and the rest of the table is applied.
//   - Routes kept in these two ways lose the host names that another service now claims.
type Cache struct {
	received *Table
	serving  *Table
	rejected map[string]string       // reason, keyed by service
	orphaned map[string]view.Version // last version that listed each service
	marks    fence.Marks
}

// Received returns the table as sent, including rejected routes. Clients acknowledge its version and
// digest, so that the control plane can compare them with its own.
func (c *Cache) Received() *Table {
	if c == nil {
		return nil
	}
	return c.received
}

// Serving returns the table to use for routing: the received table, plus the previous route of each
// service whose new route is invalid or is missing without a deletion. Both have the same version.
func (c *Cache) Serving() *Table {
	if c == nil {
		return nil
	}
	return c.serving
}

// Epoch returns the epoch of the leader that the cache accepted most recently.
func (c *Cache) Epoch() view.Epoch {
	return c.highWaterMarks().Last()
}

// EpochOf returns the highest leader epoch accepted from the store with the given ID, or zero.
func (c *Cache) EpochOf(incarnation string) view.Epoch {
	if m := c.mark(incarnation); m != nil {
		return m.Epoch
	}
	return view.Epoch{}
}

// Orphaned returns, sorted, the services still served although the received table omits them.
func (c *Cache) Orphaned() []string {
	if c == nil {
		return nil
	}
	return slices.Sorted(maps.Keys(c.orphaned))
}

// ReasonOrphaned starts the message for a route that is still served although the table omits it.
const ReasonOrphaned = "orphaned: "

// NackReasons returns, by service, why the served route differs from the received table: it was
// rejected, or is missing without a deletion. The map is a copy, or nil if there are no entries.
func (c *Cache) NackReasons() map[string]string {
	if c == nil || len(c.rejected)+len(c.orphaned) == 0 {
		return nil
	}
	out := make(map[string]string, len(c.rejected)+len(c.orphaned))
	maps.Copy(out, c.rejected)
	for s, v := range c.orphaned {
		out[s] = fmt.Sprintf("%sabsent without a tombstone; still served as of %s", ReasonOrphaned, v)
	}
	return out
}

func (c *Cache) highWaterMarks() fence.Marks {
	if c == nil {
		return nil
	}
	return c.marks
}

// mark returns the highest leader epoch and table version accepted from the given store, or nil.
func (c *Cache) mark(incarnation string) *fence.Mark { return c.highWaterMarks().Find(incarnation) }

// ApplyOptions controls which updates a Cache accepts.
type ApplyOptions struct {
	// Authenticated is true if the sender was verified to be the control plane.
	Authenticated bool
	// Validate, if set, returns an error for a route that cannot be served. Deletions skip it.
	Validate func(Route) error
}

// ApplyResult describes the effects of an update that a client should report.
type ApplyResult struct {
	// NewIncarnation is true if the sender's store has a different ID than the last one seen.
	NewIncarnation bool
	// Orphaned lists, sorted, the services newly missing from the table but still served from cache.
	Orphaned []string
}

// ObserveEpoch checks and records the epoch that a leader announces. On error it returns c unchanged;
// see [fence.Marks.ObserveEpoch].
func (c *Cache) ObserveEpoch(e view.Epoch, r ApplyOptions) (*Cache, ApplyResult, error) {
	marks, foreign, err := c.highWaterMarks().ObserveEpoch(e, r.Authenticated)
	if err != nil || c.Epoch() == e {
		return c, ApplyResult{}, err
	}
	next := c.clone()
	next.marks = marks
	return next, ApplyResult{NewIncarnation: foreign}, nil
}

// Apply returns the cache that results from d, following the rules on [Cache]. On error it returns c
// unchanged. The client should request a full table after ErrBase or ErrDigest, and disconnect after
// any other error.
func (c *Cache) Apply(d Delta, r ApplyOptions) (*Cache, ApplyResult, error) {
	if err := validateDelta(d); err != nil {
		return c, ApplyResult{}, err
	}
	foreign, err := c.highWaterMarks().Check(d.Epoch, r.Authenticated)
	if err != nil {
		return c, ApplyResult{}, err
	}
	if m := c.mark(d.To.Incarnation); m != nil && d.To.Compare(m.Version) == view.Older {
		return c, ApplyResult{}, fmt.Errorf("cannot apply route table %s: %w (%s)", d.To, fence.ErrOlderVersion, m.Version)
	}
	received, err := c.Received().Apply(d)
	if err != nil {
		return c, ApplyResult{}, err
	}
	next := c.clone()
	next.received = received
	next.marks = c.highWaterMarks().With(fence.Mark{Epoch: d.Epoch, Version: d.To})
	return next, ApplyResult{NewIncarnation: foreign, Orphaned: next.updateServing(d, c, r.Validate)}, nil
}

func (c *Cache) clone() *Cache {
	if c == nil {
		return &Cache{}
	}
	next := *c
	return &next
}

func validateDelta(d Delta) error {
	switch {
	case d.To.Incarnation == "":
		return fmt.Errorf("cannot apply a route table without an incarnation: %w", viewdiff.ErrMalformed)
	case d.To.Incarnation != d.Epoch.Incarnation || d.To.Epoch != d.Epoch.Number:
		return fmt.Errorf("cannot apply route table %s sent under a different epoch, %s: %w", d.To, d.Epoch, viewdiff.ErrMalformed)
	case !d.Full() && d.To.Compare(d.Base) == view.Incomparable:
		return fmt.Errorf("cannot apply route table %s with base %s: %w", d.To, d.Base, viewdiff.ErrBase)
	}
	return nil
}

// updateServing rebuilds the table used for routing after d. It returns the services that have just
// disappeared from the received table without being deleted, whose old routes stay in use.
func (c *Cache) updateServing(d Delta, before *Cache, validate func(Route) error) []string {
	s := servingBuilder{
		editor:   edit(before.Serving()),
		rejected: maps.Clone(c.rejected),
		orphaned: maps.Clone(c.orphaned),
	}
	for _, r := range d.Changed {
		s.add(c.received.entry(r.Service), validate)
	}
	gone := d.Dropped
	if d.Full() {
		gone = before.Serving().missingFrom(c.received)
		s.pruneRejections(c.received)
	}
	orphans := s.dropOrOrphan(gone, before.Received())
	s.releaseClaimedHosts(d.Changed)
	c.serving, c.rejected, c.orphaned = s.build(d.To, d.Epoch), s.rejected, s.orphaned
	return orphans
}
