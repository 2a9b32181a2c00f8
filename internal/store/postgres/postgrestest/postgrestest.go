// Package postgrestest runs temporary PostgreSQL servers for tests. Each server has its own directory
// and listens only on a Unix socket there. Tests fail if PostgreSQL is not installed.
package postgrestest

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// waitTimeout limits how long a server may take to start or stop.
const waitTimeout = 60 * time.Second

// Server is a temporary PostgreSQL server, which may be running or stopped.
type Server struct {
	// URL connects to the "postgres" database as the superuser.
	URL string
	// Dir contains the server's socket and its data subdirectory.
	Dir string

	binDir     string
	credential *syscall.Credential // nil means the current user
	settings   []string            // NAME=VALUE
	process    *exec.Cmd           // nil while stopped
	exited     chan error          // receives the process's exit status
	output     *serverLog
}

// Start starts a server with the given NAME=VALUE settings, and removes it when the test finishes.
func Start(t testing.TB, settings ...string) *Server {
	t.Helper()
	s, err := New(settings...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Remove(); err != nil {
			t.Errorf("cannot remove the server: %v", err)
		}
	})
	return s
}

// New is like Start, but the caller must call Remove. It is for use in TestMain.
func New(settings ...string) (*Server, error) {
	s, err := newUnstartedServer(settings)
	if err != nil {
		return nil, err
	}
	if err := s.initDB(); err != nil {
		return nil, errors.Join(err, s.Remove())
	}
	if err := s.Start(); err != nil {
		return nil, errors.Join(err, s.Remove())
	}
	return s, nil
}

func newUnstartedServer(settings []string) (*Server, error) {
	binDir, err := findBinDir()
	if err != nil {
		return nil, err
	}
	credential, err := serverUser()
	if err != nil {
		return nil, err
	}
	// Avoid t.TempDir: socket paths are limited to 107 bytes, and the server's user needs access.
	dir, err := os.MkdirTemp("", "fl-pg-")
	if err != nil {
		return nil, err
	}
	if credential != nil {
		if err := os.Chown(dir, int(credential.Uid), int(credential.Gid)); err != nil {
			return nil, err
		}
	}
	return &Server{
		URL:    fmt.Sprintf("postgres://postgres@/postgres?host=%s&port=5432&sslmode=disable", dir),
		Dir:    dir,
		binDir: binDir, credential: credential, settings: settings,
	}, nil
}

func findBinDir() (string, error) {
	if path, err := exec.LookPath("initdb"); err == nil {
		if path, err = filepath.EvalSymlinks(path); err == nil && isFile(filepath.Join(filepath.Dir(path), "postgres")) {
			return filepath.Dir(path), nil
		}
	}
	found, err := filepath.Glob("/usr/lib/postgresql/*/bin/postgres")
	if err != nil || len(found) == 0 {
		return "", errors.New("initdb and postgres are missing: install PostgreSQL (Debian: apt-get install postgresql)")
	}
	return filepath.Dir(slices.MaxFunc(found, func(a, b string) int { return majorVersion(a) - majorVersion(b) })), nil
}

func isFile(path string) bool {
	st, err := os.Stat(path)
	return err == nil && st.Mode().IsRegular()
}

func majorVersion(postgresBinary string) int {
	n, err := strconv.Atoi(strings.Split(postgresBinary, "/")[4])
	if err != nil {
		return 0
	}
	return n
}

// serverUser returns the postgres user if this process is root, and otherwise nil. PostgreSQL does
// not run as root.
func serverUser() (*syscall.Credential, error) {
	if os.Getuid() != 0 {
		return nil, nil
	}
	u, err := user.Lookup("postgres")
	if err != nil {
		return nil, fmt.Errorf("the user postgres is missing: install PostgreSQL (Debian: apt-get install postgresql): %w", err)
	}
	uid, errUID := strconv.ParseUint(u.Uid, 10, 32)
	gid, errGID := strconv.ParseUint(u.Gid, 10, 32)
	if err := errors.Join(errUID, errGID); err != nil {
		return nil, err
	}
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}, nil
}

// Command returns a command that runs as the server's user. It looks for program among the PostgreSQL
// binaries first.
func (s *Server) Command(program string, args ...string) *exec.Cmd {
	if path := filepath.Join(s.binDir, program); isFile(path) {
		program = path
	}
	c := exec.Command(program, args...)
	c.Dir = s.Dir
	c.Env = append(os.Environ(), "LC_ALL=C")
	c.SysProcAttr = &syscall.SysProcAttr{Credential: s.credential, Pdeathsig: syscall.SIGINT}
	return c
}

func (s *Server) dataDir() string { return filepath.Join(s.Dir, "data") }

func (s *Server) initDB() error {
	out, err := s.Command("initdb", "-D", s.dataDir(), "-U", "postgres", "-A", "trust", "--no-locale", "-E", "UTF8", "--no-sync").CombinedOutput()
	if err != nil {
		return fmt.Errorf("initdb failed: %w\n%s", err, out)
	}
	return nil
}

// Start starts a stopped server and waits until it accepts connections.
func (s *Server) Start() error {
	if s.process != nil {
		return errors.New("the server is already running")
	}
	args := []string{"-D", s.dataDir(), "-c", "listen_addresses=", "-c", "unix_socket_directories=" + s.Dir, "-c", "shared_buffers=16MB"}
	for _, setting := range s.settings {
		args = append(args, "-c", setting)
	}
	c := s.Command("postgres", args...)
	c.SysProcAttr.Setpgid = true // do not receive signals from the terminal
	s.output = &serverLog{ready: make(chan struct{})}
	c.Stdout, c.Stderr = s.output, s.output
	if err := c.Start(); err != nil {
		return fmt.Errorf("cannot start a server: %w", err)
	}
	exited := make(chan error, 1)
	go func() { exited <- c.Wait() }()
	s.process, s.exited = c, exited
	select {
	case <-s.output.ready:
		return nil
	case err := <-exited:
		s.process = nil
		return fmt.Errorf("the server exited during startup: %w\n%s", err, s.output)
	case <-time.After(waitTimeout):
		return fmt.Errorf("the server is not ready after %s\n%s", waitTimeout, s.output)
	}
}

// Stop disconnects clients and shuts the server down cleanly.
func (s *Server) Stop() error { return s.stopWith(syscall.SIGINT) }

// Crash stops the server immediately, so that its next start runs crash recovery.
func (s *Server) Crash() error { return s.stopWith(syscall.SIGQUIT) }

func (s *Server) stopWith(signal os.Signal) error {
	if s.process == nil {
		return nil
	}
	if err := s.process.Process.Signal(signal); err != nil {
		return err
	}
	select {
	case <-s.exited: // Crash causes a nonzero status, so ignore it
		s.process = nil
		return nil
	case <-time.After(waitTimeout):
		return fmt.Errorf("the server has not exited after %s\n%s", waitTimeout, s.output)
	}
}

// Standby starts a streaming standby of s, and removes it when the test finishes.
func (s *Server) Standby(t testing.TB) *Server {
	t.Helper()
	standby, err := s.NewStandby()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := standby.Remove(); err != nil {
			t.Errorf("cannot remove the standby: %v", err)
		}
	})
	return standby
}

// NewStandby is like Standby, but the caller must call Remove.
func (s *Server) NewStandby() (*Server, error) {
	standby, err := newUnstartedServer(s.settings)
	if err != nil {
		return nil, err
	}
	if err := standby.Follow(s); err != nil {
		return nil, errors.Join(err, standby.Remove())
	}
	return standby, nil
}

// Follow replaces the data of a stopped server with a copy of primary's, and starts the server as a
// streaming standby.
func (s *Server) Follow(primary *Server) error {
	if err := os.RemoveAll(s.dataDir()); err != nil {
		return err
	}
	out, err := s.Command("pg_basebackup", "-h", primary.Dir, "-U", "postgres", "-D", s.dataDir(), "-R", "-c", "fast", "--no-sync").CombinedOutput()
	if err != nil {
		return fmt.Errorf("cannot copy the server: %w\n%s", err, out)
	}
	return s.Start()
}

// Promote makes a standby a primary, and waits until it accepts writes.
func (s *Server) Promote() error {
	if out, err := s.Command("pg_ctl", "promote", "-w", "-D", s.dataDir()).CombinedOutput(); err != nil {
		return fmt.Errorf("cannot promote the standby: %w\n%s", err, out)
	}
	return nil
}

// Signal sends a signal to all of the server's processes, e.g. SIGSTOP.
func (s *Server) Signal(t testing.TB, signal syscall.Signal) {
	t.Helper()
	pids, err := s.PIDs()
	if err != nil {
		t.Fatalf("cannot find the server's processes: %v", err)
	}
	for _, pid := range pids {
		if err := syscall.Kill(pid, signal); err != nil && !errors.Is(err, syscall.ESRCH) {
			t.Fatalf("cannot signal the server: %v", err)
		}
	}
}

// PIDs returns the pids of the server and its children, which do not share a process group. A stopped
// server has none.
func (s *Server) PIDs() ([]int, error) {
	if s.process == nil {
		return nil, nil
	}
	parent := s.process.Process.Pid
	stats, err := filepath.Glob("/proc/[0-9]*/stat")
	if err != nil {
		return nil, err
	}
	pids := []int{parent}
	for _, name := range stats {
		b, err := os.ReadFile(name)
		if err != nil {
			continue // the process has exited
		}
		_, rest, _ := bytes.Cut(b, []byte(") "))
		var state string
		var ppid int
		if _, err := fmt.Sscan(string(rest), &state, &ppid); err != nil || ppid != parent {
			continue
		}
		pid, err := strconv.Atoi(strings.Split(name, "/")[2])
		if err != nil {
			return nil, err
		}
		pids = append(pids, pid)
	}
	return pids, nil
}

// Restart stops the server and starts it again.
func (s *Server) Restart() error {
	if err := s.Stop(); err != nil {
		return err
	}
	return s.Start()
}

// Configure replaces the settings that the next start uses.
func (s *Server) Configure(settings ...string) { s.settings = settings }

// Output returns the tail of the server's log.
func (s *Server) Output() string { return s.output.String() }

// Remove stops the server and removes its directory.
func (s *Server) Remove() error {
	return errors.Join(s.stopWith(syscall.SIGQUIT), os.RemoveAll(s.Dir))
}

// serverLog buffers the tail of a server's log and detects when the server is ready.
type serverLog struct {
	mu    sync.Mutex
	text  []byte
	once  sync.Once
	ready chan struct{}
}

const maxOutputBytes = 64 << 10

func (l *serverLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text = append(l.text, b...)
	if bytes.Contains(l.text, []byte("system is ready to accept")) {
		l.once.Do(func() { close(l.ready) })
	}
	if n := len(l.text) - maxOutputBytes; n > 0 {
		l.text = slices.Delete(l.text, 0, n)
	}
	return len(b), nil
}

func (l *serverLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return string(l.text)
}
