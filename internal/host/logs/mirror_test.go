package logs

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// containerLog returns a container's log. In text, @N stands for a time.
func containerLog(container, text string, ended bool) MirrorSource {
	text = regexp.MustCompile(`@(\d)`).ReplaceAllString(text, "2030-01-02T03:04:05.${1}Z ")
	return MirrorSource{Container: container, Reader: strings.NewReader(text), Ended: ended}
}

func TestMirror_WritesEachLineOnce(t *testing.T) {
	const gap = shim.NotePrefix + "output may be missing, because Kubernetes has rotated the log"
	long := strings.Repeat("x", shim.MaxLineLength)
	for name, c := range map[string]struct {
		main, sidecar []string // one reading for each pass; the containers end before the last
		want          []string
	}{
		"overlap":           {main: []string{"@1a\n@2b\n", "@2b\n", "@1a\n@2b\n@3b\n"}, want: []string{"a", "b", "b"}},
		"equal times":       {main: []string{"@1a\n@1a\n", "@1a\n@1a\n@1a\n"}, want: []string{"a", "a", "a"}},
		"overtaken line":    {main: []string{"@2a\n", "@2a\n@1b\n", "@2a\n@1b\n@3c\n"}, want: []string{"a", "b", "c"}},
		"unterminated line": {main: []string{"@1a\n@2b", "@1a\n@2bc"}, want: []string{"a", "bc"}},
		"rotation":          {main: []string{"@1a\n", "@3c\n", "@3c\n@4d\n"}, want: []string{"a", gap, "c", "d"}},
		"long line":         {main: []string{"@1" + long + "\n@2" + long + long + "\n", "@2" + long + long + "\n@3b\n"}, want: []string{long, long, shim.CutNote, "b"}},
		"sidecar": {
			main: []string{"@2a\n", "@2a\n@5b\n"}, sidecar: []string{"@1s\n@3t\n", "@3t\n@4u\n"},
			want: []string{"[side] s", "a", "[side] t", "[side] u", "b"},
		},
	} {
		for _, restarts := range []bool{false, true} {
			file := shim.LogFile{Path: filepath.Join(t.TempDir(), "log"), Limits: shim.LogLimits{FileBytes: 8 << 20}}
			var m *Mirror
			for i, text := range c.main {
				if m == nil || restarts {
					m = &Mirror{File: file, Sidecars: []workload.Sidecar{{Name: "side"}}}
					defer m.Close(nil)
				}
				sources := []MirrorSource{containerLog("", text, i == len(c.main)-1)}
				if c.sidecar != nil {
					sources = append(sources, containerLog("side", c.sidecar[i], false))
				}
				if since := m.Since(""); since.IsZero() != (i == 0) {
					t.Errorf("%s: Since = %v in pass %d", name, since, i)
				}
				must(t, m.Copy(sources))
			}
			content, err := os.ReadFile(file.Path)
			must(t, err)
			var got []string
			for raw := range strings.Lines(string(content)) {
				got = append(got, string(parseLine([]byte(raw)).text))
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("%s, restarts %t: lines = %.70q, want %.70q", name, restarts, got, c.want)
			}
		}
	}
}

func TestMirror_RotatesReportsErrorsAndCloses(t *testing.T) {
	m := &Mirror{File: shim.LogFile{Path: filepath.Join(t.TempDir(), "log"), Limits: shim.LogLimits{FileBytes: 64}}}
	m.Since("")
	if err := m.Copy([]MirrorSource{containerLog("", "@1a\n@2b\n@3c\nunable to retrieve logs", true)}); fmt.Sprint(err) != "unable to retrieve logs" {
		t.Errorf("Copy = %v, want the kubelet's message", err)
	}
	m.Close(errors.New("failed"))
	must(t, m.Copy([]MirrorSource{containerLog("", "@3c\n@4d\n", true)}))
	if got, want := (File{m.File.Path}).LastLines(math.MaxInt), []string{"a", "b", "c", shim.NotePrefix + "failed"}; !slices.Equal(got, want) {
		t.Errorf("lines = %q, want %q", got, want)
	}
}
