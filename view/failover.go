package view

// Failover describes the regions that can serve a service's requests. Unless the service's policy lists other
// regions, it has at most Gateways, which tell clients with stale views of unready and replaced instances.
type Failover struct {
	// Regions lists the local region, and then the other regions in order of preference.
	Regions []RegionStatus `json:"regions,omitempty"`
	// MaxSpillPercent is the largest share of requests that may leave the local region because its
	// instances are unhealthy, from 1 to 100. It does not limit an evacuation.
	MaxSpillPercent int `json:"maxSpillPercent,omitempty"`
	// Gateways lists local gateway listeners as sorted IP:port addresses; see also [MTLSScheme]. While
	// any requests go to another region, clients send all of them to these gateways, which choose the
	// region. If it is empty, clients that call instances directly do not fail over.
	Gateways     []string  `json:"gateways,omitempty"`
	Unrecognized RawFields `json:"unrecognized,omitempty"` // fields added by a newer server
}

// FailoverRevision is the Revision of the activators that choose a region; see [Service.Standby].
const FailoverRevision = "@gateway"

// Enabled reports whether the service can fail over to another region.
func (f *Failover) Enabled() bool { return len(f.Regions) > 0 }

// RegionStatus is a region's ability to serve one service. For a peer region, it is the last status
// that was received, however old.
type RegionStatus struct {
	Name string `json:"name"`
	// HealthyPercent is the percentage of the expected instances that are healthy, rounded up. It is 0
	// if the region does not run or export the service, and 100 if the service is scaled to zero.
	HealthyPercent int `json:"healthyPercent"`
	// AdmitPercent is the percentage of its usual traffic that the region accepts. It is 0 while the
	// region is evacuated, and rises to 100 during a shift-back.
	AdmitPercent int `json:"admitPercent"`
	// SignalSequence identifies the latest region signal that AdmitPercent takes into account.
	SignalSequence uint64    `json:"signalSequence,omitempty"`
	Unrecognized   RawFields `json:"unrecognized,omitempty"` // fields added by a newer server
}
