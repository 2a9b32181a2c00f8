//go:build integration

package e2e

import (
	"fmt"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"
)

func TestFailover_NewLeaderFinishesDeploy(t *testing.T) {
	t.Parallel()
	r := newHACluster(t)
	r.deploy("hello")
	c := r.call("hello", 4, rev1("hello"))
	c.waitMore(50)
	c.expect(rev1("hello"), rev2("hello"))
	d := r.start(r.via(r.b, "deploy", "hello", "--", testapp2)...) // uploads the artifact through the standby
	d.waitFor("instances")
	r.a.kill()
	died := time.Now()
	r.waitLeader(r.b)
	if elapsed := time.Since(died); elapsed < time.Second {
		t.Errorf("the standby took over after %s, before the leader had missed a renewal", elapsed)
	}
	if err := d.wait(); err != nil {
		t.Errorf("the new leader did not finish the deploy: %v\n%s", err, d.out)
	}
	c.expect(rev2("hello"))
	c.waitMore(50)
	if seen := c.finish(); seen[rev1("hello")] == 0 || seen[rev2("hello")] == 0 {
		t.Errorf("responses = %v, want some from both revisions", seen)
	}
	s := r.statusVia(r.b, "hello")
	if s.serving() != "hello-00002" || len(s.Revisions) != 2 {
		t.Errorf("status = %+v, want hello-00002 serving and 2 revisions", s)
	}
	// The old leader restarts as a standby.
	r.a.start()
	r.a.waitFor("this replica is a standby")
	if s := r.statusVia(r.a, "hello"); s.serving() != "hello-00002" || len(s.Instances) == 0 || s.Routes.Acknowledged != 2 {
		t.Errorf("status via the standby = %+v, want the leader's status", s)
	}
}

func TestFailover_ResumedLeaderIsFenced(t *testing.T) {
	t.Parallel()
	r := newHACluster(t)
	r.deploy("hello")
	c := r.call("hello", 4, rev1("hello"), rev2("hello"))
	d := r.start(r.via(r.b, "deploy", "hello", "--env", "A=b")...)
	d.waitFor("instances")
	r.a.suspend() // its streams stay open, and it is about to send commands
	paused := time.Now()
	r.waitLeader(r.b)
	if elapsed := time.Since(paused); elapsed < 4*time.Second {
		t.Errorf("the standby took over after %s, before the leader's lease expired", elapsed)
	}
	if err := d.wait(); err != nil {
		t.Errorf("the new leader did not finish the deploy: %v\n%s", err, d.out)
	}
	c.expect(rev2("hello"), rev3("hello"))
	r.must(r.via(r.b, "deploy", "hello", "--env", "A=c")...)
	c.expect(rev3("hello"))
	pid := r.pidOf("hello")
	r.a.resume()
	r.a.waitFor("this replica is no longer the leader")
	eventually(t, "the old leader is ready as a standby", func() bool {
		resp, err := http.Get("http://" + r.a.ops + "/readyz")
		if err != nil {
			return false
		}
		defer resp.Body.Close()
		return resp.StatusCode == http.StatusOK
	})

	c.waitMore(200)
	if now := r.pidOf("hello"); now != pid {
		t.Errorf("serving pid = %d, want %d: the old leader was not fenced", now, pid)
	}
	if strings.Contains(r.b.out.String(), "no longer the leader") {
		t.Error("the new leader lost leadership")
	}
	for name, p := range map[string]replica{"the leader": r.b, "the standby": r.a} {
		s := r.statusVia(p, "hello")
		if s.serving() != "hello-00003" || len(s.Revisions) != 3 || s.Routes.Acknowledged != 2 {
			t.Errorf("status via %s = %+v, want hello-00003 on both gateways", name, s)
		}
	}
	c.expect(rev3("hello"), "hello-00004")
	r.must(r.via(r.a, "deploy", "hello", "--env", "A=d")...)
	if s := r.statusVia(r.a, "hello"); s.serving() != "hello-00004" {
		t.Errorf("status after a deploy via the standby = %+v, want hello-00004", s)
	}
	c.finish()
}

func TestPostgres_OutageDuringExclusiveDeploy(t *testing.T) {
	t.Parallel()
	r := newHACluster(t)
	r.deploy("hello", "--handover", "exclusive")
	c := r.call("hello", 4, rev1("hello"), rev2("hello"))
	d := r.start(append(r.deployArgs("hello", "--env", "A=b"), "-slow-start", "3s")...)
	d.waitFor("instances")
	if err := r.server.Stop(); err != nil {
		t.Fatal(err)
	}
	for _, g := range r.gatewayAddrs() {
		if got := r.servedBy(g.gateway, "hello"); got != rev2("hello") {
			t.Errorf("%s answered %q, want the new revision", g.gateway, got)
		}
	}
	c.waitMore(50)
	if err := r.server.Start(); err != nil {
		t.Fatal(err)
	}
	if err := d.wait(); err != nil {
		t.Errorf("deploy failed: %v\n%s", err, d.out)
	}
	c.finish()
}

// awaitStoreOutage waits until the first replica reports that it leads without the store.
func (r *haCluster) awaitStoreOutage() {
	r.t.Helper()
	eventually(r.t, "the leader reports the outage", func() bool {
		return strings.Contains(r.run(r.via(r.b, "alerts")...).stdout, "StoreUnreachable")
	})
}

func TestPostgres_WithdrawalsContinueWhileItHangs(t *testing.T) {
	t.Parallel()
	r := newHACluster(t)
	r.deploy("hello")
	r.deploy("solo", "--handover", "exclusive")
	direct, victim := r.resolverFor(t, "hello"), r.status("hello").Instances[0]
	listed := func() bool {
		got, err := direct.Resolve("hello")
		if err != nil {
			t.Fatal(err)
		}
		_, found := got.View.Endpoint(victim.ID)
		return found
	}
	if !listed() {
		t.Fatal("the view lacks the instance")
	}
	// The leader cannot end this handover, so the host must undo it although it is still connected.
	d := r.start(append(r.deployArgs("solo", "--ready-timeout", "15s", "--env", "A=b"), "-slow-start", "1h")...)
	d.waitFor("instances")
	r.server.Signal(t, syscall.SIGSTOP)
	defer r.server.Signal(t, syscall.SIGCONT)
	r.awaitStoreOutage()

	if err := syscall.Kill(victim.Pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the client's view loses the instance", func() bool { return !listed() })
	for _, g := range r.gatewayAddrs() {
		eventually(t, g.gateway+" uses the restored instance", func() bool {
			_, code := r.getVia(g.address, "solo")
			return code == http.StatusOK
		})
	}
	if out := r.must("status", "hello").stdout; !strings.Contains(out, "unable to write to the store") {
		t.Errorf("status does not mention the outage:\n%s", out)
	}

	r.server.Signal(t, syscall.SIGCONT)
	if err := d.wait(); err == nil {
		t.Errorf("the deploy succeeded:\n%s", d.out)
	}
	r.waitServing("solo", rev1("solo"))
	r.deploy("hello", "--env", "A=b")
	if strings.Contains(r.a.out.String(), "no longer the leader") {
		t.Error("the term has ended")
	}
}

func TestPostgres_RestartDuringDeploy(t *testing.T) {
	t.Parallel()
	r := newHACluster(t)
	r.deploy("hello")
	c := r.call("hello", 4, rev1("hello"))
	for i, interrupt := range []func() error{
		r.server.Restart,
		func() error { // crash, and stay down for longer than a lease
			if err := r.server.Crash(); err != nil {
				return err
			}
			r.awaitStoreOutage()
			c.waitMore(200)
			return r.server.Start()
		},
	} {
		old, next := fmt.Sprintf("hello-%05d", i+1), fmt.Sprintf("hello-%05d", i+2)
		c.expect(old, next)
		d := r.start(r.via(r.a, "deploy", "hello", "--env", "ROUND="+string(rune('a'+i)))...)
		d.waitFor("instances")
		if err := interrupt(); err != nil {
			t.Fatal(err)
		}
		if err := d.wait(); err != nil {
			t.Errorf("round %d: deploy failed: %v\n%s", i, err, d.out)
		}
		r.waitServing("hello", next)
		c.expect(next)
		c.waitMore(50)
		if n := len(r.status("hello").Revisions); n != i+2 {
			t.Errorf("round %d: got %d revisions, want one per deploy", i, n)
		}
	}
	c.finish()
}
