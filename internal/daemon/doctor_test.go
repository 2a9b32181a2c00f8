package daemon

import (
	"encoding/json"
	"io/fs"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/cli"
	"github.com/fairlead-platform/fairlead/internal/cli/doctor"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

// wantFindings runs `fairlead cluster doctor`. Each element of want is "CHECK STATUS REASON".
func wantFindings(t *testing.T, data string, flags []string, wantCode int, want ...string) {
	t.Helper()
	code, out, errs := fairlead(t, data, append([]string{"cluster", "doctor", "-o", "json"}, flags...)...)
	var result struct{ Findings []doctor.Finding }
	if err := json.Unmarshal([]byte(out), &result); err != nil || code != wantCode {
		t.Fatalf("exit %d, want %d: %v\n%s%s", code, wantCode, err, out, errs)
	}
	for _, w := range want {
		if !slices.ContainsFunc(result.Findings, func(f doctor.Finding) bool { return f.Check+" "+string(f.Status)+" "+f.Reason == w }) {
			t.Errorf("no finding %q in:\n%s", w, out)
		}
	}
}

func modificationTimes(t *testing.T, dir string) map[string]time.Time {
	t.Helper()
	times := map[string]time.Time{}
	err := filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			times[path] = info.ModTime()
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return times
}

func TestDoctor_ChecksClusterAndHostMachine(t *testing.T) {
	t.Parallel()
	data, hostData := tempDataDir(t), tempDataDir(t)
	up, other := run(t, upRunner(nil), data), run(t, controlRunner(options.ControlPlane{}), tempDataDir(t))
	api := up.waitFor(upLine)[2]
	wantFindings(t, data, []string{"--api", api}, cli.ExitOK, "api ok Connected", "clock ok Synchronized", "store ok Connected",
		"leader ok Connected", "gateways ok Connected", "hosts ok Connected", "certificates ok Valid", "disk ok PermissionsCorrect")

	host := run(t, hostRunner(options.Join{Name: "h-1", Control: []string{api}, Token: createToken(t, data, "host")}), hostData)
	host.waitFor("host is up: h-1")
	control := []string{"--control", api}
	wantFindings(t, hostData, nil, cli.ExitOK, "api skipped NoCredential", "control skipped AddressUnknown", "certificates ok Valid")
	wantFindings(t, hostData, control, cli.ExitOK, "control ok Connected", "clock ok Synchronized")
	wantFindings(t, hostData, []string{"--control", other.waitFor(controlLine)[1]}, cli.ExitFailed, "control failed ServerUntrusted")

	for _, r := range []*role{host, up} {
		if err := r.stop(); err != nil {
			t.Fatal(err)
		}
	}
	before := modificationTimes(t, data)
	socket := []string{"--api", filepath.Join(data, options.SocketName)} // the default port may be in use
	wantFindings(t, data, socket, cli.ExitFailed, "api failed Unreachable", "cluster skipped NoAPI", "certificates ok Valid", "disk ok PermissionsCorrect")
	after := modificationTimes(t, data)
	for path, at := range after {
		// The check of image mounts creates and removes a subdirectory of a host's directory.
		if old, existed := before[path]; !existed || old != at && path != filepath.Join(data, "host", "host-default") {
			t.Errorf("%s changed", path)
		}
	}
	if len(after) != len(before) {
		t.Errorf("the data directory had %d files, and now has %d", len(before), len(after))
	}
}
