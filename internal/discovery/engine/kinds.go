package engine

// Store kinds of discovery.
const (
	KindContract   = "contract"   // service name: its health contract
	KindGovernance = "governance" // service name: its policy
	KindGuard      = "guard"      // service name: trips of its guard that a person decides
	KindHandles    = "handles"    // "instances": the first handle that was never given away
)
