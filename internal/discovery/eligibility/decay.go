package eligibility

import (
	"fmt"
	"math/bits"
	"strconv"
)

// decayedCount is a count of samples in which older ones weigh less. It is a fixed-point number in units of
// 1/65536, so that every machine computes the same result.
type decayedCount uint64

const oneSample decayedCount = 1 << 16 // the fixed-point value of one new sample

// decayFactor is the fraction of a count that remains after one second, in units of 1/2^32.
type decayFactor uint64

// decayForHalfLife returns the largest factor that at least halves a count in the given time. It uses
// binary search because floating-point results can differ between machines.
func decayForHalfLife(seconds int) decayFactor {
	low, high := decayFactor(0), decayFactor(1)<<32-1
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
func (d decayFactor) power(seconds int) decayFactor {
	out := decayFactor(1) << 32
	for base := d; seconds > 0; seconds >>= 1 {
		if seconds&1 == 1 {
			out = out.multiply(base)
		}
		base = base.multiply(base)
	}
	return out
}

func (d decayFactor) multiply(o decayFactor) decayFactor {
	hi, lo := bits.Mul64(uint64(d), uint64(o))
	return decayFactor(hi<<32 | lo>>32)
}

// apply returns what remains of count after the given number of seconds.
func (d decayFactor) apply(count decayedCount, seconds int64) decayedCount {
	switch {
	case count == 0 || seconds <= 0:
		return count
	case seconds > 1<<12: // every count has decayed to zero by then
		return 0
	}
	hi, lo := bits.Mul64(uint64(count), uint64(d.power(int(seconds))))
	return decayedCount(hi<<32 | lo>>32)
}

// applyToBatch returns what remains of count if its samples arrived evenly over the last spanSeconds.
// A batch thus weighs no more than if it had been reported every second.
func (d decayFactor) applyToBatch(count decayedCount, spanSeconds int) decayedCount {
	if spanSeconds <= 1 {
		return count
	}
	var total uint64
	at := decayFactor(1) << 32
	for range spanSeconds {
		total += uint64(at)
		at = at.multiply(d)
	}
	hi, lo := bits.Mul64(uint64(count), total/uint64(spanSeconds))
	return decayedCount(hi<<32 | lo>>32)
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

// ratio returns part/whole in thousandths, or 0 if whole is 0.
func ratio(part, whole decayedCount) Permille {
	if whole == 0 {
		return 0
	}
	hi, lo := bits.Mul64(uint64(min(part, whole)), 1000)
	q, _ := bits.Div64(hi, lo, uint64(whole))
	return Permille(q)
}
