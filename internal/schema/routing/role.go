package routing

// Role says which requests without a tag a split gets.
//
//	          a share   sessions   rescues   hashed assets
//	Serving   yes       yes        yes       yes
//	Standby             yes        yes       yes
//	Bypassed                       yes       yes
//	Assets                                   yes
//	Tagged
type Role uint8

const (
	Serving  Role = iota
	Standby       // a newer revision has replaced it
	Bypassed      // the others have its share for as long as it has no healthy instance
	Assets        // it has lost its traffic, but clients may still have its pages
	Tagged        // only its tag leads to it
)

// Role returns the split's role.
func (s Split) Role() Role {
	switch {
	case s.SessionsOnly:
		return Standby
	case s.AssetsOnly:
		return Assets
	case s.Percent != 0:
		return Serving
	case s.Tag != "":
		return Tagged
	}
	return Bypassed
}

// ReducedTo returns s without a share or tag, in the role [Standby] or [Assets].
func (s Split) ReducedTo(role Role) Split {
	s.Percent, s.Tag = 0, ""
	s.SessionsOnly, s.AssetsOnly = role == Standby, role == Assets
	return s
}

// TakesRescues reports whether a split with the role can be the baseline of another.
func (r Role) TakesRescues() bool { return r == Serving || r == Standby || r == Bypassed }

// SuppliesAssets reports whether a split with the role is asked for the content-hashed files that others lack.
func (r Role) SuppliesAssets() bool { return r != Tagged }

// Replaced reports whether the role is that of a revision which has lost its traffic for good. Its instances are
// no part of the service's capacity, and their requests no sample of its traffic.
func (r Role) Replaced() bool { return r == Standby || r == Assets }
