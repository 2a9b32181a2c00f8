//go:build integration && slow && privileged

package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

func TestBackup_FullDisk(t *testing.T) {
	t.Parallel()
	w, key := newFixture(t), newBackupFiles(t).passphrase
	w.enter = w.mountTmpfs("400m")
	small := t.TempDir()
	mustRun(t, w.commandLine("mount", "-t", "tmpfs", "-o", "size=30m", "none", small)...)
	w.up("--min-ready", "200ms")
	w.serveFiles("notes")
	w.writeNote("notes", "first")
	repository, file := filepath.Join(small, "repository")+"/", filepath.Join(small, "file")
	for _, to := range []string{repository, file} {
		w.must("cluster", "backup", to, "--passphrase-file", key)
	}

	w.must("exec", "notes", "--", "sh", "-c", "head -c 50000000 /dev/urandom >data/large")
	w.fails("no space left", "cluster", "backup", file, "--passphrase-file", key)
	w.fails("a disk is full", "cluster", "backup", repository, "--passphrase-file", key)
	for _, from := range []string{repository, file} {
		w.must("cluster", "restore", from, "--passphrase-file", key, "--dry-run")
	}

	// The host has no room for a copy, and so can back up the volume only while nothing writes to it.
	w.must("exec", "notes", "--", "sh", "-c", "head -c 150000000 /dev/zero >data/larger")
	roomy := filepath.Join(t.TempDir(), "file")
	w.fails("cannot back up volume notes: a temporary copy needs", "cluster", "backup", roomy, "--passphrase-file", key)
	w.awaitNote("notes", "first")
	w.must("scale", "notes", "0")
	if out := w.must("cluster", "backup", roomy, "--passphrase-file", key).stdout; !strings.Contains(out, "no writer") {
		t.Errorf("the backup does not name its method:\n%s", out)
	}
}

// Without root, the files and the processes of a container's user belong to a subordinate ID.
func TestBackup_RootlessContainer(t *testing.T) {
	t.Parallel()
	w := newFixtureIn(t, hosttest.InstanceDir(t))
	w.dropRoot()
	up := w.up("--min-ready", "100ms")
	defer func() { // killing the host would leave its containers behind
		up.signal(syscall.SIGTERM)
		_ = up.wait()
	}()
	config := imagetest.Config{Cmd: []string{"sh", "-c", "exec httpd -f -p $PORT -h /data"}, User: "app"}
	image := imagetest.StartRegistry(t).Push(t, "files:1", imagetest.Image(t, config, imagetest.Busybox(t))).Image
	w.must("deploy", "notes", "--image", image, "--volume", "notes:/data")
	w.must("exec", "notes", "--", "sh", "-c", "umask 077; printf private >/data/note")
	key, file := filepath.Join(w.data, "key"), filepath.Join(w.data, "backup")
	if err := os.WriteFile(key, []byte(backupSecret), 0o644); err != nil {
		t.Fatal(err)
	}
	if out := w.must("cluster", "backup", file, "--passphrase-file", key).stdout; !strings.Contains(out, "writer paused") {
		t.Errorf("the writer was not paused:\n%s", out)
	}
	w.must("exec", "notes", "--", "sh", "-c", "printf mistake >/data/note")
	w.must("volume", "restore", "notes", "--from", file, "--passphrase-file", key, "--no-undo")
	w.awaitNote("notes", "private")
}
