package logs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestRead_SelectsAndMergesLogs(t *testing.T) {
	scenario(t, 0, func(t *testing.T, f *fixture) {
		say := func(p *program, text string) *program {
			time.Sleep(time.Second)
			return p.print(text)
		}
		start := time.Now()
		say(f.start(instance(0, 0, "v1")), "old").exit("")
		say(f.start(instance(1, 1, "v2")), "crash1").exit("status 1")
		say(f.start(instance(2, 1, "v2")), "crash2").exit("status 2")
		a, b := f.start(instance(3, 1, "v2")), f.start(instance(4, 2, "v2"))
		for i, p := range []*program{a, b, a, b, a} {
			say(p, "line"+strconv.Itoa(i))
		}
		const crash1, crash2, lines = "crash1,# process exited: status 1,", "crash2,# process exited: status 2", ",line0,line1,line2,line3,line4"
		check := func() {
			t.Helper()
			for _, c := range []struct {
				query workload.LogQuery
				want  string
			}{
				{workload.LogQuery{}, crash2 + lines},
				{workload.LogQuery{Tail: 1}, crash2 + ",line3,line4"},
				{workload.LogQuery{Tail: -1}, ""},
				{workload.LogQuery{Since: start}, "old," + crash1 + crash2 + lines},
				{workload.LogQuery{Since: start.Add(7 * time.Second)}, "line3,line4"},
				{workload.LogQuery{Revision: "v1"}, "old"},
				{workload.LogQuery{Instance: instance(0, 0, "").ID}, "old"},
				{workload.LogQuery{Previous: true}, crash2},
				{workload.LogQuery{Previous: true, Since: start}, crash1 + crash2},
				{workload.LogQuery{Previous: true, Instance: a.ID}, crash2},
				{workload.LogQuery{Previous: true, Instance: b.ID}, ""},
				{workload.LogQuery{Grep: "1$"}, crash1 + "line1"},
				{workload.LogQuery{Grep: "line[023]", Tail: 1}, "line2,line3"},
				{workload.LogQuery{Grep: "2000"}, ""}, // the time is not part of the text
			} {
				c.query.Service, c.query.WorkloadUID, c.query.RevisionUIDs = "web", "uid", []string{"v2"}
				f.expect(c.query, c.want)
			}
		}
		check()
		f.maintain()
		check()
		a.exit("")
		b.exit("")
		f.open(f.cfg)
		f.expect(history(), "old,"+crash1+crash2+lines)
	})
}

func TestRead_KeepsWorkloadsOfOneNameApart(t *testing.T) {
	scenario(t, 0, func(t *testing.T, f *fixture) {
		of := func(number int, revision, uid string) *program {
			inst := instance(number, number, revision)
			inst.WorkloadUID = uid
			time.Sleep(time.Second)
			return f.start(inst).print(revision)
		}
		of(0, "deleted", "other").exit("")
		of(1, "still stopping", "other")
		of(2, "deleted before UIDs", "").exit("")
		of(3, "own before UIDs", "").exit("")
		of(4, "own", "uid").exit("")
		q := history()
		q.RevisionUIDs = []string{"own before UIDs"}
		f.expect(q, "own before UIDs,own")
		expect := f.follow(q)
		expect("own before UIDs,own")
		of(5, "successor", "next")
		of(6, "new revision", "uid").exit("")
		expect("new revision")
	})
}

func TestRead_SelectsTasks(t *testing.T) {
	scenario(t, 0, func(t *testing.T, f *fixture) {
		for i := range 2 * maxRecent {
			inst := instance(i, 0, "run"+strconv.Itoa(i%2))
			inst.IsTask, inst.Task = true, i/2
			f.start(inst).print(strconv.Itoa(i)).exit("")
		}
		q := workload.LogQuery{Service: "web", Revision: "run1", RevisionUIDs: []string{"run1"}}
		if got := f.read(q); len(got) != maxRecent {
			t.Errorf("lines of a run = %q", got)
		}
		q.Task = new(int32(3))
		f.expect(q, "7")
	})
}

func TestRead_RevealsNoSecret(t *testing.T) {
	scenario(t, 0, func(t *testing.T, f *fixture) {
		p := f.start(instance(0, 0, "v1")).print("a hunter2").print("b hunter2").print("c hunter2")
		check := func() {
			t.Helper()
			f.expect(grep(`\[redacted]`), "a [redacted],b [redacted],c [redacted]")
			for _, probe := range []string{"hunter2", "hun", "(?i)HUN", " [h-i]", `^.{9}$`} {
				f.expect(grep(probe), "")
			}
		}
		check()
		f.maintain()
		check()
		p.exit("")
		f.open(f.cfg) // the secret is forgotten
		check()
		if left, _ := filepath.Glob(filepath.Join(f.cfg.Dir, "logs", "*")); len(left) > 0 {
			t.Errorf("unredacted files are left: %v", left)
		}
	})
}

func TestRead_KeepsLongLinesWhole(t *testing.T) {
	scenario(t, 0, func(t *testing.T, f *fixture) {
		long := strings.Repeat("x", shim.MaxLineLength-3) + "end"
		p := f.start(instance(0, 0, "v1")).print("a", long, "b")
		f.expect(history(), "a,"+long+",b")
		if got := (File{p.file.Path}).LastLines(2); !slices.Equal(got, []string{long[:maxDisplayedBytes], "b"}) {
			t.Errorf("LastLines = %.20q", got)
		}
		p.exit("")
		f.expect(grep("xend"), long)
	})
}

func TestFollow_MissesNothingOfABurst(t *testing.T) {
	scenario(t, 0, func(t *testing.T, f *fixture) {
		p := f.start(instance(0, 0, "v1"))
		expect := f.follow(history())
		p.print("first")
		appendText(t, p.file.Path, stamped("half"))
		expect("first")
		appendText(t, p.file.Path, "way\n")
		want := []string{"halfway"}
		for file := range 50 {
			lines := make([]string, 100)
			for i := range lines {
				lines[i] = fmt.Sprint(file, i)
			}
			p.print(lines...)
			if want = append(want, lines...); file == 25 {
				f.maintain()
			}
		}
		expect(strings.Join(want, ","))
		appendText(t, p.file.Path, stamped("unterminated"))
		expect("")
		p.exit("status 1")
		expect("unterminated,# process exited: status 1")
		expect("")
	})
}

// The writer, the sealer and the follower run at once, so the outcome may include gaps, but only marked ones.
func TestFollow_WhileRotatedAndSealed(t *testing.T) {
	f := newFixture(t, 0)
	p := f.start(instance(0, 0, "v1"))
	p.file.Limits = shim.LogLimits{FileBytes: 2000, Backlog: 20}
	const count = 20_000
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	sealing := make(chan struct{})
	go func() {
		defer close(sealing)
		for ctx.Err() == nil {
			_, _ = f.sealRotated(ctx)
			time.Sleep(time.Millisecond)
		}
	}()
	go func() {
		for i := range count {
			p.print(strconv.Itoa(i))
		}
		p.exit("done")
	}()
	q, next, marked, finished := history(), 0, false, errors.New("finished")
	q.Follow = true
	err := f.Read(ctx, q, func(lines []Line, _ bool) error {
		for _, l := range lines {
			n, err := strconv.Atoi(string(l.Text))
			switch {
			case strings.HasSuffix(string(l.Text), "done"):
				return finished
			case err != nil:
				marked = true
			case n < next || (n > next) != marked:
				return fmt.Errorf("line %d came in place of %d; marked: %t", n, next, marked)
			default:
				next, marked = n+1, false
			}
		}
		return nil
	})
	if !errors.Is(err, finished) || next != count {
		t.Errorf("Read = %v after %d lines", err, next)
	}
	cancel()
	<-sealing
	_ = p.Close() // waits for the writer's call
}

func TestRead_MarksGaps(t *testing.T) {
	scenario(t, 0, func(t *testing.T, f *fixture) {
		p := f.start(instance(0, 0, "v1"))
		p.file.Limits.Backlog = 2
		for _, text := range []string{"a", "b", "c", "lost", "lost", "d", "e", shim.CutNote} {
			time.Sleep(time.Second)
			if p.print(text); text == "c" {
				f.maintain()
			}
		}
		const gap, cut = "# " + missingNote, "# the rest of the previous line was dropped, because it is longer than 1 MiB"
		check := func() {
			t.Helper()
			f.expect(history(), "a,"+gap+",d,e,"+cut)
			f.expect(grep("^e"), gap+",e,"+cut)
		}
		check()
		p.exit("")
		check()

		files, _ := filepath.Glob(f.path("*.zst"))
		must(t, os.Truncate(files[0], 10))
		if got := f.read(history()); len(got) != 5 || !strings.Contains(got[0], "cannot be read") {
			t.Errorf("with a damaged file, lines = %q", got)
		}
	})
}

func TestRead_TellsOfFailedFetchOnce(t *testing.T) {
	scenario(t, 0, func(t *testing.T, f *fixture) {
		f.Attach(instance(0, 0, "v1"), Source{
			File: File{filepath.Join(f.cfg.Dir, "logs", "pod")}, Token: func() string { return "" },
			Fetch: func(context.Context, bool) error { return errors.New("failed") },
		})
		q := history()
		q.Since = time.Now().Add(time.Hour)
		f.expect(q, "# failed")
		expect := f.follow(q)
		time.Sleep(3 * fetchRetryDelay)
		expect("# failed")
	})
}
