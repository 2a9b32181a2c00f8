package naming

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
