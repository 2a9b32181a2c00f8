package daemon

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/cli"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

// output collects a role's output and notifies waiters of each write.
type output struct {
	mu   sync.Mutex
	text bytes.Buffer
	wake chan struct{}
}

func newOutput() *output { return &output{wake: make(chan struct{})} }

func (o *output) Write(b []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.text.Write(b)
	close(o.wake)
	o.wake = make(chan struct{})
	return len(b), nil
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

// role is a running daemon role.
type role struct {
	t      *testing.T
	out    *output
	cancel context.CancelFunc
	done   chan struct{}
	err    error
}

// run starts a role in this process and stops it when the test finishes.
func run(t *testing.T, start func(context.Context, options.Process) error, data string) *role {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	r := &role{t: t, out: newOutput(), cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(r.done)
		r.err = start(ctx, options.Process{Data: data, Stdout: r.out, Stderr: r.out, Version: "test", LogLevel: "info", LogFormat: "text"})
	}()
	t.Cleanup(func() {
		cancel()
		<-r.done
		if t.Failed() {
			t.Logf("output:\n%s", r.out)
		}
	})
	return r
}

// waitFor waits until the role's output matches pattern and returns the submatches.
func (r *role) waitFor(pattern string) []string {
	r.t.Helper()
	re := regexp.MustCompile(pattern)
	deadline := time.After(time.Minute)
	for {
		r.out.mu.Lock()
		found, wake := re.FindStringSubmatch(r.out.text.String()), r.out.wake
		r.out.mu.Unlock()
		if found != nil {
			return found
		}
		select {
		case <-wake:
		case <-r.done:
			if found := re.FindStringSubmatch(r.out.String()); found != nil {
				return found
			}
			r.t.Fatalf("role exited without printing %q: %v\n%s", pattern, r.err, r.out)
		case <-deadline:
			r.t.Fatalf("timed out waiting for %q:\n%s", pattern, r.out)
		}
	}
}

// stop shuts down the role and returns its error.
func (r *role) stop() error {
	r.cancel()
	<-r.done
	return r.err
}

// wait waits for the role to exit and returns its error.
func (r *role) wait() error {
	r.t.Helper()
	select {
	case <-r.done:
		return r.err
	case <-time.After(time.Minute):
		r.t.Fatalf("timed out waiting for the role to exit:\n%s", r.out)
		return nil
	}
}

const anyPort = "127.0.0.1:0"

func upRunner(edit func(*options.Up)) func(context.Context, options.Process) error {
	return func(ctx context.Context, p options.Process) error {
		o := options.Up{Process: p, API: anyPort, Ops: anyPort, Gateway: anyPort, HostListen: anyPort}
		o.Isolate, o.TrustDeployers, o.IgnoreLimits = new(false), true, true
		if edit != nil {
			edit(&o)
		}
		return Roles{}.Up(ctx, o)
	}
}

const upLine = `fairlead is up: gateway http://([0-9.:]+)/, API ([0-9.:]+) and (\S+), ops http://([0-9.:]+)/`

// tempDataDir returns a data directory path short enough for Unix sockets. The directory does not
// exist yet.
func tempDataDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "fld")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	return filepath.Join(dir, "data")
}

func get(t *testing.T, url string) (int, string) {
	t.Helper()
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(body)
}

// fairlead runs a CLI command against a data directory.
func fairlead(t *testing.T, data string, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	return fairleadWithEnv(t, data, nil, args...)
}

func fairleadWithEnv(t *testing.T, data string, env map[string]string, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	getenv := func(name string) string { return env[name] }
	code = cli.Run(t.Context(), cli.Env{Args: append([]string{"--data", data}, args...), Stdout: &out, Stderr: &errs, Getenv: getenv, Roles: Roles{}})
	return code, out.String(), errs.String()
}

func wantErrorContains(t *testing.T, err error, want ...string) {
	t.Helper()
	if err == nil {
		t.Fatal("got nil, want an error")
	}
	for _, w := range want {
		if !strings.Contains(err.Error(), w) {
			t.Errorf("error lacks %q: %v", w, err)
		}
	}
}

func controlRunner(opts options.ControlPlane) func(context.Context, options.Process) error {
	return func(ctx context.Context, p options.Process) error {
		return Roles{}.Control(ctx, options.Control{Process: p, ControlPlane: opts, API: anyPort, Ops: anyPort})
	}
}

const controlLine = `control is up: API ([0-9.:]+) and \S+, ops http://([0-9.:]+)/`
