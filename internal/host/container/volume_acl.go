package container

import (
	"encoding/binary"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/sourcedir"
)

// The kernel's form of an ACL is a version, followed by entries. Each has a tag, rights and an ID.
const (
	aclVersionBytes, aclEntryBytes = 4, 8
	aclIDOffset                    = 4
	aclNamedUser, aclNamedGroup    = 0x02, 0x08
)

// containerAttributes returns attributes whose ACLs have the IDs that containers see. It drops the entries for users and
// groups that containers cannot be. Another host would refuse those, or take them for its own accounts.
func (t volumeTree) containerAttributes(attributes []sourcedir.Attribute) []sourcedir.Attribute {
	for i, a := range attributes {
		if a.IsACL() && len(a.Value)%aclEntryBytes == aclVersionBytes { // the kernel refuses any other length
			attributes[i].Value = t.containerACL(a.Value)
		}
	}
	return attributes
}

func (t volumeTree) containerACL(acl []byte) []byte {
	out := slices.Clone(acl[:aclVersionBytes])
	for entry := range slices.Chunk(acl[aclVersionBytes:], aclEntryBytes) {
		tag, id := binary.LittleEndian.Uint16(entry), int(binary.LittleEndian.Uint32(entry[aclIDOffset:]))-int(t.Shift)
		switch {
		case tag != aclNamedUser && tag != aclNamedGroup:
			out = append(out, entry...)
		case t.canBeNamed(tag, id):
			out = binary.LittleEndian.AppendUint32(append(out, entry[:aclIDOffset]...), uint32(id))
		}
	}
	return out
}

// canBeNamed reports whether an ACL can give rights to a container's user or group. With a single ID, that is the owner.
func (t volumeTree) canBeNamed(tag uint16, id int) bool {
	switch {
	case id < 0 || t.IDs.SingleID():
		return false
	case tag == aclNamedUser:
		return t.IDs.Contains(id, 0)
	}
	return t.IDs.Contains(0, id)
}
