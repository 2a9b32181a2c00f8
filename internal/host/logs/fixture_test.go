package logs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// fixture is a store on a disk whose size and free space the test chooses.
type fixture struct {
	*Store
	t    testing.TB
	disk disk
}

func newFixture(t testing.TB, maxBytes int64) *fixture {
	f := &fixture{t: t, disk: disk{bytes: 100 << 30, free: 50 << 30}}
	dir := t.TempDir()
	must(t, os.Mkdir(filepath.Join(dir, "logs"), 0o700))
	f.open(Config{Dir: dir, MaxBytes: maxBytes})
	return f
}

// open opens the store, as a new host process does.
func (f *fixture) open(cfg Config) {
	var err error
	f.Store, err = Open(cfg)
	must(f.t, err)
	f.measure, f.budget = func() disk { return f.disk }, newBudget(f.disk, cfg.MaxBytes)
}

// maintain does what [Store.Maintain] does in the background.
func (f *fixture) maintain() {
	f.t.Helper()
	for backlog := true; backlog; {
		var err error
		backlog, err = f.sealRotated(f.t.Context())
		must(f.t, err)
	}
	must(f.t, errors.Join(f.trim(time.Now()), f.saveRecords()))
}

// program is an instance, with the shim's file.
type program struct {
	*Log
	t    testing.TB
	file shim.LogFile
	last time.Time
}

// instance returns the number-th instance of a slot of web, whose revision's UID is its name.
func instance(number, slot int, revision string) Instance {
	return Instance{ID: fmt.Sprintf("%010d000000%010d", number+1, slot), Service: "web", Revision: revision, RevisionUID: revision, WorkloadUID: "uid"}
}

// start attaches an instance whose log is rotated before each write, and whose secret is hunter2.
func (f *fixture) start(inst Instance) *program {
	p := &program{t: f.t, file: shim.LogFile{Path: filepath.Join(f.cfg.Dir, "logs", inst.ID+".log"), Limits: shim.LogLimits{FileBytes: 1, Backlog: 1000}}}
	p.Log = f.Attach(inst, Source{
		File: File{p.file.Path}, Token: func() string { return "token" },
		Redact: func(text string) string { return strings.ReplaceAll(text, "hunter2", "[redacted]") },
	})
	f.t.Cleanup(p.file.Close)
	return p
}

// print writes lines at once.
func (p *program) print(texts ...string) *program {
	p.t.Helper()
	var data []byte
	for _, text := range texts {
		if p.last = p.last.Add(time.Nanosecond); time.Now().After(p.last) {
			p.last = time.Now()
		}
		data = append(append(append(p.last.UTC().AppendFormat(data, shim.TimeLayout), ' '), text...), '\n')
	}
	must(p.t, p.file.Append(data))
	return p
}

// exit ends and removes the instance. status is empty unless it failed.
func (p *program) exit(status string) {
	p.t.Helper()
	p.file.Close()
	p.End(status != "", status)
	must(p.t, p.Close())
}

// history selects all lines of the workload that has the UID of [instance].
func history() workload.LogQuery {
	return workload.LogQuery{Service: "web", WorkloadUID: "uid", Since: time.Unix(1, 0), Tail: allLines}
}

func grep(pattern string) workload.LogQuery {
	q := history()
	q.Grep = pattern
	return q
}

// texts collects lines, and checks that the times of each log increase.
type texts struct {
	t    testing.TB
	all  []string
	last map[*Log]time.Time
}

func (c *texts) add(lines []Line, _ bool) error {
	for _, l := range lines {
		if !l.Time.After(c.last[l.Log]) {
			c.t.Errorf("line %.50q at %v follows one at %v", l.Text, l.Time, c.last[l.Log])
		}
		c.last[l.Log], c.all = l.Time, append(c.all, strings.Replace(string(l.Text), shim.NotePrefix, "# ", 1))
	}
	return nil
}

func (f *fixture) read(q workload.LogQuery) []string {
	f.t.Helper()
	got := texts{t: f.t, last: map[*Log]time.Time{}}
	must(f.t, f.Read(f.t.Context(), q, got.add))
	return got.all
}

// expect checks the lines that q selects. In want, commas separate them, and # stands for the prefix of a note.
func (f *fixture) expect(q workload.LogQuery, want string) {
	f.t.Helper()
	if got := strings.Join(f.read(q), ","); got != want {
		f.t.Errorf("query %+v:\n got %.500q\nwant %.500q", q, got, want)
	}
}

// follow follows q in a synctest bubble. Its result checks the lines that have arrived since the last call.
func (f *fixture) follow(q workload.LogQuery) (expect func(want string)) {
	got := texts{t: f.t, last: map[*Log]time.Time{}}
	q.Follow = true
	go func() {
		if err := f.Read(f.t.Context(), q, got.add); !errors.Is(err, context.Canceled) {
			f.t.Errorf("Read = %v", err)
		}
	}()
	synctest.Wait()
	return func(want string) {
		f.t.Helper()
		time.Sleep(followInterval)
		synctest.Wait()
		if text := strings.Join(got.all, ","); text != want {
			f.t.Errorf("followed:\n got %.500q\nwant %.500q", text, want)
		}
		got.all = nil
	}
}

// scenario runs a test in virtual time, which begins in the year 2000. An unsealed file's real time is thus never too old.
func scenario(t *testing.T, maxBytes int64, test func(*testing.T, *fixture)) {
	synctest.Test(t, func(t *testing.T) { test(t, newFixture(t, maxBytes)) })
}

func appendText(t testing.TB, path, text string) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(path), 0o700))
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	must(t, err)
	_, err = f.WriteString(text)
	must(t, errors.Join(err, f.Close()))
}

// stamped returns a line of a log's file, after advancing virtual time.
func stamped(text string) string {
	time.Sleep(time.Millisecond)
	return time.Now().UTC().Format(shim.TimeLayout) + " " + text
}
