//go:build integration

package daemon

import (
	"net/http"
	"os"
	osexec "os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/cli"
)

// slowServer is an HTTP server that responds with its PID. Requests to /slow take a minute.
const slowServer = `import http.server,os,sys,time
class H(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/slow":
            print("slow begins", flush=True)
            time.sleep(60)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(str(os.getpid()).encode())
http.server.ThreadingHTTPServer(("", int(sys.argv[1])), H).serve_forever()`

func TestUp_SecondInterruptForcesExit(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	up := spawnUp(t, data)
	gateway := up.waitFor(upLine)[1]
	mustRun(t, data, "deploy", "hello", "--", "python3", "-c", slowServer, "$(PORT)")
	_, body, err := getViaGateway(t, gateway, "/")
	pid, perr := strconv.Atoi(body)
	if err != nil || perr != nil {
		t.Fatalf("response = %q, %v; want a PID", body, err)
	}
	requestErr := make(chan error, 1)
	go func() {
		_, _, err := getViaGateway(t, gateway, "/slow")
		requestErr <- err
	}()
	waitForOutput(t, data, "slow begins", "logs", "hello")
	up.signal(syscall.SIGINT)
	up.waitFor("press Ctrl-C again to exit now")
	if err := pollUntil(t.Context(), func() bool { // until the gateway stops accepting requests
		_, _, err := getViaGateway(t, gateway, "/")
		return err != nil
	}); err != nil {
		t.Fatal(err)
	}
	select {
	case err := <-requestErr:
		t.Fatalf("the in-flight request was interrupted: %v", err)
	case <-up.done:
		t.Fatal("up exited with a request in flight")
	default:
	}
	up.signal(syscall.SIGINT)
	if code := up.exitCode(); code != cli.ExitFailed {
		t.Errorf("exit %d, want %d", code, cli.ExitFailed)
	}
	if <-requestErr == nil {
		t.Error("the in-flight request succeeded despite the forced exit")
	}
	if !isRunning(pid) {
		t.Fatal("the forced exit stopped the instance")
	}
	restarted := spawnUp(t, data)
	gateway = restarted.waitFor(upLine)[1]
	if err := pollUntil(t.Context(), func() bool {
		code, body, err := getViaGateway(t, gateway, "/")
		return err == nil && code == http.StatusOK && body == strconv.Itoa(pid)
	}); err != nil {
		t.Errorf("the instance was not adopted after the restart: %v", err)
	}
	mustRun(t, data, "delete", "hello")
	restarted.signal(syscall.SIGTERM)
	if code := restarted.exitCode(); code != 0 {
		t.Errorf("exit %d", code)
	}
	if isRunning(pid) {
		t.Error("the adopted process outlived its service")
	}
}

// spawnUpWithService starts `fairlead up` as spawnWith does and deploys one instance.
func spawnUpWithService(t *testing.T, wrap func(*osexec.Cmd)) (up *child, data string) {
	t.Helper()
	data = tempDataDir(t)
	up = spawnWith(t, wrap, "up", "--no-isolate", "--data", data, "--api", anyPort, "--ops", anyPort, "--gateway", anyPort, "--host-listen", anyPort, "--log-level", "info")
	up.waitFor(upLine)
	mustRun(t, data, "deploy", "hello", "--", "python3", "-c", slowServer, "$(PORT)")
	return up, data
}

func wantCleanExit(t *testing.T, up *child, data string) {
	t.Helper()
	if code := up.exitCode(); code != 0 {
		t.Errorf("exit %d", code)
	}
	if left := processesUnder(t, data); len(left) != 0 {
		t.Errorf("instances were left running: %v", left)
	}
}

func TestUp_RepeatedSIGHUPExitsCleanly(t *testing.T) {
	t.Parallel()
	// A child inherits an ignored SIGHUP. Catching the signal here gives the child the default action.
	caught := make(chan os.Signal, 1)
	signal.Notify(caught, syscall.SIGHUP)
	t.Cleanup(func() { signal.Stop(caught) })
	up, data := spawnUpWithService(t, nil)
	up.signal(syscall.SIGHUP)
	up.waitFor("press Ctrl-C again to exit now")
	_ = up.cmd.Process.Signal(syscall.SIGHUP) // it may have exited
	_ = up.cmd.Process.Signal(syscall.SIGHUP)
	wantCleanExit(t, up, data)
}

func TestUp_IgnoredSIGHUPStaysIgnored(t *testing.T) {
	t.Parallel()
	up, data := spawnUpWithService(t, func(c *osexec.Cmd) { // as nohup does
		c.Args = append([]string{"sh", "-c", `trap "" HUP; exec "$0" "$@"`}, c.Args...)
		c.Path = "/bin/sh"
	})
	status, err := os.ReadFile("/proc/" + strconv.Itoa(up.cmd.Process.Pid) + "/status")
	if err != nil {
		t.Fatal(err)
	}
	ignored := regexp.MustCompile(`SigIgn:\s*([0-9a-f]+)`).FindSubmatch(status)
	if mask, err := strconv.ParseUint(string(ignored[1]), 16, 64); err != nil || mask&(1<<(syscall.SIGHUP-1)) == 0 {
		t.Errorf("SIGHUP is no longer ignored: mask %s, %v", ignored[1], err)
	}
	up.signal(syscall.SIGTERM)
	wantCleanExit(t, up, data)
}

func TestUp_SurvivesClosedLogPipe(t *testing.T) {
	t.Parallel()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	up, data := spawnUpWithService(t, func(c *osexec.Cmd) { c.Stderr = w }) // log output
	w.Close()
	r.Close()
	mustRun(t, data, "deploy", "hello", "--env", "A=b") // writes to the closed pipe
	up.signal(syscall.SIGTERM)
	wantCleanExit(t, up, data)
}

func TestUp_ResumesDeployAfterSIGTERM(t *testing.T) {
	t.Parallel()
	for _, step := range []string{"install", "instances", "ready"} {
		t.Run(step, func(t *testing.T) {
			t.Parallel()
			data := tempDataDir(t)
			up := spawnUp(t, data)
			up.waitFor(upLine)
			mustRun(t, data, "deploy", "hello", "--", "python3", "-c", slowServer, "$(PORT)")
			deploy := spawn(t, "deploy", "hello", "--data", data, "--env", "A=b")
			deploy.waitFor(`(?m)^` + step)
			up.signal(syscall.SIGTERM)
			if code := up.exitCode(); code != 0 {
				t.Errorf("exit %d in mid-deploy", code)
			}
			if left := processesUnder(t, data); len(left) != 0 {
				t.Errorf("instances were left running: %v", left)
			}
			spawnUp(t, data).waitFor(upLine)
			if code := deploy.exitCode(); code != 0 {
				t.Errorf("deploy: exit %d, want 0", code)
			}
			out := mustRun(t, data, "rollout", "history", "hello")
			if !strings.Contains(out, "hello-00002") || strings.Contains(out, "hello-00003") {
				t.Errorf("the deploy did not resume with revision hello-00002:\n%s", out)
			}
			mustRun(t, data, "delete", "hello")
		})
	}
}

// processesUnder lists the processes whose working directory is under data.
func processesUnder(t *testing.T, data string) []string {
	t.Helper()
	links, err := filepath.Glob("/proc/[0-9]*/cwd")
	if err != nil {
		t.Fatal(err)
	}
	var left []string
	for _, l := range links {
		if to, err := os.Readlink(l); err == nil && strings.HasPrefix(to, data) {
			left = append(left, filepath.Dir(l))
		}
	}
	return left
}
