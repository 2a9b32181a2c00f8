//go:build integration

package e2e

import (
	"net/http"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/resolver/httpresolver"
)

// Each service gets exactly one request, so a wake-up that needs a retry fails the test.
func TestSleep_FirstRequestWakesWithoutControl(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	services := []string{"by-gateway", "by-resolver", "after-restarts", "untouched"}
	var deploys []*process
	for _, name := range services {
		deploys = append(deploys, f.start("deploy", name, "--min-instances", "0", "--max-instances", "3", "--idle-timeout", "2s", "--", testapp))
	}
	for _, d := range deploys {
		if err := d.wait(); err != nil {
			t.Fatalf("cannot deploy: %v\n%s", err, d.out)
		}
	}
	r := f.resolverFor(t, "by-resolver")
	for _, name := range services {
		f.waitAsleep(name)
	}
	if !viewIsScaledToZero(r, "by-resolver") {
		t.Error("the instance stopped before the resolver had switched to the gateway")
	}
	if logs := f.must("logs", "untouched").stdout; !strings.Contains(logs, "starting") {
		t.Errorf("the log of the last process is gone: %q", logs)
	}

	f.control.kill()
	pid := f.pidOf("by-gateway")
	resp, err := (&http.Client{Transport: httpresolver.New(r), Timeout: hangTimeout}).Post("http://by-resolver/", "text/plain", strings.NewReader("x"))
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("the resolver's request: %v, %v", resp, err)
	}
	resp.Body.Close()

	f.host.kill()
	f.gw.kill()
	f.gw, f.host = f.startGateway(), f.startHost()
	f.pidOf("after-restarts")
	if now := f.pidOf("by-gateway"); now != pid {
		t.Errorf("the restarted host replaced woken process %d with %d", pid, now)
	}

	// Without requests, by-resolver could go back to sleep before the resolver has reconnected.
	load, keepAwake := f.startLoad("by-gateway", "/", 1), f.startLoad("by-resolver", "/", 1)
	f.control = f.startControl()
	eventually(t, "the resolver calls the instance directly", func() bool { return !viewIsScaledToZero(r, "by-resolver") })
	load.finish()
	keepAwake.finish()
	if now := f.pidOf("by-gateway"); now != pid {
		t.Errorf("the new leader replaced woken process %d with %d", pid, now)
	}
	f.waitAsleep("untouched")
	if events := f.must("events", "untouched").stdout; strings.Contains(events, "woke up") {
		t.Errorf("a service without requests woke up:\n%s", events)
	}
}
