//go:build slow

package e2e

import (
	"bufio"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/view"
)

// awaitHealthy waits until the view has exactly these addresses in rotation, and their health is known.
func awaitHealthy(t *testing.T, r *resolver.Resolver, service string, addresses ...string) {
	t.Helper()
	eventually(t, fmt.Sprintf("%s is served by %v", service, addresses), func() bool {
		got, err := r.Resolve(service)
		return err == nil && got.View.InRotation() == len(addresses) && !slices.ContainsFunc(got.View.Endpoints, func(e view.Endpoint) bool {
			return e.InRotation() && (e.HealthUnknown || e.Verdict == view.Unknown || e.Verdict == view.Ineligible || !slices.Contains(addresses, e.Address))
		})
	})
}

func TestStatic_RedisIsProbed(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	startRedis := func(address string) *process {
		host, port, _ := net.SplitHostPort(address)
		p := w.startCommand(exec.Command("redis-server", "--bind", host, "--port", port, "--save", "", "--dir", t.TempDir()))
		p.waitFor("Ready to accept connections")
		return p
	}
	a, b, c := porttest.Free(t), porttest.Free(t), porttest.Free(t)
	first := startRedis(a)
	startRedis(b)
	w.must("set", "cache", "endpoints="+a+","+b+","+c, "policy.protocol=tcp", "health.recoveryPeriod=10")
	r := w.resolverFor(t, "cache")
	expect := func(addresses ...string) {
		t.Helper()
		awaitHealthy(t, r, "cache", addresses...)
		for range 10 {
			pick, err := r.Pick("cache")
			if err != nil {
				t.Fatal(err)
			}
			pingRedis(t, pick.Address())
			pick.Done(resolver.Unknown) // only probes supply evidence
		}
	}
	expect(a, b)
	startRedis(c)
	expect(a, b, c)
	first.kill()
	expect(b, c)
	startRedis(a)
	expect(a, b, c)
}

func pingRedis(t *testing.T, address string) {
	t.Helper()
	conn, err := net.DialTimeout("tcp", address, hangTimeout)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(hangTimeout))
	fmt.Fprint(conn, "PING\r\n")
	if reply, err := bufio.NewReader(conn).ReadString('\n'); reply != "+PONG\r\n" {
		t.Fatalf("%s replied %q, %v", address, reply, err)
	}
}

func TestStatic_NginxIsProbed(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	// The check passes only for the given host name.
	startNginx := func(address, host string) *process {
		dir := t.TempDir()
		writeTree(t, dir, map[string]string{"conf": `daemon off; master_process off; pid nginx.pid; error_log stderr; events {} http {
			access_log off; client_body_temp_path b; proxy_temp_path p; fastcgi_temp_path f; uwsgi_temp_path u; scgi_temp_path s;
			server { listen ` + address + `; location = /healthz { if ($host != ` + host + `) { return 404; } return 200; }
				location = / { return 200; } location / { return 404; } } }`})
		return w.startCommand(exec.Command("nginx", "-e", "stderr", "-p", dir, "-c", "conf"))
	}
	a, b, c := porttest.Free(t), porttest.Free(t), porttest.Free(t)
	first, second := startNginx(a, "127.0.0.1"), startNginx(b, "127.0.0.1")
	startNginx(c, "localhost")
	w.must("set", "web", "endpoints="+a+",http://"+b+","+strings.Replace(c, "127.0.0.1", "localhost", 1),
		"health.check={kind: http, path: /healthz}", "health.recoveryPeriod=10")
	w.must("expose", "web")
	r := w.resolverFor(t, "web")
	awaitHealthy(t, r, "web", a, "http://"+b, c)
	instances := query[pb.ListInstancesResponse](w, "instances", "web").GetInstances()
	if !slices.ContainsFunc(instances, func(x *pb.InstanceHealth) bool { return x.GetAddress() == c && x.GetHostName() == "localhost" }) {
		t.Errorf("instances = %v, want localhost at %s", instances, c)
	}

	t.Log("a hung server is ejected without any request, and returns")
	first.signal(syscall.SIGSTOP)
	awaitHealthy(t, r, "web", "http://"+b, c)
	first.signal(syscall.SIGCONT)
	awaitHealthy(t, r, "web", a, "http://"+b, c)

	t.Log("neither a crash nor a wrong check fails a request")
	load := w.startLoad("web", "/", 2)
	load.waitMore(20)
	second.kill()
	awaitHealthy(t, r, "web", a, c)
	w.must("set", "web", "health.check.path=/nope")
	eventually(t, "the check fails", func() bool { return strings.Contains(w.must("explain", "web/"+a).stdout, "404 Not Found") })
	load.waitMore(200)
	load.finish()
}
