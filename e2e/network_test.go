//go:build integration && privileged

package e2e

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

func mustRun(t *testing.T, command ...string) {
	t.Helper()
	if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
		t.Fatalf("%v: %v\n%s", command, err, out)
	}
}

// dropRoot makes the fixture's commands run without root.
func (w *fixture) dropRoot() {
	mustRun(w.t, "chown", "65534:65534", w.data)
	w.enter = asNobody(w.t)
}

// asNobody returns the prefix of a command that runs as the user nobody, with subordinate IDs.
func asNobody(t *testing.T) []string {
	ids := filepath.Join(hosttest.InstanceDir(t), "ids")
	if err := os.WriteFile(ids, []byte("nobody:900000:65536\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	return []string{"unshare", "--mount", "sh", "-ec", `mount --bind "$0" /etc/subuid; mount --bind "$0" /etc/subgid
		exec setpriv --reuid 65534 --regid 65534 --clear-groups "$@"`, ids}
}

// Addresses that the test gives its own network namespace.
const (
	machineIP   = "10.1.2.3"
	machineIPv6 = "fd00:1::3"
	linkLocalIP = "169.254.77.1"
)

// serveText answers every request at an IP address with text, and returns the server's URL.
func serveText(t *testing.T, ip, text string) string {
	l, err := net.Listen("tcp", net.JoinHostPort(ip, "0"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		_ = http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, text) }))
	}()
	return "http://" + l.Addr().String()
}

// connectUnderTimer opens connections while a signal arrives every millisecond, and prints how many failed.
const connectUnderTimer = `
import signal, socket, sys
signal.signal(signal.SIGALRM, lambda *_: None)
signal.setitimer(signal.ITIMER_REAL, 0.001, 0.001)
failed = 0
for host, port in [a.rsplit(":", 1) for a in sys.argv[1:]] * 1500:
    try:
        with socket.create_connection((host, int(port))) as s:
            s.sendall(b"GET / HTTP/1.0\r\n\r\n")
            failed += not s.recv(100).startswith(b"HTTP/1.")
    except OSError:
        failed += 1
signal.setitimer(signal.ITIMER_REAL, 0)
print("failed:", failed)
`

func TestNetwork_InstancesReachOnlyWhatTheyMay(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	for _, ip := range []string{machineIP, machineIPv6, linkLocalIP} {
		mustRun(t, "ip", "address", "add", ip, "dev", "lo")
	}
	app := filepath.Join(hosttest.InstanceDir(t), "testapp") // every user can read it
	mustRun(t, "cp", testapp, app)
	image := imagetest.StartRegistry(t).Push(t, "app:1", imagetest.Image(t, imagetest.Config{}, imagetest.Program(t, testapp, app))).Image
	database, metadata := serveText(t, "127.0.0.1", "database"), serveText(t, linkLocalIP, "credentials")
	outside := []string{serveText(t, machineIP, "outside"), serveText(t, machineIPv6, "outside")}

	for _, user := range []string{"root", "rootless"} {
		t.Run(user, func(t *testing.T) {
			w, flags := newFixtureIn(t, hosttest.InstanceDir(t)), []string{"--isolate", "--instance-dir", hosttest.InstanceDir(t)}
			if user == "rootless" {
				flags = nil
				w.dropRoot()
			}
			up := w.up(append(flags, "--min-ready", "100ms")...)
			defer func() { // killing the host would leave its containers and their cgroups behind
				up.signal(syscall.SIGTERM)
				_ = up.wait()
			}()
			deploy := func(name string, flags ...string) {
				w.must(slices.Concat([]string{"deploy", name, "--visibility", "cluster-local"}, flags, []string{"--", app, "-listen", ":$(PORT)"})...)
			}
			deploy("process")
			deploy("container", "--image", image)
			deploy("trusted", "--image", image, "--host-access", "loopback,metadata")
			deploy("db")
			w.must("set", "db", "policy.allowedCallers+=service/trusted")
			portOf := func(service string) string {
				_, port, _ := net.SplitHostPort(w.status(service).Instances[0].Address)
				return port
			}

			for _, service := range []string{"process", "container"} {
				if conn, err := net.Dial("tcp", net.JoinHostPort(machineIP, portOf(service))); err == nil {
					conn.Close()
					t.Errorf("%s, which listens on all addresses, is open at another address of the machine", service)
				}
			}

			reaches := func(service, url string) bool {
				if service != "process" {
					url = strings.Replace(url, "127.0.0.1", "host.containers.internal", 1)
				}
				r := w.run("exec", service, "--", app, "-get", url)
				if r.code != 0 && !strings.Contains(r.stdout, "connection refused") {
					t.Fatalf("%s neither reached %s nor was refused: %s", service, url, r.all())
				}
				return r.code == 0
			}
			eventually(t, "the caller policy applies", func() bool { return !reaches("process", "http://127.0.0.1:"+portOf("db")) })
			for url, allowed := range map[string]string{
				outside[0]:                              "process container trusted",
				outside[1]:                              "process container trusted",
				"http://process":                        "process container trusted",
				"http://127.0.0.1:" + portOf("trusted"): "process container trusted",
				"http://127.0.0.1:" + portOf("db"):      "trusted",
				database:                                "process trusted",
				"http://" + w.ops + "/metrics":          "trusted",
				metadata:                                "trusted",
			} {
				for _, service := range []string{"process", "container", "trusted"} {
					if got, want := reaches(service, url), strings.Contains(allowed, service); got != want {
						t.Errorf("%s reaches %s: %v, want %v", service, url, got, want)
					}
				}
			}
			for _, advice := range []string{"--host-access loopback", "--host-access metadata", "allowedCallers"} {
				if log := w.must("logs", "container").stdout; !strings.Contains(log, advice) {
					t.Errorf("the log does not mention %s:\n%s", advice, log)
				}
			}

			r := w.run("exec", "process", "--", "/usr/bin/python3", "-c", connectUnderTimer, strings.TrimPrefix(database, "http://"), "container:80")
			if !strings.Contains(r.stdout, "failed: 0\n") {
				t.Errorf("connections under an interval timer: %s", r.all())
			}
		})
	}
}

func TestNetwork_AdvertisedAddressIsOnNoInterface(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	app := filepath.Join(hosttest.InstanceDir(t), "testapp")
	mustRun(t, "cp", testapp, app)
	w := newFixtureIn(t, hosttest.InstanceDir(t))
	w.api = strings.Replace(w.api, "127.0.0.1", machineIP, 1)
	w.hostListen = strings.Replace(w.hostListen, "127.0.0.1", machineIP, 1)
	w.up("--advertise", machineIP, "--instance-dir", hosttest.InstanceDir(t), "--min-ready", "100ms") // only a route makes it local
	w.must("deploy", "web", "--ready-path", "/", "--", app, "-listen", ":$(PORT)")

	url := "http://" + w.status("web").Instances[0].Address
	response, err := http.Get(url)
	if err != nil {
		t.Fatal(err)
	}
	if response.Body.Close(); response.StatusCode != http.StatusOK {
		t.Errorf("%s answers %s", url, response.Status)
	}
	w.must("exec", "web", "--", app, "-get", url)
}
