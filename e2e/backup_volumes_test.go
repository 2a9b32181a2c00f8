//go:build slow

package e2e

import (
	"crypto/rand"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// serveFiles deploys a service that serves, and may write to, the volume of the same name.
func (w *fixture) serveFiles(name string, flags ...string) {
	w.t.Helper()
	w.must(slices.Concat([]string{"deploy", name, "--volume", name + ":data"}, flags, []string{"--", "busybox", "httpd", "-f", "-p", "$(PORT)", "-h", "data"})...)
}

func (w *fixture) writeNote(service, text string) {
	w.t.Helper()
	w.must("exec", service, "--", "sh", "-c", `printf %s "$0" >data/note`, text)
}

func (w *fixture) awaitNote(service, want string) {
	w.t.Helper()
	eventually(w.t, service+" serves "+want, func() bool {
		_, body, _, _ := w.tryGet(service, "/note")
		return body == want
	})
}

// fails runs a command that must fail with a message.
func (w *fixture) fails(want string, args ...string) {
	w.t.Helper()
	r := w.run(args...)
	if w.t.Log(r.stderr); r.code == 0 || !strings.Contains(r.all(), want) {
		w.t.Fatalf("fairlead %v: exit %d, want a failure with %q\n%s", args, r.code, want, r.all())
	}
}

func (w *fixture) backupIDs() (ids []string) {
	w.t.Helper()
	var list struct{ Backups []struct{ ID string } }
	if err := json.Unmarshal([]byte(w.must("get", "backups", "-o", "json").stdout), &list); err != nil {
		w.t.Fatal(err)
	}
	for _, b := range list.Backups {
		ids = append(ids, b.ID)
	}
	return ids
}

func runRestic(t *testing.T, repository, key, script string) string {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Env = append(os.Environ(), "RESTIC_REPOSITORY="+repository, "RESTIC_PASSWORD_FILE="+key, "RESTIC_CACHE_DIR="+t.TempDir())
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v", script, err)
	}
	return string(out)
}

func TestBackup_FileHoldsVolumes(t *testing.T) {
	t.Parallel()
	w, b := newFixture(t), newBackupFiles(t)
	w.up("--min-ready", "200ms")
	w.serveFiles("notes")
	w.writeNote("notes", "first")
	t.Log(w.must("cluster", "backup", b.file, "--recipient", b.recipient).stdout)
	if out := w.run("cluster", "doctor").stdout; !strings.Contains(out, "No volume lacks a recent backup") {
		t.Errorf("doctor does not know of the backup:\n%s", out)
	}

	w.must("volume", "import", "later", t.TempDir())
	w.fails("These volumes have no recent backup: later.", "cluster", "doctor")

	w.writeNote("notes", "mistake")
	restore := []string{"volume", "restore", "notes", "--from", b.file, "--identity-file", b.identity}
	w.fails("--no-undo", restore...)
	w.must(append(restore, "--no-undo")...)
	w.awaitNote("notes", "first")

	other := newFixture(t)
	other.must("cluster", "restore", b.file, "--identity-file", b.identity, "--confirm")
	other.up("--min-ready", "200ms")
	other.awaitNote("notes", "first")
}

func TestBackup_ScheduleRestoresOneVolume(t *testing.T) {
	t.Parallel()
	w, key, repository := newFixture(t), newBackupFiles(t).passphrase, t.TempDir()
	w.up("--min-ready", "200ms")
	w.serveFiles("notes")
	w.writeNote("notes", "first")
	t.Log(w.must("set", "backup/nightly", "schedule=0 3 * * *", "to="+repository, "passphrase=@"+key).stdout)
	between := time.Now().Add(time.Second).Truncate(time.Second)
	time.Sleep(time.Until(between))
	w.writeNote("notes", "second")
	w.must("cluster", "backup", "backup/nightly")
	w.writeNote("notes", "third")

	w.fails("oldest backup", "volume", "restore", "notes", "--at", "6h")
	w.fails("no backup of volume other", "volume", "restore", "other")
	out := w.must("volume", "restore", "notes", "--at", between.Format(time.RFC3339)).stdout
	t.Log(out)
	w.awaitNote("notes", "first")
	w.must("volume", "restore", "notes", "--no-undo")
	w.awaitNote("notes", "second")
	w.must(append(strings.Fields(regexp.MustCompile(`volume restore .*`).FindString(out)), "--no-undo")...)
	w.awaitNote("notes", "third")
	if now := w.status("notes").Instances; now[len(now)-1].Restarts != 0 {
		t.Errorf("the restores count as failures: %+v", now)
	}
	eventually(t, "the first drill", func() bool {
		return strings.Contains(w.must("get", "backup/nightly", "-o", "json").stdout, `"lastDrill": "`)
	})
	t.Log(w.must("get", "backups").stdout, w.must("status", "backup/nightly").stdout)

	const withoutFairlead = `restic dump --path /volume-notes.tar --tag backup=$ID latest /volume-notes.tar | tar -xO ./note`
	if got := runRestic(t, repository, key, "ID="+w.backupIDs()[1]+"; "+withoutFairlead); got != "second" {
		t.Errorf("restic reads %q", got)
	}

	// The latest three outlive any period.
	earlier := w.backupIDs()
	w.must("set", "backup/nightly", "keep=1s")
	w.must("cluster", "backup", "backup/nightly")
	if now := w.backupIDs(); len(now) != 3 || now[2] != earlier[1] {
		t.Errorf("pruning %v has left %v", earlier, now)
	}
	if tags := runRestic(t, repository, key, "restic snapshots --json"); strings.Contains(tags, earlier[0]) || strings.Contains(tags, earlier[2]) {
		t.Errorf("the repository still has pruned backups: %s", tags)
	}
}

// Only the control plane and one host are lost. A fleet does not guess that the host is gone.
func TestBackup_RestoreKeepsVolumesThatSurvived(t *testing.T) {
	t.Parallel()
	c, b := newCluster(t, clusterOptions{}), newBackupFiles(t)
	for name, host := range map[string]string{"kept": "h1", "lost": "h2"} {
		c.must("volume", "import", name, t.TempDir(), "--host", host)
		c.serveFiles(name)
		c.writeNote(name, "backed up")
	}
	c.must("cluster", "backup", b.file, "--recipient", b.recipient)
	c.writeNote("kept", "newer")
	c.stopHost("h2")
	c.destroyControlPlane()

	// The hosts share the data directory, and the restore must not see their volumes, which would be on other machines.
	restored := t.TempDir()
	c.must("cluster", "restore", b.file, "--identity-file", b.identity, "--confirm", "--data", restored)
	for _, name := range []string{"control", "ca", "bucket"} {
		if err := os.Rename(filepath.Join(restored, name), filepath.Join(c.data, name)); err != nil {
			t.Fatal(err)
		}
	}
	c.control.start()
	eventually(t, "only the lost volume waits", func() bool {
		out := c.run("alerts").stdout
		return strings.Contains(out, "hosts retire h2") && !strings.Contains(out, "Volume kept has yet")
	})
	eventually(t, "the host can be retired", func() bool { return c.run("cluster", "hosts", "retire", "h2").code == 0 })
	c.awaitNote("lost", "backed up")
	c.awaitNote("kept", "newer")
	c.awaitNoAlerts("VolumeNotRestored")
}

func TestBackup_UsesTheWorkloadsCommand(t *testing.T) {
	t.Parallel()
	w, b := newFixture(t), newBackupFiles(t)
	w.up("--min-ready", "200ms")
	w.serveFiles("notes", "--backup-command", "notes=. data/command")
	backUp := []string{"cluster", "backup", b.file, "--recipient", b.recipient}
	setCommand := func(script string) { w.must("exec", "notes", "--", "sh", "-c", `echo "$0" >data/command`, script) }
	const dump = "mkdir -p dump; printf dumped >dump/note; tar -c -C dump note"
	for script, want := range map[string]string{
		dump + "; echo no room >&2; exit 3": "exited with status 3: no room",
		dump + " | head -c 1024":            "is invalid",
		"tar -ch data":                      "below the volume's root",
		"seq 1000000":                       "is invalid",
		"true":                              "is invalid",
		"tar -cP /etc/passwd":               "not relative",
	} {
		setCommand(script)
		w.fails(want, backUp...)
	}
	setCommand(dump)
	if out := w.must(backUp...).stdout; !strings.Contains(out, "backup command of notes-00001") {
		t.Errorf("the backup does not name its method:\n%s", out)
	}
	w.must("volume", "restore", "notes", "--from", b.file, "--identity-file", b.identity, "--no-undo")
	w.awaitNote("notes", "dumped")
	if manifest := w.must("get", "notes", "-o", "yaml").stdout; !strings.Contains(manifest, "backupCommand: . data/command") {
		t.Errorf("the manifest lacks the command:\n%s", manifest)
	}
}

func TestBackup_FailuresPage(t *testing.T) {
	t.Parallel()
	c, key, repository := newCluster(t, clusterOptions{}), newBackupFiles(t).passphrase, t.TempDir()
	c.must("volume", "import", "kept", filepath.Dir(key), "--host", "h1")
	c.must("volume", "import", "away", filepath.Dir(key), "--host", "h2")
	c.must("set", "backup/nightly", "schedule=@daily", "to="+repository, "passphrase=@"+key)
	c.refused("already uses", "set", "backup/other", "schedule=@daily", "to="+repository+"/", "passphrase=@"+key)
	c.refused("data directory", "set", "backup/nightly", "to="+filepath.Join(c.data, "backups"))
	c.refused("no volume has that name", "set", "backup/nightly", "exclude=[nosuch]")
	c.refused("no volume has that name", "cluster", "backup", t.TempDir(), "--passphrase-file", key, "--exclude", "nosuch")
	c.refused("invalid schedule", "set", "backup/nightly", "schedule=often")

	c.stopHost("h2")
	c.fails("volume away is on host h2, which is not connected", "cluster", "backup", "backup/nightly")
	c.awaitAlerts("BackupFailed")
	c.fails("The backup nightly failed", "cluster", "doctor")
	if out := c.must("set", "backup/nightly", "exclude=[away]").stdout; !strings.Contains(out, "away is not in the backup") {
		t.Errorf("the backup does not name what it omits:\n%s", out)
	}
	c.awaitNoAlerts("BackupFailed")

	// Only reading the data finds this damage.
	packs, _ := filepath.Glob(filepath.Join(repository, "data/*/*"))
	for _, pack := range packs {
		content, _ := os.ReadFile(pack)
		content[20] ^= 1
		if err := os.Remove(pack); err != nil || os.WriteFile(pack, content, 0o600) != nil {
			t.Fatal("cannot damage ", pack)
		}
	}
	c.fails("damaged", "cluster", "backup", "backup/nightly", "--drill")
	c.awaitAlerts("BackupDrillFailed")
	c.must("delete", "backup/nightly")
	c.awaitNoAlerts("BackupDrillFailed")
}

func TestBackup_BadInputHarmsNothing(t *testing.T) {
	t.Parallel()
	w, b, repository := newFixture(t), newBackupFiles(t), t.TempDir()
	w.up("--min-ready", "200ms")
	w.serveFiles("notes")
	w.writeNote("notes", "first")
	backUp := func(to string) []string { return []string{"cluster", "backup", to, "--passphrase-file", b.passphrase} }
	verify := func(from string) []string {
		return []string{"cluster", "restore", from, "--passphrase-file", b.passphrase, "--dry-run"}
	}
	w.must(backUp(repository)...)
	pid := w.status("notes").Instances[0].Pid

	wrong := writeProgram(t, "wrong", rand.Text())
	w.fails("cannot decrypt", "cluster", "backup", repository, "--passphrase-file", wrong)
	w.fails("cannot decrypt", "cluster", "restore", repository, "--passphrase-file", wrong, "--data", t.TempDir())
	w.fails("is not a repository", backUp(filepath.Dir(wrong))...)
	w.fails("has no repository", verify(t.TempDir())...)
	foreign := t.TempDir()
	runRestic(t, foreign, b.passphrase, "restic init; echo x | restic backup --stdin")
	w.fails("another cluster or program", backUp(foreign)...)
	w.fails("has no backup", verify(foreign)...)
	w.fails("cannot use s3://team", "set", "backup/away", "schedule=@daily", "passphrase=@"+b.passphrase,
		"to=s3://team?endpoint=http://"+porttest.Free(t), "accessKeyId=test", "secretAccessKey=test")
	w.must("delete", "backup/away")

	// The command is killed while it stores the volume.
	w.must("exec", "notes", "--", "sh", "-c", "head -c 100000000 /dev/urandom >data/large")
	w.writeNote("notes", "second")
	packs := func() []string { all, _ := filepath.Glob(filepath.Join(repository, "data/*/*")); return all }
	known, killed := len(packs()), w.start(backUp(repository)...)
	for deadline := time.Now().Add(hangTimeout); len(packs()) < known+3 && time.Now().Before(deadline); {
		time.Sleep(10 * time.Millisecond)
	}
	killed.kill()
	if ids := w.backupIDs(); len(ids) != 1 || !strings.Contains(w.must(verify(repository)...).stdout, ids[0]) {
		t.Errorf("after a kill, the backups are %v", ids)
	}
	eventually(t, "the host deletes its copy", func() bool {
		copies, _ := filepath.Glob(w.data + "/host/*/volumes/.detached-*")
		return len(copies) == 0
	})
	w.must(backUp(repository)...)
	w.must(verify(repository)...)

	// The largest pack is part of the volume.
	largest := slices.MaxFunc(packs(), func(a, b string) int { return int(fileSize(t, a) - fileSize(t, b)) })
	if err := os.Truncate(largest, 1000); err != nil {
		t.Fatal(err)
	}
	empty := t.TempDir()
	w.fails("damaged", "cluster", "restore", repository, "--passphrase-file", b.passphrase, "--data", empty)
	if _, err := os.Stat(filepath.Join(empty, "ca")); err == nil {
		t.Error("a failed restore has installed the keys")
	}
	w.fails("damaged", "volume", "restore", "notes", "--from", repository, "--passphrase-file", b.passphrase, "--no-undo")
	w.fails("cannot verify", backUp(repository)...)

	w.must(backUp(b.file)...)
	if err := os.Truncate(b.file, fileSize(t, b.file)-1000); err != nil {
		t.Fatal(err)
	}
	w.fails("corrupt or truncated", verify(b.file)...)
	w.fails("corrupt or truncated", "cluster", "restore", b.file, "--passphrase-file", b.passphrase, "--data", t.TempDir())
	w.fails("corrupt or truncated", "volume", "restore", "notes", "--from", b.file, "--passphrase-file", b.passphrase, "--no-undo")

	w.awaitNote("notes", "second")
	if now := w.status("notes").Instances; len(now) != 1 || now[0].Pid != pid {
		t.Errorf("the instances are %+v, want only process %d", now, pid)
	}
}

func fileSize(t *testing.T, path string) int64 {
	t.Helper()
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	return info.Size()
}
