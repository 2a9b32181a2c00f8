package main

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestFirstRun_BuildsWithAnEmptyCacheAndEndsTheDemo(t *testing.T) {
	b := &bench{subject: &subject{source: t.TempDir()}, dir: t.TempDir()}
	for name, text := range map[string]string{
		"go.mod":   "module example\n",
		"Makefile": "build demo:\n\techo $@ $$GOCACHE $$DEMO_EXIT >>calls\n",
	} {
		if err := os.WriteFile(filepath.Join(b.source, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	s, err := benchFirstRun(t.Context(), b)
	if err != nil {
		t.Fatal(err)
	}
	want := fmt.Sprintf("build %[1]s 1\ndemo %[1]s 1\n", filepath.Join(b.dir, "cache"))
	if got := readText(t, filepath.Join(b.source, "calls")); got != want {
		t.Errorf("make ran %q, want %q", got, want)
	}
	if figures := figuresOf(s.tables); len(figures) != 3 {
		t.Errorf("got the figures %q, want three", describe(figures))
	}
}
