package daemon

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

func TestUp_ServesAllRoles(t *testing.T) {
	defer goleak.VerifyNone(t, goleak.IgnoreCurrent(), goleak.IgnoreAnyFunction("net/http.(*persistConn).readLoop"), goleak.IgnoreAnyFunction("net/http.(*persistConn).writeLoop"))
	data := tempDataDir(t)
	r := run(t, upRunner(func(o *options.Up) { o.Zones = []string{"a", "b", "c"} }), data)
	addrs := r.waitFor(upLine)
	r.waitFor("export FAIRLEAD_DATA=" + data)
	r.waitFor("admin credential")

	if code, body := get(t, "http://"+addrs[4]+"/readyz"); code != 200 {
		t.Errorf("/readyz = %d, want 200: %s", code, body)
	}
	if _, body := get(t, "http://"+addrs[4]+"/metrics"); !strings.Contains(body, `fairlead_identity_ca_mismatch{name="host-a",role="host"} 0`) {
		t.Error("fairlead_identity_ca_mismatch is missing or not 0")
	}
	info, err := os.Stat(filepath.Join(data, options.SocketName))
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("stat socket = %v, %v; want mode 0600", info, err)
	}
	for name, args := range map[string][]string{"the socket": {"get", "hosts"}, "TLS and the operator's credential": {"--api", addrs[2], "get", "hosts"}} {
		code, out, errs := fairlead(t, data, args...)
		if code != 0 || strings.Count(out, " yes ") != 3 {
			t.Errorf("hosts over %s: exit %d\n%s%s", name, code, out, errs)
		}
	}
	if code, body := get(t, "http://"+addrs[1]+"/"); code != 404 {
		t.Errorf("gateway status = %d, want 404: %s", code, body)
	}
	if err := r.stop(); err != nil {
		t.Errorf("shutdown failed: %v", err)
	}
	if _, err := os.Stat(filepath.Join(data, options.SocketName)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the socket was not removed: %v", err)
	}
}

func TestUp_RestartReusesIdentities(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	r := run(t, upRunner(nil), data)
	r.waitFor(upLine)
	if err := r.stop(); err != nil {
		t.Fatal(err)
	}
	restarted := run(t, upRunner(nil), data)
	restarted.waitFor(upLine)
	if strings.Contains(restarted.out.String(), "joined") {
		t.Error("roles joined again instead of reusing their identities")
	}
	code, out, errs := fairlead(t, data, "get", "gateways")
	if code != 0 || !strings.Contains(out, "gw ") {
		t.Errorf("exit %d\n%s%s", code, out, errs)
	}
}

func TestUp_ReplacesCorruptIdentities(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	r := run(t, upRunner(nil), data)
	r.waitFor(upLine)
	if err := r.stop(); err != nil {
		t.Fatal(err)
	}
	files, err := filepath.Glob(filepath.Join(data, "*", "*", "identity.pem"))
	if err != nil || len(files) != 3 {
		t.Fatalf("identity files = %v, %v; want 3", files, err)
	}
	for _, f := range append(files, filepath.Join(data, "control", "identity.key")) {
		if err := os.WriteFile(f, []byte("noise"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	restarted := run(t, upRunner(nil), data)
	addrs := restarted.waitFor(upLine)
	if n := strings.Count(restarted.out.String(), "certificate or key is corrupt"); n != 4 {
		t.Errorf("replaced %d identities, want 4:\n%s", n, restarted.out)
	}
	if code, body := get(t, "http://"+addrs[4]+"/readyz"); code != 200 {
		t.Errorf("/readyz = %d, want 200: %s", code, body)
	}
	if code, out, errs := fairlead(t, data, "get", "hosts"); code != 0 || !strings.Contains(out, " yes ") {
		t.Errorf("exit %d\n%s%s", code, out, errs)
	}
}

func TestUp_RejectsDataDirInUse(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	run(t, upRunner(nil), data).waitFor(upLine)
	err := run(t, upRunner(nil), data).wait()
	wantErrorContains(t, err, data, "in use", "pid "+strconv.Itoa(os.Getpid()))
	if !errors.Is(err, errcode.Invalid) {
		t.Errorf("code = %s, want Invalid", errcode.CodeOf(err))
	}
}

func TestUp_RejectsPortInUse(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", anyPort)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	taken := l.Addr().String()
	for flag, edit := range map[string]func(*options.Up){
		"--api":         func(o *options.Up) { o.API = taken },
		"--ops":         func(o *options.Up) { o.Ops = taken },
		"--gateway":     func(o *options.Up) { o.Gateway = taken },
		"--host-listen": func(o *options.Up) { o.HostListen = taken },
	} {
		data := tempDataDir(t)
		err := run(t, upRunner(edit), data).wait()
		wantErrorContains(t, err, taken, flag, "in use")
		if !errors.Is(err, errcode.Invalid) {
			t.Errorf("%s: code = %s, want Invalid", flag, errcode.CodeOf(err))
		}
		if _, err := os.Stat(data); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s: stat data directory = %v, want ErrNotExist", flag, err)
		}
	}
}

func TestUp_RejectsNewerDataFormat(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	if err := os.MkdirAll(filepath.Join(data, dirControl), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(data, dirControl, dataformat.MarkerFile), []byte("99\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	err := run(t, upRunner(nil), data).wait()
	wantErrorContains(t, err, data, "newer Fairlead")
	if !errors.Is(err, errcode.Invalid) {
		t.Errorf("code = %s, want Invalid", errcode.CodeOf(err))
	}
	if _, err := os.Stat(filepath.Join(data, dirCA)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("stat CA directory = %v, want ErrNotExist", err)
	}
}

func TestUp_RolesRejoinAfterCAChange(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	r := run(t, upRunner(nil), data)
	r.waitFor(upLine)
	if err := r.stop(); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(filepath.Join(data, dirCA)); err != nil {
		t.Fatal(err)
	}
	restarted := run(t, upRunner(nil), data)
	restarted.waitFor(upLine)
	if code, out, errs := fairlead(t, data, "get", "hosts"); code != 0 || !strings.Contains(out, " yes ") {
		t.Errorf("exit %d\n%s%s", code, out, errs)
	}
}

func TestUp_SupportsLongSocketPath(t *testing.T) {
	t.Parallel()
	data := filepath.Join(tempDataDir(t), strings.Repeat("deep/", 30))
	r := run(t, upRunner(nil), data)
	r.waitFor("fairlead is up")
	if code, out, errs := fairlead(t, data, "get"); code != 0 {
		t.Errorf("exit %d\n%s%s", code, out, errs)
	}
	if err := r.stop(); err != nil {
		t.Error(err)
	}
}

func TestUp_RejectsInvalidZones(t *testing.T) {
	t.Parallel()
	for _, zones := range [][]string{{"a", "a"}, {"a", ""}, {"a/b"}} {
		data := tempDataDir(t)
		err := run(t, upRunner(func(o *options.Up) { o.Zones = zones }), data).wait()
		if !errors.Is(err, errcode.Invalid) {
			t.Errorf("zones %q: error = %v, want Invalid", zones, err)
		}
		if _, err := os.Stat(data); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("zones %q: the data directory was created", zones)
		}
	}
}
