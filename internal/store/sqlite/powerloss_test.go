//go:build integration && slow

package sqlite

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// This test replays a writer's system calls and builds the files that a power loss would leave at
// various points: all synced data, and none or some of the unsynced sectors. Every acknowledged write
// must survive. The NORMAL and OFF modes prove that the test detects losses.
func TestApply_SurvivesPowerLoss(t *testing.T) {
	for _, c := range []struct {
		synchronous string
		mayLose     bool
	}{{"FULL", false}, {"NORMAL", true}, {"OFF", true}} {
		t.Run(c.synchronous, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "data")
			if err := os.Mkdir(dir, 0o700); err != nil {
				t.Fatal(err)
			}
			trace := record(t, dir, c.synchronous)
			l := &powerLossTest{T: t, random: rand.New(rand.NewPCG(7, 7))}
			if err := replay(trace, dir, l.atAck); err != nil {
				t.Fatal(err)
			}
			t.Logf("%d acknowledged, %d power losses, %d of them lost something", len(l.acked), l.tried, l.lossy)
			if len(l.acked) != childWrites || l.tried < 30 || !l.checkpointed {
				t.Fatalf("incomplete trace: %d acknowledgements, %d power losses", len(l.acked), l.tried)
			}
			if !c.mayLose && l.lossy > 0 {
				t.Errorf("%d of %d power losses lost acknowledged writes; first: %s", l.lossy, l.tried, l.first)
			}
			if c.mayLose && l.lossy == 0 {
				t.Errorf("no data loss was detected despite missing syncs")
			}
		})
	}
}

// record runs a writer under strace and returns the trace's path.
func record(t *testing.T, dir, synchronous string) string {
	t.Helper()
	trace := filepath.Join(t.TempDir(), "trace")
	child := command("write", filepath.Join(dir, "store.db"), strace(t), "-f", "-qq", "-o", trace, "-xx", "-s", "1048576", "-e", "signal=none",
		"-e", "trace=open,openat,close,pwrite64,write,fsync,fdatasync,ftruncate,rename,renameat,renameat2,unlink,unlinkat")
	child.Env = append(child.Env, childSync+"="+synchronous)
	lines, _ := startChild(t, child)
	for lines.Scan() {
	}
	if err := child.Wait(); err != nil {
		t.Fatal(err)
	}
	return trace
}

// powerLossTest simulates a power loss at selected acknowledgements.
type powerLossTest struct {
	*testing.T
	random       *rand.Rand
	acked        []string
	tried, lossy int
	first        string
	checkpointed bool // the trace includes a checkpoint
}

func (l *powerLossTest) atAck(d *disk, line string) {
	name, ok := strings.CutPrefix(strings.TrimSpace(line), "ack ")
	if !ok {
		return
	}
	l.acked = append(l.acked, name)
	if f := d.names[filepath.Join(d.dir, "store.db")]; f != nil && (len(f.synced) > 4096 || len(f.pending) > 2) {
		l.checkpointed = true // creation writes only the first page
	}
	if n := len(l.acked); n > 3 && n%20 != 0 {
		return
	}
	l.try("with no unsynced sectors", d.survivors(func(int) bool { return false }))
	for range 2 {
		l.try("with random unsynced sectors", d.survivors(func(int) bool { return l.random.IntN(2) == 0 }))
	}
}

func (l *powerLossTest) try(scenario string, survivors map[string][]byte) {
	l.tried++
	lost, err := l.open(survivors)
	if err == nil && len(lost) == 0 {
		return
	}
	l.lossy++
	if l.first == "" {
		l.first = strings.TrimSpace(strings.Join(lost, " ") + " " + scenario)
		if err != nil {
			l.first += ": " + err.Error()
		}
	}
}

// open recovers a store from the surviving files and returns the acknowledged writes that it lacks.
func (l *powerLossTest) open(survivors map[string][]byte) ([]string, error) {
	dir := l.TempDir()
	for name, content := range survivors {
		if strings.HasSuffix(name, "-shm") {
			continue // SQLite rebuilds the WAL index
		}
		if err := os.WriteFile(filepath.Join(dir, name), content, 0o600); err != nil {
			return nil, err
		}
	}
	s, err := Open(Options{Path: filepath.Join(dir, "store.db")})
	if err != nil {
		return nil, err
	}
	lost, err := missing(s, l.acked)
	if err == nil {
		err = checkIntegrity(s)
	}
	if e := s.Close(); err == nil {
		err = e
	}
	return lost, err
}

func checkIntegrity(s *Store) error {
	var report string
	if err := s.conns.writer.QueryRowContext(context.Background(), "PRAGMA integrity_check").Scan(&report); err != nil {
		return err
	}
	if report != "ok" {
		return errors.New(report)
	}
	return nil
}
