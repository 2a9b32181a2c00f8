package dispatch

// Supply is a queue's ability to serve requests, regardless of its load.
type Supply uint8

const (
	// NoSupply means that no instance is usable, or known to be about to become so.
	NoSupply Supply = iota
	// Expected means that the view lists a healthy instance that its host has not offered.
	Expected
	// Available means that an instance is usable, or that the route holds requests for a deploy.
	Available
)

// Supply reports whether waiting in the queue can succeed. It ignores the instances for which reachable
// returns false.
func (q *Queue) Supply(reachable func(*Instance) bool) Supply {
	for _, inst := range q.selectable {
		if reachable(inst) {
			return Available
		}
	}
	switch {
	case q.rules != nil && q.rules.Hold:
		return Available
	case q.expectsHealthyInstance():
		return Expected
	}
	return NoSupply
}
