package viewstream

import (
	"crypto/sha256"
	"encoding/binary"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/admission"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/slo"
)

// sessionID identifies a subscriber process at every server. The key includes the authenticated
// identity, so a subscriber cannot return or close on behalf of another identity.
func sessionID(key string) uint64 {
	sum := sha256.Sum256([]byte(key))
	return binary.BigEndian.Uint64(sum[:])
}

func (s *Server) sessionsLocked(service string) *sessions {
	x := s.sessions[service]
	if x == nil {
		x = &sessions{
			deferrals: &s.deferrals, connections: map[uint64]int{},
			missing: map[uint64]absence{}, overdue: map[uint64]absence{},
		}
		s.sessions[service] = x
	}
	return x
}

// SessionCounts returns the number of connected and missing sessions by service, for the next
// leader's [Server.Remember].
func (s *Server) SessionCounts() map[string]int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expireLocked()
	counts := map[string]int{}
	for name, x := range s.sessions {
		// Subscribers can name services that do not exist; those must not grow the record.
		if t := s.topics[name]; t != nil && t.newest != nil || x.inheritedAbsence.wave != nil {
			counts[name] = len(x.connections) + x.absent()
		}
	}
	return counts
}

// DeferredUntil returns when all subscribers whose admission was deferred should have retried.
func (s *Server) DeferredUntil() time.Time { return s.began.Add(s.deferrals.until()) }

// inheritLocked starts waiting for the previous leader's sessions.
func (s *Server) inheritLocked(counts map[string]int) {
	total := 0
	for _, n := range counts {
		total += max(0, n)
	}
	w := *s.joinWaveLocked(min(total, s.population.Known()))
	a := absence{name: "of the previous leader", since: s.now(), wave: &w}
	for name, n := range counts {
		x := s.sessionsLocked(name)
		x.inherited, x.inheritedAbsence = max(0, n), a
	}
}

// readmissionTime estimates how long n subscribers take to be admitted. It assumes that one relay
// is down, and adds half for subscribers that spread unevenly over the others.
func (d Doors) readmissionTime(n int) time.Duration {
	return admission.TimeToAdmit(n, d.Share*max(1, len(d.Relays)-1)) * 3 / 2
}

// joinWaveLocked queues n disconnected subscribers for readmission.
func (s *Server) joinWaveLocked(n int) *wave {
	if now := s.now(); s.wave == nil || s.wave.admitted < now {
		s.wave = &wave{admitted: now}
	}
	w := s.wave
	w.admitted = min(w.admitted+s.doors.readmissionTime(n), s.now()+routing.MaxExtension)
	w.slack = max(w.slack, routing.Grace+s.doors.spread())
	return w
}

// expireLocked stops counting sessions that have missed their deadline.
func (s *Server) expireLocked() {
	now, absent := s.now(), 0
	for name, x := range s.sessions {
		for owes, n := range x.expire(now) {
			if t := s.topics[name]; t != nil {
				t.ledger.LeaveAll(owes, n)
			}
		}
		if len(x.connections)+x.absent()+len(x.overdue)+x.inheritedOverdue == 0 {
			delete(s.sessions, name)
		}
		absent += x.absent()
	}
	// If the wave returned faster than estimated, later sessions queue only behind what is left.
	if admitted := now + s.doors.readmissionTime(absent); s.wave != nil && admitted < s.wave.admitted {
		s.wave = &wave{admitted: admitted}
	}
}

// connectLocked records the subscription of a direct subscriber. Gateways are tracked by their
// route tables instead, and a relay leaves the tracking to the leader.
func (h *holding) connectLocked() {
	s := h.sub.s
	if s.cfg.Relay || h.sub.role == roleGateway {
		return
	}
	if owes, returned := s.sessionsLocked(h.topic.name).connect(h.sub.id, !h.applied.Zero(), s.now()); returned {
		h.owes = owes
	}
}

// disconnectLocked ends the subscription of a direct subscriber, and reports whether its session
// is now missing.
func (h *holding) disconnectLocked() bool {
	sub, t := h.sub, h.topic
	lost := sub.wave != nil && !h.version.Zero()
	switch {
	case sub.role == roleGateway:
	case !sub.s.cfg.Relay:
		var a *absence
		if lost {
			a = &absence{name: "of " + sub.who(), applied: slo.NumberOf(h.applied), owes: h.owes, since: sub.s.now(), wave: sub.wave}
		}
		return sub.s.sessionsLocked(t.name).disconnect(sub.id, a)
	case h.reported && lost:
		t.lost = append(t.lost, sub.id)
	case h.reported:
		t.closed = append(t.closed, sub.id)
	}
	h.reported = false
	return false
}

// relayedAbsence describes a session lost at a relay. Relays report versions only as sums, so it
// assumes the oldest. It returns nil for a nil wave.
func (h *holding) relayedAbsence(w *wave) *absence {
	if w == nil {
		return nil
	}
	a := &absence{name: "at " + h.sub.who(), since: h.sub.s.now(), wave: w}
	if v := h.tally.versions; len(v) > 0 && h.tally.reached(slo.Number{}) == h.tally.subscribers {
		a.applied, a.owes = v[len(v)-1].number, v[len(v)-1].number
	}
	return a
}

// maxRelayedSessions bounds the sessions that are tracked for one service at one relay.
const maxRelayedSessions = 1 << 18

// applyRelayedLocked applies a relay's session changes and returns how many sessions went missing.
func (h *holding) applyRelayedLocked(m *pb.ServiceTally, w *wave) (missing int) {
	x, now := h.sub.s.sessionsLocked(h.topic.name), h.sub.s.now()
	if h.relayed == nil {
		h.relayed = map[uint64]int{}
	}
	remove := func(id uint64, a *absence) {
		if h.relayed[id]--; h.relayed[id] == 0 {
			delete(h.relayed, id)
		}
		if x.disconnect(id, a) {
			missing++
		}
	}
	for _, id := range m.GetClosed() {
		if h.relayed[id] > 0 {
			remove(id, nil)
		} else if owes, awaited := x.forget(id, true); awaited { // closed while the relay was cut off
			h.topic.ledger.Leave(owes)
		}
	}
	for _, id := range m.GetJoined() {
		if len(h.relayed) < maxRelayedSessions {
			h.relayed[id]++
			x.connect(id, true, now)
		}
	}
	a := h.relayedAbsence(w)
	for _, id := range m.GetLost() {
		if h.relayed[id] > 0 {
			remove(id, a)
		}
	}
	return missing
}

// disconnectRelayedLocked ends all sessions at a relay and returns how many went missing.
func (h *holding) disconnectRelayedLocked() (missing int) {
	a := h.relayedAbsence(h.sub.wave)
	for id, connections := range h.relayed {
		for range connections {
			if h.sub.s.sessionsLocked(h.topic.name).disconnect(id, a) {
				missing++
			}
		}
	}
	h.relayed = nil
	return missing
}

// lostSessions counts the distinct sessions that a relay reports as lost.
func lostSessions(m *pb.RelayTally) int {
	ids := map[uint64]bool{}
	for _, x := range m.GetServices() {
		for _, id := range x.GetLost() {
			ids[id] = true
		}
	}
	return len(ids)
}

// maxSessionChanges keeps one relay tally well below gRPC's message size limit.
const maxSessionChanges = 50_000

// takeSessionChanges moves up to limit unreported changes into a relay's tally, and returns how
// many it moved.
func (t *topic) takeSessionChanges(out *pb.ServiceTally, limit int) int {
	left := limit
	take := func(ids *[]uint64) (taken []uint64) {
		n := min(len(*ids), left)
		taken, *ids, left = (*ids)[:n:n], (*ids)[n:], left-n
		return taken
	}
	out.Lost, out.Closed = take(&t.lost), take(&t.closed)
	for h := range t.holders.all() {
		if left > 0 && !h.reported && h.sub.role != roleGateway && !h.sub.relays() {
			h.reported, out.Joined = true, append(out.Joined, h.sub.id)
			left--
		}
	}
	return limit - left
}

// ResetTallies makes the next tallies report all connected sessions again. A relay calls it for
// each new stream to the leader, which counts the relay's sessions as missing until then.
func (s *Server) ResetTallies() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range s.topics {
		t.lost = nil
		for h := range t.holders.all() {
			h.reported = false
		}
	}
}
