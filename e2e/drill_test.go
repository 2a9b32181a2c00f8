//go:build slow

package e2e

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// drillResult is the JSON output of a drill.
type drillResult struct {
	State        string
	Participants int
	Reconnected  int
	Aborted      bool
	Routers      []struct {
		Role, Name              string
		Before, After, Services int
	}
	Verdict struct {
		Passed                     bool
		Violations, Notes          []struct{ Reason, Message string }
		Calls                      string
		Failed                     string
		Unroutable                 string
		RoutersChecked             int
		MaxStaleness, RecoveryTime string
	}
}

func TestDrill_PassesUnderLoad(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	f.must("deploy", "hello", "--instances", "2", "--", testapp)
	l := f.startLoad("hello", "/", 4)
	l.waitMore(50)
	d := f.start("cluster", "drill", "control-plane", "--for", "6s", "--yes", "-o", "json")
	eventually(t, "status reports the drill", func() bool {
		return strings.Contains(f.run("status", "hello").all(), "DrillRunning")
	})

	if r := f.run("cluster", "drill", "control-plane", "--yes"); r.code == 0 || !strings.Contains(r.all(), "a drill is already running") {
		t.Errorf("concurrent drill: exit %d, want a rejection\n%s", r.code, r.all())
	}
	l.waitMore(100)
	if err := d.wait(); err != nil {
		t.Fatalf("the drill failed: %v\n%s", err, d.out)
	}
	l.waitMore(50)
	l.finish()
	var v drillResult
	if err := json.Unmarshal([]byte(d.out.String()), &v); err != nil {
		t.Fatalf("%v\n%s", err, d.out)
	}
	if v.Verdict.RoutersChecked != 1 || len(v.Routers) != 1 || v.Routers[0].Name != "gw" || v.Routers[0].After != 1 || v.Routers[0].Services != 1 {
		t.Errorf("checked %d routers, want only gw with one service: %+v", v.Verdict.RoutersChecked, v.Routers)
	}
	// The participants are the gateway's view and route streams, and the host.
	if !v.Verdict.Passed || v.Participants != 3 || v.Reconnected != 3 || v.Verdict.Unroutable != "0" || v.Verdict.Calls == "0" {
		t.Errorf("result = %+v, want a pass with 3 participants and no unroutable requests", v)
	}
	// The resumed control plane publishes new views, which take a moment to arrive.
	eventually(t, "the gateway has the latest view", func() bool {
		propagation, clients := f.must("discovery", "propagation", "hello").stdout, f.must("discovery", "clients", "hello").stdout
		return strings.Contains(propagation, "connected clients: 1") && strings.Contains(clients, "gateway/gw") && strings.Contains(clients, "current")
	})

	f.must("deploy", "hello", "--env", "A=b") // the control plane works again
}

func TestDrill_NeedsConfirmationAndAlwaysEnds(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	f.must("deploy", "hello", "--", testapp)
	if r := f.run("cluster", "drill", "control-plane"); r.code == 0 || !strings.Contains(r.all(), "pass --yes") || !strings.Contains(r.all(), "This drill suspends the control plane for ") {
		t.Errorf("drill without --yes: exit %d, want a warning and a rejection\n%s", r.code, r.all())
	}
	for _, length := range []string{"1s", "2h"} {
		if r := f.run("cluster", "drill", "control-plane", "--for", length); r.code == 0 || !strings.Contains(r.all(), "out of range") || strings.Contains(r.all(), "This drill suspends the control plane for ") {
			t.Errorf("drill of %s: exit %d, want a rejection before the prompt\n%s", length, r.code, r.all())
		}
	}
	d := f.start("cluster", "drill", "control-plane", "--for", "5s", "--yes")
	d.waitFor("Control plane suspended")
	d.kill()
	eventually(t, "the control plane resumes", func() bool {
		return strings.Contains(f.run("events", "hello", "-o", "json").stdout, "DrillEnded")
	})

	d = f.start("cluster", "drill", "control-plane", "--for", "10m", "--yes")
	d.waitFor("Control plane suspended")
	f.must("cluster", "drill", "end")
	if err := d.wait(); err == nil || !strings.Contains(d.out.String(), "DrillAborted") {
		t.Errorf("stopped drill returned %v, want a failure with DrillAborted\n%s", err, d.out)
	}
}

func TestDrill_ChecksClientsBehindRelays(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	f.must("deploy", "hello", "--", testapp)
	relayAt, identity := porttest.Free(t), filepath.Join(f.data, "caller")
	f.startRelay("r-1", relayAt, "--token", f.token("relay"))
	f.must("identity", "caller", "batch", "--out", identity)
	c := f.startCallerAt("hello", filepath.Join(f.data, "state"), identity, relayAt)
	c.waitFor("first 200 OK")
	eventually(t, "the client is listed", func() bool {
		return strings.Contains(f.run("discovery", "routes", "hello").stdout, "caller/batch via r-1")
	})
	r := f.run("cluster", "drill", "control-plane", "--for", "5s", "--yes", "-o", "json")
	c.finish()
	var v drillResult
	if err := json.Unmarshal([]byte(r.stdout), &v); err != nil {
		t.Fatalf("%v\n%s", err, r.all())
	}
	// The participants are the gateway's view stream (direct or relayed), its route stream, the host
	// and the relay.
	if !v.Verdict.Passed || v.Participants != 4 || v.Reconnected != 4 || v.Verdict.RoutersChecked != 2 || len(v.Routers) != 2 {
		t.Fatalf("result = %+v, want a pass with 4 participants and 2 routers", v)
	}
	for i, name := range []string{"batch", "gw"} {
		if x := v.Routers[i]; x.Name != name || x.Before != 1 || x.After != 1 {
			t.Errorf("router %s = %+v, want one connection before and after", name, x)
		}
	}
}
