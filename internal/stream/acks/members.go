package acks

import (
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/view"
)

// members holds the subscriptions to one service. It counts ordinary clients by acknowledged version,
// so that the cost of a query does not grow with their number.
type members struct {
	all []*Subscription
	// special lists the subscriptions that queries examine individually: those of relays, gateways and
	// subscribers with extra grace.
	special     []*Subscription
	versions    map[slo.VersionKey]int // ordinary clients that have a view
	withoutView int                    // other ordinary clients
}

func (m *members) add(s *Subscription) {
	s.index, s.special = int32(len(m.all)), s.sub.IsRelay() || s.sub.Role == RoleGateway || s.sub.ExtraGrace != 0
	if m.all = append(m.all, s); s.special {
		m.special = append(m.special, s)
	}
	m.count(s, 1)
}

func (m *members) remove(s *Subscription) {
	last := len(m.all) - 1
	m.swap(int(s.index), last)
	if m.all = slices.Delete(m.all, last, last+1); s.special {
		m.special = slices.DeleteFunc(m.special, func(other *Subscription) bool { return other == s })
	}
	m.count(s, -1)
}

func (m *members) swap(i, k int) {
	m.all[i], m.all[k] = m.all[k], m.all[i]
	m.all[i].index, m.all[k].index = int32(i), int32(k)
}

func (m *members) setApplied(s *Subscription, v view.Version) {
	m.count(s, -1)
	s.applied = v
	m.count(s, 1)
}

// count adds n to the number of ordinary clients that have the same version as s.
func (m *members) count(s *Subscription, n int) {
	switch key := slo.VersionKeyOf(s.applied); {
	case s.special:
	case s.applied.IsZero():
		m.withoutView += n
	case m.versions == nil:
		m.versions = map[slo.VersionKey]int{key: n}
	default:
		if m.versions[key] += n; m.versions[key] == 0 {
			delete(m.versions, key)
		}
	}
}

// countByVersion counts the subscribers that have a view, replacing each relay by its clients.
func (m *members) countByVersion() map[slo.VersionKey]int {
	out := make(map[slo.VersionKey]int, len(m.versions))
	maps.Copy(out, m.versions)
	for _, s := range m.special {
		if s.relay != nil {
			for version, count := range s.relay.counts.Versions {
				out[version] += count
			}
		} else if !s.applied.IsZero() {
			out[slo.VersionKeyOf(s.applied)]++
		}
	}
	return out
}

// behind counts the ordinary clients whose view is older than minVersion, including those without a view
// if includeNew is set. It returns up to limit of them, which are valid until m changes, and the number
// of subscriptions that it examined.
func (m *members) behind(minVersion slo.VersionKey, includeNew bool, limit int) (count int, examples []*Subscription, scanned int) {
	if includeNew = includeNew && (slo.VersionKey{}).Before(minVersion); includeNew {
		count = m.withoutView
	}
	for version, n := range m.versions {
		if version.Before(minVersion) {
			count += n
		}
	}
	found := 0
	for ; found < min(count, limit); scanned++ {
		if s := m.all[scanned]; !s.special && slo.VersionKeyOf(s.applied).Before(minVersion) && (includeNew || !s.applied.IsZero()) {
			m.swap(found, scanned) // a planned stop repeats its query, which then finds the client first
			found++
		}
	}
	return count, m.all[:found], scanned
}
