package testcache

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestDisable(t *testing.T) {
	for pkg, want := range map[string]bool{"./testdata/cached": true, "./testdata/uncached": false} {
		var out []byte
		for range 2 {
			cmd := exec.Command("go", "test", "-vet=off", pkg)
			cmd.Env = append(os.Environ(), "GOFLAGS=-buildvcs=false -trimpath") // without -count
			var err error
			if out, err = cmd.CombinedOutput(); err != nil {
				t.Fatalf("%v: %v\n%s", cmd, err, out)
			}
		}
		if got := strings.Contains(string(out), "(cached)"); got != want {
			t.Errorf("the second run of %s is cached: %t, want %t: %s", pkg, got, want, out)
		}
	}
}
