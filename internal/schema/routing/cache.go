package routing

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// TableCache holds the route table that a client received and the one that it serves. It is immutable, and
// a nil Cache is empty. Updates follow these rules:
//
//   - Within one store incarnation, versions and epochs never decrease.
//   - A new incarnation must send a full table over an authenticated stream.
//   - Only a tombstone removes a route. A route that is merely absent is served as an "orphan".
//     The store that issued a route may just omit it if it holds rules or is dispatched from a view.
//   - If a route is invalid, the service's previous route is served. Other routes still apply.
//   - An old route that is still served loses any host name or TCP port that another service claims.
type TableCache struct {
	received *Table
	serving  *Table
	rejected map[string]string       // validation error, by service
	orphaned map[string]view.Version // last table version that listed each orphan
	marks    viewdiff.HighestEpochs  // highest epoch and version accepted per incarnation
}

var emptyCache TableCache

func (c *TableCache) orEmpty() *TableCache { return cmp.Or(c, &emptyCache) }

// Received returns the table as sent, including rejected routes. Clients acknowledge its version and
// digest, so that the control plane can compare them with its own.
func (c *TableCache) Received() *Table { return c.orEmpty().received }

// Serving returns the table to use for routing. It equals the received table, except that a service
// keeps its previous route if the new one is invalid or missing.
func (c *TableCache) Serving() *Table { return c.orEmpty().serving }

// Epoch returns the epoch of the leader that the cache accepted most recently.
func (c *TableCache) Epoch() view.Epoch { return c.orEmpty().marks.Last() }

// EpochOf returns the highest leader epoch accepted from a store incarnation, or zero.
func (c *TableCache) EpochOf(incarnation string) view.Epoch {
	if m := c.orEmpty().marks.Find(incarnation); m != nil {
		return m.Epoch
	}
	return view.Epoch{}
}

// Orphaned returns, sorted, the services still served although the received table omits them.
func (c *TableCache) Orphaned() []string { return slices.Sorted(maps.Keys(c.orEmpty().orphaned)) }

// DropOrphan returns a cache without a service's route, if that is an orphan from the given incarnation.
// Otherwise it returns c.
func (c *TableCache) DropOrphan(service, incarnation string) *TableCache {
	if listed, orphaned := c.orEmpty().orphaned[service]; !orphaned || listed.Incarnation != incarnation {
		return c
	}
	s := newServingBuilder(c)
	s.drop(service)
	delete(s.orphaned, service)
	return s.cache(c.received, c.marks)
}

// ReasonOrphaned starts the message for a route that is still served although the table omits it.
const ReasonOrphaned = "orphaned: "

// NackReasons explains, by service, why the served route differs from the received one. The map is a
// copy, or nil if no route differs.
func (c *TableCache) NackReasons() map[string]string {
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

// ApplyOptions controls which updates a Cache accepts.
type ApplyOptions struct {
	// Authenticated is true if the sender was verified to be the control plane.
	Authenticated bool
	// Validate, if set, returns an error for a route that cannot be served. Deletions skip it.
	Validate func(Route) error
}

// ApplyResult describes the effects of an update that a client should report.
type ApplyResult struct {
	// NewIncarnation is true if the update came from a different store than the previous update.
	NewIncarnation bool
	// Orphaned lists, sorted, the services newly missing from the table but still served from cache.
	Orphaned []string
}

// ObserveEpoch returns a cache that has recorded the epoch that a leader announced. It returns c and
// an error if that leader must be ignored, for example because a newer one has been seen.
func (c *TableCache) ObserveEpoch(e view.Epoch, opts ApplyOptions) (*TableCache, ApplyResult, error) {
	marks, foreign, err := c.orEmpty().marks.ObserveEpoch(e, opts.Authenticated)
	if err != nil || c.Epoch() == e {
		return c, ApplyResult{}, err
	}
	next := *c.orEmpty()
	next.marks = marks
	return &next, ApplyResult{NewIncarnation: foreign}, nil
}

// Apply returns the cache that results from d, following the rules on [TableCache]. On error it returns c
// unchanged. The client should request a full table after ErrBase or ErrDigest, and disconnect after
// any other error.
func (c *TableCache) Apply(d Delta, opts ApplyOptions) (*TableCache, ApplyResult, error) {
	if err := validateDelta(d); err != nil {
		return c, ApplyResult{}, err
	}
	foreign, err := c.orEmpty().marks.Check(d.Epoch, opts.Authenticated)
	if err != nil {
		return c, ApplyResult{}, err
	}
	if m := c.orEmpty().marks.Find(d.To.Incarnation); m != nil && d.To.Compare(m.Version) == view.Older {
		return c, ApplyResult{}, fmt.Errorf("cannot apply route table %s: %w (%s)", d.To, viewdiff.ErrOlderVersion, m.Version)
	}
	received, err := c.Received().Apply(d)
	if err != nil {
		return c, ApplyResult{}, err
	}

	s := newServingBuilder(c.orEmpty())
	for _, r := range d.Changed {
		s.add(received.entry(r.Service), opts.Validate)
	}
	gone := d.Dropped
	if d.Full() {
		_, gone = received.Diff(c.Serving())
		maps.DeleteFunc(s.rejected, func(service, _ string) bool { return received.entry(service) == nil })
	}
	orphans := s.dropOrOrphan(gone, c.Received(), d.To)
	s.releaseClaimedAddresses(d.Changed)
	marks := c.orEmpty().marks.With(viewdiff.HighestEpoch{Epoch: d.Epoch, Version: d.To})
	return s.cache(received, marks), ApplyResult{NewIncarnation: foreign, Orphaned: orphans}, nil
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
