//go:build slow

package e2e

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// backupFiles names a backup and its keys.
type backupFiles struct{ file, recipient, identity, passphrase string }

func newBackupFiles(t *testing.T) backupFiles {
	dir := t.TempDir()
	//lint:ignore SA1019 users have X25519 keys, and age does not mix those with post-quantum ones
	key, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	b := backupFiles{filepath.Join(dir, "backup"), key.Recipient().String(), filepath.Join(dir, "key"), filepath.Join(dir, "passphrase")}
	for path, content := range map[string]string{b.identity: key.String(), b.passphrase: backupSecret} {
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return b
}

// refused runs a command that must be rejected as bad input.
func (p *cluster) refused(want string, args ...string) {
	p.t.Helper()
	if r := p.run(args...); r.code != 2 || !strings.Contains(r.stderr, want) {
		p.t.Fatalf("fairlead %v: exit %d, want 2 and %q\n%s", args, r.code, want, r.all())
	}
}

// destroyControlPlane kills the control plane and deletes all of its data.
func (p *cluster) destroyControlPlane() {
	p.t.Helper()
	p.control.kill()
	for _, name := range []string{"control", "ca", "bucket", "secret.key", "revoked.json"} {
		if err := os.RemoveAll(filepath.Join(p.data, name)); err != nil {
			p.t.Fatal(err)
		}
	}
}

// assertSecretIsReadable deploys a revision whose host must fetch the secret from the control plane.
func (p *cluster) assertSecretIsReadable(service string) {
	p.t.Helper()
	name := "S" + rand.Text()
	p.must("deploy", service, "--secret", name+"=password") // with the artifact from the backup
	if _, env, _ := p.get(service, "/env"); !strings.Contains(env, name+"="+backupSecret) {
		p.t.Errorf("the instance lacks the secret:\n%s", env)
	}
}

// getAs returns the status of a gateway's response to the user of shopRoute.
func (p *cluster) getAs(password, host, path string) int {
	p.t.Helper()
	req, _ := http.NewRequestWithContext(p.t.Context(), http.MethodGet, "http://"+p.gateway+path, nil)
	req.Host = host
	req.SetBasicAuth("ann", password)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		p.t.Fatal(err)
	}
	defer resp.Body.Close()
	return resp.StatusCode
}

func TestBackup_RebuildsLostControlPlaneUnderLoad(t *testing.T) {
	t.Parallel()
	p, b := newCluster(t, clusterOptions{controlArgs: []string{"--region", "eu"}}), newBackupFiles(t)
	p.must("secret", "set", "password", "--from-file", b.passphrase)
	p.deployAll("1", "hello", "still")
	routes := strings.NewReplacer("name: api", "name: still", "name: web", "name: hello").Replace(shopRoute)
	p.must("apply", "-f", writeProgram(t, "routes.yaml", routes))
	p.must("identity", "caller", "batch", "--out", filepath.Join(p.data, "caller"))
	p.must("identity", "caller", "former", "--out", filepath.Join(t.TempDir(), "former"))
	p.must("identity", "revoke", "caller/former")
	p.must("cluster", "audit", "verify") // seals a segment
	pid := p.status("still").Instances[0].Pid
	hello, still := p.startLoad("hello", "/", 2), p.startLoad("still", "/", 2)

	backup := p.start("cluster", "backup", b.file, "--recipient", b.recipient)
	for n := 0; n == 0 || !strings.Contains(backup.out.String(), "\n"); n++ {
		p.must("secret", "set", fmt.Sprint("write-", n), "--from-file", b.passphrase)
	}
	if err := backup.wait(); err != nil {
		t.Fatalf("backup: %v\n%s", err, backup.out)
	}
	resp, err := http.Get("http://" + p.ops + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if metrics, _ := io.ReadAll(resp.Body); !strings.Contains(string(metrics), "fairlead_backup_last_success_timestamp_seconds 1.") {
		t.Error("the metric does not show the backup")
	}

	// Clients see a later epoch, and the backup's revision stops.
	p.control.kill()
	p.control.start()
	p.deployAll("2", "hello")
	p.deployAll("3", "hello")
	p.waitServing("hello", rev3("hello"))
	p.waitCollected("hello", rev1("hello"))

	// They also see later versions of both routes, and a route that the backup lacks.
	later := strings.NewReplacer("hunter2", "later", "[{backendRefs:", "[{matches: [{method: PUT}], backendRefs:").Replace(routes)
	p.must("apply", "-f", writeProgram(t, "later.yaml", later))
	added, _, _ := strings.Cut(strings.ReplaceAll(routes, "shop", "added"), "---")
	p.must("apply", "-f", writeProgram(t, "added.yaml", strings.ReplaceAll(added, "/admin", "/private")))
	eventually(t, "the gateway has them", func() bool {
		return p.getAs("later", "shop.example.com", "/admin") == http.StatusOK && p.getAs("", "added.example.com", "/v2") == http.StatusOK
	})
	call := exec.Command(testcaller, "-state", t.TempDir(), "-service", "front", "-workers", "1")
	call.Env = []string{"FAIRLEAD_SERVERS=" + p.api, "FAIRLEAD_IDENTITY=" + filepath.Join(p.data, "caller")}
	caller := p.startCommand(call)
	caller.waitFor("first 404")

	restore := []string{"cluster", "restore", b.file, "--identity-file", b.identity}
	t.Log(p.must(append(restore, "--dry-run")...).stdout)
	p.refused("control plane is running", append(restore, "--replace")...)
	p.control.kill()
	p.refused("--replace", restore...)
	p.refused("cannot decrypt", "cluster", "restore", b.file, "--passphrase-file", b.passphrase)
	p.destroyControlPlane()
	p.must(restore...)
	p.control.start()

	// A restore does not bring back an older password by itself.
	caller.waitFor("first 200 OK")
	eventually(t, "an alert names the route", func() bool { return strings.Contains(p.run("alerts").stdout, "httproute/shop") })
	if old, kept := p.getAs("hunter2", "shop.example.com", "/admin"), p.getAs("later", "shop.example.com", "/admin"); old != http.StatusUnauthorized ||
		kept == http.StatusUnauthorized {
		t.Errorf("before the route is applied, it responds to the older password with %d, and to the later one with %d", old, kept)
	}
	p.must("apply", "-f", writeProgram(t, "routes.yaml", routes))
	eventually(t, "the restored password applies", func() bool {
		for _, host := range []string{"shop.example.com", "hello.localhost"} {
			if code := p.getAs("wrong", host, "/admin"); code != http.StatusUnauthorized {
				t.Fatalf("%s responds to a wrong password with %d", host, code)
			}
		}
		return p.getAs("hunter2", "shop.example.com", "/admin") == http.StatusOK
	})
	p.waitServing("hello", rev1("hello"))
	for _, host := range []string{"shop.example.com", "hello.localhost"} {
		if restored, lost := p.getAs("hunter2", host, "/admin"), p.getAs("later", host, "/admin"); restored != http.StatusOK || lost != http.StatusUnauthorized {
			t.Errorf("%s responds to the restored password with %d, and to the later one with %d", host, restored, lost)
		}
	}
	if code := p.getAs("", "added.example.com", "/private"); code != http.StatusUnauthorized {
		t.Errorf("the protected route that the backup lacks responds with %d before it is deleted", code)
	}
	p.must("delete", "httproute/added")
	eventually(t, "the gateway drops it", func() bool { return p.getAs("", "added.example.com", "/private") == http.StatusNotFound })
	if kept, added := p.getAs("", "shop.example.com", "/v2"), p.getAs("", "added.example.com", "/v2"); kept != http.StatusOK || added != http.StatusNotFound {
		t.Errorf("the restored route responds with %d, and the one that the backup lacks with %d", kept, added)
	}
	p.must("diff", "-f", writeProgram(t, "routes.yaml", routes)) // decrypts the stored password
	hello.waitMore(50)
	if now := p.status("still").Instances; len(now) != 1 || now[0].Pid != pid {
		t.Errorf("instances of the unchanged service = %+v, want only pid %d", now, pid)
	}
	p.assertSecretIsReadable("still")
	still.waitMore(50)
	hello.finish()
	still.finish()
	p.must("cluster", "audit", "verify")
	log := p.must("cluster", "audit", "list").stdout
	for _, action := range []string{"RevokeIdentity", "CreateBackup", "RestoreBackup"} {
		if !strings.Contains(log, action) {
			t.Errorf("the audit log lacks %s:\n%s", action, log)
		}
	}
	if revoked, _ := os.ReadFile(filepath.Join(p.data, "revoked.json")); !strings.Contains(string(revoked), "caller/former") {
		t.Errorf("the revocation was lost: %s", revoked)
	}
}

func TestBackup_MovesBetweenSQLiteAndPostgres(t *testing.T) {
	t.Parallel()
	p, b := newCluster(t, clusterOptions{}), newBackupFiles(t)
	p.must("secret", "set", "password", "--from-file", b.passphrase)
	p.deploy("hello")
	load := p.startLoad("hello", "/", 2)
	admin := strings.TrimSpace(p.must("auth", "add-user", "ann", "--role", "admin", "--quiet").stdout)
	operator := strings.TrimSpace(p.must("auth", "add-user", "bob", "--role", "operator", "--quiet").stdout)
	p.must("cluster", "backup", b.file, "--passphrase-file", b.passphrase)
	p.destroyControlPlane()

	shared := t.TempDir()
	flags := []string{
		"--store", postgrestest.Start(t).URL, "--ca-dir", filepath.Join(shared, "ca"),
		"--bucket", filepath.Join(shared, "bucket"), "--secret-key-file", filepath.Join(shared, "key"),
	}
	p.must(append([]string{"cluster", "restore", b.file, "--passphrase-file", b.passphrase, "--confirm"}, flags...)...)
	onSQLite := p.control.command
	p.control.command = func() *exec.Cmd { return exec.Command(fairlead, append(onSQLite().Args[1:], flags...)...) }
	p.control.start()
	p.assertSecretIsReadable("hello")

	standbyAPI := porttest.Free(t)
	standby := p.start(append([]string{"control", "--data", filepath.Join(p.data, "b"), "--api", standbyAPI, "--ops", porttest.Free(t)}, flags...)...)
	standby.waitFor("this replica is a standby")
	for token, code := range map[string]int{operator: 2, admin: 0} {
		remote := newWorkstation(p.fixture, "FAIRLEAD_API=https://"+standbyAPI, "FAIRLEAD_TOKEN="+token)
		remote.expect(code, "", "cluster", "backup", b.file, "--recipient", b.recipient)
	}
	restore := []string{"cluster", "restore", b.file, "--identity-file", b.identity}
	p.destroyControlPlane()
	p.refused("control plane is running", slices.Concat(restore, flags, []string{"--replace"})...)
	standby.kill()
	p.must(slices.Concat(restore, flags, []string{"--replace"})...)

	p.must(restore...)
	p.control.command = onSQLite
	p.control.start()
	p.assertSecretIsReadable("hello")
	load.waitMore(50)
	load.finish()
}

// TestBackup_LargeStore logs the cost of a backup and a restore of 100,000 documents.
func TestBackup_LargeStore(t *testing.T) {
	t.Parallel()
	p, b := newCluster(t, clusterOptions{}), newBackupFiles(t)
	p.control.kill()
	p.editStore(func(s store.Store) error {
		for batch := range 20 {
			txn := store.Transaction{ID: rand.Text()}
			for i := range 5000 {
				body := fmt.Appendf(nil, `{"id":%q,"uid":%q,"text":%q}`, rand.Text(), rand.Text(), strings.Repeat("an instance became ready ", 16))
				txn.Writes = append(txn.Writes, store.Write{Key: store.Key{Kind: "filler", Name: fmt.Sprint(batch, ".", i)}, Body: body})
			}
			if _, err := s.Apply(t.Context(), txn); err != nil {
				return err
			}
		}
		return nil
	})
	p.control.start()
	for i, args := range [][]string{
		{"cluster", "backup", b.file, "--recipient", b.recipient},
		{"cluster", "restore", b.file, "--identity-file", b.identity, "--data", t.TempDir()},
		{"cluster", "restore", b.file, "--identity-file", b.identity, "--data", t.TempDir(), "--store", postgrestest.Start(t).URL},
	} {
		cmd := exec.Command(fairlead, append(args, "-o", "json")...)
		cmd.Env = p.env()
		start := time.Now()
		out, err := cmd.Output()
		var summary struct {
			Documents map[string]string
			SizeBytes string
		}
		if err != nil || json.Unmarshal(out, &summary) != nil || summary.Documents["filler"] != "100000" {
			t.Fatalf("fairlead %v: %v\n%s", args, err, out)
		}
		t.Logf("%s: %s bytes in %s, with %s of CPU time in the command", []string{"backup", "restore to SQLite", "restore to PostgreSQL"}[i],
			summary.SizeBytes, time.Since(start).Round(time.Millisecond), cmd.ProcessState.UserTime()+cmd.ProcessState.SystemTime())
	}
}

func TestBackup_RestoreRepeatsNothingAndKeepsNewerWorkloads(t *testing.T) {
	t.Parallel()
	p, b, dir := newCluster(t, clusterOptions{}), newBackupFiles(t), t.TempDir()
	// Each task appends its process ID to a file, and then waits for another file.
	deployJob := func(name, awaited string, flags ...string) {
		script := fmt.Sprintf("cd %s; sh -c 'echo $PPID' >>%s; until [ -e %s ]; do sleep 0.1; done", dir, name, awaited)
		p.must(slices.Concat([]string{"job", "deploy", name}, flags, []string{"--", "sh", "-c", script})...)
	}
	started := func(name string) []string {
		content, _ := os.ReadFile(filepath.Join(dir, name))
		return strings.Fields(string(content))
	}
	touch := func(name string) {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	deployJob("migrate", "migrated")
	deployJob("tick", "tick", "--schedule", "@every 2s")
	p.must("job", "run", "migrate", "--no-wait")
	p.must("set", "queue/mail")
	p.must("queue", "publish", "mail", "--payload", "1")
	eventually(t, "the migration runs", func() bool { return len(started("migrate")) == 1 })
	p.must("cluster", "backup", b.file, "--recipient", b.recipient)

	touch("migrated")
	p.awaitRun("migrate-00001", runSucceeded)
	p.must("delete", "tick")
	deployJob("idle", "finish")
	deployJob("newer", "finish")
	p.must("job", "run", "newer", "--no-wait")
	p.must("deploy", "workers", "--pool", "--", "sleep", "3600")
	worker := p.status("workers").Instances[0].Pid
	eventually(t, "the newer job runs", func() bool { return len(started("newer")) == 1 })
	p.control.kill()
	ticks := len(started("tick"))
	for _, flag := range []string{"--dry-run", "--replace"} {
		out := p.must("cluster", "restore", b.file, "--identity-file", b.identity, flag).stdout
		t.Log(out)
		for _, command := range []string{"job resume tick", "job cancel migrate-00001", "queue requeue mail"} {
			if !strings.Contains(out, command) {
				t.Errorf("restore %s does not offer %q", flag, command)
			}
		}
	}
	p.control.start()

	alerts := []string{"ScheduleRestored", "RunSuspended", "TasksSuspended", "OrphanedService"}
	p.awaitAlerts(append(alerts, "OrphanedRun", "JobLost")...)
	t.Log(p.run("alerts").stdout)
	time.Sleep(service.StrayGracePeriod + 5*time.Second)
	task, _ := strconv.Atoi(started("newer")[0])
	if len(started("migrate")) != 1 || len(started("tick")) != ticks || !alive(worker) || !alive(task) {
		t.Errorf("%d migrations, %d new ticks, worker alive = %v, task alive = %v; want 1, 0, true, true",
			len(started("migrate")), len(started("tick"))-ticks, alive(worker), alive(task))
	}

	touch("finish")
	p.must("job", "resume", "migrate")
	p.awaitRun("migrate-00001", runSucceeded)
	p.must("job", "resume", "tick")
	eventually(t, "the schedule continues", func() bool { return len(started("tick")) > ticks })
	p.must("queue", "requeue", "mail")
	p.must("delete", "workers")
	eventually(t, "the newer workloads have stopped", func() bool { return !alive(worker) && !alive(task) })
	p.awaitNoAlerts(alerts...)
}
