package container

import (
	"archive/tar"
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"testing"

	"github.com/pkg/xattr"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
)

// readOnlyACL returns an ACL in the kernel's format, in which the owner may read, and the mask exceeds the group's rights.
func readOnlyACL() string {
	const owner, group, mask, other, noID = 0x01, 0x04, 0x10, 0x20, 1<<32 - 1
	acl := binary.LittleEndian.AppendUint32(nil, 2)
	for _, entry := range [][2]uint16{{owner, 0o5}, {group, 0}, {mask, 0o5}, {other, 0}} {
		acl = binary.LittleEndian.AppendUint16(binary.LittleEndian.AppendUint16(acl, entry[0]), entry[1])
		acl = binary.LittleEndian.AppendUint32(acl, noID)
	}
	return string(acl)
}

// attributesIn returns the records of each entry's extended attributes, by the entry's name and the record's key.
func attributesIn(t *testing.T, archive *bytes.Buffer) map[string]string {
	found := map[string]string{}
	for r := tar.NewReader(archive); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return found
		} else if err != nil {
			t.Fatal(err)
		}
		delete(h.PAXRecords, "mtime")
		for key, value := range h.PAXRecords {
			found[h.Name+" "+key] = value
		}
	}
}

func TestManagedVolumes_KeepExtendedAttributes(t *testing.T) {
	const access, inherited = "SCHILY.xattr.system.posix_acl_access", "SCHILY.xattr.system.posix_acl_default"
	m, acl := ManagedVolumes(t.TempDir()), readOnlyACL()
	t.Cleanup(func() { _ = userns.RemoveAll(string(m)) })
	if err := xattr.Set(t.TempDir(), "user.test", nil); errors.Is(err, errors.ErrUnsupported) {
		t.Skip("the file system has no extended attributes")
	}
	archive := tarOf(t,
		tar.Header{Typeflag: tar.TypeDir, Name: "./", Mode: 0o755, PAXRecords: map[string]string{"SCHILY.xattr.user.top": "1"}},
		tar.Header{Typeflag: tar.TypeDir, Name: "./d/", Mode: 0o550, PAXRecords: map[string]string{access: acl, inherited: acl, "SCHILY.xattr.user.d": ""}},
		tar.Header{Name: "./d/plain", Mode: 0o600},
		tar.Header{Name: "./f", Mode: 0o550, Size: 3, PAXRecords: map[string]string{
			access: acl, "SCHILY.xattr.user.a%3Db": "\x00\xff", "SCHILY.xattr.security.capability": "x", "SCHILY.xattr.trusted.x": "x",
		}},
	)
	want := map[string]string{
		"./ SCHILY.xattr.user.top": "1", "./d/ " + access: acl, "./d/ " + inherited: acl, "./d/ SCHILY.xattr.user.d": "",
		"./f " + access: acl, "./f SCHILY.xattr.user.a%3Db": "\x00\xff",
	}
	if err := importArchive(t, m, archive); err != nil {
		t.Fatal(err)
	}
	if value, err := xattr.Get(filepath.Join(m.Path("v"), "f"), "user.a=b"); string(value) != "\x00\xff" {
		t.Errorf("the imported file's attribute is %q: %v", value, err)
	}

	mirror, err := m.NewMirror(t.Context(), "v")
	if err != nil {
		t.Fatal(err)
	}
	defer mirror.Close()
	for method, write := range map[string]func(io.Writer) error{
		"export": func(w io.Writer) error { return m.Export(t.Context(), "v", w, func() error { return nil }) },
		"backup": func(w io.Writer) error {
			return errors.Join(mirror.Update(t.Context(), true), mirror.Pack(t.Context(), w))
		},
		"backup command": func(w io.Writer) error { return m.Repack("v", "/data", bytes.NewReader(archive), w) },
	} {
		var out bytes.Buffer
		if err := write(&out); err != nil {
			t.Fatalf("%s: %v", method, err)
		}
		if got := attributesIn(t, &out); !maps.Equal(got, want) {
			t.Errorf("%s has the attributes\n%q\nwant\n%q", method, got, want)
		}
	}

	invalid := tarOf(t, tar.Header{Name: "x", PAXRecords: map[string]string{access: "not an ACL"}})
	err = importArchive(t, m, invalid)
	if _, missing := os.Stat(filepath.Join(m.Path("v"), "f")); !errors.Is(err, errcode.Invalid) || missing != nil {
		t.Errorf("importing an invalid ACL: error %v, and for the old data %v", err, missing)
	}
}
