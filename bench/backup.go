package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/maphash"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"
)

// Targets for backups.
const (
	maxBackupRatio  = 1.5
	maxUploadShare  = 0.03
	maxBackupPause  = time.Second
	accountsInScale = 100_000 // the rows that pgbench creates for each unit of scale, which take 15 MiB
)

// backupBench is a cluster with PostgreSQL on a volume.
type backupBench struct {
	*cluster
	dir, key, volume, url string
	accounts              int
}

func benchBackup(ctx context.Context, b *bench) (*section, error) {
	scale := 130
	if b.quick {
		scale = 30
	}
	c, err := b.startCluster(ctx, "--trust-deployers")
	if err != nil {
		return nil, err
	}
	defer c.close()
	x := &backupBench{cluster: c, dir: b.dir, key: filepath.Join(b.dir, "key"), accounts: scale * accountsInScale}
	if err := x.startDatabase(ctx, scale); err != nil {
		return nil, err
	}
	var first, toFile, toPipe, share, alone, differing, scattered, paused, waited []float64
	var size int64
	for range b.runs {
		r, err := x.round(ctx)
		if err != nil {
			return nil, err
		}
		size = r.size
		first, toFile, toPipe = append(first, r.first), append(toFile, r.toFile), append(toPipe, r.toPipe)
		share, scattered = append(share, 100*r.share), append(scattered, 100*r.scattered)
		alone, differing = append(alone, 100*r.alone), append(differing, 100*r.differing)
		paused, waited = append(paused, millis(r.paused)), append(waited, millis(r.waited))
	}
	files, err := x.changeOneFile(ctx, size)
	if err != nil {
		return nil, err
	}
	t := newTargetTable()
	addRatio := func(label string, values []float64) {
		t.addResult(label, formatMedianRange(values, "%.2f"), "≤ 1.5", median(values) <= maxBackupRatio)
	}
	addRatio("first backup, relative to restic alone", first)
	addRatio("`volume export` to a file, relative to tar", toFile)
	addRatio("`volume export` to a pipe, relative to tar", toPipe)
	addShare := func(label string, percents []float64) {
		t.addResult("stored again after a change of "+label, formatMedianRange(percents, "%.1f%%"), "< 3%", median(percents) < 100*maxUploadShare)
	}
	addShare("one of 100 files", []float64{100 * files})
	addShare("1% of the rows, adjacent", share)
	t.addRow("the same with restic alone", formatMedianRange(alone, "%.1f%%"), "", "")
	t.addRow("the pages that this change writes, in the table, its index and the log", formatMedianRange(differing, "%.1f%%"), "", "")
	addShare("1% of the pages, at random", scattered)
	t.addResult("the database's pause", formatMedianRange(paused, "%.0f ms"), "< 1000 ms", median(paused) < millis(maxBackupPause))
	t.addResult("the longest wait of a client", formatMedianRange(waited, "%.0f ms"), "< 1000 ms", median(waited) < millis(maxBackupPause))
	return &section{tables: []table{t}, notes: []string{fmt.Sprintf(
		"PostgreSQL runs on a volume of %d MiB that pgbench has filled, in the page cache, on a file system without clones. The repository is a directory on the "+
			"same disk. restic alone is `restic init` and `restic backup` of the live files; tar to a file includes a `sync` of it, as the export does. "+
			"What is stored is measured before compression, and includes the write-ahead log. The files are random, and as large in total. restic's chunks have at least 512 KiB, so scattered changes touch most of them. "+
			"During the last backup of a round, four clients update random rows, so all of the table's files are read again in the pause.", size>>20)}}, nil
}

func (x *backupBench) startDatabase(ctx context.Context, scale int) error {
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	if len(found) == 0 {
		return errors.New("PostgreSQL is not installed")
	}
	const script = `test -e data/pg || "$0/initdb" --no-sync -A trust -U postgres data/pg
		exec "$0/postgres" -D data/pg -p "$PORT" -k '' -c max_wal_size=128MB -c autovacuum=off`
	args := []string{"deploy", "db", "--protocol", "tcp", "--volume", "rows:data", "--ready-timeout", "2m"}
	if os.Getuid() == 0 {
		args = append(args, "--user", "postgres")
	}
	if _, err := x.runCLI(ctx, append(args, "--", "sh", "-ec", script, found[0])...); err != nil {
		return err
	}
	var status struct{ Instances []struct{ Address string } }
	if err := x.runJSON(ctx, &status, "status", "db"); err != nil {
		return err
	}
	x.url = "postgres://postgres@" + status.Instances[0].Address + "/postgres?sslmode=disable"
	x.volume = filepath.Join(x.data, "host/host-default/volumes/rows/data")
	_, err := runCommand(ctx, "/", found[0]+"/pgbench", "-i", "-q", "-I", "dtGvp", "-s", fmt.Sprint(scale), x.url)
	return errors.Join(err, os.WriteFile(x.key, []byte("a passphrase for benchmarks"), 0o600))
}

func (x *backupBench) runJSON(ctx context.Context, result any, args ...string) error {
	out, err := x.runCLI(ctx, append(args, "-o", "json")...)
	if err != nil {
		return err
	}
	return json.Unmarshal([]byte(out), result)
}

// backupSummary is the output of `cluster backup`.
type backupSummary struct {
	SizeBytes    int64 `json:",string"`
	WrittenBytes int64 `json:",string"`
	Volumes      []struct{ Pause string }
}

func (s backupSummary) share() float64 { return float64(s.WrittenBytes) / float64(s.SizeBytes) }

type backupRound struct {
	size                    int64
	first, toFile, toPipe   float64 // relative to the other program's time
	share, alone, scattered float64
	differing               float64 // the least that share could be
	paused, waited          time.Duration
}

func (x *backupBench) round(ctx context.Context) (r backupRound, err error) {
	scratch, err := os.MkdirTemp(x.dir, "round")
	if err != nil {
		return r, err
	}
	defer os.RemoveAll(scratch)
	// Each step runs only if the earlier ones have succeeded.
	seconds := func(script string) float64 {
		if err != nil {
			return 1
		}
		env := append(x.env(), "F="+x.program, "V="+x.volume, "RESTIC_REPOSITORY=alone", "RESTIC_PASSWORD_FILE="+x.key)
		_, _ = runCommand(ctx, scratch, "sh", "-c", "rm -f v.tar; sync") // only for a fair start
		start := time.Now()
		_, err = runCommand(ctx, scratch, "env", append(env, "bash", "-eo", "pipefail", "-c", script)...)
		fmt.Printf("%.2f s: %s\n", time.Since(start).Seconds(), script)
		return time.Since(start).Seconds()
	}
	backUp := func() (s backupSummary) {
		if err == nil {
			err = x.runJSON(ctx, &s, "cluster", "backup", filepath.Join(scratch, "ours"), "--passphrase-file", x.key)
		}
		return s
	}
	execute := func(sql string) {
		if err == nil {
			err = x.execute(ctx, sql, "CHECKPOINT")
		}
	}

	execute("SELECT 1")
	r.toFile = seconds(`"$F" volume export rows v.tar --force`) / seconds(`tar -cf v.tar -C "$V" . || test $? = 1; sync v.tar`)
	r.toPipe = seconds(`"$F" volume export rows - --force | cat >/dev/null`) / seconds(`{ tar -c -C "$V" . || test $? = 1; } | cat >/dev/null`)
	r.first = seconds(`"$F" cluster backup ours/ --passphrase-file "$RESTIC_PASSWORD_FILE"`) / seconds(`restic init; restic backup --no-cache "$V"`)
	pages := map[uint64]bool{}
	addPages := func() (added int64) {
		if err == nil {
			added, err = x.addPages(pages)
		}
		return added
	}
	addPages()
	start := rand.IntN(x.accounts * 99 / 100)
	execute(fmt.Sprintf("UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid > %d AND aid <= %d", start, start+x.accounts/100))
	second := backUp()
	r.size, r.share = second.SizeBytes, second.share()
	r.differing = float64(addPages()) / float64(r.size)
	seconds(`restic backup --no-cache --quiet --json "$V" | tail -n 1 >alone.json`)
	var alone struct {
		Added float64 `json:"data_added"`
	}
	if text, readErr := os.ReadFile(filepath.Join(scratch, "alone.json")); err == nil {
		err = errors.Join(readErr, json.Unmarshal(text, &alone))
	}
	r.alone = alone.Added / float64(r.size)
	const rowsInPage = 61
	execute(fmt.Sprintf("UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid = ANY (ARRAY(SELECT (random() * %d)::int FROM generate_series(1, %d)))",
		x.accounts, x.accounts/rowsInPage/100))
	r.scattered = backUp().share()
	if err != nil {
		return r, err
	}

	var underLoad backupSummary
	waited, loadErr := x.longestWait(ctx, func() { underLoad = backUp() })
	if err := errors.Join(err, loadErr); err != nil {
		return r, err
	}
	r.waited = waited
	r.paused, err = time.ParseDuration(underLoad.Volumes[0].Pause)
	return r, err
}

// addPages adds the hashes of the volume's pages to known, and returns the size of those that were new.
func (x *backupBench) addPages(known map[uint64]bool) (added int64, err error) {
	const pageBytes = 8 << 10
	err = filepath.WalkDir(x.volume, func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		content, err := os.ReadFile(path)
		for page := range slices.Chunk(content, pageBytes) {
			if hash := maphash.Bytes(pageSeed, page); !known[hash] {
				known[hash] = true
				added += int64(len(page))
			}
		}
		return err
	})
	return added, err
}

var pageSeed = maphash.MakeSeed()

// changeOneFile returns the share of a volume of random files that a backup stores again after one has been replaced.
func (x *backupBench) changeOneFile(ctx context.Context, size int64) (float64, error) {
	const count = 100
	empty, err := os.MkdirTemp(x.dir, "empty")
	if err != nil {
		return 0, err
	}
	if _, err := x.runCLI(ctx, "volume", "import", "files", empty); err != nil {
		return 0, err
	}
	random, content := rand.NewChaCha8([32]byte{}), make([]byte, size/count)
	var last backupSummary
	for _, files := range [][2]int{{0, count}, {count / 2, count/2 + 1}} {
		for i := files[0]; i < files[1]; i++ {
			_, _ = random.Read(content) // it cannot fail
			if err := os.WriteFile(filepath.Join(x.data, "host/host-default/volumes/files/data", fmt.Sprint(i)), content, 0o600); err != nil {
				return 0, err
			}
		}
		if err := x.runJSON(ctx, &last, "cluster", "backup", empty, "--passphrase-file", x.key, "--exclude", "rows"); err != nil {
			return 0, err
		}
	}
	return last.share(), nil
}

func (x *backupBench) execute(ctx context.Context, statements ...string) error {
	conn, err := pgx.Connect(ctx, x.url)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	for _, sql := range statements {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return err
		}
	}
	return nil
}

// longestWait returns the longest time that an update takes during a call of f.
func (x *backupBench) longestWait(ctx context.Context, f func()) (time.Duration, error) {
	running, stop := context.WithCancel(ctx)
	defer stop()
	var clients errgroup.Group
	var longest [4]time.Duration
	for i := range longest {
		clients.Go(func() error {
			conn, err := pgx.Connect(ctx, x.url)
			if err != nil {
				return err
			}
			defer conn.Close(ctx)
			for err == nil && sleep(running, 10*time.Millisecond) == nil {
				start := time.Now()
				_, err = conn.Exec(ctx, "UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid = $1", 1+rand.IntN(x.accounts))
				longest[i] = max(longest[i], time.Since(start))
			}
			return err
		})
	}
	f()
	stop()
	err := clients.Wait()
	return max(longest[0], longest[1], longest[2], longest[3]), err
}
