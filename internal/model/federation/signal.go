package federation

// Signal is the out-of-band statement of which regions are evacuated. It reaches gateways without any
// control plane. The zero value evacuates nothing.
type Signal struct {
	// Sequence increases with each change.
	Sequence uint64 `json:"sequence"`
	// Regions holds the regions that have ever been turned off, by name.
	Regions map[string]RegionSignal `json:"regions,omitempty"`
}

// RegionSignal is a Signal's entry for one region.
type RegionSignal struct {
	Off bool `json:"off,omitempty"`
	// OffSequence is the Sequence at which the region was last turned off. It remains after the region
	// is turned on, so that a control plane that missed the evacuation still shifts traffic back in steps.
	OffSequence uint64 `json:"offSequence"`
	// Automatic is set if a program turned the region off, so the shift-back needs no confirmation.
	Automatic bool   `json:"automatic,omitempty"`
	Reason    string `json:"reason,omitempty"`
	Actor     string `json:"actor,omitempty"`
}

// SignalSources lists the places from which a region reads the Signal.
type SignalSources struct{}
