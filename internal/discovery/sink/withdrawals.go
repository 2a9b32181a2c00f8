package sink

import (
	"net/netip"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/view"
)

// takeoverGrace is how long a new reconciler keeps the entries that it found but has not seen in a
// view, if they are the majority. A new leader's first views may lack instances that still run.
const takeoverGrace = 15 * time.Second

// maxReplacementWait limits how long an entry stays for pending replacements while others can serve. Its
// orchestrator may not wait for the sink.
const maxReplacementWait = 30 * time.Second

// withdrawals tracks the entries that the view no longer has. It decides when they are removed, and
// which view may be acknowledged meanwhile.
type withdrawals struct {
	delay     time.Duration // Config.Delay
	startedAt time.Time     // when the destination was first compared with a view
	version   view.Version  // of the view with which it was last compared
	byAddress map[netip.AddrPort]withdrawal
}

type withdrawal struct {
	since time.Time
	// lastVersion is the last view before the withdrawal. It is zero if the entry was in none.
	lastVersion view.Version
	// quietAt is when the entry's traffic ends. It is zero while the destination still routes to it.
	quietAt time.Time
}

// observe records the state of the destination as compared with the view that has this version.
func (w *withdrawals) observe(version view.Version, want weights, s Snapshot, now time.Time) {
	if w.startedAt.IsZero() {
		w.startedAt, w.byAddress = now, map[netip.AddrPort]withdrawal{}
	}
	for a, e := range s.Entries {
		if _, known := w.byAddress[a]; !known && e.State != Drained {
			w.byAddress[a] = withdrawal{since: now, lastVersion: w.version}
		}
	}
	for a, x := range w.byAddress {
		_, wanted := want[a]
		// A connection that never closes must not delay every later stop.
		switch state := s.Entries[a].State; {
		case state.InService(), state == Draining && now.Sub(x.since) < w.delay:
			x.quietAt = time.Time{}
		case x.quietAt.IsZero():
			x.quietAt = now.Add(s.Linger)
		}
		if w.byAddress[a] = x; wanted || s.Entries[a].State == Absent && x.quiet(now) {
			delete(w.byAddress, a)
		}
	}
	w.version = version
}

func (x withdrawal) quiet(now time.Time) bool { return !x.quietAt.IsZero() && !now.Before(x.quietAt) }

// due returns the unwanted entries to pass to Driver.Remove now.
func (w *withdrawals) due(want weights, ejected map[netip.AddrPort]bool, p plan, now time.Time) []Entry {
	inherited := func(e Entry) bool { return e.State.InService() && w.byAddress[e.Address].lastVersion.IsZero() }
	inheritedCount := 0
	for _, e := range p.unwanted {
		if inherited(e) {
			inheritedCount++
		}
	}
	takingOver := !w.version.IsZero() && inheritedCount > len(want) && now.Sub(w.startedAt) < takeoverGrace
	return slices.DeleteFunc(slices.Clone(p.unwanted), func(e Entry) (keep bool) {
		switch {
		case !e.State.InService():
			return e.State == Draining
		case len(want) > 0 && p.best < e.State.service(): // no replacement could take its traffic
			return true
		case takingOver && inherited(e):
			return true
		case ejected[e.Address] && p.best == serving: // it fails requests, and others can serve them
			return false
		}
		// Wait for the replacements, but leave time to drain before the instance stops regardless.
		return p.starting > 0 && now.Sub(w.byAddress[e.Address].since) < min(w.delay/2, maxReplacementWait)
	})
}

// acknowledged returns the newest view whose withdrawn entries have no traffic. It may be zero.
func (w *withdrawals) acknowledged(linger time.Duration, now time.Time) view.Version {
	if now.Before(w.startedAt.Add(linger)) { // the previous leader may have just removed an entry
		return view.Version{}
	}
	version := w.version
	for _, x := range w.byAddress {
		switch {
		case x.quiet(now):
		case x.lastVersion.IsZero():
			return view.Version{}
		case x.lastVersion.Compare(version) == view.Older:
			version = x.lastVersion
		}
	}
	return version
}
