package routetable

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/canonical"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// SamePlan compares two routes, their sequences aside.
func SamePlan(a, b Route) bool {
	return a.Service == b.Service && a.Deleted == b.Deleted && a.Limits == b.Limits &&
		slices.Equal(a.Hosts, b.Hosts) && slices.EqualFunc(a.Splits, b.Splits, sameSplit)
}

func sameSplit(a, b Split) bool {
	return a.Revision == b.Revision && a.Percent == b.Percent && a.Group == b.Group && a.Tag == b.Tag &&
		a.Hold == b.Hold && slices.Equal(a.Allowed, b.Allowed) && slices.Equal(a.Minted, b.Minted)
}

// DigestOf returns the digest of one route. The field numbers are those of common.proto.
func DigestOf(r Route) viewdiff.Digest {
	buf := make(canonical.Message, 0, 256)
	m := make(canonical.Message, 0, 512).
		Text(1, r.Service).Int(2, int64(r.Sequence)).Bool(3, r.Deleted).List(4, r.Hosts)
	for _, s := range r.Splits {
		m = m.Nested(5, buf.Text(1, s.Revision).Int(2, int64(s.Percent)).Text(3, s.Group).
			List(4, s.Allowed).Text(5, s.Tag).Bool(6, s.Hold).List(7, s.Minted).Raw(s.Unrecognized))
	}
	if l := r.Limits; l != (Limits{}) {
		m = m.Nested(6, buf.Int(1, int64(l.MaxWaiting)).Duration(2, l.FirstByte).Duration(3, l.Drain).
			Bool(4, l.Idempotent).Raw(l.Unrecognized))
	}
	for _, s := range r.Revoked {
		m = m.Nested(7, buf.Text(1, s.Revision).Int(2, int64(s.Start)).Int(3, int64(s.End)).Raw(s.Unrecognized))
	}
	return viewdiff.Hash(m.Raw(r.Unrecognized))
}

// Route is one service's entry of the route table: the document that was
// published for it. A gateway's table is the fold of all routes.
type Route struct {
	Service string `json:"service"`
	// Revision of the document: the store's sequence of the commit that wrote
	// it. It rises with every change of this service's route.
	Sequence uint64 `json:"sequence"`
	// Deleted marks a tombstone: the service is gone, and says so.
	Deleted bool `json:"deleted,omitempty"`
	// Hosts are the host names, lower case, without port, that lead here.
	Hosts []string `json:"hosts,omitempty"`
	// Splits divide the traffic; percents add up to 100, or to 0 (all are
	// reached by their tags only), or there are none: the service exists and
	// has no traffic (answered 503).
	Splits []Split `json:"splits,omitempty"`
	Limits Limits  `json:"limits"`
	// Revoked lists the slots of the routed revisions that must no longer receive requests.
	Revoked      []SlotRange    `json:"revoked,omitempty"`
	Unrecognized view.RawFields `json:"unrecognized,omitempty"`
}

// Split sends a share of a service's requests to a request group.
type Split struct {
	Revision string `json:"revision"`
	// Percent, 0 to 100. A split of 0 is reached by its tag only.
	Percent int `json:"percent"`
	// Group is the request group (queue) that the requests wait in.
	Group string `json:"group"`
	// Allowed are the revisions whose instances may lease from the group
	// under this table. Never empty.
	Allowed []string `json:"allowed"`
	// Minted holds the UID of each revision in Allowed, because names are reused when a service
	// is recreated. It is empty if there is no readable revision record; the name then suffices.
	Minted []string `json:"minted,omitempty"`
	// Tag, when set, makes TAG---HOST lead to this split alone.
	Tag string `json:"tag,omitempty"`
	// Hold lets nobody lease from the group, Allowed or not: requests wait
	// while one revision gives way to another that cannot run beside it.
	Hold         bool           `json:"hold,omitempty"`
	Unrecognized view.RawFields `json:"unrecognized,omitempty"`
}

// Allows says that an instance of a revision, of one life of its name, may
// lease from the group, holds aside.
func (s Split) Allows(revision, minted string) bool {
	for i, name := range s.Allowed {
		if name == revision && (i >= len(s.Minted) || s.Minted[i] == minted) {
			return true
		}
	}
	return false
}

// Limits bound what waits and how long. Zero fields mean the defaults.
type Limits struct {
	// MaxWaiting requests per group; zero means 1,000.
	MaxWaiting int `json:"maxWaiting,omitempty"`
	// FirstByte is the time to the first byte of a response, time in the queue
	// included; zero means 60 s.
	FirstByte time.Duration `json:"firstByte,omitempty"`
	// Drain is how long what was leased before a handover may go on; zero means 30 s.
	Drain time.Duration `json:"drain,omitempty"`
	// Idempotent declares every method of the service safe to send again.
	Idempotent   bool           `json:"idempotent,omitempty"`
	Unrecognized view.RawFields `json:"unrecognized,omitempty"`
}

// Defaults of Limits.
const (
	DefaultMaxWaiting = 1000
	DefaultFirstByte  = 60 * time.Second
	DefaultDrain      = 30 * time.Second
)

// Shares of the route, in its order; nil where it leads nowhere.
func (r Route) Shares() (shares []view.Share) {
	for _, s := range r.Splits {
		shares = append(shares, view.Share{Percent: s.Percent, Revisions: slices.Sorted(slices.Values(s.Allowed))})
	}
	return shares
}

// SlotRange is the slots of a revision with Start <= index < End.
type SlotRange struct {
	Revision     string         `json:"revision"`
	Start        int            `json:"start"`
	End          int            `json:"end"`
	Unrecognized view.RawFields `json:"unrecognized,omitempty"`
}

// SlotIndex returns the index in a slot ID of the form REVISION.INDEX.
func SlotIndex(revision, slot string) (index int, ok bool) {
	dot := strings.LastIndexByte(slot, '.')
	if dot < 0 || slot[:dot] != revision {
		return 0, false
	}
	index, err := strconv.Atoi(slot[dot+1:])
	return index, err == nil
}

// Revokes reports whether the slot was taken away from its host.
func (r Route) Revokes(slot string) bool {
	return slices.ContainsFunc(r.Revoked, func(s SlotRange) bool {
		index, ok := SlotIndex(s.Revision, slot)
		return ok && s.Start <= index && index < s.End
	})
}

// Tags of the route's splits, by name; nil where there are none.
func (r Route) Tags() (tags []view.Tag) {
	for _, s := range r.Splits {
		if s.Tag != "" {
			tags = append(tags, view.Tag{Name: s.Tag, Revisions: slices.Sorted(slices.Values(s.Allowed))})
		}
	}
	slices.SortFunc(tags, func(a, b view.Tag) int { return cmp.Compare(a.Name, b.Name) })
	return tags
}
