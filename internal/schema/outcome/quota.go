package outcome

import (
	"maps"
	"math"
	"slices"
)

// IdentityTracker detects when several streams report request results under one client identity, as
// the processes of one service do. Those streams share a [Quota].
type IdentityTracker map[uint64]identityState // keyed by identity hash

// identityState records which stream last reported request results under a client identity.
type identityState struct {
	stream     *Stream // most recent stream
	reportedAt int64   // tick of that stream's last report
	sharedAt   int64   // last tick in which several streams used the identity, or 0
}

// RecordReport notes that stream sent a report in the given tick. shared is true if another stream
// has recently used the same client identity.
func (t IdentityTracker) RecordReport(stream *Stream, tick int64) (shared bool) {
	x := t[stream.hash]
	if x.stream != nil && x.stream != stream && tick-x.reportedAt <= 1 {
		x.sharedAt = tick
	}
	x.stream, x.reportedAt = stream, tick
	t[stream.hash] = x
	return x.sharedAt != 0 && tick-x.sharedAt <= 1
}

// expiryInterval is the number of seconds between sweeps for clients that have stopped reporting.
const expiryInterval = 64

// Expire forgets identities that have stopped reporting. It acts once every expiryInterval ticks.
func (t IdentityTracker) Expire(tick int64) {
	if tick%expiryInterval == 0 {
		maps.DeleteFunc(t, func(_ uint64, x identityState) bool { return tick-x.reportedAt > 1 })
	}
}

// Quota limits how many request results per second count from each client identity, so that opening
// more streams gains a client no influence. Each instance has its own Quota.
type Quota struct {
	tick  int64
	seen  ClientSet    // the identities that have reported recently; colliding ones share a limit
	usage []quotaUsage // one for each member of seen, in order
}

// quotaUsage counts one identity's request results against its per-second limit. Counts above the
// limit are scaled down, which can leave fractions of a result.
type quotaUsage struct {
	prev, cur                    uint16 // results reported in the previous and current second
	okRemainder, failedRemainder uint16 // fractions carried over to the next report, in units of 1/65536
	refusalCounted               bool   // a refused connection has been counted this second
}

// Scale reduces the request counts of one report to fit the sender's quota, which is about
// [MaxResultsPerClient] per second. Rounding remainders carry over to the sender's next report.
func (q *Quota) Scale(x Outcomes, tick int64) Outcomes {
	q.advanceTo(tick)
	n := x.OK + x.Failed
	at := (q.seen & (x.Reporters - 1)).Count() // x.Reporters has one member
	if q.seen&x.Reporters == 0 {
		q.seen, q.usage = q.seen|x.Reporters, slices.Insert(q.usage, at, quotaUsage{})
	}
	u := &q.usage[at]
	u.cur = uint16(min(uint32(u.cur)+n, math.MaxUint16))
	part := MaxResultsPerClient << 16 / max(uint32(u.prev), uint32(u.cur), MaxResultsPerClient)
	ok, failed := uint32(u.okRemainder)+x.OK*part, uint32(u.failedRemainder)+x.Failed*part
	u.okRemainder, u.failedRemainder = uint16(ok), uint16(failed)
	x.OK, x.Failed = ok>>16, failed>>16
	if x.Refused != 0 && !u.refusalCounted { // never round away the first refused connection of a tick
		x.Failed, u.refusalCounted = max(x.Failed, 1), true
	}
	if x.Compared > 0 {
		x.Compared, x.ExpectedMilliFailures = x.OK+x.Failed, x.ExpectedMilliFailures/uint64(n)*uint64(x.OK+x.Failed)
	}
	x.Unanswered = min(x.Unanswered, x.Failed)
	if x.Failed == 0 {
		x.Failing, x.Refused = 0, 0
	}
	return x
}

// advanceTo starts counting usage for a new tick, and remembers the usage of the tick before it.
func (q *Quota) advanceTo(tick int64) {
	if q.tick == tick {
		return
	}
	kept := q.usage[:0]
	for i, rest := 0, q.seen; rest != 0; i, rest = i+1, rest&(rest-1) {
		u := quotaUsage{okRemainder: q.usage[i].okRemainder, failedRemainder: q.usage[i].failedRemainder}
		if tick == q.tick+1 {
			u.prev = q.usage[i].cur
		}
		if u == (quotaUsage{}) {
			q.seen &^= rest & -rest
		} else {
			kept = append(kept, u)
		}
	}
	q.usage = kept
	q.tick = tick
}
