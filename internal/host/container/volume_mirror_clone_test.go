//go:build slow && privileged

package container

import (
	"os/exec"
	"path/filepath"
	"testing"
)

func TestMirror_ClonesOnXFS(t *testing.T) {
	t.Parallel()
	image, dir := filepath.Join(t.TempDir(), "image"), t.TempDir()
	const mount = `truncate -s 400M "$0"; mkfs.xfs -q -m reflink=1 "$0"; mount -o loop "$0" "$1"`
	if out, err := exec.Command("sh", "-ec", mount, image, dir).CombinedOutput(); err != nil {
		t.Fatalf("cannot mount XFS: %v\n%s", err, out)
	}
	t.Cleanup(func() { _ = exec.Command("umount", "--lazy", dir).Run() }) // TempDir reports a mount that remains
	if !checkMirrors(t, dir) {
		t.Error("the files were copied")
	}
}
