package service

import (
	"crypto/sha256"
	"encoding/base32"
	"fmt"

	"github.com/fairlead-platform/fairlead/view"
)

var ulidEncoding = base32.NewEncoding("0123456789ABCDEFGHJKMNPQRSTVWXYZ")

// InstanceID returns the ID for a process in a slot: the given ULID with its last characters
// replaced by a hash of the host, slot and revision UID. See [view.SameSlot].
func InstanceID(ulid, host, slot, revisionUID string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", host, slot, revisionUID))
	tag := ulidEncoding.EncodeToString(sum[:])[:view.SlotTagLength]
	return ulid[:view.InstanceIDLength-view.SlotTagLength] + tag
}
