//go:build slow

package daemon

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

func TestUp_LeaderAndGatewayFollowRegionSignal(t *testing.T) {
	t.Parallel()
	data, dir := tempDataDir(t), t.TempDir()
	key, document := filepath.Join(dir, "key"), filepath.Join(dir, "signal")
	command := func(line string) string {
		t.Helper()
		code, stdout, stderr := fairlead(t, data, strings.Fields(line)...)
		if code != 0 {
			t.Fatalf("%s: exit %d: %s%s", line, code, stdout, stderr)
		}
		return stdout
	}
	waitForMetric := func(ops, want string) {
		t.Helper()
		for deadline := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
			if _, metrics := get(t, "http://"+ops+"/metrics"); strings.Contains(metrics, want) {
				return
			} else if time.Now().After(deadline) {
				t.Fatalf("the metrics lack %s", want)
			}
		}
	}
	readers := []string{`reader="leader"`, `reader="gateway"`}
	command("region signal keygen " + key + " --regions eu,us --location " + document)
	command("region signal publish " + key)
	first, err := os.ReadFile(document)
	if err != nil {
		t.Fatal(err)
	}
	r := run(t, upRunner(func(o *options.Up) { o.Region = "eu" }), data)
	ops := r.waitFor(upLine)[4]
	command("region signal configure " + key + ".pub")
	command("region failover start --region eu --reason test --signal-key " + key)
	for _, reader := range readers {
		waitForMetric(ops, "fairlead_signal_region_off{"+reader+`,region="eu"} 1`)
	}
	if audit := command("cluster audit list"); !strings.Contains(audit, "region-signal") {
		t.Errorf("the change of sources was not audited:\n%s", audit)
	}
	if err := r.stop(); err != nil {
		t.Fatal(err)
	}

	if err := os.WriteFile(document, first, 0o600); err != nil {
		t.Fatal(err)
	}
	ops = run(t, upRunner(nil), data).waitFor(upLine)[4]
	for _, reader := range readers {
		waitForMetric(ops, reader+`,reason="Stale"} 1`)
		waitForMetric(ops, "fairlead_signal_region_off{"+reader+`,region="eu"} 1`)
	}
	command("region signal publish " + key + " --adopt")
	command("region failover restore --region eu --signal-key " + key)
	for _, reader := range readers {
		waitForMetric(ops, "fairlead_signal_sequence{"+reader+"} 4")
	}
	command("region signal show")
	command("delete region-signal")
}
