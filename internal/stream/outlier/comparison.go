package outlier

import (
	"cmp"
	"slices"
	"time"
)

const (
	// maxPeers bounds the work for each suspect instance.
	maxPeers = 16
	// minBadResults is the least number of slow or failed requests that starts a penalty.
	minBadResults = 3
	// recoveryResults is the number of consecutive good results that ends a penalty.
	recoveryResults = 3
	// recentResults is the number of results that show an instance's current state.
	recentResults = 8
	// minConcurrentEvidence is the log-likelihood ratio required against only the results that the peers
	// had in the same period. It tells a bad instance from the first one to meet a shared problem.
	minConcurrentEvidence = 6
)

// comparison is one evaluation of one group.
type comparison struct {
	members     []*History // not ejected
	ejected     int
	absent      int // instances that are in use, but have no History for the route
	clock       uint32
	weighted    bool // see Policy.Weighted
	peers       []peer
	unconfirmed bool // see Detector.unconfirmed
}

// peer is an instance without a penalty, with which the others are compared.
type peer struct {
	history *History
	results samples
}

// symptom is one kind of bad result: those with levels from least to most.
type symptom struct {
	penalty     Penalty
	least, most level
	minRate     float64 // the fraction of bad results that justifies a penalty
}

func (s symptom) matches(one sample) bool { return one.level() >= s.least && one.level() <= s.most }

// count returns the results with the symptom as Failed, and the others as OK.
func (s symptom) count(results ...sample) (c Counts) {
	for _, one := range results {
		if s.matches(one) {
			c.Failed++
		} else {
			c.OK++
		}
	}
	return c
}

// evaluate returns the penalty that each member should have, and updates its latency threshold.
func (c *comparison) evaluate(policy Policy, uptime time.Duration) []Penalty {
	c.choosePeers()
	threshold := c.threshold(policy)
	symptoms := []symptom{{Failing, failure, failure, 0.25}}
	if !policy.Slow.Disabled {
		symptoms = append(symptoms, symptom{Slow, threshold + 1, failure - 1, 0.5})
	}
	expiry := idleExpiry
	if c.weighted {
		expiry = weightedIdleExpiry
	}
	penalties, buf := make([]Penalty, len(c.members)), make(samples, 0, historySize)
	for i, h := range c.members {
		h.threshold.Store(uint32(threshold))
		if count := h.count.Load(); count != h.evaluated {
			h.evaluated, h.activeAt = count, uptime
		}
		if policy.Disabled || uptime-h.activeAt > expiry {
			continue
		}
		own := h.appendTo(buf)
		for _, s := range symptoms {
			if penalties[i] == None && c.deservesPenalty(h, own, s) {
				penalties[i] = s.penalty
			}
		}
	}
	c.limit(penalties)
	return penalties
}

// choosePeers selects the members without a penalty that have the most recent results.
func (c *comparison) choosePeers() {
	for _, h := range c.members {
		if !h.Penalized() && h.count.Load() > 0 {
			c.peers = append(c.peers, peer{history: h})
		}
	}
	if len(c.peers) > maxPeers {
		age := func(p peer) uint16 { return p.history.at(p.history.count.Load()).age(c.clock) }
		slices.SortFunc(c.peers, func(a, b peer) int { return cmp.Compare(age(a), age(b)) })
		c.peers = c.peers[:maxPeers]
	}
	buf := make(samples, len(c.peers)*historySize)
	for i := range c.peers {
		c.peers[i].results = c.peers[i].history.appendTo(buf[i*historySize:][:0])
	}
}

// threshold returns the latency above which a request is slow. Its baseline is the median of the
// peers' medians, which up to half of them cannot raise.
func (c *comparison) threshold(policy Policy) level {
	medians := make([]level, 0, maxPeers)
	for _, p := range c.peers {
		if m := p.results.median(); m != 0 {
			medians = append(medians, m)
		}
	}
	baseline := lowerMedian(medians).duration()
	if baseline == 0 {
		return levelOf(minReportedAge)
	}
	const longest = float64(24 * time.Hour) // prevents an overflow
	return levelOf(max(time.Duration(min(float64(baseline)*policy.Slow.Ratio(), longest)), baseline+policy.Slow.Floor()))
}

// countPeers counts the symptom in the results that part selects from each peer other than h.
func (c *comparison) countPeers(h *History, s symptom, part func(samples) samples) (sum Counts) {
	for _, p := range c.peers {
		if p.history != h {
			sum = sum.Plus(s.count(part(p.results)...))
		}
	}
	return sum
}

// deservesPenalty reports whether the instance has the symptom now, and clearly more than its peers. A
// new penalty needs stronger evidence than one that continues.
func (c *comparison) deservesPenalty(h *History, own samples, s symptom) bool {
	recent := func(all samples) samples { return all.latest(recentResults) }
	rate, normalAt := s.count(recent(own)...).FailureRate(), &h.normalAt[s.penalty-Failing]
	if rate == 0 || rate <= 1.5*c.countPeers(h, s, recent).FailureRate() {
		// Without this, results from a shared problem would count once busier peers had replaced theirs.
		*normalAt = h.evaluated
		return false
	}
	if c.weighted && h.Penalty() == s.penalty {
		return true
	}
	if rate < 0.25 || !slices.ContainsFunc(own.latest(recoveryResults), s.matches) {
		if s.penalty == Slow && h.Penalty() == Slow { // one expensive request must not renew the penalty
			*normalAt = h.evaluated
		}
		return false
	}
	return h.Penalized() || c.isOutlier(h, own.latest(int(min(h.evaluated-*normalAt, historySize))), s)
}

// isOutlier reports whether the instance's latest results, for some number of them, have the symptom
// more than twice as often as the peers', by a margin that chance does not explain.
func (c *comparison) isOutlier(h *History, own samples, s symptom) bool {
	peers := c.countPeers(h, s, func(p samples) samples { return p })
	var window, worst Counts
	var onset sample
	var evidence float64
	for i, one := range own {
		window = window.Plus(s.count(one))
		if i+1 < len(own) && own[i+1].age(c.clock) == one.age(c.clock) {
			continue // a tick adds overdue requests in order of age, so some of them are not a fair sample
		}
		if rate := window.FailureRate(); window.Failed < minBadResults || rate < s.minRate || rate <= 2*peers.FailureRate() {
			continue
		}
		if e := window.logLikelihoodRatio(peers); e > evidence {
			worst, onset, evidence = window, one, e
		}
	}
	if evidence < minLogLikelihoodRatio {
		return false
	}
	concurrent := c.countPeers(h, s, func(p samples) samples {
		if i := slices.IndexFunc(p, func(one sample) bool { return one.age(c.clock) > onset.age(c.clock) }); i >= 0 {
			return p[:i]
		}
		return p
	})
	if worst.FailureRate() <= 2*concurrent.FailureRate() {
		return false
	}
	confirmed := worst.logLikelihoodRatio(concurrent) >= minConcurrentEvidence
	c.unconfirmed = c.unconfirmed || !confirmed
	return confirmed
}

// limit removes the penalties that would leave less than half of the group with its normal share.
// Existing penalties take precedence over new ones.
func (c *comparison) limit(penalties []Penalty) {
	allowed := (len(c.members)+c.absent+c.ejected)/2 - c.ejected
	for _, existing := range []bool{true, false} {
		for i, h := range c.members {
			if penalties[i] != None && h.Penalized() == existing {
				if allowed--; allowed < 0 {
					penalties[i] = None
				}
			}
		}
	}
}
