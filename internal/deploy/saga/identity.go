package saga

import (
	"cmp"
	"strings"
)

// Identity identifies a saga. UID keeps it unique even if an owner or subject name is reused.
type Identity struct {
	Owner   string // e.g. a service; must not contain dots
	Kind    string
	Subject string // e.g. a revision; optional
	UID     string // a ULID
}

// String returns OWNER.KIND.SUBJECT.UID, with "-" for an empty subject.
func (i Identity) String() string {
	return i.Owner + "." + i.Kind + "." + cmp.Or(i.Subject, "-") + "." + i.UID
}

// OwnerOf returns the owner part of a saga ID, which is available even if the record is corrupt.
func OwnerOf(id string) string {
	owner, _, _ := strings.Cut(id, ".")
	return owner
}
