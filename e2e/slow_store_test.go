//go:build slow

package e2e

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
)

func TestStore_SlowOrReadOnlyKeepsServing(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t)
	slow := startProxy(t, filepath.Join(server.Dir, ".s.PGSQL.5432"))
	p := newCluster(t, clusterOptions{controlArgs: []string{"--store", strings.Replace(server.URL, server.Dir, filepath.Dir(slow.address), 1)}})
	p.deploy("hello")
	p.waitServing("hello", "hello-00001")
	c := p.call("hello", 4, "hello-00001", "hello-00002")
	c.waitMore(100)

	slow.setLatency(5 * time.Second)
	p.deployOnFaultyStore(c, "A=b")
	slow.setLatency(0)
	p.deploy("hello", "--env", "A=b")
	p.waitServing("hello", "hello-00002")
	c.expect("hello-00002")
	c.waitMore(100)

	set := func(value string) {
		t.Helper()
		for _, sql := range []string{"ALTER SYSTEM SET default_transaction_read_only = " + value, "SELECT pg_reload_conf()"} {
			if out, err := server.Command("psql", "-h", server.Dir, "-U", "postgres", "-c", "SET default_transaction_read_only = off", "-c", sql).CombinedOutput(); err != nil {
				t.Fatalf("%v\n%s", err, out)
			}
		}
	}
	set("on")
	if output := p.deployOnFaultyStore(c, "A=c"); !strings.Contains(output, "read-only") && !strings.Contains(output, "leader") {
		t.Errorf("deploy output lacks the cause of the failure:\n%s", output)
	}
	set("off")
	c.expect("hello-00002", "hello-00003")
	p.deploy("hello", "--env", "A=c")
	p.waitServing("hello", "hello-00003")
	c.waitMore(100)
	c.finish()
	if n := len(p.status("hello").Revisions); n != 3 {
		t.Errorf("%d revisions, want 3, one per distinct deploy", n)
	}
}

// deployOnFaultyStore checks that the deploy command fails with an error while requests keep
// succeeding. It returns the command's output.
func (p *cluster) deployOnFaultyStore(c *caller, env string) string {
	p.t.Helper()
	d := p.start(p.deployArgs(c.service, "--env", env, "--wait", "15s")...)
	c.waitMore(300)
	if err := d.wait(); err == nil || !strings.Contains(d.out.String(), "fairlead: ") {
		p.t.Errorf("deploy returned %v, want a failure with an error message:\n%s", err, d.out)
	}
	p.t.Logf("deploy output:\n%s", d.out)
	return d.out.String()
}
