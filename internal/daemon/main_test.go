package daemon

import (
	"bytes"
	"net/http"
	"os"
	osexec "os/exec"
	"strconv"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/cli"
	"github.com/fairlead-platform/fairlead/internal/testutil/reaper"
)

// childEnv makes the test binary run as fairlead, for tests that send signals.
const childEnv = "FAIRLEAD_DAEMON_TEST_CHILD"

func TestMain(m *testing.M) {
	if os.Getenv(childEnv) == "" {
		reaper.Start()
		os.Setenv("AWS_EC2_METADATA_DISABLED", "true") // tests must not contact the metadata service
		os.Exit(m.Run())
	}
	ctx, cancel := cli.SignalContext()
	code := cli.Run(ctx, cli.Env{Args: os.Args[1:], Stdout: os.Stdout, Stderr: os.Stderr, Getenv: os.Getenv, Roles: Roles{}})
	cancel()
	os.Exit(code)
}

// child is a fairlead subprocess.
type child struct {
	*role
	cmd *osexec.Cmd
}

// spawn starts a fairlead subprocess, which is killed when the test finishes.
func spawn(t *testing.T, args ...string) *child {
	t.Helper()
	return spawnWith(t, nil, args...)
}

// spawnWith is like spawn, but first applies wrap, if not nil, to the command.
func spawnWith(t *testing.T, wrap func(*osexec.Cmd), args ...string) *child {
	t.Helper()
	c := &child{role: &role{t: t, out: newOutput(), done: make(chan struct{})}, cmd: osexec.Command(os.Args[0], args...)}
	c.cmd.Env = append(os.Environ(), childEnv+"=1", "FAIRLEAD_CONFIG="+t.TempDir()+"/config.json", "FAIRLEAD_TOKEN=", "GORACE=atexit_sleep_ms=0")
	c.cmd.Stdout, c.cmd.Stderr = c.out, c.out
	if wrap != nil {
		wrap(c.cmd)
	}
	if err := c.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		c.err = c.cmd.Wait()
		close(c.done)
	}()
	t.Cleanup(func() {
		_ = c.cmd.Process.Kill() // it may have exited
		<-c.done
		if t.Failed() {
			t.Logf("output:\n%s", c.out)
		}
	})
	return c
}

func spawnUp(t *testing.T, data string, extra ...string) *child {
	t.Helper()
	return spawn(t, append([]string{"up", "--no-isolate", "--trust-deployers", "--data", data, "--api", anyPort, "--ops", anyPort, "--gateway", anyPort, "--host-listen", anyPort, "--log-level", "info"}, extra...)...)
}

func (c *child) signal(s os.Signal) {
	c.t.Helper()
	if err := c.cmd.Process.Signal(s); err != nil {
		c.t.Fatal(err)
	}
}

// exitCode waits for the process to exit and returns its exit code.
func (c *child) exitCode() int {
	c.t.Helper()
	_ = c.wait()
	return c.cmd.ProcessState.ExitCode()
}

func getViaGateway(t *testing.T, gateway, path string) (int, string, error) {
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+gateway+path, nil)
	if err != nil {
		return 0, "", err
	}
	req.Host = "hello.localhost"
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, "", err
	}
	defer resp.Body.Close()
	var body bytes.Buffer
	_, err = body.ReadFrom(resp.Body)
	return resp.StatusCode, body.String(), err
}

func mustRun(t *testing.T, data string, args ...string) string {
	t.Helper()
	code, out, errs := fairlead(t, data, args...)
	if code != 0 {
		t.Fatalf("%v: exit %d\n%s%s", args, code, out, errs)
	}
	return out
}

func isRunning(pid int) bool {
	stat, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return false
	}
	_, rest, _ := strings.Cut(string(stat), ") ")
	return !strings.HasPrefix(rest, "Z") && !strings.HasPrefix(rest, "X")
}
