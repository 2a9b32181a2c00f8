//go:build integration && privileged

package e2e

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"connectrpc.com/connect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/platform/credential"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

// spy is a workload that runs testspy. Its exported fields describe it to the others.
type spy struct {
	Name, Instance string
	PID            int
	Container      bool
	Files          []string

	kind     string
	hello    chan map[string]string // its instance ID and identity files
	targets  chan []*spy
	achieved chan []string
	identity string // a copy of its identity directory
}

func receive[T any](t *testing.T, c chan T) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(hangTimeout):
		t.Fatal("a workload did not call the test")
	}
	return v
}

// serveSpies returns the URL at which the spies call the test.
func serveSpies(t *testing.T, spies []*spy) string {
	mux := http.NewServeMux()
	for _, s := range spies {
		s.hello, s.targets, s.achieved = make(chan map[string]string, 1), make(chan []*spy, 1), make(chan []string, 1)
		mux.HandleFunc("/targets/"+s.Name, func(w http.ResponseWriter, r *http.Request) {
			var hello map[string]string
			_ = json.NewDecoder(r.Body).Decode(&hello)
			s.hello <- hello
			select {
			case targets := <-s.targets:
				_ = json.NewEncoder(w).Encode(targets)
			case <-t.Context().Done():
			}
		})
		mux.HandleFunc("/achieved/"+s.Name, func(_ http.ResponseWriter, r *http.Request) {
			achieved := []string{"sent no result"}
			_ = json.NewDecoder(r.Body).Decode(&achieved)
			s.achieved <- achieved
		})
	}
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	return server.URL
}

// Every kind of workload attacks every other and the host. All of them have a volume in common, over
// which they also pass each other their root directories.
func TestIsolate_EveryPairOfWorkloadKinds(t *testing.T) {
	// A process would not even see a data directory under /tmp.
	w, registry, secret := newFixtureIn(t, hosttest.InstanceDir(t)), imagetest.StartRegistry(t), rand.Text()
	program, shared, instances := filepath.Join(t.TempDir(), "testspy"), hosttest.InstanceDir(t), hosttest.InstanceDir(t)
	out, err := exec.Command("go", "build", "-o", program, "./testspy").CombinedOutput()
	if err := cmp.Or(err, os.Chmod(shared, 0o777), os.Chmod(w.data, 0o755)); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	image := registry.Push(t, "spy:1", imagetest.Image(t, imagetest.Config{}, imagetest.Program(t, program, "/spy"))).Image
	up := w.up("--isolate", "--instance-dir", instances, "--volume", "shared="+shared, "--min-ready", "100ms")
	defer func() { // killing the host would leave containers and their cgroups behind
		up.signal(syscall.SIGTERM)
		if err := up.wait(); err != nil {
			t.Error(err)
		}
	}()
	var spies []*spy
	for _, kind := range []string{"service", "job", "pool"} {
		spies = append(spies, &spy{Name: "process-" + kind, kind: kind}, &spy{Name: "container-" + kind, kind: kind, Container: true})
	}
	url := serveSpies(t, spies)
	for _, s := range spies {
		args := []string{s.kind, "deploy", s.Name, "--", program, s.Name, url, shared, secret}
		if s.Container {
			args = []string{
				s.kind, "deploy", s.Name, "--image", image, "--volume", "shared:/shared:shared", "--",
				"/spy", s.Name, strings.Replace(url, "127.0.0.1", "host.containers.internal", 1), "/shared", secret,
			}
		}
		if s.kind == "service" {
			args = args[1:]
		}
		if w.must(args...); s.kind == "job" {
			w.must("job", "run", s.Name)
		}
		s.inspect(t, secret, w.data, instances)
	}
	host := &spy{Name: "the host", PID: up.cmd.Process.Pid, Files: []string{w.data + "/ca/ca.key", w.data + "/" + options.SocketName}}
	all := append([]*spy{host}, spies...)
	for i, a := range all {
		for _, b := range all[:i] {
			if kernelUser(t, a.PID) == kernelUser(t, b.PID) {
				t.Errorf("%s and %s are the same user", a.Name, b.Name)
			}
			for _, kind := range []string{"user", "net"} {
				if (a.Container || b.Container) && namespace(t, a.PID, kind) == namespace(t, b.PID, kind) {
					t.Errorf("%s and %s share a %s namespace", a.Name, b.Name, kind)
				}
			}
		}
	}
	for _, s := range spies {
		s.targets <- slices.DeleteFunc(slices.Clone(all), func(other *spy) bool { return other == s })
	}
	for _, s := range spies {
		for _, what := range receive(t, s.achieved) {
			t.Errorf("%s %s", s.Name, what)
		}
	}
	for _, s := range spies {
		s.checkAPI(w, spies)
	}
}

// checkAPI uses the spy's certificate to act for the others.
func (s *spy) checkAPI(w *fixture, spies []*spy) {
	creds, err := credential.Open(s.identity)
	if err != nil {
		w.t.Fatal(err)
	}
	transport := &http.Transport{TLSClientConfig: creds.TLS("control")}
	defer transport.CloseIdleConnections()
	registry := fairleadv1connect.NewRegistryServiceClient(&http.Client{Transport: transport}, "https://"+w.api)
	for _, other := range spies {
		_, err := registry.Register(w.t.Context(), connect.NewRequest(&pb.RegisterRequest{Service: other.Name, Address: "127.0.0.1:9"}))
		if other != s && connect.CodeOf(err) != connect.CodePermissionDenied {
			w.t.Errorf("%s registers an instance of %s: %v, want it denied", s.Name, other.Name, err)
		}
	}
}

// inspect waits until the spy runs, and finds its process and its key under dirs.
func (s *spy) inspect(t *testing.T, secret string, dirs ...string) {
	hello := receive(t, s.hello)
	s.Instance, s.identity = hello["instance"], t.TempDir()
	for name, content := range hello {
		if err := os.WriteFile(filepath.Join(s.identity, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, pid := range processesOf(secret) {
		if args, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); strings.Contains(string(args), "spy\x00"+s.Name+"\x00") {
			s.PID = pid
		}
	}
	for _, dir := range dirs {
		_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
			if strings.HasSuffix(path, s.Instance+"/identity/key.pem") {
				s.Files = append(s.Files, path)
			}
			return nil
		})
	}
	if s.PID == 0 || len(s.Files) == 0 {
		t.Fatalf("cannot find the process and key of %+v", s)
	}
}

func kernelUser(t *testing.T, pid int) uint32 {
	var stat syscall.Stat_t
	if err := syscall.Stat(fmt.Sprint("/proc/", pid), &stat); err != nil {
		t.Fatal(err)
	}
	return stat.Uid
}

func namespace(t *testing.T, pid int, kind string) string {
	id, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/%s", pid, kind))
	if err != nil {
		t.Fatal(err)
	}
	return id
}
