//go:build integration && privileged

package e2e

import (
	"cmp"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/mtlstest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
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
	creds    *credential.Dir // a copy of its identity directory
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
	internal := porttest.Free(t)
	up := w.up("--isolate", "--internal-listen", internal, "--instance-dir", instances, "--volume", "shared="+shared, "--min-ready", "100ms")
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
	w.must("deploy", "sibling", "--visibility", "cluster-local", "--", testapp)
	for _, s := range spies {
		secretFile := filepath.Join(t.TempDir(), "secret")
		if err := os.WriteFile(secretFile, []byte(s.Name), 0o600); err != nil {
			t.Fatal(err)
		}
		w.must("secret", "set", s.Name, "--from-file", secretFile)
		w.must("set", "queue/"+s.Name, "publishers="+s.Name)
		args, mount, loopback := []string{"--", program}, shared, "127.0.0.1"
		if secretFile = "./spy-secret"; s.Container {
			args, mount, loopback = []string{"--image", image, "--volume", "shared:/shared:shared", "--host-access", "loopback", "--", "/spy"}, "/shared", "host.containers.internal"
			secretFile = "/spy-secret"
		}
		reach := strings.NewReplacer("127.0.0.1", loopback).Replace
		s.deploy(w, slices.Concat([]string{"--secret", secretFile + "=" + s.Name, "--env", "SECRET_FILE=" + secretFile},
			args, []string{s.Name, reach(url), mount, secret, reach("http://" + internal)})...)
		if s.kind == "job" {
			w.must("job", "run", s.Name, "--no-wait")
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
	checkAPI(w, spies)
	checkDeletion(w, spies)
}

// run runs a command of the spy's kind on it.
func (s *spy) deploy(w *fixture, args ...string) {
	command := map[string][]string{"service": {"deploy"}, "job": {"job", "deploy"}, "pool": {"deploy", "--pool"}}[s.kind]
	w.must(slices.Concat(command, []string{s.Name}, args)...)
}

// call calls the API with the spy's key, and returns the status and the body without the argument.
func (s *spy) call(w *fixture, method, format, argument string) (int, string) {
	status, text := w.callAPI(s.creds.TLS("control"), method, fmt.Appendf(nil, format, argument))
	return status, strings.ReplaceAll(text, argument, "ARGUMENT")
}

// report sends an outcome for a service, and reports whether the control plane refused it.
func (s *spy) report(w *fixture, service string) (refused bool) {
	refusals := func() string {
		res, err := http.Get("http://" + w.ops + "/metrics")
		if err != nil {
			w.t.Fatal(err)
		}
		defer res.Body.Close()
		text, _ := io.ReadAll(res.Body)
		return string(regexp.MustCompile(`discarded_evidence_total\{reason="not-allowed"\} [1-9].*`).Find(text))
	}
	before := refusals()
	conn, err := grpc.NewClient(w.api, grpc.WithTransportCredentials(credentials.NewTLS(s.creds.TLS("control"))))
	if err != nil {
		w.t.Fatal(err)
	}
	defer conn.Close()
	stream, err := pb.NewEvidenceServiceClient(conn).ReportOutcomes(w.t.Context())
	if err == nil {
		_ = stream.Send(&pb.ReportOutcomesRequest{Sequence: 1, Loads: []*pb.RevisionLoad{{Service: service, Revision: service + "-00001", Ok: 1}}})
		_, err = stream.CloseAndRecv()
	}
	if err != nil {
		w.t.Fatal(err)
	}
	return refusals() != before
}

// checkAPI uses the key of each spy against the others, and against a registered service.
func checkAPI(w *fixture, spies []*spy) {
	const resolve, request = "ResolveService/Resolve", `{"service": %q}`
	w.start("discovery", "register", "leased", "--address", porttest.Free(w.t))
	var lease string
	eventually(w.t, "the lease exists", func() bool {
		_, text := spies[0].call(w, resolve, request, "leased")
		lease = regexp.MustCompile(`"instance": ?"[^"]+`).FindString(text)
		return lease != ""
	})
	lease = lease[strings.LastIndex(lease, `"`)+1:]
	// Each kind is allowed to call one of the two services, and not the other.
	allows := func(service *spy, s *spy) bool { return service.Container != s.Container }
	for _, service := range spies[:2] {
		w.must("expose", service.Name, "--visibility", "cluster-local")
		args := []string{"set", service.Name}
		for _, s := range spies {
			if allows(service, s) {
				args = append(args, "policy.allowedCallers+=service/"+s.Name)
			}
		}
		w.must(args...)
	}
	w.must("set", "default-access", "mode=deny", "--force")
	eventually(w.t, "the policies apply", func() bool {
		status, _ := spies[0].call(w, resolve, request, "sibling")
		return status != http.StatusOK
	})
	for _, s := range spies {
		expect := func(denied bool, what, other string) {
			if !denied {
				w.t.Errorf("%s can %s %s", s.Name, what, other)
			}
		}
		concealed := func(name string) bool {
			_, unknown := s.call(w, resolve, request, "missing")
			_, text := s.call(w, resolve, request, name)
			return text == unknown
		}
		forbidden := func(method, format, argument string) bool {
			status, _ := s.call(w, method, format, argument)
			return status == http.StatusForbidden
		}
		server := mtlstest.Serve(w.t, mtlstest.ServerTLS(current(w.t, s.creds)), http.NotFoundHandler())
		expect(concealed("sibling") && s.report(w, "sibling"), "use, under default deny,", "sibling")
		expect(forbidden("RegistryService/RenewLease", `{"instance": %q}`, lease), "renew", lease)
		expect(forbidden("RegistryService/Deregister", `{"instance": %q}`, lease), "end", lease)
		expect(forbidden("IdentityService/Renew", `{"hostName": %q}`, s.Name), "renew the certificate of", s.Name)
		expect(errors.Is(handshake(server, s.creds.TLS("control", "relay", "gateway", "host")), credential.ErrWrongRole), "pose as", "a component")
		for _, other := range spies {
			if other == s {
				continue
			}
			expect(forbidden("RegistryService/Register", `{"service": %q, "address": "127.0.0.1:9"}`, other.Name), "register for", other.Name)
			expect(forbidden("SecretAPIService/GetSecret", `{"name": %q}`, other.Name), "ask for the secret of", other.Name)
			expect(errors.Is(handshake(server, credential.ServiceTLS(other.creds, other.Name, nil)), credential.ErrWrongRole), "pose as", other.Name)
			if allowed := other.kind == "service" && allows(other, s); allowed {
				expect(!concealed(other.Name) && !s.report(w, other.Name), "not use", other.Name)
			} else {
				expect(concealed(other.Name), "resolve", other.Name)
				expect(other.kind != "service" || s.report(w, other.Name), "report outcomes for", other.Name)
			}
		}
	}
}

// checkDeletion deletes each spy and gives its name to a new job. Its key must stop working.
func checkDeletion(w *fixture, spies []*spy) {
	for _, s := range spies {
		w.must("delete", s.Name)
		w.must("job", "deploy", s.Name, "--wait", "--", "true")
		eventually(w.t, "the key of "+s.Name+" stops working", func() bool {
			_, text := s.call(w, "ResolveService/Resolve", `{"service": %q}`, "sibling")
			return strings.Contains(text, "IdentityRevoked")
		})
	}
}

// handshake returns an error unless both sides accept the other's certificate.
func handshake(address string, cfg *tls.Config) error {
	res, err := (&http.Client{Transport: &http.Transport{TLSClientConfig: cfg, DisableKeepAlives: true}}).Get("https://" + address)
	if err != nil {
		return err
	}
	return res.Body.Close()
}

func current(t *testing.T, dir *credential.Dir) *credential.Credential {
	c, err := dir.Current()
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// inspect waits until the spy runs, and finds its process, and its key and secret under dirs.
func (s *spy) inspect(t *testing.T, secret string, dirs ...string) {
	hello := receive(t, s.hello)
	identity := t.TempDir()
	s.Instance = hello["instance"]
	for name, content := range hello {
		if err := os.WriteFile(filepath.Join(identity, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	s.creds, _ = credential.Open(identity) // each use reports an error
	for _, pid := range processesOf(secret) {
		if args, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); strings.Contains(string(args), "spy\x00"+s.Name+"\x00") {
			s.PID = pid
		}
	}
	for _, dir := range dirs {
		_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
			isSecret := strings.HasSuffix(path, "/spy-secret") || strings.HasSuffix(path, "/secret-0")
			if strings.HasSuffix(path, s.Instance+"/identity/key.pem") || isSecret && strings.Contains(path, s.Instance) {
				s.Files = append(s.Files, path)
			}
			return nil
		})
	}
	if s.PID == 0 || len(s.Files) < 2 {
		t.Fatalf("cannot find the process, key and secret of %+v", s)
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
