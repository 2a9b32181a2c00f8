package outcome

import (
	"maps"
	"math"
	"math/bits"
)

// Identities are the identities that report. The processes of one caller share
// theirs, each with a stream of its own: together they weigh as much as one stream
// may. It grows with identities.
type Identities map[uint64]speaker // :: hash of the identity → who spoke by it

type speaker struct {
	stream *Stream // the last that spoke
	at     int64   // the tick in which it did
	shared int64   // the last tick in which another one had spoken just before; 0 is never
}

// Shared notes that a stream speaks, and reports whether others do by its identity.
func (s Identities) Shared(t *Stream, now int64) bool {
	x := s[t.hash]
	if x.stream != nil && x.stream != t && now-x.at <= 1 {
		x.shared = now
	}
	x.stream, x.at = t, now
	s[t.hash] = x
	return x.shared != 0 && now-x.shared <= 1
}

// forgetEvery so many ticks it is looked who speaks no more.
const forgetEvery = 64

func (s Identities) Expire(now int64) {
	if now%forgetEvery == 0 {
		maps.DeleteFunc(s, func(_ uint64, x speaker) bool { return now-x.at > 1 })
	}
}

// Quota are what identities of several streams say of one instance in a second.
// They are told apart by their bits in a sketch, so that it is as much however
// many there are: those of one bit share what one may say.
type Quota struct {
	tick int64
	of   [64]voice
}

type voice struct {
	before, now uint16 // results that were told in the second before, and in this one
	ok, failed  uint16 // parts of a result, in 1/65536, that are still to count
	refused     bool   // a refusal of this second counted
}

// Scale leaves of what one stream saw its part of what all streams of its identity
// may say: each has the same say, whoever speaks first. Of so little that it is no
// whole result the rest counts with what comes next; a refusal counts at once.
func (v *Quota) Scale(x Outcomes, now int64) Outcomes {
	v.turn(now)
	n := x.OK + x.Failed
	one := &v.of[bits.TrailingZeros64(uint64(x.Reporters))]
	one.now = uint16(min(uint32(one.now)+n, math.MaxUint16))
	part := Cap << 16 / max(uint32(one.before), uint32(one.now), Cap)
	ok, failed := uint32(one.ok)+x.OK*part, uint32(one.failed)+x.Failed*part
	one.ok, one.failed = uint16(ok), uint16(failed)
	x.OK, x.Failed = ok>>16, failed>>16
	if x.Refusing != 0 && !one.refused {
		x.Failed, one.refused = max(x.Failed, 1), true
	}
	if x.Compared > 0 {
		x.Compared, x.Expected = x.OK+x.Failed, x.Expected/uint64(n)*uint64(x.OK+x.Failed)
	}
	x.Unanswered = min(x.Unanswered, x.Failed)
	if x.Failed == 0 {
		x.Hurt, x.Refusing = 0, 0
	}
	return x
}

func (v *Quota) turn(now int64) {
	if v.tick == now {
		return
	}
	lately := now == v.tick+1
	for i := range v.of {
		x := &v.of[i]
		if x.before = x.now; !lately {
			x.before = 0
		}
		x.now, x.refused = 0, false
	}
	v.tick = now
}
