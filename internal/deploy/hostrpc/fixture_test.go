package hostrpc_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"github.com/fairlead-platform/fairlead/internal/deploy/hostrpc"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/testutil/grpctest"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/reaper"
	"github.com/fairlead-platform/fairlead/view"
)

const hostArg = "attach-test-host"

var epoch = view.Epoch{Incarnation: "world", Number: 7, Nonce: "leader"}

func TestMain(m *testing.M) {
	hosttest.Main()
	reaper.Start()
	if len(os.Args) == 6 && os.Args[1] == hostArg {
		if err := runHost(os.Args[2], os.Args[3], os.Args[4], os.Args[5]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	goleak.VerifyTestMain(m)
}

// runHost is the main function of a host subprocess, which tests can kill.
func runHost(name, dir, control, gateway string) error {
	cfg := hostConfig(name, dir, control)
	cfg.Logger = slog.New(slog.NewTextHandler(os.Stderr, nil))
	h, err := host.New(cfg)
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	fmt.Println("host runs")
	return h.Run(ctx)
}

func hostConfig(name, dir, control string) host.Config {
	return host.Config{
		Name: name, Zone: "zone-" + name, Dir: filepath.Join(dir, name), PortDir: filepath.Join(dir, "ports"),
		Control: []string{control},
		DialControl: []grpc.DialOption{
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithPerRPCCredentials(fakeIdentity(name)),
		},
		Timing: host.Timing{Redial: 100 * time.Millisecond},
	}
}

// fakeIdentity replaces the mutual TLS identity with request metadata.
type fakeIdentity string

func (n fakeIdentity) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"test-identity": string(n)}, nil
}

func (fakeIdentity) RequireTransportSecurity() bool { return false }

func peerName(ctx context.Context) (string, error) {
	md, _ := metadata.FromIncomingContext(ctx)
	if v := md.Get("test-identity"); len(v) == 1 {
		return v[0], nil
	}
	return "", errors.New("no identity")
}

// fixture is a hostrpc.Server on a real socket.
type fixture struct {
	*hostrpc.Server
	addr  string
	dir   string
	serve *grpc.Server

	mu        sync.Mutex
	processes map[string]*exec.Cmd // keyed by host name
	admit     func(fleet.Host, view.Epoch) (view.Epoch, error)
}

func newFixture(t *testing.T, artifacts map[string][]byte, edits ...func(*hostrpc.Config)) *fixture {
	t.Helper()
	p := &fixture{dir: t.TempDir(), processes: map[string]*exec.Cmd{}}
	p.admit = func(fleet.Host, view.Epoch) (view.Epoch, error) { return epoch, nil }
	cfg := hostrpc.Config{
		PeerName: peerName, Signer: hostrpc.PlainSigner{},
		Relays:             func() []string { return nil },
		ObsoleteSlots:      func(view.Epoch, []fleet.Instance) []string { return nil },
		AuthorizeArtifact:  func(context.Context, string, string) error { return nil },
		OnRejectedInstance: func(string) {}, OnForcedKill: func(fleet.Instance) {},
		Admit: func(_ context.Context, h fleet.Host, persisted view.Epoch) (view.Epoch, error) {
			p.mu.Lock()
			defer p.mu.Unlock()
			return p.admit(h, persisted)
		},
		OpenArtifact: func(_ context.Context, digest string) (io.ReadCloser, error) {
			b, ok := artifacts[digest]
			if !ok {
				return nil, errors.New("no such artifact")
			}
			return io.NopCloser(strings.NewReader(string(b))), nil
		},
	}
	for _, edit := range edits {
		edit(&cfg)
	}
	p.Server = hostrpc.New(cfg)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p.addr = l.Addr().String()
	p.serve = grpc.NewServer()
	p.Register(p.serve)
	served := make(chan error, 1)
	go func() { served <- grpctest.Serve(p.serve, l) }()
	t.Cleanup(func() {
		p.stopHosts(t)
		p.serve.Stop()
		if err := <-served; err != nil {
			t.Error(err)
		}
	})
	return p
}

// start runs a host and waits until it has attached and reported.
func (p *fixture) start(t *testing.T, name string) {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(self, hostArg, name, p.dir, p.addr, "")
	cmd.Stderr = logWriter{t}
	cmd.Env = append(os.Environ(), "GORACE="+hosttest.QuickExit)
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	p.mu.Lock()
	p.processes[name] = cmd
	p.mu.Unlock()
	if line, err := bufio.NewReader(out).ReadString('\n'); err != nil || line != "host runs\n" {
		t.Fatalf("host %s printed %q: %v", name, line, err)
	}
	p.await(t, "host "+name+" reported", func(st fleet.HostState) bool {
		return st.Name == name && st.Connected && st.Reported
	})
}

type logWriter struct{ t *testing.T }

func (w logWriter) Write(b []byte) (int, error) {
	w.t.Log(strings.TrimSpace(string(b)))
	return len(b), nil
}

// crash kills a host and returns when the leader has seen it.
func (p *fixture) crash(t *testing.T, name string) {
	t.Helper()
	p.mu.Lock()
	cmd := p.processes[name]
	delete(p.processes, name)
	p.mu.Unlock()
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait() // reports the kill signal
	p.await(t, "host "+name+" gone", func(st fleet.HostState) bool { return st.Name == name && !st.Connected })
}

func (p *fixture) stopHosts(t *testing.T) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, cmd := range p.processes {
		if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
			t.Error(err)
		}
	}
	for name, cmd := range p.processes {
		if err := cmd.Wait(); err != nil {
			t.Errorf("host %s: %v", name, err)
		}
	}
}

// await waits until some host's state satisfies ok.
func (p *fixture) await(t *testing.T, desc string, ok func(fleet.HostState) bool) fleet.HostState {
	t.Helper()
	deadline := time.After(30 * time.Second)
	for {
		changed := p.Changed()
		for _, st := range p.States() {
			if ok(st) {
				return st
			}
		}
		again := time.NewTimer(20 * time.Millisecond) // SinceLastSeen grows without a notification
		select {
		case <-changed:
		case <-again.C:
		case <-deadline:
			t.Fatalf("timed out waiting for %s; states = %+v", desc, p.States())
		}
		again.Stop()
	}
}
