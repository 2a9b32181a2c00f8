package view

// GuardFloor is the fraction of a service's endpoints, in thousandths, that a client keeps in
// rotation when health would remove more. Zero means the default, one half.
type GuardFloor int32

// NoFloor makes clients follow health even if no endpoint is left.
const NoFloor GuardFloor = -1

// of returns how many of n endpoints must stay in rotation.
func (f GuardFloor) of(n int) int {
	switch {
	case f == NoFloor:
		return 0
	case f <= 0 || f > 1000:
		f = defaultFraction
	}
	return (n*int(f) + 999) / 1000
}

// Floor returns the guard floor of the most recently assembled view. There is none if the policy
// or an operator has chosen to follow health below the guard's fraction.
func (a *Assembler) Floor() GuardFloor {
	if a.Policy.Mode == Honour {
		return NoFloor
	}
	for _, m := range a.last {
		if m.tripped && !m.mark.DegradedConfidence { // an operator accepted the removals
			return NoFloor
		}
	}
	return GuardFloor(a.Policy.Fraction)
}
