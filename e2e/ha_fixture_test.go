//go:build integration || slow

package e2e

import (
	"encoding/json"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

const backupSecret = "correct-horse-battery"

// replica is a control-plane replica with its own data directory.
type replica struct {
	*member
	data, api, ops string
}

// haCluster is a cluster with two control-plane replicas on one PostgreSQL database.
type haCluster struct {
	*cluster
	server *postgrestest.Server
	a, b   replica // a is the initial leader
}

func newHACluster(t *testing.T) *haCluster {
	t.Helper()
	return newHAClusterOf(t, "")
}

// newHAClusterOf starts every member from the given binary, or from the one under test if that is empty.
func newHAClusterOf(t *testing.T, binary string) *haCluster {
	t.Helper()
	r := &haCluster{server: postgrestest.Start(t), b: replica{api: porttest.Free(t), ops: porttest.Free(t)}}
	shared := t.TempDir()
	args := []string{"--store", r.server.URL, "--ca-dir", filepath.Join(shared, "ca"), "--bucket", filepath.Join(shared, "bucket")}
	r.cluster = newCluster(t, clusterOptions{binary: binary, controlArgs: args, otherControl: r.b.api})
	r.a, r.b.data = replica{r.control, r.data, r.api, r.ops}, filepath.Join(r.data, "b")
	r.b.member = r.member("replica b", "control is up", func() *exec.Cmd {
		return exec.Command(fairlead, append([]string{"control", "--data", r.b.data, "--api", r.b.api, "--pprof", "--ops", r.b.ops}, args...)...)
	})
	r.b.start()
	r.b.waitFor("this replica is a standby")
	return r
}

// via returns args modified to address the given replica.
func (r *haCluster) via(p replica, args ...string) []string {
	return append([]string{args[0], "--data", p.data}, args[1:]...)
}

func (r *haCluster) statusVia(p replica, service string) status {
	r.t.Helper()
	return readStatus(r.t, r.must(r.via(p, "status", service, "-o", "json")...).stdout)
}

func readStatus(t *testing.T, text string) status {
	t.Helper()
	var s status
	if err := json.Unmarshal([]byte(text), &s); err != nil {
		t.Fatalf("cannot read status: %v\n%s", err, text)
	}
	return s
}

// waitLeader waits until the replica is the leader and all hosts and gateways are connected to it.
func (r *haCluster) waitLeader(p replica) {
	r.t.Helper()
	p.waitFor("this replica is now the leader")
	since := time.Now()
	eventually(r.t, "hosts and gateways connect to the new leader", func() bool {
		hosts, gateways := r.run(r.via(p, "get", "hosts")...), r.run(r.via(p, "get", "gateways")...)
		return strings.Count(hosts.stdout, " yes ") == len(r.hosts) && strings.Count(gateways.stdout, " yes ") == len(r.gateways)
	})

	r.t.Logf("hosts and gateways found the new leader within %s", time.Since(since).Round(time.Millisecond))
}
