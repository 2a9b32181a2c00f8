//go:build slow

package e2e

import (
	"os"
	"path/filepath"
	"testing"
)

func TestBackup_KilledServerHarmsNothing(t *testing.T) {
	t.Parallel()
	c, key, repository := newCluster(t, clusterOptions{}), newBackupFiles(t).passphrase, t.TempDir()
	// While the file hold exists, the backup stops in the middle of the volume.
	hold := filepath.Join(t.TempDir(), "hold")
	command := `tar -c -C data . | { head -c 20000000; while [ -e ` + hold + ` ]; do echo held >` + hold + `; sleep 0.1; done; cat; }`
	c.must("volume", "import", "notes", t.TempDir(), "--host", c.hosts[0].name)
	c.serveFiles("notes", "--backup-command", "notes="+command)
	c.must("exec", "notes", "--", "sh", "-c", "head -c 30000000 /dev/urandom >data/large")
	c.writeNote("notes", "first")
	backUp := []string{"cluster", "backup", repository, "--passphrase-file", key}
	c.must(backUp...)
	c.writeNote("notes", "second")

	for victim, message := range map[*member]string{c.hosts[0]: "lost the connection to host", c.control: "the control plane stopped answering"} {
		if err := os.WriteFile(hold, nil, 0o666); err != nil {
			t.Fatal(err)
		}
		backup := c.start(backUp...)
		eventually(t, "the volume is being sent", func() bool { return fileSize(t, hold) > 0 })
		victim.kill()
		if backup.waitFor(message); backup.wait() == nil {
			t.Errorf("the backup succeeded without %s", victim.name)
		}
		victim.start()
		eventually(t, "the host is back", func() bool { return c.run("exec", "notes", "--", "true").code == 0 })
	}
	c.awaitNote("notes", "second")
	if ids := c.backupIDs(); len(ids) != 1 {
		t.Errorf("the backups are %v, want only the first", ids)
	}
	c.must("volume", "restore", "notes", "--from", repository, "--passphrase-file", key, "--no-undo")
	c.awaitNote("notes", "first")
	if err := os.Remove(hold); err != nil {
		t.Fatal(err)
	}
	c.must(backUp...)
}
