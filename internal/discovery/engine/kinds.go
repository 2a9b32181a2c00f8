package engine

// Store kinds of discovery.
const (
	KindContract = "contract" // health contract, keyed by service
	KindPolicy   = "policy"   // policy, keyed by service
	KindGuard    = "guard"    // guard trips in hold mode, keyed by service
	KindHandles  = "handles"  // the instance handle reservation
)
