//go:build integration && slow && privileged && cloud

package e2e

import (
	"bufio"
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
	"github.com/fairlead-platform/fairlead/internal/testutil/s3test"
)

// liveAddress waits until a service has a live instance, and returns its address.
func (w *fixture) liveAddress(service string) (address string) {
	w.t.Helper()
	eventually(w.t, service+" is live", func() bool {
		for _, inst := range w.status(service).Instances {
			if inst.State == "live" {
				address = inst.Address
			}
		}
		return address != ""
	})
	return address
}

func (w *fixture) connectPostgres(address string) (conn *pgx.Conn) {
	w.t.Helper()
	eventually(w.t, "PostgreSQL accepts connections", func() bool {
		var err error
		conn, err = pgx.Connect(w.t.Context(), "postgres://app@"+address+"/postgres?sslmode=disable")
		return err == nil
	})
	return conn
}

// redisCall sends an inline command, and returns the first line of the reply.
func redisCall(address, command string) (string, error) {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	fmt.Fprint(conn, command, "\r\n")
	reply, err := bufio.NewReader(conn).ReadString('\n')
	return strings.TrimSpace(reply), err
}

func TestBackup_OneCommandRestoresTwoLostServers(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	bucket := s3test.Start(t).CreateBucket(t, "team", false)
	first, second, key := newFixture(t), newFixture(t), newBackupFiles(t).passphrase
	up := first.up("--min-ready", "200ms")
	token := strings.TrimSpace(first.must("token", "create", "--role", "host").stdout)
	host := second.start("host", "--name", "h2", "--control", first.api, "--token", token, "--ops", "127.0.0.1:0",
		"--no-isolate", "--trust-deployers", "--ignore-limits")
	host.waitFor("host is up")
	for volume, host := range map[string]string{"rows": "h2", "cache": "host-default"} {
		first.must("volume", "import", volume, t.TempDir(), "--host", host)
	}
	uploads, upload := t.TempDir(), rand.Text()
	if err := os.WriteFile(filepath.Join(uploads, "photo"), []byte(upload), 0o644); err != nil {
		t.Fatal(err)
	}
	first.must("volume", "import", "uploads", uploads, "--host", "h2")

	layers, bin := postgresLayers(t)
	config := imagetest.Config{Cmd: []string{"sh", "-c", postgresScript}, Env: []string{"PATH=/bin:" + bin}, User: "app", StopSignal: "SIGINT"}
	image := imagetest.StartRegistry(t).Push(t, "postgres:latest", imagetest.Image(t, config, layers...)).Image
	first.must("deploy", "db", "--image", image, "--protocol", "tcp", "--port", "5432", "--volume", "rows:/data", "--ready-timeout", "5m")
	first.must("deploy", "redis", "--protocol", "tcp", "--volume", "cache:data", "--",
		"redis-server", "--port", "$(PORT)", "--dir", "data", "--appendonly", "yes", "--protected-mode", "no")
	first.must("deploy", "files", "--volume", "uploads:data:shared", "--", "busybox", "httpd", "-f", "-p", "$(PORT)", "-h", "data")

	// Each writer numbers its rows, and also moves money between two accounts.
	db, redis := first.liveAddress("db"), first.liveAddress("redis")
	const schema = `CREATE TABLE t (writer int, n int, filler text, PRIMARY KEY (writer, n));
		CREATE TABLE accounts AS SELECT generate_series(0, 9) AS id, 0 AS balance`
	if _, err := first.connectPostgres(db).Exec(t.Context(), schema); err != nil {
		t.Fatal(err)
	}
	var acknowledged [4]atomic.Int64 // the last is Redis's
	var writers sync.WaitGroup
	ctx, stop := context.WithCancel(t.Context())
	defer writers.Wait()
	defer stop()
	for i := range acknowledged {
		conn := first.connectPostgres(db)
		writers.Go(func() {
			for n := int64(1); ctx.Err() == nil; n++ {
				var err error
				if i == len(acknowledged)-1 {
					_, err = redisCall(redis, "INCR n")
				} else {
					_, err = conn.Exec(t.Context(), fmt.Sprintf(`INSERT INTO t VALUES (%d, %d, repeat('x', 1000));
						UPDATE accounts SET balance = balance + 1 WHERE id = %[1]d; UPDATE accounts SET balance = balance - 1 WHERE id = %[1]d + 5;
						%[3]s`, i, n, map[bool]string{true: "CHECKPOINT"}[n%100 == 0]))
				}
				if err != nil {
					t.Errorf("writer %d failed: %v", i, err)
					return
				}
				acknowledged[i].Store(n)
				time.Sleep(5 * time.Millisecond)
			}
		})
	}
	t.Log(first.must("set", "backup/nightly", "schedule=0 3 * * *", "to="+bucket, "keep=14d", "passphrase=@"+key).stdout)
	var before [len(acknowledged)]int64
	for i := range before {
		eventually(t, "writes", func() bool { return acknowledged[i].Load() > 20 })
		before[i] = acknowledged[i].Load()
	}
	made := first.must("cluster", "backup", "backup/nightly").stdout
	if t.Log(made); strings.Count(made, "writer paused") != 3 {
		t.Errorf("the backup does not say how it copied each volume")
	}
	first.must("cluster", "backup", "backup/nightly", "--drill")
	stop()
	writers.Wait()
	for _, service := range []string{"db", "redis", "files"} {
		if now := first.status(service).Instances; len(now) != 1 || now[0].Restarts != 0 {
			t.Errorf("the backups have disturbed %s: %+v", service, now)
		}
	}

	for _, p := range []*process{host, up} { // killing them would leave containers and their cgroups behind
		p.signal(syscall.SIGTERM)
		_ = p.wait()
	}
	for _, lost := range []*fixture{first, second} {
		killStrays(t, lost.data)
		if err := os.RemoveAll(lost.data); err != nil {
			t.Fatal(err)
		}
	}

	w := newFixture(t)
	t.Log(w.must("cluster", "restore", bucket, "--passphrase-file", key, "--confirm", "--lost-hosts", "all").stdout)
	up = w.up("--min-ready", "200ms")
	defer func() {
		up.signal(syscall.SIGTERM)
		_ = up.wait()
	}()
	conn := w.connectPostgres(w.liveAddress("db"))
	for i, want := range before[:len(before)-1] {
		var rows, last, moved, total int64
		err := conn.QueryRow(t.Context(), `SELECT count(*), max(n), (SELECT balance FROM accounts WHERE id = $1), (SELECT sum(balance) FROM accounts)
			FROM t WHERE writer = $1`, i).Scan(&rows, &last, &moved, &total)
		if err != nil || rows < want || last != rows || moved != rows || total != 0 {
			t.Errorf("writer %d has %d rows up to %d, %d transfers, and a total of %d (%v); want at least %d", i, rows, last, moved, total, err, want)
		}
	}
	redis = w.liveAddress("redis")
	var count int64
	eventually(t, "Redis has loaded its data", func() bool {
		reply, _ := redisCall(redis, "INCRBY n 0")
		_, err := fmt.Sscanf(reply, ":%d", &count)
		return err == nil
	})
	if want := before[len(before)-1]; count < want {
		t.Errorf("Redis counts %d, want at least %d", count, want)
	}
	eventually(t, "the uploaded file is served", func() bool {
		_, body, _, _ := w.tryGet("files", "/photo")
		return body == upload
	})
	w.awaitNoAlerts("VolumeNotRestored", "VolumeDataLost", "HostUnreachable")
	w.must("cluster", "backup", "backup/nightly")
}
