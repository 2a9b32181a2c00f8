package workload

import "time"

// Heard says that what the host reported can be taken for what is.
func (h HostState) Heard() bool { return h.Connected && h.Silent < BehindAfter }

// BehindAfter is the silence after which a gateway is behind.
const BehindAfter = 5 * time.Second

// Host is one known host.
type Host struct {
	Name    string    `json:"name"`
	Zone    string    `json:"zone"`
	Entered time.Time `json:"entered"`
	// Retired says that a person ended its membership: nothing waits for it.
	// The record stays, because slots may name it; attaching again ends it.
	Retired bool `json:"retired,omitempty"`
	// Draining says that a person wants nothing to run there.
	Draining bool `json:"draining,omitempty"`
	// IP is the address of the host's instances.
	IP string `json:"ip,omitempty"`
	// IPConfirmed is true if the host's connection comes from IP. It is not stored.
	IPConfirmed bool `json:"-"`
}

// HostState is one host as the leader sees it now.
type HostState struct {
	Host
	Connected bool
	// Silent is how long nothing was heard, by the leader's monotonic clock.
	Silent time.Duration
	// Reported says that its instances are known since it connected.
	Reported  bool
	Instances []Instance
	// Rejected identifies reported instances without a valid assignment. They are not in Instances.
	Rejected []Instance
	// Answers is how often it told all that it runs.
	Answers uint64
	// Ended are instances of which it told within the last minute that they ended,
	// and which it lists no more; sorted.
	Ended []string
	// Leaving says that its process is ending in order, as it told; it holds
	// until the host attaches again.
	Leaving bool
	// Left says that it told at its end that nothing that it ran runs any more.
	Left bool
	// Free bytes on the disk of its folder; zero where it has not told.
	Free int64
	// Refuses says why it takes no more instances; empty when it does.
	Refuses string
}
