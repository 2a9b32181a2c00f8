package routetable

import (
	"fmt"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/fence"
	"github.com/fairlead-platform/fairlead/view"
)

// Cache is a client's route state: the table received, the table being served, and the reasons for
// any difference. It is immutable, and a nil Cache is empty.
//
//   - Within an incarnation, versions and epochs never decrease.
//   - Another incarnation is accepted only as a full table over an authenticated stream.
//   - Only a tombstone removes a route. A route that is merely absent is served as an orphan.
//   - If a route is rejected, its predecessor is served and the rest of the table is applied.
//   - Orphans and predecessors lose the host names that another service now claims.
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

// Serving returns the table to use for routing: the received table, with the previous routes of
// rejected and orphaned services. Both have the same version.
func (c *Cache) Serving() *Table {
	if c == nil {
		return nil
	}
	return c.serving
}

// Epoch returns the highest epoch of the most recently seen incarnation.
func (c *Cache) Epoch() view.Epoch {
	return c.highWaterMarks().Last()
}

// EpochOf returns the highest epoch accepted for an incarnation, or zero.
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

// ReasonOrphaned prefixes the NACK reason of an orphaned service.
const ReasonOrphaned = "orphaned: "

// NackReasons returns a new map of the reasons for rejected and orphaned routes, keyed by service, or
// nil if there are none.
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

func (c *Cache) mark(incarnation string) *fence.Mark { return c.highWaterMarks().Find(incarnation) }
