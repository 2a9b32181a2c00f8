package view

// GuardFloor is the fraction of a service's endpoints, in thousandths, that a client keeps in
// rotation when health would remove more. Zero means the default, one half.
type GuardFloor int32

// NoFloor makes clients follow health even if no endpoint is left.
const NoFloor GuardFloor = -1

// MinEndpoints returns how many of n endpoints must stay in rotation.
func (f GuardFloor) MinEndpoints(n int) int {
	switch {
	case f == NoFloor:
		return 0
	case f <= 0 || f > 1000:
		f = DefaultGuardFloor
	}
	return (n*int(f) + 999) / 1000
}

// DefaultGuardFloor is the default guard floor, in thousandths.
const DefaultGuardFloor = 500
