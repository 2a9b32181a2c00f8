//go:build integration

package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/store/postgres/postgrestest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// plane is one of two controls, in a data folder of its own.
type plane struct {
	*member
	data, api, ops string
}

// region is a plant of two controls on one database, whose gateways and hosts
// know both.
type region struct {
	*plant
	server *postgrestest.Server
	a, b   plane // a leads at first
}

func newRegion(t *testing.T) *region {
	t.Helper()
	r := &region{server: postgrestest.Start(t), b: plane{api: porttest.Free(t), ops: porttest.Free(t)}}
	shared := t.TempDir()
	args := []string{"--store", r.server.URL, "--authority", filepath.Join(shared, "authority"), "--bucket", filepath.Join(shared, "bucket")}
	r.plant = newPlant(t, plantOptions{controlArgs: args, otherControl: r.b.api})
	r.a, r.b.data = plane{r.control, r.data, r.api, r.ops}, filepath.Join(r.data, "b")
	r.b.member = r.member("the other control", "control is up", func() *exec.Cmd {
		return exec.Command(fairlead, append([]string{"control", "--data", r.b.data, "--api", r.b.api, "--ops", r.b.ops}, args...)...)
	})
	r.b.again()
	r.b.waitFor("stands by")
	return r
}

// by asks one of the controls.
func (r *region) by(p plane, args ...string) []string {
	return append([]string{args[0], "--data", p.data}, args[1:]...)
}

func (r *region) statusBy(p plane, service string) status {
	r.t.Helper()
	return readStatus(r.t, r.must(r.by(p, "status", service, "-o", "json")...).stdout)
}

func readStatus(t *testing.T, text string) status {
	t.Helper()
	var s status
	if err := json.Unmarshal([]byte(text), &s); err != nil {
		t.Fatalf("cannot read status: %v\n%s", err, text)
	}
	return s
}

// led waits until the control leads, and hosts and gateways have found it.
func (r *region) led(p plane) {
	r.t.Helper()
	p.waitFor("this replica is now the leader")
	since := time.Now()
	eventually(r.t, "hosts and gateways found the new leader", func() bool {
		hosts, gateways := r.run(r.by(p, "hosts")...), r.run(r.by(p, "gateways")...)
		return strings.Count(hosts.stdout, " yes ") == len(r.hosts) && strings.Count(gateways.stdout, " yes ") == len(r.gateways)
	})

	r.t.Logf("hosts and gateways found the new leader within %s", time.Since(since).Round(time.Millisecond))
}

func TestTheLeaderKilledInMidDeployIsSucceededAndTheSameRevisionIsFinished(t *testing.T) {
	t.Parallel()
	r := newRegion(t)
	r.deploy("hello")
	c := r.call("hello", 4, one("hello"))
	c.more(50)
	c.expect(one("hello"), two("hello"))
	d := r.start(r.by(r.b, "deploy", "hello", "--", testapp2)...) // an artifact that comes by the standby
	d.waitFor("instances")
	r.a.kill()
	died := time.Now()
	r.led(r.b)
	if took := time.Since(died); took < 4*time.Second {
		t.Errorf("it led after %s, before the term had passed", took)
	}
	if err := d.wait(); err != nil {
		t.Errorf("the deploy should have been finished by the other: %v\n%s", err, d.out)
	}
	c.expect(two("hello"))
	c.more(50)
	if seen := c.end(); seen[one("hello")] == 0 || seen[two("hello")] == 0 {
		t.Errorf("both revisions should have answered: %v", seen)
	}
	s := r.statusBy(r.b, "hello")
	if s.serving() != "hello-00002" || len(s.Revisions) != 2 {
		t.Errorf("the deploy should be finished by the same revision: %+v", s)
	}
	// The dead one returns, and stands by.
	r.a.again()
	r.a.waitFor("stands by")
	if s := r.statusBy(r.a, "hello"); s.serving() != "hello-00002" || len(s.Instances) == 0 || s.Routes.Acknowledged != 2 {
		t.Errorf("the standby should tell what the leader knows: %+v", s)
	}
}

func TestALeaderStoppedSucceededAndContinuedIsNotObeyedAndStandsBy(t *testing.T) {
	t.Parallel()
	r := newRegion(t)
	r.deploy("hello")
	c := r.call("hello", 4, one("hello"), two("hello"))
	d := r.start(r.by(r.b, "deploy", "hello", "--env", "A=b")...)
	d.waitFor("instances")
	r.a.stop() // it holds open streams, and is about to command
	r.led(r.b)
	if err := d.wait(); err != nil {
		t.Errorf("the deploy should have been finished by the other: %v\n%s", err, d.out)
	}
	c.expect(two("hello"), three("hello"))
	r.must(r.by(r.b, "deploy", "hello", "--env", "A=c")...)
	c.expect(three("hello"))
	pid := r.pidOf("hello")
	r.a.resume()
	r.a.waitFor("this replica is no longer the leader")
	eventually(t, "the one that slept stands by", func() bool {
		resp, err := http.Get("http://" + r.a.ops + "/readyz")
		if err != nil {
			return false
		}
		defer resp.Body.Close()
		return resp.StatusCode == http.StatusOK
	})

	c.more(200)
	if now := r.pidOf("hello"); now != pid {
		t.Errorf("pid %d serves, expected %d: somebody obeyed who slept", now, pid)
	}
	if strings.Contains(r.b.out.String(), "no longer the leader") {
		t.Error("the successor should not have been disturbed")
	}
	for name, p := range map[string]plane{"the leader": r.b, "the one that stands by": r.a} {
		s := r.statusBy(p, "hello")
		if s.serving() != "hello-00003" || len(s.Revisions) != 3 || s.Routes.Acknowledged != 2 {
			t.Errorf("by %s: %+v", name, s)
		}
	}
	c.expect(three("hello"), "hello-00004")
	r.must(r.by(r.a, "deploy", "hello", "--env", "A=d")...)
	if s := r.statusBy(r.a, "hello"); s.serving() != "hello-00004" {
		t.Errorf("a deploy by the one that stands by: %+v", s)
	}
	c.end()
}

func TestPostgreSQLRestartedInMidSagaTheDeployIsFinished(t *testing.T) {
	t.Parallel()
	r := newRegion(t)
	r.deploy("hello")
	c := r.call("hello", 4, one("hello"))
	for i, interrupt := range []func() error{
		r.server.Restart,
		func() error { // a crash, and away for longer than a term
			if err := r.server.Crash(); err != nil {
				return err
			}
			eventually(t, "nobody leads", func() bool {
				said := r.a.out.String() + r.b.out.String()
				return strings.Count(said, "this replica is no longer the leader") == strings.Count(said, "this replica is now the leader\n")
			})

			c.more(200)
			return r.server.Start()
		},
	} {
		was, is := fmt.Sprintf("hello-%05d", i+1), fmt.Sprintf("hello-%05d", i+2)
		c.expect(was, is)
		d := r.start(r.by(r.a, "deploy", "hello", "--env", "ROUND="+string(rune('a'+i)))...)
		d.waitFor("instances")
		if err := interrupt(); err != nil {
			t.Fatal(err)
		}
		if err := d.wait(); err != nil {
			t.Errorf("round %d: the deploy should have been finished: %v\n%s", i, err, d.out)
		}
		r.agree("hello", is)
		c.expect(is)
		c.more(50)
		if n := len(r.status("hello").Revisions); n != i+2 {
			t.Errorf("round %d: each deploy should be finished by its own revision: there are %d", i, n)
		}
	}
	c.end()
}
