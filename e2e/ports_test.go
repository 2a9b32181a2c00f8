//go:build integration && privileged

package e2e

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

const portsCompose = `
name: shop
x-base: &base {image: IMAGE}
services:
  silent: # nothing says that it has a port
    <<: *base
    command: sh -c '/testapp -listen 127.0.0.1:3001 & exec /testapp -listen :3000'
    healthcheck: {test: "curl -sf http://127.0.0.1:3000", interval: 1s}
  both: # it needs its own name before it is ready
    <<: *base
    command: sh -c 'LABEL=one /testapp -listen both:4001 & LABEL=two exec /testapp -listen both:4002'
    healthcheck: {test: "curl -sf http://both:4002", interval: 1s}
  rpc:
    <<: *base
    command: sh -c '/testapp -listen :9090 & exec /testapp -h2c -listen :7233'
    ports: ["7233:7233"]
  client:
    <<: *base
    command: sleep 9999
    environment: {ONE_URL: "http://both:4001", TWO_URL: "http://both:4002"}
    depends_on: {silent: {condition: service_healthy}}
`

func TestCompose_ServicesAreCalledOnAnyPort(t *testing.T) {
	t.Parallel()
	w, registry := newFixture(t), imagetest.StartRegistry(t)
	up := w.up("--min-ready", "200ms")
	defer func() { // killing the host would leave its containers and their cgroups behind
		up.signal(syscall.SIGTERM)
		_ = up.wait()
	}()
	layers := []imagetest.Layer{imagetest.Busybox(t), imagetest.Program(t, testapp, "/testapp"), imagetest.Program(t, "curl", "/bin/curl")}
	image := registry.Push(t, "app:1", imagetest.Image(t, imagetest.Config{Env: []string{"PATH=/bin"}, User: "app"}, layers...)).Image
	file := filepath.Join(t.TempDir(), "compose.yaml")
	if err := os.WriteFile(file, []byte(strings.ReplaceAll(portsCompose, "IMAGE", image)), 0o600); err != nil {
		t.Fatal(err)
	}
	w.must("apply", "-f", file)
	w.must("deploy", "stranger", "--pool", "--image", image, "--", "sleep", "9999")
	call := func(caller, arguments string) result {
		return w.run(append([]string{"exec", caller, "--", "curl", "-sSf"}, strings.Fields(arguments)...)...)
	}
	for arguments, want := range map[string]string{
		"http://silent:3000":     "shop-silent-00001",
		"http://both:4001/label": "one",
		"http://both:4002/label": "two",
		"http://rpc:7233":        "shop-rpc-00001",
		"http://rpc:9090":        "shop-rpc-00001",

		"--http2-prior-knowledge http://rpc:7233": "shop-rpc-00001",
	} {
		if r := call("shop-client", arguments); !strings.HasPrefix(r.stdout, want) {
			t.Errorf("curl %s: %s", arguments, r.all())
		}
	}
	for _, c := range [][2]string{ // a loopback port, and callers outside the application
		{"shop-client", "http://silent:3001"}, {"stranger", "http://shop-silent:3000"}, {"stranger", "http://shop-rpc:9090"},
	} {
		if r := call(c[0], c[1]); r.code == 0 {
			t.Errorf("%s reached %s: %s", c[0], c[1], r.all())
		}
	}
	if code, body, _ := w.get("shop-rpc", "/"); code != http.StatusOK {
		t.Errorf("the gateway answers %d %s", code, body)
	}

	_, local, _ := net.SplitHostPort(porttest.Free(t))
	w.start("port-forward", "shop-silent", local+":3000")
	forwarded := route{"127.0.0.1:" + local, "silent"}
	forwarded.waitFor(t, http.StatusOK, "shop-silent-00001")

	w.must("apply", "-f", file)
	w.must("deploy", "shop-silent", "--env", "V=2")
	if r := call("shop-client", "http://silent:3000"); !strings.HasPrefix(r.stdout, "shop-silent-00002") {
		t.Errorf("after a deploy: %s", r.all())
	}
	eventually(t, "the old revision, which may be a worker, has stopped", func() bool { return len(w.status("shop-silent").Instances) == 1 })
}

// The drain time and the grace period outlast the test, and the program exits only once its connections have ended.
func TestExclusiveHandover_HeldConnectionsDoNotDelayIt(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	_, public, _ := net.SplitHostPort(porttest.Free(t))
	_, local, _ := net.SplitHostPort(porttest.Free(t))
	w.up("--min-ready", "200ms", "--tcp-ports", public)
	w.must("deploy", "db", "--protocol", "tcp", "--handover", "exclusive", "--drain", "10m", "--grace-period", "10m", "--", testapp, "-graceful")
	w.must("expose", "db", "--tcp-port", public)
	w.start("port-forward", "db", local)
	caller := w.deployCaller("web")
	for _, command := range []string{"deploy db --env V=2", "restart db", "delete db"} {
		var held []net.Conn
		for _, address := range []string{"127.0.0.1:" + public, "127.0.0.1:" + local, caller} {
			route{address, "db"}.waitFor(t, http.StatusOK, "db-0000")
			conn, err := net.Dial("tcp", address)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			fmt.Fprint(conn, "GET /ticks?n=2&every=1h HTTP/1.0\r\nHost: db\r\n\r\n")
			if _, err := conn.Read(make([]byte, 1)); err != nil {
				t.Fatal(err)
			}
			held = append(held, conn)
		}
		pid := w.status("db").Instances[0].Pid
		w.must(strings.Fields(command)...)
		eventually(t, "the instance exits after "+command, func() bool { return !alive(pid) })
		for _, conn := range held {
			_, _ = io.Copy(io.Discard, conn)
		}
	}
}
