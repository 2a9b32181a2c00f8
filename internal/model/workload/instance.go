// Package workload defines the state that hosts report about themselves and their instances. Both
// deploy and discovery consume these reports.
package workload

import (
	"crypto/sha256"
	"encoding/base32"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/naming"
)

var ulidEncoding = base32.NewEncoding("0123456789ABCDEFGHJKMNPQRSTVWXYZ")

// InstanceID returns the ID for a process in a slot: the given ULID with its last characters
// replaced by a hash of the host, slot and revision UID. See [naming.SameSlot].
func InstanceID(ulid, host, slot, revisionUID string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", host, slot, revisionUID))
	tag := ulidEncoding.EncodeToString(sum[:])[:naming.SlotTagLength]
	return ulid[:naming.InstanceIDLength-naming.SlotTagLength] + tag
}

// InstanceState is what a host knows of one process.
type InstanceState string

const (
	InstanceStarting InstanceState = "starting"
	InstanceLive     InstanceState = "live"     // runs, its own socket listens on its port, ready path answers
	InstanceDraining InstanceState = "draining" // withdrawn; no new leases
	InstanceExited   InstanceState = "exited"
)

// Instance is one process in a slot, as its host last reported it.
type Instance struct {
	ID       string `json:"id"` // one process's, never used again
	Slot     string `json:"slot"`
	Service  string `json:"service"`
	Revision string `json:"revision"`
	// Minted is the UID of the revision that the instance was started for.
	Minted  string        `json:"minted,omitempty"`
	Host    string        `json:"host"`
	Zone    string        `json:"zone"`
	Address string        `json:"address"` // host:port that it listens on
	State   InstanceState `json:"state"`
	Pid     int           `json:"pid"`
	// Restarts counts the slot's earlier processes under this assignment.
	Restarts int   `json:"restarts"`
	Round    int32 `json:"round"`
	// LiveFor is how long it has been live without a break, by the host's
	// monotonic clock, as of the report; zero when not live.
	LiveFor time.Duration `json:"liveFor"`
	// Detail is for people: what it listens on instead, how it exited, its last lines.
	Detail string `json:"detail,omitempty"`
	// LastLines of its output, when it is not live.
	LastLines []string `json:"lastLines,omitempty"`
	// ExitStatus is shown as text: "exit status 3", "signal: killed", "unknown (adopted)".
	ExitStatus string `json:"exitStatus,omitempty"`
	Adopted    bool   `json:"adopted,omitempty"`
	// HostError is set if the host, rather than the release, caused the launch to fail.
	HostError bool `json:"hostError,omitempty"`
	// Before says how the process before it in its slot ended by itself, and
	// its last line; empty when there was none.
	Before string `json:"before,omitempty"`
	// Word is what it says about itself.
	Word Word `json:"word,omitzero"`
	// Away are its credits that gateways have which its host does not hear,
	// :: gateway name → credits.
	Away map[string]int `json:"away,omitempty"`
}
