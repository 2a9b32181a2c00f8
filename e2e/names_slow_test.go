//go:build integration && slow && privileged

package e2e

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

// output runs a job, and returns what it printed.
func (w *fixture) output(job string, args ...string) string {
	w.t.Helper()
	w.run(slices.Concat([]string{"job", "deploy", job, "--max-retries", "0", "--wait"}, args)...)
	return w.must("logs", job).stdout
}

func TestNames_EveryResolverOnEveryKindOfHost(t *testing.T) {
	programs := hosttest.InstanceDir(t) // every user can read it
	musl, glibc := filepath.Join(programs, "musl"), filepath.Join(programs, "glibc")
	mustRun(t, "musl-gcc", "-static", "-o", musl, "testdata/names/get.c")
	mustRun(t, "gcc", "-o", glibc, "testdata/names/get.c")
	mustRun(t, "javac", "-d", programs, "testdata/names/Get.java")
	mustRun(t, "chmod", "-R", "a+rX", programs)
	registry := imagetest.StartRegistry(t)
	image := registry.Push(t, "get:1", imagetest.Image(t, imagetest.Config{}, imagetest.Busybox(t),
		imagetest.Program(t, musl, "/musl"), imagetest.Program(t, glibc, "/glibc"), imagetest.Program(t, testapp, "/testapp"))).Image
	for name, flags := range map[string][]string{"root": nil, "isolated": {"--isolate", "--instance-dir", hosttest.InstanceDir(t)}, "rootless": nil} {
		t.Run(name, func(t *testing.T) {
			w, app := newFixture(t), filepath.Join(programs, "testapp")
			mustRun(t, "cp", "-n", testapp, app)
			if name == "rootless" {
				w.dropRoot()
			}
			up := w.up(append(flags, "--min-ready", "100ms")...)
			defer func() { // killing the host would leave its containers and their cgroups behind
				up.signal(syscall.SIGTERM)
				_ = up.wait()
			}()
			w.must("deploy", "api", "--", app)
			w.must("deploy", "boxed", "--image", image, "--mtls", "--", "/testapp")
			for job, command := range map[string]string{
				"glibc": glibc + " $0", "musl": musl + " $0", "go": app + " -get http://$0", "curl": "curl -sS http://$0",
				"java":            "java -XX:TieredStopAtLevel=1 -cp " + programs + " Get $0",
				"node":            `node -e 'fetch("http://" + process.argv[1]).then(r => r.text()).then(console.log)' $0`,
				"glibc-container": "/glibc $0", "musl-container": "/musl $0", "go-container": "/testapp -get http://$0",
			} {
				args := []string{"--", "sh", "-c", "for name in api boxed.fairlead.internal; do " + strings.ReplaceAll(command, "$0", "$name") + "; done"}
				if strings.HasSuffix(job, "-container") {
					args = append([]string{"--image", image}, args...)
				}
				if out := w.output(job, args...); !strings.Contains(out, "api-00001") || !strings.Contains(out, "boxed-00001") {
					t.Errorf("%s printed:\n%s", job, out)
				}
			}
			if out := w.output("unknown", "--", "sh", "-c", musl+" missing; "+glibc+" missing"); strings.Count(out, "no such name") != 2 {
				t.Errorf("an unknown name gives:\n%s", out)
			}
		})
	}
}

// DHCP clients and resolvconf replace the file, which removes each instance's mount over it.
func TestNames_SurviveTheReplacementOfResolvConf(t *testing.T) {
	for name, flags := range map[string][]string{"root": nil, "isolated": {"--isolate", "--instance-dir", hosttest.InstanceDir(t)}} {
		t.Run(name, func(t *testing.T) {
			w, etc := newFixture(t), filepath.Join(hosttest.InstanceDir(t), "etc")
			mustRun(t, "cp", "-a", "/etc", etc)
			replace := func(script string) { mustRun(t, "sh", "-ec", `cd "$0"; `+script, etc) }
			replace("rm -f resolv.conf; echo search first.test >resolv.conf")
			w.enter = []string{"unshare", "--mount", "sh", "-ec", `mount --bind "$0" /etc; exec "$@"`, etc}
			w.up(append(flags, "--min-ready", "100ms")...)
			w.must("deploy", "api", "--", testapp)
			path := fmt.Sprintf("/proc/%d/root/etc/resolv.conf", w.pidsOf("api", 1)[0])
			for _, step := range []struct{ domain, script string }{
				{"renamed.test", "echo search renamed.test >new; mv new resolv.conf"},
				{"removed.test", "rm resolv.conf; sleep 0.3; echo search removed.test >new; mv new resolv.conf"},
				{"linked.test", "echo search linked.test >one; ln -sf one resolv.conf"},
				{"relinked.test", "echo search relinked.test >two; ln -sf two resolv.conf"},
				{"unlinked.test", "echo search unlinked.test >new; mv new resolv.conf"},
			} {
				replace(step.script)
				eventually(t, "the instance has its name server and "+step.domain, func() bool {
					text, _ := os.ReadFile(path)
					return strings.Contains(string(text), "nameserver 127.") && strings.Contains(string(text), " "+step.domain)
				})
			}
		})
	}
}

// poll requests a path until the load is stopped.
func (r route) poll(t *testing.T, path string) *load {
	ctx, cancel := context.WithCancel(t.Context())
	l := &load{t: t, stop: cancel}
	l.wg.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(25 * time.Millisecond) {
			if code, body := r.request(http.MethodPost, path); code == http.StatusOK {
				l.succeeded.Add(1)
			} else {
				l.fail(fmt.Sprint(path, ": ", code, " ", body))
			}
		}
	})
	return l
}

// The application is on one machine, and its database, its cache and the control plane on another.
func TestNames_ApplicationWithDatabaseOnAnotherHost(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	const near, far = "192.168.77.1", "192.168.77.2"
	machine := newNamespace(t)
	inside := []string{"nsenter", "-t", machine, "-n"}
	mustRun(t, "sh", "-ec", "ip link add near type veth peer name far netns "+machine+"; ip address add "+near+"/24 dev near; ip link set near up")
	mustRun(t, append(inside, "sh", "-ec", "ip link set lo up; ip address add "+far+"/24 dev far; ip link set far up")...)
	c := &cluster{fixture: newFixture(t), availability: &availability{}}
	c.api = near + ":7400"
	c.control = c.member("control", "control is up", func() *exec.Cmd {
		return exec.Command(fairlead, "control", "--api", c.api, "--ops", c.ops, "--min-ready", "200ms")
	})
	c.control.start()
	c.addGatewayAt("gw", gatewayOptions{control: c.api, listen: c.gateway, hostListen: near + ":7401"}, c.token("gateway"))
	addHost := func(name string, enter []string, flags ...string) *member {
		command := slices.Concat(enter, []string{fairlead, "host", "--no-isolate", "--name", name, "--control", c.api, "--ops", "127.0.0.1:0", "--drain-timeout", "0s", "--token", c.token("host")}, flags)
		m := c.member(name, "host is up", func() *exec.Cmd { return exec.Command(command[0], command[1:]...) })
		m.start()
		m.waitFor(`msg="connected to the control plane"`)
		return m
	}
	volume := t.TempDir()
	mustRun(t, "chmod", "777", volume)
	h1 := addHost("h1", nil, "--advertise", near, "--volume", "data="+volume, "--allocatable-memory", "500Mi")
	defer func() { // killing the host would leave its container and cgroup behind
		h1.signal(syscall.SIGTERM)
		_ = h1.wait()
	}()
	layers, bin := postgresLayers(t)
	config := imagetest.Config{Cmd: []string{"sh", "-c", postgresScript}, Env: []string{"PATH=/bin:" + bin}, User: "app", StopSignal: "SIGINT"}
	image := imagetest.StartRegistry(t).Push(t, "postgres:16", imagetest.Image(t, config, layers...)).Image
	c.must("deploy", "db", "--image", image, "--protocol", "tcp", "--port", "5432", "--volume", "data:/data", "--ready-timeout", "5m")
	c.must("deploy", "cache", "--protocol", "tcp", "--service-port", "6379", "--", "redis-server", "--port", "$(PORT)", "--protected-mode", "no", "--save", "")
	h2 := addHost("h2", inside, "--advertise", far, "--allocatable-memory", "8Gi")
	// Only h2 has room for these.
	c.must("deploy", "api", "--source", "testdata/names/shop", "--memory", "1Gi", "--env", "DATABASE_URL=postgres://app@db:5432/postgres",
		"--", "gunicorn", "-b", ":$(PORT)", "--threads", "4", "app:app")
	api := route{c.deployCaller("web", "--memory", "1Gi"), "api"}
	c.must("job", "deploy", "check", "--wait", "--", "curl", "-sf", "http://api/db")

	health, cache, db := api.poll(t, "/health"), api.poll(t, "/cache"), api.poll(t, "/db")
	step := func(f func()) {
		t.Helper()
		f()
		for _, l := range []*load{health, cache, db} {
			l.waitMore(10)
		}
	}
	for _, command := range []string{"deploy api --env V=2", "deploy api --mtls", "deploy cache --env V=2", "restart cache", "deploy cache --mtls"} {
		step(func() { c.must(strings.Fields(command)...) })
	}
	for _, command := range []string{"deploy db --env V=2", "deploy db --mtls"} {
		step(func() {
			db.finish()
			c.must(strings.Fields(command)...)
			working := 0
			eventually(t, "the pool has reconnected", func() bool {
				if code, _ := api.request(http.MethodGet, "/db"); code != http.StatusOK {
					working = 0
				}
				working++
				return working > 10
			})
			db = api.poll(t, "/db")
		})
	}
	instances := slices.Concat(c.status("api").Instances, c.status("web").Instances)
	restart := func() {
		for _, m := range []*member{h1, h2} {
			step(func() { c.replaceAgent(m.name, syscall.SIGTERM) })
			step(func() { m.kill(); m.start() })
		}
	}
	restart()
	step(c.control.kill)
	restart()
	for _, l := range []*load{health, cache, db} {
		l.finish()
	}

	// The application's machine loses all of its processes, with the control plane still down.
	h2.kill()
	for _, pid := range processesOf(filepath.Join(c.data, "host", "h2")) {
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
	eventually(t, "the instances are gone", func() bool {
		return !slices.ContainsFunc(instances, func(i instance) bool { return i.Pid != 0 && alive(i.Pid) })
	})
	h2.start()
	for _, path := range []string{"/db", "/cache"} {
		eventually(t, path+" works again", func() bool { code, _ := api.request(http.MethodGet, path); return code == http.StatusOK })
	}
}

// A second server joins a cluster that `fairlead up` started. The test first checks that a missing or wrong
// --advertise is reported, and then follows docs/guides/second-server.md.
func TestNames_SecondServerJoinsUp(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	const near, far = "192.168.77.1", "192.168.77.2"
	machine := newNamespace(t)
	inside := []string{"nsenter", "-t", machine, "-n"}
	mustRun(t, "sh", "-ec", "ip link add near type veth peer name far netns "+machine+"; ip address add "+near+"/24 dev near; ip link set near up")
	mustRun(t, append(inside, "sh", "-ec", "ip link set lo up; ip address add "+far+"/24 dev far; ip link set far up")...)
	first, second := newFixture(t), newFixture(t)
	first.api, first.hostListen, second.enter = near+":7400", near+":7401", inside
	flags := []string{"--min-ready", "200ms", "--allocatable-memory", "500Mi"}
	up := first.up(flags...)
	defer func() { // killing it would leave the container behind
		up.signal(syscall.SIGTERM)
		_ = up.wait()
	}()
	image := imagetest.StartRegistry(t).Push(t, "app:1", imagetest.Image(t, imagetest.Config{Cmd: []string{"/app"}}, imagetest.Program(t, testapp, "/app")))
	services := map[string][]string{
		"api": {"--", testapp}, "secure": {"--mtls", "--", testapp}, "db": {"--handover", "exclusive", "--image", image.Image},
	}
	local, before := first.deployCaller("local"), map[string]string{}
	var loads []*load
	for name, args := range services {
		first.must(append([]string{"deploy", name}, args...)...)
		before[name], loads = first.status(name).Instances[0].ID, append(loads, route{local, name}.poll(t, "/"))
	}
	join := []string{"host", "--no-isolate", "--name", "h2", "--control", first.api, "--token", first.token("host"), "--allocatable-memory", "8Gi"}
	for _, args := range [][]string{join, append(slices.Clip(join), "--advertise", near), {"up", "--advertise", far}} {
		if r := second.run(args...); r.code != 2 || !strings.Contains(r.stderr, "--advertise") {
			t.Errorf("%v: exit %d\n%s", args, r.code, r.all())
		}
	}
	second.start(append(join, "--advertise", far)...).waitFor("advertises 127.0.0.1")

	up.signal(syscall.SIGUSR2) // as systemd does, which would also keep the gateway's socket open
	_ = up.wait()
	up = first.up(append(flags, "--advertise", near, "--api", ":7400")...) // as for access from a workstation
	for name := range services {
		loads = append(loads, first.startLoad(name, "/", 1))
	}
	eventually(t, "the second server has joined", func() bool { return strings.Count(first.must("get", "hosts").stdout, " yes ") == 2 })
	remote := first.deployCaller("web", "--memory", "1Gi") // only h2 has room for it
	for name, id := range before {
		loads = append(loads, route{remote, name}.poll(t, "/"))
		if got := first.status(name).Instances; len(got) != 1 || got[0].ID != id || !strings.HasPrefix(got[0].Address, near) {
			t.Errorf("%s has the instances %+v, want %s at %s", name, got, id, near)
		}
	}
	for _, l := range loads {
		l.waitMore(20)
	}
	for _, l := range loads {
		l.finish()
	}
	if strings.Contains(up.out.String(), "rejected a host's report") {
		t.Error("the control plane ignored the instances at their new address")
	}
}

func TestNames_CurlLoopsEjectGreyInstance(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "200ms")
	w.must("deploy", "api", "--instances", "4", "--ready-path", "/check", "--", testapp)
	for _, name := range []string{"loop-1", "loop-2"} {
		w.must("deploy", name, "--pool", "--", "sh", "-c", "while sleep 0.1; do curl -s http://api/[1-20] >/dev/null; done")
	}
	grey := w.status("api").Instances[0]
	if err := syscall.Kill(grey.Pid, syscall.SIGUSR1); err != nil {
		t.Fatal(err)
	}
	eventually(t, "only the grey instance is out of rotation", func() bool {
		return !slices.ContainsFunc(w.status("api").Instances, func(i instance) bool { return (i.ID == grey.ID) == (i.Eligibility == "eligible") })
	})
	w.must("set", "api", "policy.allowedCallers+=service/loop-1", "--force")
	for _, service := range []string{"api", "loop-2"} {
		eventually(t, "explain reports the denial for "+service, func() bool {
			return strings.Contains(w.must("explain", service, "-o", "json").stdout, "CallDenied")
		})
	}
}
