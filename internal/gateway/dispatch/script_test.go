package dispatch_test

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "rewrite testdata; commit the changes only if you understand what caused them")

// Each script is a series of blocks: commands, "----", the expected output and a blank line.
func TestQueue_Scripts(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("cannot find the scripts: %v, %d files", err, len(files))
	}
	for _, f := range files {
		t.Run(strings.TrimSuffix(filepath.Base(f), ".txt"), func(t *testing.T) {
			b, err := os.ReadFile(f)
			if err != nil {
				t.Fatal(err)
			}
			got := runScript(t, string(b))
			if *update {
				if err := os.WriteFile(f, []byte(got), 0o644); err != nil {
					t.Fatal(err)
				}
				return
			}
			if got != string(b) {
				t.Errorf("%s: output differs; got:\n%s", f, got)
			}
		})
	}
}

// runScript returns the script with its expected output replaced by the actual output.
func runScript(t *testing.T, script string) string {
	w := newFixture()
	var out strings.Builder
	inOutput := false
	for line := range strings.Lines(script) {
		text := strings.TrimSpace(line)
		switch {
		case text == "----":
			inOutput = true
			out.WriteString("----\n" + w.flushOutput())
		case inOutput && text != "":
			// Skip the expected output.
		case text == "":
			inOutput = false
			out.WriteString(line)
		default:
			out.WriteString(line)
			if !strings.HasPrefix(text, "#") {
				if err := w.run(strings.Fields(text)); err != nil {
					t.Fatalf("%q: %v", text, err)
				}
			}
		}
	}
	return out.String()
}

func (w *fixture) run(f []string) error {
	verb, args := f[0], f[1:]
	do, ok := map[string]func(*fixture, []string) error{
		"table": (*fixture).table, "offer": (*fixture).offer, "arrive": (*fixture).arrive,
		"release": (*fixture).release, "hangup": (*fixture).hangup, "at": (*fixture).at, "retry": (*fixture).retry,
		"terminating": (*fixture).terminating, "exited": (*fixture).exited, "recall": (*fixture).recall,
		"refused": (*fixture).refused, "dump": (*fixture).dump, "view": (*fixture).view, "fail-open": (*fixture).failOpen,
	}[verb]
	if !ok {
		return fmt.Errorf("unknown command %s", verb)
	}
	return do(w, args)
}
