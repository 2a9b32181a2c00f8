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

	"github.com/moby/sys/user"
	"github.com/pkg/xattr"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
)

// readOnlyACL returns an ACL in the kernel's form, in which the owner and some users may read, but not the group.
func readOnlyACL(users ...uint32) string {
	const owner, group, mask, other, noID = 0x01, 0x04, 0x10, 0x20, 1<<32 - 1
	acl := binary.LittleEndian.AppendUint32(nil, 2)
	add := func(tag, rights uint16, id uint32) {
		acl = binary.LittleEndian.AppendUint16(binary.LittleEndian.AppendUint16(acl, tag), rights)
		acl = binary.LittleEndian.AppendUint32(acl, id)
	}
	add(owner, 0o5, noID)
	for _, id := range users {
		add(aclNamedUser, 0o5, id)
	}
	add(group, 0, noID)
	add(mask, 0o5, noID)
	add(other, 0, noID)
	return string(acl)
}

func TestContainerACL_NamesOnlyTheIDsOfContainers(t *testing.T) {
	const unmapped, block = 1<<32 - 1, 1 << 20
	subordinate := userns.Mapping{Rootless: true, UIDs: user.SubID{Count: 1000}, GIDs: user.SubID{Count: 1000}}
	for name, tc := range map[string]struct {
		tree        volumeTree
		users, want []uint32
	}{
		"root":            {volumeTree{}, []uint32{0, 999, 1234567}, []uint32{0, 999}},
		"shifted image":   {volumeTree{Shift: block}, []uint32{5, block + 999}, []uint32{999}},
		"subordinate IDs": {volumeTree{IDs: subordinate}, []uint32{999, 2000, unmapped}, []uint32{999}},
		"single ID":       {volumeTree{IDs: userns.Mapping{Rootless: true}}, []uint32{0, 999}, nil},
	} {
		if got, want := string(tc.tree.containerACL([]byte(readOnlyACL(tc.users...)))), readOnlyACL(tc.want...); got != want {
			t.Errorf("%s: ACL = %x, want %x", name, got, want)
		}
	}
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
