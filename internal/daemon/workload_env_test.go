//go:build integration

package daemon

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

func TestWorkloadEnv_HasServiceIdentity(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	r := run(t, upRunner(func(o *options.Up) { o.Zones = []string{"north"} }), data)
	api := r.waitFor(`fairlead is up: .*API ([0-9.:]+)`)[1]
	script := `env | grep ^FAIRLEAD_ >$HOME/env; mv $HOME/env $HOME/env.txt; exec python3 -m http.server "$PORT"`
	if code, out, errs := fairlead(t, data, "deploy", "web", "--", "sh", "-c", script); code != 0 {
		t.Fatalf("exit %d: %s%s", code, out, errs)
	}
	found, err := filepath.Glob(filepath.Join(data, "host", "host-north", "work", "*", "dir", "env.txt"))
	if err != nil || len(found) != 1 {
		t.Fatalf("environment files = %v, %v; want 1", found, err)
	}
	env := map[string]string{}
	for _, line := range strings.Split(readFile(t, found[0]), "\n") {
		k, v, _ := strings.Cut(line, "=")
		env[k] = v
	}
	if env["FAIRLEAD_SERVERS"] != api || env["FAIRLEAD_ZONE"] != "north" || env["FAIRLEAD_INSTANCE"] == "" {
		t.Errorf("wrong servers, zone or instance in environment %v", env)
	}
	// An instance starts without its certificate if that is slow to arrive, and gets it later.
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	arrived := func() bool {
		_, err := credential.Open(env["FAIRLEAD_IDENTITY"])
		return err == nil
	}
	if err := pollUntil(ctx, arrived); err != nil {
		t.Error("the instance got no certificate")
	}
	f, err := credential.Open(env["FAIRLEAD_IDENTITY"])
	if err != nil || f.ID() != "spiffe://fairlead/service/web" || !f.Managed() {
		t.Fatalf("identity in %s = %q, managed = %v, error = %v; want managed service/web", env["FAIRLEAD_IDENTITY"], f.ID(), f.Managed(), err)
	}
}

// The host persists the relay list, so it also applies after a restart during a control-plane outage.
func TestWorkloadEnv_ListsRelaysFirst(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	data, hostData := tempDataDir(t), tempDataDir(t)
	control, api := startControl(t, data, anyPort)
	relay := run(t, relayRunner(options.Join{Name: "r1", Control: []string{api}, Token: createToken(t, data, "relay")}, anyPort), tempDataDir(t))
	relayAddr := relay.waitFor(`subscribers ([0-9.:]+)`)[1]
	joining := options.Join{Name: "h1", Control: []string{api}, Token: createToken(t, data, "host")}
	host := run(t, hostRunner(joining), hostData)
	persisted := func() string {
		found, _ := filepath.Glob(filepath.Join(hostData, "host", "h1", "relays.json*"))
		if len(found) == 0 {
			return ""
		}
		b, _ := os.ReadFile(found[0])
		return string(b)
	}
	if err := pollUntil(ctx, func() bool { return strings.Contains(persisted(), relayAddr) }); err != nil {
		t.Fatal("the host did not persist the relay's address")
	}
	waitForOutput(t, data, "h1", "get", "hosts")
	envFile := filepath.Join(hostData, "env.txt")
	script := `env | grep ^FAIRLEAD_SERVERS= >` + envFile + `.new; mv ` + envFile + `.new ` + envFile + `; exec python3 -m http.server "$PORT"`
	if code, out, errs := fairlead(t, data, "deploy", "web", "--no-wait", "--", "sh", "-c", script); code != 0 {
		t.Fatalf("exit %d: %s%s", code, out, errs)
	}
	env := func() string {
		b, _ := os.ReadFile(envFile)
		return strings.TrimSpace(string(b))
	}
	want := "FAIRLEAD_SERVERS=" + relayAddr + "," + api
	if pollUntil(ctx, func() bool { return env() != "" }); env() != want {
		t.Errorf("environment = %s, want %s", env(), want)
	}
	stopRoles(t, control, host)
	if err := os.Remove(envFile); err != nil {
		t.Fatal(err)
	}
	run(t, hostRunner(options.Join{Name: "h1", Control: []string{api}}), hostData)
	if pollUntil(ctx, func() bool { return env() != "" }); env() != want {
		t.Errorf("environment during the outage = %s, want %s", env(), want)
	}
}
