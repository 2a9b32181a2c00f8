//go:build slow

package e2e

import (
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// twoServers is a backed-up cluster whose first server is lost. The volume db on the second has changed since.
type twoServers struct {
	second          *fixture
	host            *process
	repository, key string
	backupID        string
}

func (s *twoServers) startHost(control string, flags ...string) {
	s.host = s.second.start(append([]string{
		"host", "--name", "h2", "--control", control, "--ops", "127.0.0.1:0", "--no-isolate", "--trust-deployers", "--ignore-limits",
	}, flags...)...)
	s.host.waitFor("host is up")
}

func loseFirstServer(t *testing.T) *twoServers {
	first := newFixture(t)
	s := &twoServers{second: newFixture(t), repository: t.TempDir(), key: newBackupFiles(t).passphrase}
	up := first.up("--min-ready", "200ms")
	s.startHost(first.api, "--token", strings.TrimSpace(first.must("token", "create", "--role", "host").stdout))
	for name, host := range map[string]string{"db": "h2", "uploads": "host-default"} {
		empty := t.TempDir()
		eventually(t, host+" has connected, and takes a volume", func() bool { return first.run("volume", "import", name, empty, "--host", host).code == 0 })
		first.serveFiles(name)
		first.writeNote(name, "backed up")
	}
	first.must("set", "backup/nightly", "schedule=@yearly", "to="+s.repository, "passphrase=@"+s.key, "noDrill=true")
	s.backupID = first.backupIDs()[0]
	first.writeNote("db", "newer")
	up.kill()
	killStrays(t, first.data)
	if err := os.RemoveAll(first.data); err != nil {
		t.Fatal(err)
	}
	return s
}

func (s *twoServers) restore(flags ...string) []string {
	return append([]string{"cluster", "restore", s.repository, "--passphrase-file", s.key, "--confirm"}, flags...)
}

func TestBackup_RestoreWaitsForASurvivingServer(t *testing.T) {
	t.Parallel()
	s, w := loseFirstServer(t), newFixture(t)
	out := w.must(s.restore()...).stdout
	if t.Log(out); !strings.Contains(out, "Host h2, which has db,") || !strings.Contains(out, "hosts retire h2") || strings.Contains(out, "Host host-default") {
		t.Error("the restore must name h2, and no other host")
	}
	w.up("--min-ready", "200ms")
	time.Sleep(70 * time.Second) // longer than any timer for a host that does not connect
	if alerts := w.run("alerts").stdout; !strings.Contains(alerts, "Volume db has yet to return from the restored backup: host h2") {
		t.Errorf("no alert names the host:\n%s", alerts)
	}
	if _, body, _, _ := w.tryGet("db", "/note"); body == "backed up" {
		t.Error("the backup's older copy is served")
	}
	s.host.signal(syscall.SIGTERM)
	_ = s.host.wait()
	s.startHost(w.api)
	w.awaitNote("db", "newer")
	w.awaitNote("uploads", "backed up")
	w.awaitNoAlerts("VolumeNotRestored")

	if ids := w.backupIDs(); !slices.Equal(ids, []string{s.backupID}) {
		t.Errorf("the backups are %v, want only the restored %s", ids, s.backupID)
	}
	if status := w.must("get", "backup/nightly", "-o", "json").stdout; !strings.Contains(status, `"lastBackup": "`) {
		t.Errorf("the schedule does not know of the restored backup:\n%s", status)
	}
	if out := w.run("cluster", "doctor").stdout; !strings.Contains(out, "No volume lacks a recent backup") {
		t.Errorf("doctor does not know of the restored backup:\n%s", out)
	}
}

// The new server's host has another name, so the former one never connects either.
func TestBackup_RestoreRetiresOnlyDeclaredAndFormerHosts(t *testing.T) {
	t.Parallel()
	s, w := loseFirstServer(t), newFixture(t)
	s.host.kill()
	killStrays(t, s.second.data)
	w.fails("no host \"h3\"", s.restore("--lost-hosts", "h3")...)
	w.must(s.restore("--lost-hosts", "h2")...)
	w.up("--min-ready", "200ms", "--zones", "other")
	w.awaitNote("db", "backed up")
	w.awaitNote("uploads", "backed up")
}
