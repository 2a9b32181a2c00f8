package crossregion

import (
	"math/rand/v2"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/view"
)

// Policy divides one service's requests between regions. It is immutable.
type Policy struct {
	service  string
	failover view.Failover
	// planned follows the view. stranded applies if the gateway finds no usable local instance, which the
	// view may not show yet, or at all during a control-plane outage.
	planned, stranded split
	listed            []*peer // all other regions in the policy, whatever their status
	traffic           *traffic
	metrics           *metrics
}

// split is a federation.Split with its regions resolved.
type split struct {
	federation.Split
	peers []*peer // parallel to Split.Peers
}

func (r *Regions) newPolicyLocked(service string, f view.Failover, t *traffic) *Policy {
	plan := func(f view.Failover) split {
		s := split{Split: federation.Plan(&f, r.state.Load().Signal)}
		for _, p := range s.Peers {
			s.peers = append(s.peers, r.peerLocked(p.Region))
		}
		return s
	}
	down := f
	down.Regions = slices.Clone(f.Regions)
	down.Regions[0].HealthyPercent = 0
	p := &Policy{service: service, failover: f, planned: plan(f), stranded: plan(down), traffic: t, metrics: r.metrics}
	for _, region := range f.Regions[1:] {
		p.listed = append(p.listed, r.peerLocked(region.Name))
	}
	return p
}

// Spills reports whether some requests go to another region although local instances are usable.
func (p *Policy) Spills() bool {
	return slices.ContainsFunc(p.planned.Peers, func(s federation.PeerShare) bool { return s.Share > 0 })
}

// choose returns the index of the peer whose share contains draw, or -1 for the local region.
func (s *split) choose(draw float64) int {
	chosen := -1
	draw -= s.Local
	for i, p := range s.Peers {
		if draw >= 0 && p.Share > 0 {
			chosen, draw = i, draw-p.Share
		}
	}
	return chosen
}

// Trip is one request's search for a region. It is not safe for concurrent use.
type Trip struct {
	// draw places the request in the shares, and rampDraw in the traffic of a recovering peer. They are
	// fixed, so that repeated attempts cannot exceed a cap.
	draw, rampDraw float64
	refusals       map[*Gateway]Refusal
	lost           []*peer // the regions in which an attempt got no response
	reconnected    bool    // a gateway has refused the certificate once
}

// NewTrip returns the state for a new request.
func NewTrip() *Trip { return &Trip{draw: rand.Float64(), rampDraw: rand.Float64()} }

// Next returns the gateway for the request's next attempt, or nil if the request stays in the local
// region. It tries the region whose share the request is in, and then the others in order.
func (t *Trip) Next(p *Policy, localUsable bool) *Gateway {
	if localUsable {
		return t.next(&p.planned, true)
	}
	if g := t.next(&p.stranded, true); g != nil {
		return g
	}
	return t.next(&p.stranded, false)
}

// next searches the peers in s. If cautious is set, it avoids those that have failed recently.
func (t *Trip) next(s *split, cautious bool) *Gateway {
	first := s.choose(t.draw)
	if first < 0 {
		return nil
	}
	try := func(p *peer) *Gateway {
		if cautious && (t.rampDraw >= p.admitted() || slices.Contains(t.lost, p)) {
			return nil
		}
		return p.pick(t.refusals)
	}
	g := try(s.peers[first])
	for i := 0; g == nil && i < len(s.peers); i++ {
		g = try(s.peers[i])
	}
	return g
}

// Refused excludes a gateway that did not execute the request. The first gateway that refuses the
// certificate stays eligible, because a new connection may have a renewed one.
func (t *Trip) Refused(g *Gateway, reason Refusal) {
	if reason == RefusedUnknownPeer && !t.reconnected {
		t.reconnected = true
		return
	}
	if t.refusals == nil {
		t.refusals = map[*Gateway]Refusal{}
	}
	t.refusals[g] = reason
}

// Lost records that the connection to g failed during the request. The region's other gateways are
// probably behind the same partition, so they become the last resort.
func (t *Trip) Lost(g *Gateway) { t.lost = append(t.lost, g.peer) }

// Refusal returns the reason for which some gateway refused the request, or "" if none did. It
// prefers RefusedOverLimit, which means that a retry can succeed soon.
func (t *Trip) Refusal() (region string, reason Refusal) {
	for g, r := range t.refusals {
		if reason != RefusedOverLimit {
			region, reason = g.Region(), r
		}
	}
	return region, reason
}

// SpillCap returns the policy's maxSpillPercent, and whether it keeps the request from the other regions
// although no local instance is usable.
func (t *Trip) SpillCap(p *Policy) (percent int, exceeded bool) {
	return p.failover.MaxSpillPercent, len(p.stranded.peers) > 0 && p.stranded.choose(t.draw) < 0
}

// AwaitsPeer reports whether a request that nothing can serve now should wait, because a peer's gateway
// may be restarting. It lets the request return to the gateways that refused it for that reason.
func (t *Trip) AwaitsPeer(p *Policy) (wait bool) {
	for g, reason := range t.refusals {
		if reason == RefusedRestarting {
			delete(t.refusals, g)
			wait = true
		}
	}
	// While a region's only gateway restarts, the view reports no healthy instances there.
	mayLeave := len(p.stranded.peers) == 0 || p.stranded.choose(t.draw) >= 0
	return wait || mayLeave && slices.ContainsFunc(p.listed, (*peer).justLost)
}
