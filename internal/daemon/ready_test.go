package daemon

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

// waitForReadyz waits until /readyz responds with code and returns the body.
func waitForReadyz(t *testing.T, ops string, code int) string {
	t.Helper()
	var body string
	deadline := time.Now().Add(20 * time.Second)
	if err := pollUntil(t.Context(), func() bool {
		var got int
		got, body = get(t, "http://"+ops+"/readyz")
		return got == code || time.Now().After(deadline)
	}); err != nil || time.Now().After(deadline) {
		t.Fatalf("/readyz never returned %d: %v\n%s", code, err, body)
	}
	return body
}

func wantContains(t *testing.T, text string, want ...string) {
	t.Helper()
	for _, w := range want {
		if !strings.Contains(text, w) {
			t.Errorf("output lacks %q:\n%s", w, text)
		}
	}
}

func TestControl_AlertsWhenStoreFileIsReplaced(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	r := run(t, upRunner(nil), data)
	r.waitFor(upLine)
	if _, out, errs := fairlead(t, data, "cluster", "info"); strings.Contains(out, "StoreUnhealthy") {
		t.Fatalf("alert raised for a healthy store:\n%s%s", out, errs)
	}
	file := filepath.Join(data, dirControl, "store.db")
	if err := os.WriteFile(file+".other", []byte("another"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(file+".other", file); err != nil {
		t.Fatal(err)
	}
	_, out, errs := fairlead(t, data, "cluster", "info")
	wantContains(t, out+errs, "StoreUnhealthy", "is not the file that this process opened", "cluster restore")
}

func TestReadyz_ListsEachCheck(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	r := run(t, upRunner(nil), data)
	ops := r.waitFor(upLine)[4]
	wantContains(t, waitForReadyz(t, ops, 200), "control: ok", "routes of gateway gw: ok", "identity of gateway gw: ok", "identity of host host-default: ok", "\nready\n")
	if err := r.stop(); err != nil {
		t.Fatal(err)
	}
	// Start a gateway with no cached routes and no control plane.
	gatewayData := tempDataDir(t)
	controlPlane, api := startControl(t, data, anyPort)
	j := options.Join{Name: "gw-1", Control: []string{api}, Token: createToken(t, data, "gateway")}
	gw := run(t, gatewayRunner(j), gatewayData)
	gw.waitFor("gateway is up")
	if err := errors.Join(gw.stop(), controlPlane.stop()); err != nil {
		t.Fatal(err)
	}
	cached, err := filepath.Glob(filepath.Join(gatewayData, "gateway", "gw-1", "routes*"))
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range cached {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			t.Fatal(err)
		}
	}
	ops = run(t, gatewayRunner(j), gatewayData).waitFor(`gateway is up: .* ops http://([0-9.:]+)/`)[1]
	wantContains(t, waitForReadyz(t, ops, 503), "routes of gateway gw-1: not ready: no cached route table, and the control plane is unreachable", "identity of gateway gw-1: ok", "\nnot ready\n")
	startControl(t, data, api)
	wantContains(t, waitForReadyz(t, ops, 200), "routes of gateway gw-1: ok")
}

func TestAdvertiseAddr(t *testing.T) {
	t.Parallel()
	name, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ named, listening, want string }{
		{"", "127.0.0.1:7700", "127.0.0.1:7700"},
		{"", "[::]:7700", name + ":7700"},
		{"", "0.0.0.0:7700", name + ":7700"},
		{"control.example:443", "0.0.0.0:7700", "control.example:443"},
		{"10.0.0.5", "[::]:7700", "10.0.0.5:7700"},
		{"fd00::5", "[::]:7700", "[fd00::5]:7700"},
		{"", "no address", "no address"},
	} {
		if got := advertiseAddr(c.named, c.listening); got != c.want {
			t.Errorf("advertiseAddr(%q, %q) = %q, want %q", c.named, c.listening, got, c.want)
		}
	}
}
