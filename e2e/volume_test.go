//go:build integration && privileged

package e2e

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

// postgresLayers returns this machine's PostgreSQL, and the directory of its programs.
func postgresLayers(t *testing.T) (layers []imagetest.Layer, bin string) {
	found, _ := filepath.Glob("/usr/lib/postgresql/*")
	if len(found) == 0 {
		t.Fatal("PostgreSQL is not installed")
	}
	home := found[0]
	var files imagetest.Layer
	add := func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry != nil && entry.IsDir() {
			return err
		}
		content, err := os.ReadFile(path)
		files = append(files, imagetest.File(path[1:], string(content)))
		return err
	}
	share := "/usr/share/postgresql/" + filepath.Base(home)
	for _, path := range []string{share, home + "/lib/plpgsql.so", home + "/lib/dict_snowball.so"} {
		if err := filepath.WalkDir(path, add); err != nil {
			t.Fatal(err)
		}
	}
	bin = home + "/bin"
	return []imagetest.Layer{
		imagetest.Busybox(t), files,
		{imagetest.Dir("usr/share/zoneinfo", 0o755, 0)},
		imagetest.Program(t, bin+"/postgres", bin+"/postgres"), imagetest.Program(t, bin+"/initdb", bin+"/initdb"),
	}, bin
}

// In every container the server has the same process ID, so its lock file does not stop a second one.
const postgresScript = `test -e /data/pg/PG_VERSION || {
	initdb --no-sync --no-locale -A trust -U app /data/pg && echo host all all all trust >>/data/pg/pg_hba.conf
}
exec postgres -D /data/pg -h '*' -p 5432 -k /tmp -c shared_buffers=8MB`

func TestVolume_RedeployKeepsCommittedRows(t *testing.T) {
	t.Parallel()
	w, registry := newFixture(t), imagetest.StartRegistry(t)
	up := w.up("--min-ready", "200ms")
	defer func() { // killing the host would leave its containers and their cgroups behind
		up.signal(syscall.SIGTERM)
		if err := up.wait(); err != nil {
			t.Error(err)
		}
	}()
	layers, bin := postgresLayers(t)
	config := imagetest.Config{Cmd: []string{"sh", "-c", postgresScript}, Env: []string{"PATH=/bin:" + bin}, User: "app", StopSignal: "SIGINT"}
	image := registry.Push(t, "postgres:latest", imagetest.Image(t, config, layers...)).Image
	w.must("deploy", "db", "--image", image, "--protocol", "tcp", "--port", "5432", "--volume", "data:/data", "--ready-timeout", "5m")

	var addresses atomic.Pointer[[]string] // of every instance so far, so that an old one gets writes too
	addresses.Store(new([]string))
	refresh := func() (live string) {
		all := slices.Clone(*addresses.Load())
		for _, inst := range w.status("db").Instances {
			if inst.State != "live" {
				continue
			}
			if live != "" {
				t.Fatal("two servers are running on the volume")
			}
			live, all = inst.Address, append(all, inst.Address)
		}
		addresses.Store(&all)
		return live
	}
	query := func(address, sql string, result ...any) error {
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		conn, err := pgx.Connect(ctx, "postgres://app@"+address+"/postgres?sslmode=disable")
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		if len(result) > 0 {
			return conn.QueryRow(ctx, sql).Scan(result...)
		}
		_, err = conn.Exec(ctx, sql)
		return err
	}
	eventually(t, "the table", func() bool { return query(refresh(), "CREATE TABLE IF NOT EXISTS t (n int)") == nil })

	var committed atomic.Int64
	var writer sync.WaitGroup
	ctx, stop := context.WithCancel(t.Context())
	defer writer.Wait()
	defer stop()
	writer.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
			for _, address := range *addresses.Load() {
				if query(address, "INSERT INTO t VALUES (1)") == nil {
					committed.Add(1)
				}
			}
		}
	})
	for _, command := range [][]string{{"deploy", "db", "--env", "V=2"}, {"rollback", "db"}, {"restart", "db"}} {
		w.must(command...)
		if got, want := refresh(), (*addresses.Load())[0]; got != want {
			t.Errorf("%s moved the server from %s to %s", command[0], want, got)
		}
		before := committed.Load()
		eventually(t, "more rows", func() bool { return committed.Load() > before+5 })
	}
	stop()
	writer.Wait()

	for _, command := range [][]string{
		{"scale", "db", "2"},
		{"deploy", "db", "--env", "V=3", "--canary", "10"},
		{"deploy", "second", "--image", image, "--volume", "data:/data"},
		{"job", "deploy", "batch", "--image", image, "--volume", "data:/data"},
	} {
		if r := w.run(command...); r.code != 2 {
			t.Errorf("%v: exit status %d, want a refusal\n%s", command, r.code, r.all())
		}
	}
	w.must("restart", "db")
	var rows int64
	eventually(t, "the count", func() bool { return query(refresh(), "SELECT count(*) FROM t", &rows) == nil })
	if rows < committed.Load() {
		t.Errorf("%d rows remain of %d that were committed", rows, committed.Load())
	}
}
