package naming

import "strings"

// An instance ID that a host generates is a ULID whose last SlotTagLength characters identify the
// host, revision and slot. They stay the same when the slot's process is restarted.
const (
	InstanceIDLength = 26
	SlotTagLength    = 10
)

// SameSlot reports whether two instance IDs are equal, or name restarts of the same replica (slot) of
// a revision. A client that picked one of them can accept a response from the other.
func SameSlot(a, b string) bool {
	const tag = InstanceIDLength - SlotTagLength
	return a == b || len(a) == InstanceIDLength && len(b) == InstanceIDLength && a[tag:] == b[tag:]
}

// IdentityMismatch reports whether a SPIFFE ID's path, /service/SERVICE[/INSTANCE], names another
// service or instance than expected. Restarts of the instance, and other forms of path, are accepted.
func IdentityMismatch(path, service, instance string) bool {
	parts := strings.Split(strings.TrimPrefix(path, "/"), "/")
	if len(parts) < 2 || parts[0] != "service" {
		return false
	}
	return parts[1] != service || len(parts) > 2 && !SameSlot(parts[2], instance)
}
