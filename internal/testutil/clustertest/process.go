package clustertest

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

// Process is one role, which keeps its addresses and data across restarts. It is safe for concurrent use.
type Process struct {
	Name string
	// Addr is a replica's API address, a relay's address for subscribers, or the gateway's public
	// HTTP address.
	Addr string
	// Ops is the address of /metrics, /readyz and /debug/pprof/.
	Ops string
	// Data and Log are the paths of the data directory and the log file.
	Data, Log string

	binary    string
	args, env []string
	socket    *http.Transport
	prepare   func(name string, cmd *exec.Cmd) // may be nil

	mu           sync.Mutex
	process      *os.Process   // nil after it has exited
	exited       chan struct{} // closed when it has exited
	up, paused   bool
	leadingSince time.Time
}

// Start starts a process that is not running, and waits until it reports that it is up.
func (p *Process) Start(ctx context.Context) error {
	exited, err := p.launch()
	if err != nil {
		return fmt.Errorf("cannot start %s: %w", p.Name, err)
	}
	for !p.Running() {
		select {
		case <-exited:
			return fmt.Errorf("%s exited during startup:\n%s", p.Name, p.LogTail(20))
		case <-ctx.Done():
			p.Kill()
			return fmt.Errorf("%s did not start: %w\n%s", p.Name, ctx.Err(), p.LogTail(20))
		case <-time.After(pollInterval):
		}
	}
	return nil
}

func (p *Process) launch() (exited <-chan struct{}, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.process != nil {
		return nil, fmt.Errorf("it is already running as pid %d", p.process.Pid)
	}
	log, err := os.OpenFile(p.Log, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(p.binary, p.args...)
	cmd.Env, cmd.Stderr = p.env, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	if p.prepare != nil {
		p.prepare(p.Name, cmd)
	}
	stdout, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		log.Close()
		return nil, err
	}
	p.process, p.exited = cmd.Process, make(chan struct{})
	go func() {
		p.followOutput(io.TeeReader(stdout, log))
		_ = cmd.Wait() // the log has the reason
		log.Close()
		p.mu.Lock()
		defer p.mu.Unlock()
		p.process, p.up, p.paused, p.leadingSince = nil, false, false, time.Time{}
		close(p.exited)
	}()
	return p.exited, nil
}

// followOutput tracks the state that the process prints. Polling its metrics instead would add to
// the load that benchmarks measure.
func (p *Process) followOutput(stdout io.Reader) {
	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		p.mu.Lock()
		switch line := lines.Text(); {
		case strings.Contains(line, p.args[0]+" is up"):
			p.up = true
		case strings.Contains(line, "this replica is now the leader"):
			p.leadingSince = time.Now()
		case strings.Contains(line, "this replica is no longer the leader"):
			p.leadingSince = time.Time{}
		}
		p.mu.Unlock()
	}
}

// PID returns the process ID, or zero if the process has exited.
func (p *Process) PID() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.process == nil {
		return 0
	}
	return p.process.Pid
}

// Running reports whether the process is up and not paused.
func (p *Process) Running() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.up && !p.paused
}

// LeadingSince returns when a replica reported its election, or the zero time if it does not lead.
func (p *Process) LeadingSince() time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.leadingSince
}

// Kill sends SIGKILL and waits for the process to exit.
func (p *Process) Kill() {
	<-p.signal(syscall.SIGKILL)
	p.socket.CloseIdleConnections()
}

// Pause sends SIGSTOP.
func (p *Process) Pause() { p.signal(syscall.SIGSTOP) }

// Resume sends SIGCONT.
func (p *Process) Resume() { p.signal(syscall.SIGCONT) }

// signal sends s, and returns a channel that is closed when the process has exited.
func (p *Process) signal(s syscall.Signal) <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.process == nil {
		exited := make(chan struct{})
		close(exited)
		return exited
	}
	p.paused = s != syscall.SIGCONT
	_ = p.process.Signal(s) // it may have just exited
	return p.exited
}

// LogTail returns the last lines of the log.
func (p *Process) LogTail(lines int) string {
	text, _ := os.ReadFile(p.Log)
	all := strings.Split(strings.TrimSpace(string(text)), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}

// AwaitReady waits until /readyz succeeds.
func (p *Process) AwaitReady(ctx context.Context) error {
	for {
		_, err := p.Get(ctx, "/readyz")
		if err == nil || !retry.Sleep(ctx, 5*pollInterval) {
			return err
		}
	}
}

// Get returns the body of a path on the ops address, such as /debug/pprof/heap.
func (p *Process) Get(ctx context.Context, path string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+p.Ops+path, nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept-Encoding", "identity")
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, fmt.Errorf("cannot reach %s: %w", p.Name, err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s of %s returned %s: %s", path, p.Name, resp.Status, body)
	}
	return body, err
}

// Metrics returns the value of each series, by its name and labels as they are exposed.
func (p *Process) Metrics(ctx context.Context) (map[string]float64, error) {
	body, err := p.Get(ctx, "/metrics")
	if err != nil {
		return nil, err
	}
	series := map[string]float64{}
	for line := range strings.Lines(string(body)) {
		space := strings.LastIndexByte(line, ' ')
		if space < 0 || line[0] == '#' {
			continue
		}
		if series[line[:space]], err = strconv.ParseFloat(strings.TrimSpace(line[space:]), 64); err != nil {
			return nil, fmt.Errorf("cannot parse the metrics of %s: %w", p.Name, err)
		}
	}
	return series, nil
}

// crashLine matches the start of the Go runtime's report of a crash or a data race.
var crashLine = regexp.MustCompile(`(?m)^(panic: |fatal error: |WARNING: DATA RACE).*(\n.*){0,40}`)

// FindCrashes returns the first crash or data race in a process's log, if any.
func FindCrashes(logFile string) []string {
	text, err := os.ReadFile(logFile)
	if err != nil {
		return []string{err.Error()}
	}
	if found := crashLine.Find(text); found != nil {
		return []string{fmt.Sprintf("%s has:\n%s", logFile, found)}
	}
	return nil
}
