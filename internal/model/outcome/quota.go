package outcome

import (
	"maps"
	"math"
	"math/bits"
)

// Identities detects clients that report request results over several streams under one identity,
// such as the processes of one service. Those streams share one limit on results; see [Quota].
type Identities map[uint64]identityState // keyed by identity hash

// identityState records which stream last reported request results under a client identity.
type identityState struct {
	stream *Stream // most recent stream
	at     int64   // second of its last report
	shared int64   // last second in which several streams used the identity, or 0
}

// Shared records that stream t sent a report at second now. It reports whether another stream has
// recently used the same client identity.
func (s Identities) Shared(t *Stream, now int64) bool {
	x := s[t.hash]
	if x.stream != nil && x.stream != t && now-x.at <= 1 {
		x.shared = now
	}
	x.stream, x.at = t, now
	s[t.hash] = x
	return x.shared != 0 && now-x.shared <= 1
}

// expiryInterval is the number of seconds between sweeps for clients that have stopped reporting.
const expiryInterval = 64

// Expire periodically removes identities that have stopped reporting. now is in seconds.
func (s Identities) Expire(now int64) {
	if now%expiryInterval == 0 {
		maps.DeleteFunc(s, func(_ uint64, x identityState) bool { return now-x.at > 1 })
	}
}

// Quota limits streams with the same client identity to a total of [Cap] results per second for one
// instance. To keep its size fixed, identities that hash to the same one of 64 entries share a limit.
type Quota struct {
	tick  int64
	usage [64]quotaUsage
}

// quotaUsage counts one identity's request results against its per-second limit.
type quotaUsage struct {
	prev, cur  uint16 // results in the previous and current second
	ok, failed uint16 // fractional results carried over, in 1/65536
	refused    bool   // a refusal has been counted this second
}

// Scale reduces the request counts in x so that all streams of its client together count for about
// [Cap] results per second. Fractions carry over to the next report, but each second's first refused
// connection counts immediately.
func (v *Quota) Scale(x Outcomes, now int64) Outcomes {
	v.rotate(now)
	n := x.OK + x.Failed
	u := &v.usage[bits.TrailingZeros64(uint64(x.Reporters))]
	u.cur = uint16(min(uint32(u.cur)+n, math.MaxUint16))
	part := Cap << 16 / max(uint32(u.prev), uint32(u.cur), Cap)
	ok, failed := uint32(u.ok)+x.OK*part, uint32(u.failed)+x.Failed*part
	u.ok, u.failed = uint16(ok), uint16(failed)
	x.OK, x.Failed = ok>>16, failed>>16
	if x.Refused != 0 && !u.refused {
		x.Failed, u.refused = max(x.Failed, 1), true
	}
	if x.Compared > 0 {
		x.Compared, x.Expected = x.OK+x.Failed, x.Expected/uint64(n)*uint64(x.OK+x.Failed)
	}
	x.Unanswered = min(x.Unanswered, x.Failed)
	if x.Failed == 0 {
		x.Failing, x.Refused = 0, 0
	}
	return x
}

// rotate starts counting for the second now, keeping the preceding second's counts in prev.
func (v *Quota) rotate(now int64) {
	if v.tick == now {
		return
	}
	consecutive := now == v.tick+1
	for i := range v.usage {
		x := &v.usage[i]
		if x.prev = x.cur; !consecutive {
			x.prev = 0
		}
		x.cur, x.refused = 0, false
	}
	v.tick = now
}
