//go:build slow

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// dumpOf returns a backup command whose archive has only a note with this text.
func dumpOf(text string) string {
	return "mkdir -p dump; printf " + text + " >dump/note; tar -c -C dump note"
}

// outputFor returns what a command prints for the user who has the token.
func (w *fixture) outputFor(token string, args ...string) string {
	cmd := exec.Command(fairlead, args...)
	cmd.Env = append(w.env(), "FAIRLEAD_DATA=", "FAIRLEAD_API=https://"+w.api, "FAIRLEAD_TOKEN="+token)
	out, _ := cmd.CombinedOutput() // the status of a service with alerts may be an error
	return string(out)
}

func TestBackup_OnlyTheServingWriterSuppliesTheCommand(t *testing.T) {
	t.Parallel()
	w, b := newFixture(t), newBackupFiles(t)
	w.up("--min-ready", "200ms")
	deploy := func(name string, flags ...string) []string {
		return append(append([]string{"deploy", name}, flags...), "--", "busybox", "httpd", "-f", "-p", "$(PORT)", "-h", "data")
	}
	backUp := []string{"cluster", "backup", b.file, "--recipient", b.recipient}
	restores := func(want string) {
		t.Helper()
		w.writeNote("blue", "overwritten")
		w.must("volume", "restore", "files", "--from", b.file, "--identity-file", b.identity, "--no-undo")
		w.awaitNote("blue", want)
	}
	// With a shared volume, earlier revisions keep running on standby.
	w.must(deploy("blue", "--volume", "files:data:shared", "--backup-command", "files="+dumpOf("first"))...)
	w.fails("read-only", deploy("red", "--volume", "files:data:ro", "--backup-command", "files="+dumpOf("red"))...)
	w.must(deploy("blue", "--backup-command", "files="+dumpOf("second"))...)
	if out := w.must(backUp...).stdout; !strings.Contains(out, "backup command of blue-00002") {
		t.Errorf("the backup does not say whose command ran:\n%s", out)
	}
	restores("second")

	w.must(deploy("blue", "--backup-command", "files=")...)
	w.writeNote("blue", "on disk")
	if out := w.must(backUp...).stdout; !strings.Contains(out, "only what programs had written to disk") {
		t.Errorf("the backup does not say what a copy lacks:\n%s", out)
	}
	restores("on disk")

	w.must(deploy("red", "--volume", "files:data:shared", "--backup-command", "files="+dumpOf("red"))...)
	w.fails("blue-00003 and red-00001 do not all declare the same", backUp...)
	restores("on disk")

	w.must("deploy", "red", "--volume", "data-", "--", testapp)
	w.must(backUp...)
	restores("on disk")
}

func TestBackup_FailingCommandCostsNoData(t *testing.T) {
	t.Parallel()
	w, b := newFixture(t), newBackupFiles(t)
	w.up("--min-ready", "200ms")
	// It fails after more than a piece of a backup file.
	const failing = "export PGPASSWORD=hunter22; mkdir -p dump; head -c 20000000 /dev/zero >dump/note; tar -c -C dump note; echo private >&2; exit 3"
	w.serveFiles("blue-db", "--backup-command", "blue-db="+failing)
	w.serveFiles("red-web")
	w.writeNote("blue-db", "blue")
	w.writeNote("red-web", "red")
	repository := t.TempDir()
	w.fails("volume blue-db: in blue-db-00001", "cluster", "backup", b.file, "--recipient", b.recipient)
	w.fails("status 3: private", "set", "backup/nightly", "schedule=@daily", "to="+repository, "passphrase=@"+b.passphrase, "noDrill=true")
	w.awaitAlerts("BackupFailed")

	viewer := func(name string) string {
		return strings.TrimSpace(w.must("auth", "add-user", name, "--role", "viewer", "--service", name+"-*", "--quiet").stdout)
	}
	red, blue := viewer("red"), viewer("blue")
	for _, command := range []string{"status", "explain"} {
		if out := w.outputFor(red, command, "red-web"); !strings.Contains(out, "red-web-00001") || strings.Contains(out, "BackupFailed") {
			t.Errorf("%s tells red of blue's failure:\n%s", command, out)
		}
		if out := w.outputFor(blue, command, "blue-db", "-o", "json"); !strings.Contains(out, "BackupFailed") || strings.Contains(out, "status 3") {
			t.Errorf("%s must tell blue only that its backup failed:\n%s", command, out)
		}
	}
	for _, out := range []string{w.outputFor(blue, "get", "blue-db", "-o", "yaml"), w.must("cluster", "audit", "list", "-o", "json").stdout} {
		if strings.Contains(out, "hunter22") || !strings.Contains(out, "(hidden)") {
			t.Errorf("the backup command is not hidden:\n%s", out)
		}
	}

	// The undo has the files, and does not run the command.
	w.writeNote("blue-db", "later")
	undo := regexp.MustCompile(`volume restore .*`).FindString(w.must("volume", "restore", "blue-db").stdout)
	w.awaitNote("blue-db", "blue")
	w.must(append(strings.Fields(undo), "--no-undo")...)
	w.awaitNote("blue-db", "later")
	w.must("volume", "restore", "blue-db", "--from", b.file, "--identity-file", b.identity, "--no-undo")
	w.awaitNote("blue-db", "blue")

	// A failure of the whole backup concerns red, but its cause does not.
	if err := os.Remove(filepath.Join(repository, "config")); err != nil {
		t.Fatal(err)
	}
	w.fails(repository, "cluster", "backup", "backup/nightly")
	for _, args := range [][]string{{"status", "red-web"}, {"explain", "red-web"}, {"alerts"}, {"alerts", "red-web"}, {"get"}} {
		out := w.outputFor(red, append(args, "-o", "json")...)
		if strings.Contains(out, repository) || args[0] == "status" && !strings.Contains(out, "BackupFailed") {
			t.Errorf("%v shows red:\n%s", args, out)
		}
	}

	other := newFixture(t)
	other.must("cluster", "restore", b.file, "--identity-file", b.identity, "--confirm")
	other.up("--min-ready", "200ms")
	other.awaitNote("blue-db", "blue")
	other.awaitNote("red-web", "red")
}
