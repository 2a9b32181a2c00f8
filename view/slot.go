package view

import (
	"slices"
	"strconv"
	"strings"
)

// An instance ID that a host generates is a ULID whose last SlotTagLength characters identify the
// host, revision and slot. They stay the same when the slot's process is restarted.
const (
	InstanceIDLength = 26
	SlotTagLength    = 10
)

// SameSlot reports whether two instance IDs are equal, or belong to processes of the same slot and
// revision. A client that picked one of them can accept a response from the other.
func SameSlot(a, b string) bool {
	const tag = InstanceIDLength - SlotTagLength
	return a == b || len(a) == InstanceIDLength && len(b) == InstanceIDLength && a[tag:] == b[tag:]
}

// SlotRange is the slots of a revision with Start <= index < End.
type SlotRange struct {
	Revision string `json:"revision"`
	Start    int    `json:"start"`
	End      int    `json:"end"`
}

// SlotIndex returns the index in a slot ID of the form REVISION.INDEX.
func SlotIndex(revision, slot string) (index int, ok bool) {
	dot := strings.LastIndexByte(slot, '.')
	if dot < 0 || slot[:dot] != revision {
		return 0, false
	}
	index, err := strconv.Atoi(slot[dot+1:])
	return index, err == nil
}

// Revokes reports whether the slot was taken away from its host.
func (r Route) Revokes(slot string) bool {
	return slices.ContainsFunc(r.Revoked, func(s SlotRange) bool {
		index, ok := SlotIndex(s.Revision, slot)
		return ok && s.Start <= index && index < s.End
	})
}
