package eligibility

import (
	"fmt"
	"math/bits"
	"strconv"
)

// sum is a count of samples in which older ones weigh less. It is a fixed-point number in units of
// 1/65536, so that every machine computes the same result.
type sum uint64

const one sum = 1 << 16

// decay is a per-second decay factor in units of 1/2^32.
type decay uint64

// decayForHalfLife returns the largest factor that at least halves a count in the given time. It uses
// binary search because floating-point results can differ between machines.
func decayForHalfLife(seconds int) decay {
	low, high := decay(0), decay(1)<<32-1
	for low < high {
		mid := (low + high + 1) / 2
		if mid.power(seconds) <= 1<<31 {
			low = mid
		} else {
			high = mid - 1
		}
	}
	return low
}

// power returns the total decay over the given number of seconds.
func (d decay) power(seconds int) decay {
	out := decay(1) << 32
	for base := d; seconds > 0; seconds >>= 1 {
		if seconds&1 == 1 {
			out = out.times(base)
		}
		base = base.times(base)
	}
	return out
}

func (d decay) times(o decay) decay {
	hi, lo := bits.Mul64(uint64(d), uint64(o))
	return decay(hi<<32 | lo>>32)
}

// after returns s decayed by the given number of seconds.
func (d decay) after(s sum, seconds int64) sum {
	switch {
	case s == 0 || seconds <= 0:
		return s
	case seconds > 1<<12: // every count has decayed to zero by then
		return 0
	}
	hi, lo := bits.Mul64(uint64(s), uint64(d.power(int(seconds))))
	return sum(hi<<32 | lo>>32)
}

// spread returns the weighted count of n results that arrived evenly over the last span seconds.
// Older results weigh less, so a batch counts no more than if it had been reported every second.
func (d decay) spread(n sum, span int) sum {
	if span <= 1 {
		return n
	}
	var total uint64
	at := decay(1) << 32
	for range span {
		total += uint64(at)
		at = at.times(d)
	}
	hi, lo := bits.Mul64(uint64(n), total/uint64(span))
	return sum(hi<<32 | lo>>32)
}

// Permille is a rate or weight in thousandths. In JSON it is a number between 0 and 1.
type Permille uint16

func (p Permille) fraction() float64 { return float64(p) / 1000 }

// MarshalJSON encodes p as a number between 0 and 1.
func (p Permille) MarshalJSON() ([]byte, error) {
	return []byte(strconv.FormatFloat(p.fraction(), 'g', -1, 64)), nil
}

// UnmarshalJSON reads a number between 0 and 1.
func (p *Permille) UnmarshalJSON(text []byte) error {
	x, err := strconv.ParseFloat(string(text), 64)
	if err != nil || !(x >= 0 && x <= 1) {
		return fmt.Errorf("invalid fraction %s: must be a number between 0 and 1", text)
	}
	*p = Permille(x*1000 + 0.5)
	return nil
}

// share returns part/whole, or 0 if whole is 0.
func share(part, whole sum) Permille {
	if whole == 0 {
		return 0
	}
	hi, lo := bits.Mul64(uint64(min(part, whole)), 1000)
	q, _ := bits.Div64(hi, lo, uint64(whole))
	return Permille(q)
}
