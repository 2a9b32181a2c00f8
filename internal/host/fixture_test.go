package host_test

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/reaper"
)

const hostArg = "host-test-host"

func TestMain(m *testing.M) {
	hosttest.Main()
	reaper.Start()
	if len(os.Args) == 3 && os.Args[1] == hostArg {
		fmt.Fprintln(os.Stderr, runChild(os.Args[2]))
		os.Exit(1)
	}
	goleak.VerifyTestMain(m)
}

// runChild runs a host from its persisted assignments, without a control plane, until it is killed.
func runChild(dir string) error {
	h, err := host.New(config(dir))
	if err != nil {
		return err
	}
	fmt.Println("host runs")
	return h.Run(context.Background())
}

func config(dir string) host.Config {
	return host.Config{
		Name: "alpha", Dir: dir, PortDir: filepath.Join(filepath.Dir(dir), "ports"),
		DialControl: []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials())},
		Timing:      host.Timing{Redial: 50 * time.Millisecond},
	}
}

// fixture is a host running in the test process.
type fixture struct {
	*host.Host
	dir    string
	cancel context.CancelFunc
	done   chan error
}

func startHostIn(t *testing.T, dir string, change func(*host.Config)) *fixture {
	t.Helper()
	cfg := config(dir)
	cfg.Logger = slog.New(slog.NewTextHandler(testLog{t}, nil))
	if change != nil {
		change(&cfg)
	}
	h, err := host.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	r := &fixture{Host: h, dir: dir, cancel: cancel, done: make(chan error, 1)}
	go func() { r.done <- h.Run(ctx) }()
	t.Cleanup(func() { r.shutdown(t) })
	waitFor(t, "the host runs", h.Running)
	return r
}

func startHost(t *testing.T) *fixture {
	t.Helper()
	return startHostIn(t, filepath.Join(t.TempDir(), "host"), nil)
}

// shutdown stops the host. It is idempotent.
func (r *fixture) shutdown(t *testing.T) {
	t.Helper()
	r.cancel()
	if err, first := <-r.done; first {
		close(r.done)
		if err != nil {
			t.Errorf("Run: %v", err)
		}
	}
}

type testLog struct{ t *testing.T }

func (w testLog) Write(b []byte) (int, error) {
	w.t.Log(strings.TrimSpace(string(b)))
	return len(b), nil
}

func assignment(t workload.Template) workload.Assignment {
	t.GracePeriod = cmp.Or(t.GracePeriod, 500*time.Millisecond)
	return workload.Assignment{
		Slot: "hello-00001.0", Service: "hello", Revision: "hello-00001", Group: "hello-00001", Template: t,
		UserNumber: workload.UserNumber{Holder: "test"},
	}
}

func (r *fixture) assign(t *testing.T, tmpl workload.Template) {
	t.Helper()
	if err := r.Assign(assignment(tmpl)); err != nil {
		t.Fatal(err)
	}
}

// waitFor polls ok until it returns true.
func waitFor(t *testing.T, desc string, ok func() bool) {
	t.Helper()
	for deadline := time.Now().Add(30 * time.Second); !ok(); {
		if time.Now().After(deadline) {
			t.Fatalf("timed out after 30s waiting for: %s", desc)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// await waits for an instance that satisfies ok.
func (r *fixture) await(t *testing.T, desc string, ok func(*pb.InstanceReport) bool) *pb.InstanceReport {
	t.Helper()
	var found *pb.InstanceReport
	for deadline := time.Now().Add(30 * time.Second); found == nil; {
		for _, inst := range r.Reports() {
			if ok(inst) {
				found = inst
			}
		}
		if found == nil && time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s; reports: %v", desc, r.Reports())
		}
		time.Sleep(5 * time.Millisecond)
	}
	return found
}

func (r *fixture) awaitLive(t *testing.T) *pb.InstanceReport {
	t.Helper()
	return r.await(t, "live instance", func(inst *pb.InstanceReport) bool { return inst.GetState() == "live" })
}

func (r *fixture) awaitDetail(t *testing.T, text string) *pb.InstanceReport {
	t.Helper()
	return r.await(t, "instance with detail "+text, func(inst *pb.InstanceReport) bool {
		return strings.Contains(inst.GetDetail(), text)
	})
}

func get(t *testing.T, address, path string) string {
	t.Helper()
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 10 * time.Second}
	resp, err := client.Get("http://" + address + path)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// startHostProcess starts a host in a child process.
func startHostProcess(t *testing.T, dir string) *exec.Cmd {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(self, hostArg, dir)
	cmd.Stderr = testLog{t}
	cmd.Env = append(os.Environ(), "GORACE="+hosttest.QuickExit)
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	if line, err := bufio.NewReader(out).ReadString('\n'); err != nil || line != "host runs\n" {
		t.Fatalf("unexpected host output %q: %v", line, err)
	}
	return cmd
}

func kill(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait() // reports the kill
}
