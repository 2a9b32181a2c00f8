//go:build cloud

package e2e

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/s3test"
)

// s3Cluster is a cluster whose control-plane replicas share only PostgreSQL (through PgBouncer), an S3
// bucket and read-only keys. Commands go to the replica that started last.
type s3Cluster struct {
	*cluster
	s3       *s3test.Server
	postgres *postgrestest.Server
	args     []string // of every replica
	mounted  []string // command prefix that makes the keys visible
	disks    map[*member]string
}

func TestS3_ControlPlaneNeedsNoDisk(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	c := &s3Cluster{
		cluster: &cluster{fixture: newFixture(t), availability: &availability{}, otherControl: porttest.Free(t), ledgers: t.TempDir()},
		s3:      s3test.Start(t), postgres: postgrestest.Start(t), disks: map[*member]string{},
	}
	keys := c.mountKeys()
	c.args = []string{
		"--store", c.postgres.StartPgBouncer(t, "pool_mode=session"), "--bucket", c.s3.CreateBucket(t, "prod", true),
		"--ca-dir", keys, "--secret-key-file", filepath.Join(keys, "secret.key"), "--history-retention", "30d",
	}
	first := c.startReplica("replica 1", c.api)
	c.addGateway("gw1", c.token("gateway"))
	c.gateway = c.addrs[0].address
	c.addHost("h1", "a", c.token("host"))
	c.hosts[0].waitFor(`msg="connected to the control plane"`)

	files := t.TempDir()
	write := func(name, content string) string {
		if err := os.WriteFile(filepath.Join(files, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		return filepath.Join(files, name)
	}
	c.must("secret", "set", "db", "--from-file", write("db", "hunter2hunter2"))
	c.deploy("hello", "--secret", "DB=db")
	c.must("identity", "revoke", "caller/batch", "--reason", "leaked", "--force")
	const changes = 52 // the store keeps 50, and the others move to the bucket
	for i := range changes {
		c.must("set", "hello", "health=@"+write("contract.yaml", fmt.Sprintf("recoveryPeriod: %d", 100+i)))
	}
	history := c.awaitObject("history/hello/")
	c.awaitObject("evidence/")
	object := &s3.HeadObjectInput{Bucket: aws.String("prod"), Key: history}
	if head, err := c.s3.Client.HeadObject(t.Context(), object); err != nil || head.ObjectLockMode != types.ObjectLockModeGovernance {
		t.Errorf("history is not locked: %+v, %v", head, err)
	}
	if _, err := c.s3.Client.DeleteObject(t.Context(), &s3.DeleteObjectInput{Bucket: object.Bucket, Key: history}); err != nil {
		t.Fatalf("cannot hide the history behind a delete marker: %v", err)
	}

	calls := c.call("hello", 2, rev1("hello"))
	second := c.startReplica("replica 2", c.otherControl)
	second.waitFor("this replica is a standby")
	c.failOver(first, second)
	if got := strings.Count(c.must("discovery", "history", "hello").stdout, "set by "); got != changes {
		t.Errorf("the new leader shows %d contract changes, want %d", got, changes)
	}
	if metrics := c.opsGet("/metrics"); !strings.Contains(metrics, `fairlead_revoked_identities{role="control"} 1`) {
		t.Error("the new leader does not enforce the revocation")
	}
	c.addHost("h2", "b", c.token("host"))
	c.hosts[1].waitFor(`msg="connected to the control plane"`)
	calls.expect(rev1("hello"), rev2("hello"))
	c.must("cluster", "hosts", "drain", "h1")
	c.awaitOnlyOn("h2")
	if _, env, _ := c.get("hello", "/env"); !strings.Contains(env, "DB=hunter2hunter2") {
		t.Errorf("the instance on the new host lacks the secret:\n%s", env)
	}

	t.Log("S3 stops responding")
	resume := c.s3.Suspend(t)
	third := c.startReplica("replica 3", c.api)
	c.failOver(second, third)
	if ready := c.opsGet("/readyz"); !strings.Contains(ready, "s3://prod") {
		t.Errorf("/readyz does not mention the outage:\n%s", ready)
	}
	if got := strings.Count(c.must("discovery", "history", "hello").stdout, "set by "); got != 50 {
		t.Errorf("got %d contract changes during the outage, want the 50 in the store", got)
	}
	c.must("scale", "hello", "2")
	c.must("cluster", "hosts", "undrain", "h1")
	if r := c.run("deploy", "hello", "--", testapp2); r.code == 0 || !strings.Contains(r.all(), "s3://prod") {
		t.Errorf("a deploy during the outage exited with %d, want an error that names the bucket:\n%s", r.code, r.all())
	} else {
		t.Log(r.code, r.all())
	}
	calls.waitMore(50)
	resume()
	calls.expect(rev1("hello"), rev2("hello"), rev3("hello"))
	c.must("deploy", "hello", "--", testapp2)
	calls.waitMore(50)
	t.Logf("responses: %v", calls.finish())

	c.checkBadConfiguration()
}

// mountKeys provides a CA and a secret key as Kubernetes mounts a Secret: read-only, group-readable
// and behind symbolic links. It returns their directory.
func (c *s3Cluster) mountKeys() string {
	source, dir := c.t.TempDir(), c.t.TempDir()
	ca, err := identity.OpenCA(source, identity.CAOptions{})
	if err != nil {
		c.t.Fatal(err)
	}
	defer ca.Close()
	const script = `mount -t tmpfs none "$1"; cd "$1"; mkdir ..2026; ln -s ..2026 ..data
		cp "$0"/ca.* ..data; head -c 32 /dev/urandom | base64 >..data/secret.key; chmod 440 ..data/*
		ln -s ..data/* .; mount -o remount,ro "$1"; echo mounted; exec sleep infinity`
	p := c.startCommand(exec.Command("unshare", "-m", "sh", "-ec", script, source, dir))
	p.waitFor("mounted")
	c.mounted = []string{"nsenter", "-t", fmt.Sprint(p.cmd.Process.Pid), "-m"}
	return dir
}

func (c *s3Cluster) controlCommand(disk, api, ops string, extra ...string) *exec.Cmd {
	line := slices.Concat(c.mounted, []string{fairlead, "control", "--data", disk, "--api", api, "--ops", ops}, c.args, extra)
	return exec.Command(line[0], line[1:]...)
}

// startReplica starts a replica with an empty disk, and directs later commands to it.
func (c *s3Cluster) startReplica(name, api string) *member {
	c.t.Helper()
	disk, ops := filepath.Join(c.data, strings.ReplaceAll(name, " ", "-")), porttest.Free(c.t)
	m := c.member(name, "control is up", func() *exec.Cmd { return c.controlCommand(disk, api, ops) })
	m.start()
	c.disks[m], c.ops = disk, ops
	socket := filepath.Join(c.data, "api.sock")
	_ = os.Remove(socket) // absent for the first replica
	if err := os.Symlink(filepath.Join(disk, "api.sock"), socket); err != nil {
		c.t.Fatal(err)
	}
	return m
}

// failOver kills the leader, deletes its disk, and waits until the standby serves discovery.
func (c *s3Cluster) failOver(leader, standby *member) {
	c.t.Helper()
	leader.kill()
	if err := os.RemoveAll(c.disks[leader]); err != nil {
		c.t.Fatal(err)
	}
	standby.waitFor("this replica is now the leader")
	standby.waitFor("loaded registered instances")
	eventually(c.t, "hosts and gateways connect to the new leader", func() bool {
		return strings.Count(c.run("get", "hosts").stdout, " yes ") == len(c.hosts) && strings.Count(c.run("get", "gateways").stdout, " yes ") == len(c.gateways)
	})
	eventually(c.t, "the new leader publishes a view", func() bool { return c.run("resolve", "hello").code == 0 })
}

// awaitObject waits for an object with the prefix, and returns its key.
func (c *s3Cluster) awaitObject(prefix string) (key *string) {
	c.t.Helper()
	eventually(c.t, "the bucket contains "+prefix, func() bool {
		list, err := c.s3.Client.ListObjectsV2(c.t.Context(), &s3.ListObjectsV2Input{Bucket: aws.String("prod"), Prefix: &prefix})
		if err == nil && len(list.Contents) > 0 {
			key = list.Contents[0].Key
		}
		return key != nil
	})
	return key
}

func (c *s3Cluster) awaitOnlyOn(host string) {
	c.t.Helper()
	eventually(c.t, "hello runs only on "+host, func() bool {
		hosts := map[string]bool{}
		for _, i := range c.status("hello").Instances {
			if i.State == "live" {
				hosts[i.Host] = true
			}
		}
		return len(hosts) == 1 && hosts[host]
	})
}

// opsGet returns a page of the current replica's operations server, which must respond with 200.
func (c *s3Cluster) opsGet(path string) string {
	c.t.Helper()
	resp, err := http.Get("http://" + c.ops + path)
	if err != nil {
		c.t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		c.t.Fatalf("GET %s: %s, %v\n%s", path, resp.Status, err, body)
	}
	return string(body)
}

// checkBadConfiguration verifies that a misconfigured replica exits and prints a remedy.
func (c *s3Cluster) checkBadConfiguration() {
	for remedy, args := range map[string][]string{
		"create the bucket":                 {"--bucket", c.s3.URL("missing")},
		"enable versioning and Object Lock": {"--bucket", c.s3.CreateBucket(c.t, "plain", false), "--history-lock", "compliance"},
		"set --bucket to an S3 bucket":      {"--bucket", c.t.TempDir(), "--history-lock", "governance"},
		"set --bucket to s3://prod":         {"--bucket", c.s3.CreateBucket(c.t, "other", false)},
		"its own bucket or prefix":          {"--store", "", "--ca-dir", c.t.TempDir()},
		"set pool_mode=session":             {"--store", c.postgres.StartPgBouncer(c.t, "pool_mode=transaction")},
	} {
		p := c.startCommand(c.controlCommand(c.t.TempDir(), porttest.Free(c.t), porttest.Free(c.t), args...))
		if err := p.wait(); err == nil || !strings.Contains(p.out.String(), remedy) {
			c.t.Errorf("control %v: %v, want a failure with the remedy %q:\n%s", args, err, remedy, p.out)
		}
		c.t.Log(p.out)
	}
}
