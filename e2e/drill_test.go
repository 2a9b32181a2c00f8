//go:build slow

package e2e

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// drilled is what a drill prints as JSON.
type drilled struct {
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

func TestADrillOnARunningSystemShowsThatNotOneCallFailsWithoutControl(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	f.must("deploy", "hello", "--instances", "2", "--", testapp)
	l := f.startLoad("hello", "/", 4)
	l.more(50)
	d := f.start("cluster", "drill", "control-plane", "--for", "6s", "--yes", "-o", "json")
	eventually(t, "control stays away, and its API says so", func() bool {
		return strings.Contains(f.run("status", "hello").all(), "DrillRunning")
	})

	if r := f.run("cluster", "drill", "control-plane", "--yes"); r.code == 0 || !strings.Contains(r.all(), "a drill is under way") {
		t.Errorf("a second one: exit %d\n%s", r.code, r.all())
	}
	l.more(100)
	if err := d.wait(); err != nil {
		t.Fatalf("the drill: %v\n%s", err, d.out)
	}
	l.more(50)
	l.end() // not one failed
	var v drilled
	if err := json.Unmarshal([]byte(d.out.String()), &v); err != nil {
		t.Fatalf("%v\n%s", err, d.out)
	}
	if v.Verdict.RoutersChecked != 1 || len(v.Routers) != 1 || v.Routers[0].Name != "gw" || v.Routers[0].After != 1 || v.Routers[0].Services != 1 {
		t.Errorf("of the table were asked %d: %+v", v.Verdict.RoutersChecked, v.Routers)
	}
	// Its views, its routes, and the host.
	if !v.Verdict.Passed || v.Participants != 3 || v.Reconnected != 3 || v.Verdict.Unroutable != "0" || v.Verdict.Calls == "0" {
		t.Errorf("the verdict: %+v", v)
	}
	// What control learns on its return makes new views, which take a moment to arrive.
	eventually(t, "the gateway holds the newest view", func() bool {
		held, by := f.must("clients", "propagation", "hello").stdout, f.must("clients", "list", "hello").stdout
		return strings.Contains(held, "held by 1 that are connected") && strings.Contains(by, "gateway/gw") && strings.Contains(by, "current")
	})

	f.must("deploy", "hello", "--env", "A=b") // it leads as before
}

func TestADrillEndsByItselfThoughItsCommandIsKilledAndNotWithoutBeingAsked(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	f.must("deploy", "hello", "--", testapp)
	if r := f.run("cluster", "drill", "control-plane"); r.code == 0 || !strings.Contains(r.all(), "give --yes") || !strings.Contains(r.all(), "control will do nothing") {
		t.Errorf("without a yes: exit %d\n%s", r.code, r.all())
	}
	for _, length := range []string{"1s", "2h"} {
		if r := f.run("cluster", "drill", "control-plane", "--for", length); r.code == 0 || !strings.Contains(r.all(), "too short or too long") || strings.Contains(r.all(), "control will do nothing") {
			t.Errorf("of %s, which is refused before anybody is asked: exit %d\n%s", length, r.code, r.all())
		}
	}
	d := f.start("cluster", "drill", "control-plane", "--for", "5s", "--yes")
	d.waitFor("Control plane suspended")
	d.kill()
	eventually(t, "control leads again", func() bool {
		return strings.Contains(f.run("events", "hello", "-o", "json").stdout, "DrillEnded")
	})

	d = f.start("cluster", "drill", "control-plane", "--for", "10m", "--yes")
	d.waitFor("Control plane suspended")
	f.must("cluster", "drill", "end")
	if err := d.wait(); err == nil || !strings.Contains(d.out.String(), "DrillAborted") {
		t.Errorf("one that was ended early: %v\n%s", err, d.out)
	}
}

func TestADrillAsksForCallersAtRelaysByTheTableAndForThoseWhoWentOverToOne(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	f.must("deploy", "hello", "--", testapp)
	relayAt, identity := porttest.Free(t), filepath.Join(f.data, "caller")
	f.startRelay("r-1", relayAt, "--token", f.token("relay"))
	f.must("identity", "caller", "batch", "--out", identity)
	c := f.startCallerAt("hello", filepath.Join(f.data, "state"), identity, relayAt)
	c.waitFor("first 200 OK")
	eventually(t, "the caller is in the table", func() bool {
		return strings.Contains(f.run("clients", "routes", "hello").stdout, "caller/batch via r-1")
	})
	r := f.run("cluster", "drill", "control-plane", "--for", "5s", "--yes", "-o", "json")
	c.end()
	var v drilled
	if err := json.Unmarshal([]byte(r.stdout), &v); err != nil {
		t.Fatalf("%v\n%s", err, r.all())
	}
	// The gateway's views, here or by now at the relay, and its routes; the host; the relay.
	if !v.Verdict.Passed || v.Participants != 4 || v.Reconnected != 4 || v.Verdict.RoutersChecked != 2 || len(v.Routers) != 2 {
		t.Fatalf("the verdict: %+v", v)
	}
	for i, name := range []string{"batch", "gw"} {
		if x := v.Routers[i]; x.Name != name || x.Before != 1 || x.After != 1 {
			t.Errorf("%s stands as %+v", name, x)
		}
	}
}
