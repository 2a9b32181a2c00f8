package identity

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/credential"
)

func TestAnOperatorCredentialIsKeptWhileItIsGood(t *testing.T) {
	c := newClock()
	a := newAuthority(t, c.now)
	dir := filepath.Join(t.TempDir(), "operator")
	write := func(a *CA, name string) string {
		t.Helper()
		if err := WriteOperatorCredential(a, dir, name); err != nil {
			t.Fatal(err)
		}
		checkPrivate(t, dir)
		return must[*credential.Credential](t)(operatorLayout.Read(dir)).Leaf.SerialNumber.String()
	}
	first := write(a, "jane")
	if write(a, "jane") != first {
		t.Error("replaced while it was good")
	}
	c.add(11 * 24 * time.Hour)
	second := write(a, "jane")
	if second == first {
		t.Error("kept after one third of its life")
	}
	third := write(a, "joe")
	if third == second {
		t.Error("kept under another name")
	}
	fourth := write(newAuthority(t, c.now), "joe")
	if fourth == third {
		t.Error("kept under another authority")
	}
	if err := os.Remove(filepath.Join(dir, OperatorKey)); err != nil {
		t.Fatal(err)
	}
	if _, err := OperatorTLS(dir); err == nil || !strings.Contains(err.Error(), "start control to create it") {
		t.Errorf("without its key: %v", err)
	}
	if write(a, "joe") == fourth {
		t.Error("not replaced when its key was gone")
	}
}

func TestAnExpiredOperatorCredentialIsNamedBeforeDialling(t *testing.T) {
	c := newClock()
	c.add(-32 * 24 * time.Hour)
	dir := t.TempDir()
	if err := WriteOperatorCredential(newAuthority(t, c.now), dir, "jane"); err != nil {
		t.Fatal(err)
	}
	if _, err := OperatorTLS(dir); err == nil || !strings.Contains(err.Error(), "expired 2 days ago") {
		t.Error(err)
	}
}
