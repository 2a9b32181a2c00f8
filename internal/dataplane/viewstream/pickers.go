package viewstream

import (
	"fmt"
	"iter"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/slo"
)

// roleGateway is the role of who routes by the route table and the credits that
// hosts give: its view has it choose among those. What it may still route to is
// told by these, not by its view.
const roleGateway = "gateway"

// MayPick returns the callers whose views may still name one of the instances. Connected callers
// count until they acknowledge a view without them, for at most routing.Grace. Disconnected callers
// count until they return or their expected readmission time has passed. Gateways are not included.
func (s *Server) MayPick(of string, instances []string) (p routing.Pickers) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	t, sessions, now := s.topics[of], s.sessions[of], s.now()
	if len(instances) == 0 {
		return p
	}
	if t == nil || t.newest == nil {
		if sessions.disconnected(now).Nobody() && (t == nil || t.lacking(anyVersion).Nobody()) {
			return p
		}
		return routing.Pickers{Why: "callers, who hold a view from before any that is published yet"}
	}
	since, out := routing.Without(t.newestFirst(), instances)
	if !out {
		return routing.Pickers{Why: "the view, which names it still"}
	}
	version, until := slo.NumberOf(since.View.Version), since.At+routing.Grace
	if sessions != nil {
		until = max(until, sessions.catchUpUntil)
	}
	if now < until {
		p = t.lacking(version)
		p.For = until - now
	}
	sessions.addStale(&p, version, now)
	p.Among += sessions.absent()
	p.Extended = !p.Nobody() && now >= since.At+routing.Grace
	return p
}

// lacking returns the connected callers that may be using a view older than n.
func (t *topic) lacking(n slo.Number) (p routing.Pickers) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p.Among = t.holders.count
	for h := range t.holders.all() {
		switch before := slo.NumberOf(h.applied).Before(n); {
		case h.sub.role == roleGateway:
		case h.sub.relays():
			if before && t.newest != nil {
				p.Add(1, func() string { return h.sub.who() + " itself" })
			}
			behind := h.tally.subscribers - h.tally.reached(n)
			p.Add(behind, func() string { return fmt.Sprintf("%d at %s", behind, h.sub.who()) })
		case before && (t.newest != nil || !h.applied.Zero()):
			p.Add(1, h.sub.who)
		}
	}
	return p
}

// newestFirst are the views that are known, from the newest back.
func (t *topic) newestFirst() iter.Seq[routing.Published] {
	return func(yield func(routing.Published) bool) {
		for _, r := range slices.Backward(t.recent) {
			if !yield(routing.Published{View: r.view, At: r.at}) {
				return
			}
		}
	}
}
