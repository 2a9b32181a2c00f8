package sourcedir

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/pkg/xattr"
)

// An Attribute is an extended attribute of a file or directory. Archives keep only those that a program without
// privileges can set: the namespace "user", and ACLs. The others, such as capabilities, would grant privileges.
type Attribute struct {
	Name, Value []byte // not strings, which JSON restricts to UTF-8
}

// IsACL reports whether a is an ACL, either of the file itself or for the files that are created in a directory.
func (a Attribute) IsACL() bool { return isACL(string(a.Name)) }

func isACL(name string) bool {
	return name == "system.posix_acl_access" || name == "system.posix_acl_default"
}

func isKeptAttribute(name string) bool { return strings.HasPrefix(name, "user.") || isACL(name) }

// attributePrefix begins the PAX record of an attribute, as with `tar --xattrs`. A record's key cannot contain "=".
const attributePrefix = "SCHILY.xattr."

var (
	escapeAttribute   = strings.NewReplacer("%", "%25", "=", "%3D")
	unescapeAttribute = strings.NewReplacer("%25", "%", "%3D", "=")
)

// ReadAttributes returns the attributes of a file or directory in dir.
func ReadAttributes(dir *os.Root, name string) ([]Attribute, error) {
	f, err := dir.OpenFile(name, openFlags, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return attributesOfFile(f)
}

func attributesOfFile(f *os.File) (attributes []Attribute, _ error) {
	names, err := xattr.FList(f)
	if errors.Is(err, errors.ErrUnsupported) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	for _, name := range names {
		if !isKeptAttribute(name) {
			continue
		}
		value, err := xattr.FGet(f, name)
		if errors.Is(err, xattr.ENOATTR) { // it was removed meanwhile
			continue
		} else if err != nil {
			return nil, err
		}
		attributes = append(attributes, Attribute{[]byte(name), value})
	}
	return attributes, nil
}

// WriteAttributes gives attributes to a file or directory in dir.
func WriteAttributes(dir *os.Root, name string, attributes []Attribute) error {
	if len(attributes) == 0 {
		return nil
	}
	// Sort in descending order, so that user.* precedes the ACLs (system.*). An ACL can remove the write permission
	// that setting user.* needs.
	slices.SortFunc(attributes, func(a, b Attribute) int { return bytes.Compare(b.Name, a.Name) })
	f, err := dir.OpenFile(name, openFlags, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	for _, a := range attributes {
		if err := xattr.FSet(f, string(a.Name), a.Value); err != nil {
			// The cause is not wrapped, because ENOSPC here means that the attribute is too large, not that the disk is full.
			return fmt.Errorf("the file system refuses the extended attribute %.100q: %v", a.Name, errors.Unwrap(err))
		}
	}
	return nil
}

// AttributeRecords returns the [tar.Header.PAXRecords] that hold attributes.
func AttributeRecords(attributes []Attribute) map[string]string {
	if len(attributes) == 0 {
		return nil
	}
	records := make(map[string]string, len(attributes))
	for _, a := range attributes {
		records[attributePrefix+escapeAttribute.Replace(string(a.Name))] = string(a.Value)
	}
	return records
}

// AttributesOfEntry returns the attributes of an archive's entry, in any order.
func AttributesOfEntry(h *tar.Header) (attributes []Attribute) {
	for key, value := range h.PAXRecords {
		if name, ok := strings.CutPrefix(key, attributePrefix); ok && isKeptAttribute(name) {
			attributes = append(attributes, Attribute{[]byte(unescapeAttribute.Replace(name)), []byte(value)})
		}
	}
	return attributes
}
