package shim

import (
	"fmt"
	"math"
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

func newLogWriter(t *testing.T, limits LogLimits) *logWriter {
	w := &logWriter{file: LogFile{Path: filepath.Join(t.TempDir(), "log"), Limits: limits}}
	t.Cleanup(w.close)
	return w
}

func TestLogWriter_KeepsLinesWhole(t *testing.T) {
	long := strings.Repeat("x", MaxLineLength)
	for name, c := range map[string]struct{ writes, want []string }{
		"fragments":              {[]string{"a", "b\n\nc\n", "d"}, []string{"ab", "", "c", "d"}},
		"at the limit":           {[]string{long[1:], "x", "\n"}, []string{long}},
		"beyond the limit":       {[]string{long, "y", "y", "y\nz\n"}, []string{long, CutNote, "z"}},
		"beyond it in one write": {[]string{long + "y\nz\n"}, []string{long, CutNote, "z"}},
	} {
		w := newLogWriter(t, LogLimits{FileBytes: math.MaxInt64})
		for _, text := range c.writes {
			fmt.Fprint(w, text)
		}
		if got := readLog(t, w.file.Path); !slices.Equal(got, c.want) {
			t.Errorf("%s: log = %.20q", name, got)
		}
	}
}

func TestLogWriter_RotatesBetweenLinesAndBoundsItsBacklog(t *testing.T) {
	w := newLogWriter(t, LogLimits{FileBytes: 1, Backlog: 2})
	fmt.Fprint(w, "a\nb")
	fmt.Fprint(w, "c\nd\ne\n")
	path := w.file.Path
	numbers, err := RotatedNumbers(path)
	got := slices.Concat(readLog(t, RotatedPath(path, 2)), readLog(t, RotatedPath(path, 3)), readLog(t, path))
	if err != nil || !slices.Equal(numbers, []int{2, 3}) || !slices.Equal(got, []string{"bc", "d", "e"}) {
		t.Errorf("rotated files %v, %v; lines %q", numbers, err, got)
	}
}

func TestLogWriter_MarksOutputLostToFullDisk(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer full.Close()
	w := newLogWriter(t, LogLimits{FileBytes: 1 << 20})
	fmt.Fprint(w, "before")
	file := w.file.file
	w.file.file = full
	fmt.Fprint(w, "lost\n")
	fmt.Fprint(w, "lost\n")
	w.file.file = file
	fmt.Fprint(w, "after\n")
	if got := readLog(t, w.file.Path); len(got) != 3 || got[0] != "before" || got[2] != "after" {
		t.Errorf("log = %q, want one notice between before and after", got)
	}
}

func TestLogWriter_LeavesSpaceFree(t *testing.T) {
	w := newLogWriter(t, LogLimits{FileBytes: 1 << 20})
	write := func(keepFree int64, text string) {
		w.file.Limits.KeepFree = keepFree
		fmt.Fprint(w, text)
	}
	write(0, "before\n")
	write(math.MaxInt64, "lost\n")
	write(math.MaxInt64, "the start of a sec")
	write(0, "ret\nafter\n")
	write(math.MaxInt64, "last words\n")
	w.close()
	got := readLog(t, w.file.Path)
	for i := range got {
		got[i], _, _ = strings.Cut(got[i], ": the host's disk has less than")
	}
	const begin, end = NotePrefix + "output is dropped from here on", NotePrefix + "some output was dropped"
	if want := []string{"before", begin, end, "after", begin, end}; !slices.Equal(got, want) {
		t.Errorf("log = %q, want %q", got, want)
	}
}

func TestPrefixWriter_KeepsLinesApart(t *testing.T) {
	log := newLogWriter(t, LogLimits{FileBytes: math.MaxInt64})
	main, sidecar := &prefixWriter{log: log}, &prefixWriter{log: log, prefix: LogPrefix("s")}
	long := strings.Repeat("x", MaxLineLength-len(LogPrefix("s")))
	fmt.Fprint(sidecar, "a")
	fmt.Fprint(main, "1\n2")
	fmt.Fprint(sidecar, "b\n", long, long)
	fmt.Fprint(main, "3\n")
	fmt.Fprint(sidecar, "\nc")
	sidecar.flush()
	if got := readLog(t, log.file.Path); !slices.Equal(got, []string{"1", "[s] ab", "23", "[s] " + long, CutNote, "[s] c"}) {
		t.Errorf("log = %.20q", got)
	}
}
