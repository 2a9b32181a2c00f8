//go:build slow

package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestBackup_UndoHasTheLastWrite(t *testing.T) {
	t.Parallel()
	w, key, acknowledged := newFixture(t), newBackupFiles(t).passphrase, filepath.Join(t.TempDir(), "acknowledged")
	w.up("--min-ready", "200ms")
	// Only the first instance writes. It notes each row outside the volume once that has it.
	const writer = `set -C; true >"$0" && while row=$((row+1)); echo $row >>data/note; do echo $row >>"$0"; sleep 0.05; done &
		exec busybox httpd -f -p "$PORT" -h data`
	w.must("deploy", "notes", "--volume", "notes:data", "--", "sh", "-c", writer, acknowledged)
	w.must("set", "backup/nightly", "schedule=0 3 * * *", "to="+t.TempDir(), "passphrase=@"+key, "noDrill=true")

	undo := regexp.MustCompile(`volume restore .*`).FindString(w.must("volume", "restore", "notes").stdout)
	w.must(append(strings.Fields(undo), "--no-undo")...)
	want, err := os.ReadFile(acknowledged)
	if err != nil || len(want) == 0 {
		t.Fatalf("no row was written: %v", err)
	}
	var got string
	eventually(t, "the service answers", func() bool {
		code, body, _, _ := w.tryGet("notes", "/note")
		got = body
		return code == 200
	})
	if !strings.HasPrefix(got, string(want)) {
		t.Errorf("%d of %d rows are back", strings.Count(got, "\n"), strings.Count(string(want), "\n"))
	}
}
