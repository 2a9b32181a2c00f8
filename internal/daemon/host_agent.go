package daemon

import (
	"bufio"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"syscall"
	"time"

	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/encoding/protodelim"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/listen"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

// agentSupervisor keeps a host's agent running, from the time that the host first has an instance. The agent
// is a process of its own, which outlives the host as instances do. See docs/adr/0097.
type agentSupervisor struct {
	p      *process
	cfg    hostAgentConfig
	needed chan struct{} // closed by need
	need   func()
	client *http.Client
	// starting receives the result of an agent that has not answered yet. It is nil if there is none.
	starting <-chan error

	mu      sync.Mutex
	failure error // why the latest agent did not start

	children sync.WaitGroup
}

func newAgentSupervisor(p *process, cfg hostAgentConfig) *agentSupervisor {
	cfg.Version, cfg.LogLevel, cfg.LogFormat, cfg.Pprof = p.Version, p.LogLevel, p.LogFormat, p.Pprof
	if info, err := os.Stat(shim.ThisProgram); err == nil {
		cfg.Build = fmt.Sprint(info.Size(), info.ModTime().UnixNano())
	}
	s := &agentSupervisor{p: p, cfg: cfg, needed: make(chan struct{})}
	s.need = sync.OnceFunc(func() { close(s.needed) })
	s.client = &http.Client{Timeout: closeTimeout, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return listen.DialUnix(ctx, cfg.path(fileAgentControl))
		},
	}}
	p.ops.AddGatherer(s)
	p.ops.AddCheck("node proxy of "+cfg.Name, s.lastFailure)
	return s
}

func (s *agentSupervisor) lastFailure() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failure
}

// fingerprint differs between agents that have another program or other settings.
func (c hostAgentConfig) fingerprint() string {
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, c)))
}

// run watches the agent, and replaces it when it exits, hangs or is out of date, until ctx is done.
func (s *agentSupervisor) run(ctx context.Context) error {
	select {
	case <-s.needed:
	case <-ctx.Done():
		return nil
	}
	for pause := time.Duration(0); retry.Sleep(ctx, pause); {
		began := time.Now()
		if s.watch(ctx) {
			s.starting = nil
			// An agent that fails at once is restarted less and less often, up to twice a second.
			if pause = min(2*pause+10*time.Millisecond, time.Second/2); time.Since(began) > time.Second {
				pause = 0
			}
			continue
		} else if ctx.Err() != nil {
			break
		}
		if pause = 5 * time.Millisecond; s.starting == nil {
			s.starting = s.start()
		}
		select {
		case err := <-s.starting:
			s.setFailure(fmt.Errorf("calls by name do not work, because the agent did not start: %w", s.explain(err)))
			s.starting, pause = nil, time.Second/2
		default:
		}
	}
	return nil
}

func (s *agentSupervisor) setFailure(failure error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if failure != nil && s.failure == nil {
		s.p.log.Error(failure.Error())
	}
	s.failure = failure
}

// explain adds the start of the agent's error output to err.
func (s *agentSupervisor) explain(err error) error {
	output, _ := os.ReadFile(s.cfg.path(fileAgentOutput)) // optional
	return errors.Join(cmp.Or(err, errors.New("it exited")), fmt.Errorf("%.4000s", output))
}

// start starts an agent, and returns a channel that receives the result.
func (s *agentSupervisor) start() <-chan error {
	exited := make(chan error, 1)
	config, _ := json.Marshal(s.cfg) // it cannot fail
	cmd := &exec.Cmd{Path: shim.ThisProgram, Args: []string{hostAgentName, string(config)}, Dir: "/", SysProcAttr: &syscall.SysProcAttr{Setsid: true}}
	if err := os.MkdirAll(s.cfg.path(""), 0o700); err == nil {
		if output, err := os.Create(s.cfg.path(fileAgentOutput)); err == nil { // on a full disk, it runs without
			defer output.Close()
			cmd.Stderr = output
		}
	}
	if err := cmd.Start(); err != nil {
		exited <- err
	} else {
		s.children.Go(func() { exited <- cmd.Wait() })
	}
	return exited
}

// maxMissedBeats is the number of seconds for which an agent may be silent. Killing it breaks every open
// connection, so a machine that is merely overloaded must not cause that.
const maxMissedBeats = 10

// pid returns the ID of the latest agent's process, or zero. An agent has the lock while it has the socket.
func (s *agentSupervisor) pid() int {
	content, _ := os.ReadFile(s.cfg.path(fileLock))
	pid, _ := strconv.Atoi(string(content[:max(0, len(content)-1)]))
	return pid
}

// watch passes on the running agent's log until that should be replaced. It returns false if none answers.
func (s *agentSupervisor) watch(ctx context.Context) bool {
	conn, err := listen.DialUnix(ctx, s.cfg.path(fileAgentControl))
	if err != nil {
		return false
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	pid, answered := s.pid(), false
	_, err = io.WriteString(conn, "GET /watch/"+s.cfg.fingerprint()+" HTTP/1.0\r\n\r\n")
	lines := bufio.NewReader(conn)
	for missed, line, inBody := 0, "", false; err == nil; {
		_ = conn.SetReadDeadline(time.Now().Add(time.Second))
		var part string
		part, err = lines.ReadString('\n')
		switch line += part; {
		case errors.Is(err, os.ErrDeadlineExceeded) && missed < maxMissedBeats:
			err, missed = nil, missed+1
		case errors.Is(err, os.ErrDeadlineExceeded) && pid > 0:
			s.p.log.Error("the node proxy does not respond; killing it", "pid", pid)
			_ = syscall.Kill(pid, syscall.SIGKILL)
		case err == nil:
			if !answered {
				answered = true
				s.setFailure(nil)
			} else if inBody && line != "\n" {
				_, _ = io.WriteString(s.p.Stderr, line)
			}
			missed, line, inBody = 0, "", inBody || line == "\r\n"
		}
	}
	if answered && ctx.Err() == nil {
		output, _ := os.ReadFile(s.cfg.path(fileAgentOutput)) // it has any panic
		s.p.log.Warn("replacing the node proxy", "pid", pid, "output", fmt.Sprintf("%.4000s", output))
	}
	return answered
}

// stopAgent ends the agent after run has returned, and waits briefly until it has stopped writing files.
func (s *agentSupervisor) stopAgent() {
	for deadline := time.Now().Add(closeTimeout); time.Now().Before(deadline); time.Sleep(5 * time.Millisecond) {
		if resp, err := s.client.Get("http://agent/watch/none"); err == nil {
			resp.Body.Close()
			s.starting = nil
		}
		lock, err := os.Open(s.cfg.path(fileLock))
		if err == nil {
			err = errors.Join(fsutil.TryLock(lock), lock.Close())
		}
		if !errors.Is(err, fsutil.ErrLocked) && (s.starting == nil || len(s.starting) > 0) {
			return
		}
	}
}

// Gather returns the agent's metrics, or none if it does not answer.
func (s *agentSupervisor) Gather() (families []*dto.MetricFamily, _ error) {
	resp, err := s.client.Get("http://agent/metrics")
	if err != nil {
		return nil, nil
	}
	defer resp.Body.Close()
	for body := bufio.NewReader(resp.Body); ; {
		family := new(dto.MetricFamily)
		if protodelim.UnmarshalFrom(body, family) != nil {
			return families, nil
		}
		families = append(families, family)
	}
}
