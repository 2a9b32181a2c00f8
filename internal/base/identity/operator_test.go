package identity

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
)

func TestOperatorCredential_ReusedWhileValid(t *testing.T) {
	c := newClock()
	a := newCA(t, c.now)
	dir := filepath.Join(t.TempDir(), "operator")
	write := func(a *CA, name string) string {
		t.Helper()
		if err := WriteOperatorCredential(a, dir, name); err != nil {
			t.Fatal(err)
		}
		checkPrivate(t, dir)
		return must[*credential.Credential](t)(operatorFileNames.Read(dir)).Leaf.SerialNumber.String()
	}
	first := write(a, "jane")
	if write(a, "jane") != first {
		t.Error("a valid credential was replaced")
	}
	c.add(11 * 24 * time.Hour)
	second := write(a, "jane")
	if second == first {
		t.Error("not replaced after a third of its lifetime")
	}
	third := write(a, "joe")
	if third == second {
		t.Error("not replaced when the name changed")
	}
	fourth := write(newCA(t, c.now), "joe")
	if fourth == third {
		t.Error("not replaced when the CA changed")
	}
	if err := os.Remove(filepath.Join(dir, OperatorKey)); err != nil {
		t.Fatal(err)
	}
	if _, err := OperatorTLS(dir); err == nil || !strings.Contains(err.Error(), "start the control plane to create it") {
		t.Errorf("without its key: %v", err)
	}
	if write(a, "joe") == fourth {
		t.Error("not replaced when its key was gone")
	}
}

func TestOperatorTLS_RejectsExpiredCredential(t *testing.T) {
	c := newClock()
	c.add(-32 * 24 * time.Hour)
	dir := t.TempDir()
	if err := WriteOperatorCredential(newCA(t, c.now), dir, "jane"); err != nil {
		t.Fatal(err)
	}
	if _, err := OperatorTLS(dir); err == nil || !strings.Contains(err.Error(), "expired 2 days ago") {
		t.Error(err)
	}
}
