package shim

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// readLog returns the texts in a log file, and checks that their times increase.
func readLog(t *testing.T, path string) (texts []string) {
	t.Helper()
	b, _ := os.ReadFile(path)
	var last time.Time
	for line := range strings.Lines(string(b)) {
		stamp, text, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		at, err := time.Parse(TimeLayout, stamp)
		if err != nil || !at.After(last) {
			t.Errorf("time %q follows %v: %v", stamp, last, err)
		}
		texts, last = append(texts, text), at
	}
	return texts
}

func TestLogWriter(t *testing.T) {
	long := strings.Repeat("x", MaxLineLength)
	for name, c := range map[string]struct {
		maxSize                  int64
		writes, rotated, current []string
	}{
		"fragments":  {1 << 20, []string{"a", "b\n\nc\n", "d"}, nil, []string{"ab", "", "c", "d"}},
		"long lines": {1 << 20, []string{long, "\n", long, "y\n"}, nil, []string{long, long, "y"}},
		"rotation":   {1, []string{"a\nb", "c\nd\n"}, []string{"bc"}, []string{"d"}},
	} {
		w := &logWriter{path: filepath.Join(t.TempDir(), "log"), maxSize: c.maxSize}
		for _, text := range c.writes {
			fmt.Fprint(w, text)
		}
		if rotated, current := readLog(t, w.path+RotatedExt), readLog(t, w.path); !slices.Equal(rotated, c.rotated) || !slices.Equal(current, c.current) {
			t.Errorf("%s: rotated = %.20q, current = %.20q", name, rotated, current)
		}
	}
}

func TestLogWriter_MarksOutputLostToFullDisk(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer full.Close()
	w := &logWriter{path: filepath.Join(t.TempDir(), "log"), maxSize: 1 << 20}
	fmt.Fprint(w, "before")
	file := w.file
	w.file = full
	fmt.Fprint(w, "lost\n")
	fmt.Fprint(w, "lost\n")
	w.file = file
	fmt.Fprint(w, "after\n")
	if got := readLog(t, w.path); len(got) != 3 || got[0] != "before" || got[2] != "after" {
		t.Errorf("log = %q, want one notice between before and after", got)
	}
}

func TestPrefixWriter_KeepsLinesApart(t *testing.T) {
	main := &logWriter{path: filepath.Join(t.TempDir(), "log"), maxSize: 1 << 20}
	sidecar, long := &prefixWriter{log: main, prefix: LogPrefix("s")}, strings.Repeat("x", MaxLineLength-len(LogPrefix("s")))
	fmt.Fprint(sidecar, "a")
	fmt.Fprint(main, "1\n2")
	fmt.Fprint(sidecar, "b\n", long, "y")
	fmt.Fprint(main, "3\n")
	sidecar.flush()
	if got := readLog(t, main.path); !slices.Equal(got, []string{"1", "2", "[s] ab", "[s] " + long, "3", "[s] y"}) {
		t.Errorf("log = %.20q", got)
	}
}
