// Package e2e tests the fairlead binary with real processes and sockets. Build tags select the
// tier of each file; see CONTRIBUTING.md. With -race, the binary under test is also built with
// -race, and a race in any of its processes fails the test.
package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/clustertest"
	"github.com/fairlead-platform/fairlead/internal/testutil/historytest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/reaper"
	"github.com/fairlead-platform/fairlead/internal/testutil/testcache"
)

// Built once by TestMain.
var (
	fairlead string // the binary under test
	testapp  string // the deployed server, version 1
	testapp2 string // the same, version 2

	testcaller string // a client that uses package resolver
)

// hangTimeout ends a wait that would otherwise never return. It is not an assertion about speed:
// deadlines are tested in virtual time, in the packages that implement them.
const hangTimeout = 3 * time.Minute

func TestMain(m *testing.M) {
	reaper.Start()
	testcache.Disable()
	os.Setenv("AWS_EC2_METADATA_DISABLED", "true") // tests must not contact the metadata service
	if dir := os.Getenv(binariesEnv); netns.Inside() || os.Getenv(rootlessEnv) != "" {
		setBinaries(dir)
		os.Exit(m.Run())
	}
	dir, err := os.MkdirTemp("", "fairlead-e2e")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	code := 1
	if err := buildAll(dir); err != nil {
		fmt.Fprintln(os.Stderr, err)
	} else {
		code = m.Run()
	}
	os.RemoveAll(dir)
	os.Exit(code)
}

// binariesEnv passes the directory of the built programs to tests that run in a child process.
const binariesEnv = "FAIRLEAD_TEST_BINARIES"

// rootlessEnv is set in the child process that repeats tests without root.
const rootlessEnv = "FAIRLEAD_TEST_ROOTLESS"

func setBinaries(dir string) {
	fairlead, testapp, testapp2 = filepath.Join(dir, "fairlead"), filepath.Join(dir, "testapp"), filepath.Join(dir, "v2", "testapp")
	testcaller = filepath.Join(dir, "testcaller")
}

func buildAll(dir string) error {
	setBinaries(dir)
	os.Setenv(binariesEnv, dir)
	for _, args := range [][]string{
		{raceFlag, "-o", fairlead, "../cmd/fairlead"},
		{"-o", testapp, "./testapp"},
		{"-o", testcaller, "./testcaller"},
		{"-ldflags", "-X main.version=2", "-o", testapp2, "./testapp"},
	} {
		if out, err := exec.Command("go", append([]string{"build"}, args...)...).CombinedOutput(); err != nil {
			return fmt.Errorf("cannot build %v: %w\n%s", args, err, out)
		}
	}
	return os.Chmod(dir, 0o755)
}

// fixture provides the data directory and ports of one Fairlead cluster, and runs commands against
// it.
type fixture struct {
	t          *testing.T
	data       string
	api        string // host:port
	ops        string
	gateway    string // host:port of the gateway's public listener
	hostListen string
	races      string   // directory for the race detector's reports
	enter      []string // command prefix, e.g. nsenter
	// commandTimeout replaces hangTimeout in run, for commands that build and unpack large images.
	commandTimeout time.Duration
}

// commandLine prepends the fixture's command prefix.
func (w *fixture) commandLine(command ...string) []string { return slices.Concat(w.enter, command) }

func newFixture(t *testing.T) *fixture {
	t.Helper()
	return newFixtureIn(t, "")
}

// newFixtureIn puts the data directory under parent, instead of the temporary directory.
func newFixtureIn(t *testing.T, parent string) *fixture {
	t.Helper()
	data, err := os.MkdirTemp(parent, "fl")
	if err != nil {
		t.Fatal(err)
	}
	w := &fixture{t: t, data: data, races: t.TempDir(), api: porttest.Free(t), ops: porttest.Free(t), gateway: porttest.Free(t), hostListen: porttest.Free(t)}
	t.Cleanup(func() {
		killStrays(t, data)
		w.reportRaces()
		if t.Failed() {
			t.Logf("data directory kept for debugging: %s", data)
			return
		}
		if err := os.RemoveAll(data); err != nil {
			t.Errorf("cannot remove the data directory: %v", err)
		}
	})
	return w
}

// reportRaces fails the test if any process of the cluster detected a data race. The exit status is
// not enough, because most processes are killed.
func (w *fixture) reportRaces() {
	reports, err := os.ReadDir(w.races)
	if err != nil {
		w.t.Error(err)
	}
	for _, report := range reports {
		text, _ := os.ReadFile(filepath.Join(w.races, report.Name()))
		w.t.Errorf("data race in the binary under test:\n%s", text)
	}
}

// killStrays kills all processes that still use the data directory.
func killStrays(t *testing.T, data string) {
	t.Helper()
	pids := processesOf(data)
	// nginx overwrites its environment and arguments, so only its working directory identifies it.
	links, _ := filepath.Glob("/proc/[0-9]*/cwd")
	for _, link := range links {
		var pid int
		if dir, _ := os.Readlink(link); strings.HasPrefix(dir, data+"/") {
			if _, err := fmt.Sscanf(link, "/proc/%d", &pid); err == nil {
				pids = append(pids, pid)
			}
		}
	}
	for _, pid := range pids {
		if err := reaper.Kill(pid); err != nil && !errors.Is(err, syscall.ESRCH) {
			t.Errorf("cannot kill %d: %v", pid, err)
		}
	}
}

// processesOf lists the processes whose environment or command line contains the directory.
func processesOf(data string) []int {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil
	}
	var pids []int
	for _, e := range entries {
		var pid int
		if _, err := fmt.Sscanf(e.Name(), "%d", &pid); err != nil || pid == os.Getpid() {
			continue
		}
		env, errE := os.ReadFile("/proc/" + e.Name() + "/environ")
		cmd, errC := os.ReadFile("/proc/" + e.Name() + "/cmdline")
		if errE == nil && bytes.Contains(env, []byte(data)) || errC == nil && bytes.Contains(cmd, []byte(data)) {
			pids = append(pids, pid)
		}
	}
	return pids
}

// process is a running command with captured output.
type process struct {
	t    *testing.T
	name string
	cmd  *exec.Cmd
	out  *outputBuffer
	done chan struct{}
	err  error
}

func (w *fixture) start(args ...string) *process {
	w.t.Helper()
	line := w.commandLine(append([]string{fairlead}, args...)...)
	return w.startCommand(exec.Command(line[0], line[1:]...))
}

func (w *fixture) startCommand(cmd *exec.Cmd) *process {
	w.t.Helper()
	p := &process{t: w.t, name: strings.Join(cmd.Args[1:min(len(cmd.Args), 3)], " "), out: newOutputBuffer(), done: make(chan struct{}), cmd: cmd}
	p.cmd.Env = append(w.env(), cmd.Env...)
	p.cmd.Stdout, p.cmd.Stderr = p.out, p.out
	if err := p.cmd.Start(); err != nil {
		w.t.Fatal(err)
	}
	go func() {
		p.err = p.cmd.Wait()
		p.out.close()
		close(p.done)
	}()
	w.t.Cleanup(func() {
		p.kill()
		if w.t.Failed() {
			w.t.Logf("output of %s:\n%s", p.name, p.out.tail(120))
		}
	})
	return p
}

func (p *process) kill() {
	p.cmd.Process.Kill() // it may already have exited
	<-p.done
}

func (p *process) signal(s os.Signal) {
	p.t.Helper()
	if err := p.cmd.Process.Signal(s); err != nil {
		p.t.Fatalf("cannot signal %s: %v", p.name, err)
	}
}

func (p *process) wait() error {
	p.t.Helper()
	select {
	case <-p.done:
		return p.err
	case <-time.After(hangTimeout):
		p.t.Fatalf("%s did not exit within %s:\n%s", p.name, hangTimeout, p.out.tail(60))
		return nil
	}
}

// waitFor waits for a line that contains text.
func (p *process) waitFor(text string) string {
	p.t.Helper()
	line, ok := p.out.waitFor(text)
	if !ok {
		p.t.Fatalf("%s did not print %q within %s:\n%s", p.name, text, hangTimeout, p.out.tail(60))
	}
	return line
}

// outputBuffer collects output and lets tests wait for a line.
type outputBuffer struct {
	mu     sync.Mutex
	buf    bytes.Buffer
	wake   chan struct{}
	closed bool
}

func newOutputBuffer() *outputBuffer { return &outputBuffer{wake: make(chan struct{})} }

func (l *outputBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.buf.Write(b)
	close(l.wake)
	l.wake = make(chan struct{})
	return len(b), nil
}

func (l *outputBuffer) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	close(l.wake)
	l.wake = make(chan struct{})
}

func (l *outputBuffer) waitFor(text string) (string, bool) {
	deadline := time.After(hangTimeout)
	for {
		l.mu.Lock()
		all, wake, ended := l.buf.String(), l.wake, l.closed
		l.mu.Unlock()
		for line := range strings.Lines(all) {
			if strings.Contains(line, text) {
				return strings.TrimSpace(line), true
			}
		}
		if ended {
			return "", false
		}
		select {
		case <-wake:
		case <-deadline:
			return "", false
		}
	}
}

func (l *outputBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.String()
}

func (l *outputBuffer) tail(n int) string {
	all := strings.Split(strings.TrimRight(l.String(), "\n"), "\n")
	return strings.Join(all[max(0, len(all)-n):], "\n")
}

func (w *fixture) env() []string {
	return append(os.Environ(), "FAIRLEAD_DATA="+w.data, "NO_COLOR=1",
		"FAIRLEAD_CONFIG="+filepath.Join(w.data, "config.json"), "FAIRLEAD_TOKEN=",
		"GORACE=atexit_sleep_ms=0 log_path="+filepath.Join(w.races, "race"))
}

// noProbes is the argument of `set` for static endpoints at which nothing listens.
const noProbes = "health.profile.outcomes=true"

// up starts everything in one process and waits until it is up. Unless extra has --isolate, programs run as the
// test's user, so that they can use its files, and behave the same with and without root.
func (w *fixture) up(extra ...string) *process {
	w.t.Helper()
	if !slices.Contains(extra, "--isolate") {
		extra = append([]string{"--no-isolate", "--trust-deployers", "--ignore-limits"}, extra...)
	}
	return w.upWithDefaults(extra...)
}

// upWithDefaults is like up, but leaves the choice of isolation to Fairlead.
func (w *fixture) upWithDefaults(extra ...string) *process {
	w.t.Helper()
	args := append([]string{"up", "--pprof", "--data", w.data, "--api", w.api, "--gateway", w.gateway, "--ops", w.ops, "--host-listen", w.hostListen}, extra...)
	p := w.start(args...)
	p.waitFor("fairlead is up")
	return p
}

// result is the exit code and output of a command.
type result struct {
	code           int
	stdout, stderr string
}

func (r result) all() string { return r.stdout + r.stderr }

// run runs a fairlead command to completion.
func (w *fixture) run(args ...string) result {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.t.Context(), max(hangTimeout, w.commandTimeout))
	defer cancel()
	line := w.commandLine(append([]string{fairlead}, args...)...)
	cmd := exec.CommandContext(ctx, line[0], line[1:]...)
	cmd.Env = append(w.env(), clustertest.LazyGC)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err := cmd.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		w.t.Fatalf("cannot run fairlead %v: %v", args, err)
	}
	return result{code: cmd.ProcessState.ExitCode(), stdout: stdout.String(), stderr: stderr.String()}
}

// must is like run but fails the test unless the command exits with status 0.
func (w *fixture) must(args ...string) result {
	w.t.Helper()
	r := w.run(args...)
	if r.code != 0 {
		w.t.Fatalf("fairlead %s: exit %d\n%s", strings.Join(args, " "), r.code, r.all())
	}
	return r
}

// status is the part of `fairlead status -o json` that the tests read.
type status struct {
	Service            string
	Generation         int
	ObservedGeneration int
	URL                string
	Traffic            []traffic
	Routes             struct {
		Version      string
		Traffic      []traffic
		Gateways     int
		Acknowledged int
		Behind       []string
	}
	Revisions      []struct{ Name, State, Digest, CreatedAt string }
	Instances      []instance
	MissingCredits []struct {
		Gateway string
		Credits int
	}
	Deployment struct {
		Revision string
		Attempt  int
		State    string
		Step     string
		Error    string
		RetryAt  string
	}
}

type traffic struct {
	Revision     string
	Percent      int
	Tag          string
	RequestGroup string
}

type instance struct {
	ID, Slot, Revision, State string
	Pid, Restarts             int
	Host, Zone, Eligibility   string
	Address                   string
}

func (w *fixture) status(service string) status {
	w.t.Helper()
	var s status
	out := w.must("status", service, "-o", "json").stdout
	if err := json.Unmarshal([]byte(out), &s); err != nil {
		w.t.Fatalf("cannot read status: %v\n%s", err, out)
	}
	return s
}

// checkHistory fails the test if the service's events are in an impossible order.
func (w *fixture) checkHistory(service string) {
	w.t.Helper()
	out := w.must("events", service, "--limit", "1000", "-o", "json").stdout
	events, err := historytest.Parse([]byte(out))
	if err == nil && len(events) < 5 {
		err = fmt.Errorf("there are only %d events", len(events))
	}
	if err == nil {
		err = historytest.Check(events)
	}
	if err != nil {
		w.t.Errorf("invalid history of %s: %v\n%s", service, err, out)
	}
}

// serving returns the one revision that catalog and routes both name, or "".
func (s status) serving() string {
	var catalog, routes string
	for _, t := range s.Traffic {
		if t.Percent == 100 {
			catalog = t.Revision
		}
	}
	for _, t := range s.Routes.Traffic {
		if t.Percent == 100 {
			routes = t.Revision
		}
	}
	if catalog != routes {
		return ""
	}
	return catalog
}

// get sends one GET to the service through the gateway.
func (w *fixture) get(service, path string) (int, string, http.Header) {
	w.t.Helper()
	code, body, header, err := w.tryGet(service, path)
	if err != nil {
		w.t.Fatalf("GET %s of %s: %v", path, service, err)
	}
	return code, body, header
}

func (w *fixture) tryGet(service, path string) (int, string, http.Header, error) {
	req, err := http.NewRequestWithContext(w.t.Context(), http.MethodGet, "http://"+w.gateway+path, nil)
	if err != nil {
		return 0, "", nil, err
	}
	req.Host = service + ".localhost"
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, "", nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	return resp.StatusCode, string(body), resp.Header, err
}

// eventually polls cond until it is true, and fails the test after hangTimeout.
func eventually(t *testing.T, description string, cond func() bool) {
	t.Helper()
	deadline := time.Now().Add(hangTimeout)
	for {
		start := time.Now()
		if cond() {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", description)
		}
		// Most conditions start a process, so back off to leave CPU time for other tests.
		time.Sleep(min(max(20*time.Millisecond, 5*time.Since(start)), time.Second))
	}
}

// load sends requests continuously and records failures.
type load struct {
	t         *testing.T
	stop      context.CancelFunc
	wg        sync.WaitGroup
	succeeded atomic.Int64
	mu        sync.Mutex
	failures  []string
	seen      map[string]int // response count by revision
}

// startLoad runs workers that GET path until stopped.
func (w *fixture) startLoad(service, path string, workers int) *load {
	ctx, cancel := context.WithCancel(context.Background())
	l := &load{t: w.t, stop: cancel, seen: map[string]int{}}
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: workers}, Timeout: hangTimeout}
	for range workers {
		l.wg.Go(func() {
			for ctx.Err() == nil {
				l.send(ctx, client, w.gateway, service, path)
				time.Sleep(20 * time.Millisecond) // leave CPU time for the system under test
			}
		})
	}
	w.t.Cleanup(cancel)
	return l
}

func (l *load) send(ctx context.Context, client *http.Client, gateway, service, path string) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+gateway+path, nil)
	if err != nil {
		l.fail(err.Error())
		return
	}
	req.Host = service + ".localhost"
	resp, err := client.Do(req)
	if err != nil {
		if ctx.Err() == nil {
			l.fail(err.Error())
		}
		return
	}
	body, err := io.ReadAll(resp.Body)
	resp.Body.Close()
	switch {
	case ctx.Err() != nil:
	case err != nil:
		l.fail(err.Error())
	case resp.StatusCode != http.StatusOK:
		l.fail(fmt.Sprintf("%d: %s", resp.StatusCode, body))
	default:
		l.succeeded.Add(1)
		revision, _, _ := strings.Cut(string(body), " ")
		l.mu.Lock()
		l.seen[revision]++
		l.mu.Unlock()
		if named := resp.Header.Get("Fairlead-Revision"); named != revision {
			l.fail(fmt.Sprintf("dispatched to %s, but served by %s", named, revision))
		}
	}
}

func (l *load) fail(description string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failures = append(l.failures, time.Now().Format("15:04:05.000 ")+description)
}

// finish stops the load and fails the test if a request failed.
func (l *load) finish() map[string]int {
	l.t.Helper()
	l.stop()
	l.wg.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	if n := len(l.failures); n > 0 {
		l.t.Errorf("%d of %d requests failed, including:\n%s\nThe last was %s", n, n+int(l.succeeded.Load()),
			strings.Join(l.failures[:min(n, 5)], "\n"), l.failures[n-1])
	}
	if l.succeeded.Load() == 0 {
		l.t.Error("no request succeeded")
	}
	return l.seen
}

// waitMore waits for n more successful requests.
func (l *load) waitMore(n int64) {
	l.t.Helper()
	from := l.succeeded.Load()
	eventually(l.t, fmt.Sprintf("%d more requests succeed", n), func() bool { return l.succeeded.Load() >= from+n })
}

// getVia sends one GET to a gateway address. It returns the responding instance, or "" on failure.
func (w *fixture) getVia(address, service string) (instance string, code int) {
	ctx, cancel := context.WithTimeout(w.t.Context(), 3*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+"/", nil)
	if err != nil {
		w.t.Error(err)
		return "", 0
	}
	req.Host = service + ".localhost"
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", 0
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if f := strings.Fields(string(b)); err == nil && resp.StatusCode == http.StatusOK && len(f) > 1 {
		return f[1], resp.StatusCode
	}
	return "", resp.StatusCode
}
