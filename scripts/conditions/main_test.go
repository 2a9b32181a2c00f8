package main

import (
	"os"
	"path/filepath"
	"testing"
)

func TestReference_IsCurrent(t *testing.T) {
	dir := filepath.Join("../..", referenceDir)
	pages, err := render(dir)
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range pages {
		if got, err := os.ReadFile(filepath.Join(dir, name)); err != nil || string(got) != want {
			t.Errorf("%s differs from the declarations (error: %v): run `make generate`", name, err)
		}
	}
}

func TestTable_NeedsBothMarkers(t *testing.T) {
	for _, page := range []string{
		"# No markers\n",
		"<!-- generated: A -->\nText.\n",
		"<!-- generated: A -->\nText.\n<!-- generated: B -->\n<!-- end -->\n",
	} {
		if got, err := (&table{name: "A"}).replaceIn(page); err == nil {
			t.Errorf("%q became %q, want an error", page, got)
		}
	}
}
