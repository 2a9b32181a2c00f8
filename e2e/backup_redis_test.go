//go:build integration && slow && privileged && cloud

package e2e

import (
	"os"
	"strings"
	"testing"
)

func TestBackup_HasTheRecentWritesOfRedis(t *testing.T) {
	t.Parallel()
	w, b := newFixture(t), newBackupFiles(t)
	w.up("--min-ready", "200ms")
	deploy := func(name, options string, flags ...string) {
		args := append([]string{"deploy", name, "--protocol", "tcp", "--volume", name + ":data"}, flags...)
		w.must(append(args, "--", "sh", "-c", "echo requirepass hidden >conf; exec redis-server "+options+" --port $PORT --dir data")...)
	}
	call := func(name, password, command string) string {
		script := "redis-cli -p $PORT " + command
		if password != "" {
			script = "REDISCLI_AUTH=" + password + " " + script
		}
		return strings.TrimSpace(w.must("exec", name, "--", "sh", "-c", script).stdout)
	}
	deploy("plain", "")
	deploy("literal", "--requirepass given")
	deploy("variable", `--requirepass "$WORD"`, "--env", "WORD=named")
	deploy("logged", "conf --appendonly yes")
	deploy("cache", `--save ""`)
	passwords := map[string]string{"plain": "", "literal": "given", "variable": "named", "logged": "hidden", "cache": ""}
	for name, password := range passwords {
		call(name, password, "SET key before")
	}

	backUp := []string{"cluster", "backup", b.file, "--recipient", b.recipient}
	w.must(backUp...)
	for name, password := range passwords {
		call(name, password, "SET key after")
		w.must("volume", "restore", name, "--from", b.file, "--identity-file", b.identity, "--no-undo")
		w.liveAddress(name)
		want := "before"
		if name == "cache" {
			want = ""
		}
		if got := call(name, password, "GET key"); got != want {
			t.Errorf("%s is restored with %q, want %q", name, got, want)
		}
	}

	deploy("locked", "conf")
	w.fails("Redis has not saved its recent writes: NOAUTH", backUp...)
	if _, err := os.Stat(b.file); err != nil {
		t.Errorf("there is no backup: %v", err)
	}
	deploy("locked", "conf", "--env", "REDISCLI_AUTH=hidden")
	w.must(backUp...)
}
