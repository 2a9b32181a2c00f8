//go:build integration

package container

import (
	"cmp"
	"errors"
	"os"
	"testing"

	"github.com/pkg/xattr"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

func TestDriver_Volumes(t *testing.T) {
	d, tmpl := newDriver(t, imagetest.Image(t, imagetest.Config{}, imagetest.Busybox(t)))
	dir, secret := t.TempDir(), t.TempDir()+"/secret"
	must(t, cmp.Or(os.WriteFile(dir+"/file", []byte("text"), 0o644), os.WriteFile(secret, []byte("key"), 0o444)))
	d.Volumes = map[string]string{"data": dir}

	c := newContainer(t, d, tmpl, httpd...)
	c.spec.Template.Volumes = []workload.VolumeMount{
		{Name: "data", Path: "/rw"},
		{Name: "data", Path: "/ro", ReadOnly: true},
		{Name: "data", Path: "/sub", SubPath: "a/b"},
		{Name: "data", Path: "/file", SubPath: "file"},
	}
	c.spec.Template.Container.ReadOnlyDirs = []string{"/items"}
	c.spec.Template.Secrets = []workload.SecretRef{{Name: "s", AllKeys: true, Path: "/keys"}}
	c.spec.Mounts = []driver.Mount{{Source: secret, Target: "/items/a/k"}, {Source: secret, Target: "/keys/k"}}
	c.start().await(c.listening)
	c.check("touch /sub/kept", "test -e /ro/a/b/kept", "! touch /ro/new", "grep text /file",
		"ln -s / /rw/absolute", "ln -s .. /rw/relative", "ln -s a /rw/inside",
		"grep key /items/a/k", "grep key /keys/k", "! touch /items/new", "! touch /keys/new")

	for _, v := range []workload.VolumeMount{
		{Name: "data", Path: "/v", SubPath: "absolute"},
		{Name: "data", Path: "/v", SubPath: "relative/new"},
		{Name: "data", Path: "/v", SubPath: "absolute", ReadOnly: true},
		{Name: "data", Path: "/v", SubPath: "inside"},
		{Name: "data", Path: "/v", SubPath: "inside/b"},
		{Name: "data", Path: "/v", SubPath: "missing", ReadOnly: true},
		{Name: "undeclared", Path: "/v"},
	} {
		spec := newContainer(t, d, tmpl, httpd...).spec
		spec.Template.Volumes = []workload.VolumeMount{v}
		if _, err := d.Start(t.Context(), spec); !errors.Is(err, errcode.Invalid) { // anything else would be retried
			t.Errorf("mounting %+v: error = %v, want Invalid", v, err)
		}
	}

	reader := newContainer(t, d, tmpl, httpd...)
	reader.spec.Template.Volumes = []workload.VolumeMount{{Name: "data", Path: "/v", SubPath: "inside", ReadOnly: true}}
	reader.start().await(reader.listening)
	reader.check("test -e /v/b/kept")

	// The contents survive even if the mount point is deleted while the container runs.
	must(t, cmp.Or(userns.RemoveAll(bundlePath(c.spec.StateDir, volumeMountPoint(0))), d.Cleanup(c.spec.Ref)))
	_, err := os.Stat(dir + "/a/b/kept")
	must(t, err)
}

func TestDriver_SeedsManagedVolumes(t *testing.T) {
	db := imagetest.Dir("db", 0o750, 999)
	db.PAXRecords = map[string]string{"SCHILY.xattr.user.origin": "image"}
	files := imagetest.Layer{db, imagetest.File("db/f", "text"), imagetest.Dir("roots", 0o755, 0)}
	d, tmpl := newDriver(t, imagetest.Image(t, imagetest.Config{}, imagetest.Busybox(t), files))
	d.ManagedDir = ManagedVolumes(t.TempDir())
	t.Cleanup(func() { must(t, userns.RemoveAll(string(d.ManagedDir))) })
	start := func(user string, volumes ...workload.VolumeMount) func(...string) {
		c := newContainer(t, d, tmpl, httpd...)
		c.spec.Template.User, c.spec.Template.Volumes = user, volumes
		c.start().await(c.listening)
		return c.check
	}
	for _, name := range []string{"db", "roots", "absent", "shared", "parts"} {
		must(t, d.ManagedDir.Create(name))
	}
	shared := workload.VolumeMount{Name: "shared", Path: "/shared", Shared: true}
	reader := start("0", workload.VolumeMount{Name: "db", Path: "/early", ReadOnly: true}, workload.VolumeMount{Name: "absent", Path: "/absent"}, shared)
	start("999", workload.VolumeMount{Name: "db", Path: "/db"}, workload.VolumeMount{Name: "roots", Path: "/roots"},
		workload.VolumeMount{Name: "absent", Path: "/absent"}, workload.VolumeMount{Name: "parts", Path: "/part", SubPath: "a"}, shared,
	)("grep text /db/f", `test "$(busybox stat -c %a /db)" = 750`, "touch /db/new /roots/new /absent/new /part/new /shared/new", "busybox rm /db/f")
	start("1000", workload.VolumeMount{Name: "db", Path: "/db"}, shared)("touch /shared/other")
	reader("test -e /early/new", "! test -e /early/f", "test -e /shared/other")
	if value, err := xattr.Get(d.ManagedDir.Path("db"), "user.origin"); string(value) != "image" {
		t.Errorf("the volume's directory has the attribute %q (%v), want that of the image's", value, err)
	}
}

func TestDriver_RejectsMountsRedirectedByOtherMounts(t *testing.T) {
	d, tmpl := newDriver(t, imagetest.Image(t, imagetest.Config{}, imagetest.Busybox(t)))
	dir := t.TempDir()
	d.Volumes = map[string]string{"data": dir}
	must(t, cmp.Or(os.MkdirAll(dir+"/fake/shm", 0o755), os.Mkdir(dir+"/fake/pts", 0o755), os.Symlink("/dev", dir+"/fake/shm/link")))
	must(t, os.Symlink("/dev", dir+"/link"))
	for _, parent := range []string{"/a", "/dev/shm"} { // mounted before and after /dev
		spec := newContainer(t, d, tmpl, httpd...).spec
		spec.Template.Volumes = []workload.VolumeMount{{Name: "data", Path: parent}, {Name: "data", Path: parent + "/link", SubPath: "fake"}}
		if _, err := d.Start(t.Context(), spec); !errors.Is(err, errcode.Invalid) {
			t.Errorf("through %s: error = %v, want Invalid", parent, err)
		}
	}
}

func TestDriver_MissingMountPointIsNotTheHostsFault(t *testing.T) {
	d, tmpl := newDriver(t, imagetest.Image(t, imagetest.Config{}, imagetest.Busybox(t)))
	d.Volumes = map[string]string{"data": t.TempDir()}
	tmpl.Volumes = []workload.VolumeMount{{Name: "data", Path: "/data", ReadOnly: true}}
	tmpl.Container.EmptyDirs = []string{"/data/missing"}
	if _, err := d.Start(t.Context(), newContainer(t, d, tmpl, httpd...).spec); !errors.Is(err, errcode.Invalid) {
		t.Errorf("error = %v, want Invalid", err)
	}
}

func TestResolveVolumes_RejectsUnsafeDirectories(t *testing.T) {
	parent := t.TempDir()
	state := parent + "/state"
	must(t, cmp.Or(os.MkdirAll(state+"/inner", 0o700), os.Symlink(state, parent+"/link")))
	for _, dir := range []string{"", os.DevNull, parent + "/missing", parent, state, parent + "/link/inner"} {
		if _, err := ResolveVolumes(map[string]string{"data": dir}, state); !errors.Is(err, errcode.Invalid) {
			t.Errorf("%q: error = %v, want Invalid", dir, err)
		}
	}
}
