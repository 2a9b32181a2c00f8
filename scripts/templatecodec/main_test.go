package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func TestGeneratedFiles_AreCurrent(t *testing.T) {
	const root = "../.."
	files, err := generate(root)
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range files {
		if got, err := os.ReadFile(filepath.Join(root, name)); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s is outdated (error: %v): run `make generate`", name, err)
		}
	}
}

func TestPairing_NamesAFieldWithoutAPartner(t *testing.T) {
	for fields, want := range map[string]string{
		"Path string":                 "fairlead.v1.Tmpfs.options has no field in workload.Mount",
		"Path, Options, Extra string": "workload.Mount.Extra has no field in fairlead.v1.Tmpfs",
		"Path string; Options int":    "no codec pairs int with string",
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "mount.go"), []byte("package workload; type Mount struct{"+fields+"}"), 0o600); err != nil {
			t.Fatal(err)
		}
		structs, err := readStructs(dir)
		if err != nil {
			t.Fatal(err)
		}
		p := pairing{structs: structs}
		if err := p.add("Mount", new(pb.Tmpfs).ProtoReflect().Descriptor(), false); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error = %v, want %q", fields, err, want)
		}
	}
}
