//go:build integration

package daemon

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/platform/credential"
)

// TestAnInstanceFindsItsServicesIdentityInItsEnvironment, which its host renews.
func TestAnInstanceFindsItsServicesIdentityInItsEnvironment(t *testing.T) {
	data := folder(t)
	r := run(t, up(func(o *options.Up) { o.Zones = []string{"north"} }), data)
	api := r.waitFor(`fairlead is up: .*API ([0-9.:]+)`)[1]
	script := `env | grep ^FAIRLEAD_ >$HOME/env; mv $HOME/env $HOME/told; exec python3 -m http.server "$PORT"`
	if code, out, errs := fairlead(t, data, "deploy", "web", "--", "sh", "-c", script); code != 0 {
		t.Fatalf("exit %d: %s%s", code, out, errs)
	}
	found, err := filepath.Glob(filepath.Join(data, "host", "host-north", "work", "*", "dir", "told"))
	if err != nil || len(found) != 1 {
		t.Fatalf("found %v, %v", found, err)
	}
	env := map[string]string{}
	for _, line := range strings.Split(read(t, found[0]), "\n") {
		k, v, _ := strings.Cut(line, "=")
		env[k] = v
	}
	if env["FAIRLEAD_SERVERS"] != api || env["FAIRLEAD_ZONE"] != "north" || env["FAIRLEAD_INSTANCE"] == "" {
		t.Errorf("it is told %v", env)
	}
	f, err := credential.Open(env["FAIRLEAD_IDENTITY"])
	if err != nil || f.ID() != "spiffe://fairlead/service/web" || !f.Managed() {
		t.Fatalf("in %s is %q, managed %v: %v", env["FAIRLEAD_IDENTITY"], f.ID(), f.Managed(), err)
	}
}

// TestWhatAHostStartsIsToldOfRelaysFirst, also by a host that was started anew
// while control was away.
func TestWhatAHostStartsIsToldOfRelaysFirst(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	data, hostData := folder(t), folder(t)
	control, api := startControl(t, data, anyPort)
	relay := run(t, relayOf(options.Join{Name: "r1", Control: []string{api}, Token: token(t, data, "relay")}, anyPort), folder(t))
	atRelay := relay.waitFor(`subscribers ([0-9.:]+)`)[1]
	joining := options.Join{Name: "h1", Control: []string{api}, Token: token(t, data, "host")}
	host := run(t, hostOf(joining), hostData)
	kept := func() string {
		found, _ := filepath.Glob(filepath.Join(hostData, "host", "h1", "relays.json*"))
		if len(found) == 0 {
			return ""
		}
		b, _ := os.ReadFile(found[0])
		return string(b)
	}
	if err := pollUntil(ctx, func() bool { return strings.Contains(kept(), atRelay) }); err != nil {
		t.Fatal("the host keeps no relay")
	}
	says(t, data, "h1", "hosts")
	told := filepath.Join(hostData, "told")
	script := `env | grep ^FAIRLEAD_SERVERS= >` + told + `.new; mv ` + told + `.new ` + told + `; exec python3 -m http.server "$PORT"`
	if code, out, errs := fairlead(t, data, "deploy", "web", "--no-wait", "--", "sh", "-c", script); code != 0 {
		t.Fatalf("exit %d: %s%s", code, out, errs)
	}
	env := func() string {
		b, _ := os.ReadFile(told)
		return strings.TrimSpace(string(b))
	}
	want := "FAIRLEAD_SERVERS=" + atRelay + "," + api
	if pollUntil(ctx, func() bool { return env() != "" }); env() != want {
		t.Errorf("it is told %s, want %s", env(), want)
	}
	stopped(t, control, host)
	if err := os.Remove(told); err != nil {
		t.Fatal(err)
	}
	run(t, hostOf(options.Join{Name: "h1", Control: []string{api}}), hostData)
	if pollUntil(ctx, func() bool { return env() != "" }); env() != want {
		t.Errorf("while control is away it is told %s, want %s", env(), want)
	}
}
