package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The tests' temporary directory has no project quotas.
func TestVolume_ReportsUseAndRefusesALimitThatIsNotEnforced(t *testing.T) {
	t.Parallel()
	w, files := newFixture(t), t.TempDir()
	if err := os.WriteFile(filepath.Join(files, "a"), make([]byte, 3<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	w.up("--volume", "media="+files)
	w.must("volume", "import", "data", files)
	for args, want := range map[string]string{
		"data 1Gi": "prjquota", "data 10": "at least 1Mi", "data 0": "invalid size", "data lots": "invalid size", "media 1Gi": "not managed", "absent 1Gi": "not found",
	} {
		if r := w.run(append([]string{"volume", "limit"}, strings.Fields(args)...)...); r.code == 0 || !strings.Contains(r.stderr, want) {
			t.Errorf("volume limit %s: exit %d, want %q:\n%s", args, r.code, want, r.all())
		}
	}
	w.must("volume", "limit", "data", "none")
	eventually(t, "both volumes report their use, and no limit", func() bool {
		return len(regexp.MustCompile(`(?m)^(data|media) .* 3(\.0)? ?MiB  `).FindAllString(w.must("volume", "list").stdout, -1)) == 2
	})
}
