//go:build slow && privileged

package e2e

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

// TestMachine_Package follows docs/guides/install.md, from the installation to the removal. A boot is
// expensive, so all of its parts share one.
func TestMachine_Package(t *testing.T) {
	first, second := buildRelease(t, "0.1.0", "amd64"), buildRelease(t, "0.1.1", "amd64")
	if !netns.Enter(t) {
		return
	}
	m := &packageTest{machine: newMachine(t), registry: imagetest.StartRegistry(t)}
	m.boot(time.Now())

	m.step("install")
	m.install(first)
	m.shell(`test "$(stat -fc %T /sys/fs/cgroup)" = cgroup2fs
		systemd-analyze verify --man=no fairlead@{up,host,control,gateway}.service
		test -z "$(pgrep -x fairlead || true)"`)
	m.checkCompletion()

	m.checkOneServer()
	m.checkOrdinaryUser()
	m.checkSeparateRoles(second)

	m.step("remove")
	m.shell(`dpkg -r fairlead
		test -z "$(find /etc/systemd/system -name 'fairlead*')"
		test -e /var/lib/fairlead/control/store.db`)
	m.checkNothingIsLeft()
	m.step("done")
}

type packageTest struct {
	*machine
	registry *imagetest.Registry
}

func (m *packageTest) registryAddress() string { return fromMachine(m.registry.Address) }

func (m *packageTest) checkCompletion() {
	m.shell(`test "$(bash -c '. /usr/share/bash-completion/completions/fairlead
			COMP_LINE="fairlead get --output=y" COMP_POINT=23; _fairlead; echo "${COMPREPLY[*]}"')" = yaml
		test "$(fish -c 'complete -C "fairlead rollout pa"' | cut -f1)" = pause
		zsh -f <<-'END'
		zmodload zsh/zpty && zpty shell zsh -fi
		zpty -w shell $'autoload compinit; compinit -uD; print ready$?'
		zpty -r shell line '*ready0*'
		zpty -w -n shell $'fairlead rollout pa\t'
		zpty -r shell line '*use*'
		END`)
}

func (m *packageTest) checkOneServer() {
	m.step("one server")
	m.configure("up", `gateway: ":80"`, "local-network: [10.0.2.0/24]", `api: ":7700"`, "min-ready: 200ms", "volume: {data: /srv/data}",
		"insecure-registry: "+m.registryAddress())
	m.shell(`install -d -o 101 /srv/data
		systemctl enable --now fairlead@up
		(setpriv --reuid nobody fairlead get 2>&1 || true) | grep sudo`)
	m.login("fairlead")
	a := newApp(m.t)
	image := a.asImage(m.registry, m.registryAddress())
	mounts := m.shell("cat /proc/mounts")
	m.deployLimited(a)
	if after := m.shell("cat /proc/mounts"); after != mounts {
		m.t.Fatalf("instances changed the machine's mounts from:\n%s\nto:\n%s", mounts, after)
	}
	m.deploy("plain", a.asProgram())
	m.deploy("writer", image, "--user", "app", "--volume", "data:/data", "--readiness-probe", "exec.command=test -w /data,timeoutSeconds=60")
	services := []string{"process", "container", "plain", "writer"}

	m.step("isolation")
	if uid := m.inside("plain", "id -u"); uid == "0" || uid == m.inside("process", "id -u") {
		m.t.Errorf("a service does not have a user of its own: %s", uid)
	}
	got := m.inside("writer", `awk '$2 == 0 { print "root is not mapped" }' /proc/self/uid_map
		echo kept >/data/file
		for host in 127.0.0.1 host.containers.internal; do wget -qO /dev/null http://$host:7701/healthz 2>/dev/null && echo $host; done; true`)
	if got != "" {
		m.t.Errorf("the container lacks its own users or network, or cannot use its volume:\n%s", got)
	}
	m.shell(`test "$(stat -c %u /srv/data/file) $(cat /srv/data/file)" = "101 kept"`)

	m.step("restart during a request")
	m.keepsInstances(services, func() {
		response := make(chan string, 1)
		go func() {
			out, err := m.tryInside("writer", "touch /data/started; until [ -e /data/finish ]; do sleep 0.2; done; echo finished")
			response <- fmt.Sprint(out, " ", err)
		}()
		m.await("test -e /srv/data/started")
		m.shell(`systemctl restart fairlead@up &
			until [ "$(systemctl is-active fairlead@up)" = deactivating ]; do sleep 0.1; done
			touch /srv/data/finish
			until [ "$(systemctl is-active fairlead@up)" = active ]; do
				(: </dev/tcp/127.0.0.1/80) || exit 1
				sleep 0.2
			done
			wait $!`)
		if got := <-response; got != "finished <nil>" {
			m.t.Errorf("the restart interrupted a request: %s", got)
		}
	})

	m.step("crash")
	m.keepsInstances(services, func() {
		m.shell("systemctl daemon-reload; systemctl kill --kill-who=main --signal=KILL fairlead@up")
		m.await(`test "$(systemctl show --value -p NRestarts -p SubState fairlead@up | sort | xargs)" = "1 running"`)
	})
	m.checkLimits()

	m.step("stop")
	m.shell("systemctl disable --now fairlead@up")
	m.checkNothingIsLeft()
	m.shell("rm -r /var/lib/fairlead")
}

// checkOrdinaryUser follows docs/reference/instances.md for a host that does not run as root.
func (m *packageTest) checkOrdinaryUser() {
	m.step("an ordinary user")
	const asUser = "setpriv --reuid 1000 --regid 1000 --clear-groups env -C / HOME=/home/dev USER=dev XDG_RUNTIME_DIR=/run/user/1000 "
	m.shell(`useradd --uid 1000 --create-home dev
		sysctl net.ipv4.ip_unprivileged_port_start=80
		systemctl start user@1000
		` + asUser + `systemd-run --user --scope fairlead up --gateway :80 --local-network 10.0.2.0/24 --api :7700 --min-ready 200ms \
			--insecure-registry ` + m.registryAddress() + ` &>/run/up.log &
		echo $! >/run/up.pid`)
	m.await("grep -q 'fairlead is up' /run/up.log")
	m.login(asUser + "fairlead")
	m.deployLimited(newApp(m.t))
	m.checkLimits()
	m.shell("kill $(</run/up.pid)")
	m.await("test ! -e /proc/$(</run/up.pid)")
	m.checkNothingIsLeft()
	m.shell("systemctl stop user@1000; sysctl net.ipv4.ip_unprivileged_port_start=1024")
}

func (m *packageTest) checkSeparateRoles(upgrade string) {
	m.step("a replica waits for its database")
	m.configure("control", `api: ":7700"`, "min-ready: 200ms", "insecure-registry: "+m.registryAddress())
	m.shell(`echo FAIRLEAD_STORE=postgres://fairlead@127.0.0.1:1/fairlead >/etc/fairlead/control.env
		systemctl enable --now --no-block fairlead@control`)
	m.await(`test "$(systemctl show --value -p NRestarts fairlead@control)" -gt 0`)
	m.shell("rm /etc/fairlead/control.env")
	m.await("systemctl is-active fairlead@control")
	m.login("fairlead")

	m.step("separate roles")
	m.configure("gateway", `listen: "10.0.2.15:80"`, "local-network: [10.0.2.0/24]") // the node proxy needs port 80 of its own addresses
	m.configure("agent", "proxy: true")
	m.configure("host", "insecure-registry: "+m.registryAddress())
	for _, role := range []string{"gateway", "host", "prober", "relay", "agent"} {
		m.configure(role, "name: "+role+"-1")
		token := strings.TrimSpace(m.must("token", "create", "--role", role).stdout)
		m.shell("install -m 600 <(echo FAIRLEAD_TOKEN=" + token + ") /etc/fairlead/" + role + ".env")
	}
	m.shell("systemctl enable --now fairlead@{gateway,host,prober,relay,agent}")
	a := newApp(m.t)
	m.deploy("process", a.asSource(), "--memory", "64Mi")
	m.deploy("container", a.asImage(m.registry, m.registryAddress()))
	services := []string{"process", "container"}
	m.await("setpriv --reuid nobody curl -fsS --unix-socket /run/fairlead-agent/agent.sock http://agent/v1/resolve/process")
	m.shell("setpriv --reuid fairlead-gateway --regid fairlead-gateway --clear-groups test ! -r /var/lib/fairlead")

	m.startCallsByName()

	m.step("restart the host under load")
	// Slow requests are nearly always in flight, and leave the machine's processor to the restarts.
	load := m.startLoad("container", "/cgi-bin/slow", 1)
	load.waitMore(5)
	m.keepsInstances(services, func() { m.shell("systemctl restart fairlead@host") })
	load.waitMore(5)
	load.finish()

	m.step("upgrade under load")
	load = m.startLoad("process", "/cgi-bin/slow", 1)
	load.waitMore(5)
	m.keepsInstances(services, func() { m.install(upgrade) })
	load.waitMore(5)
	// The only gateway does not accept connections while it restarts, but it must not send an error.
	load.mu.Lock()
	load.failures = slices.DeleteFunc(load.failures, func(f string) bool { return strings.Contains(f, ` Get "http://`) })
	load.mu.Unlock()
	load.finish()
	m.shell(`grep -q ^listen /etc/fairlead/gateway.yaml
		fairlead --version | grep -F v0.1.1
		for pid in $(systemctl show --value -p MainPID fairlead@{control,gateway,host,prober,relay,agent}); do
			test /proc/$pid/exe -ef /usr/bin/fairlead
		done`)
	m.awaitCallsByName()
	m.shell("systemctl stop caller")
}

// startCallsByName follows docs/guides/route.md for systemd-resolved, and leaves a program calling a service.
func (m *packageTest) startCallsByName() {
	m.step("calls by name")
	m.shell(`install -D -m 644 <(printf '[Resolve]\nDNS=127.77.0.53\nDomains=fairlead.internal\n') /etc/systemd/resolved.conf.d/fairlead.conf
		systemctl start systemd-resolved
		ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
		busybox nslookup -type=a container.fairlead.internal | grep -F 'Address: 127.77.'
		install -o nobody /dev/null /run/calls
		systemd-run --unit caller --uid nobody bash -c 'while sleep 1; do curl -fsS http://process; done &>>/run/calls'`)
	if got := m.inside("process", "/usr/bin/curl -fsS http://container"); !strings.HasPrefix(got, "container-") {
		m.t.Errorf("on a machine with systemd-resolved, an instance's call gave: %s", got)
	}
	m.awaitCallsByName()
	m.shell("systemctl restart fairlead@agent")
	m.awaitCallsByName()
	m.shell("systemctl kill --kill-who=main --signal=KILL fairlead@agent")
	m.await(`test "$(systemctl show --value -p NRestarts -p SubState fairlead@agent | sort | xargs)" = "1 running"`)
	m.awaitCallsByName()
}

// awaitCallsByName waits for further calls by that program, and checks that none has ever failed.
func (m *packageTest) awaitCallsByName() {
	m.t.Helper()
	m.await(`(($(wc -l </run/calls) > ` + m.shell("wc -l </run/calls") + ` + 1))`)
	if failures := m.shell("grep -v ^process- /run/calls || true"); failures != "" {
		m.t.Fatalf("calls by name failed:\n%s", failures)
	}
}

// keepsInstances checks that the same processes serve after a change, and that their host reports them.
func (m *packageTest) keepsInstances(services []string, change func()) {
	m.t.Helper()
	current := func() map[string]instance {
		instances := map[string]instance{}
		for _, service := range services {
			eventually(m.t, service+" serves from the instance in its status", func() bool {
				id, _ := m.serves(service)
				if id == "" || m.run("status", service).code != 0 {
					return false
				}
				all := m.status(service).Instances
				if len(all) != 1 || all[0].ID != id || all[0].State != "live" {
					return false
				}
				instances[service] = instance{ID: id, Pid: all[0].Pid, Restarts: all[0].Restarts}
				return true
			})
		}
		return instances
	}
	before := current()
	change()
	if after := current(); !maps.Equal(before, after) {
		m.t.Fatalf("the instances changed from %+v to %+v", before, after)
	}
}

// deployLimited deploys the services for checkLimits.
func (m *packageTest) deployLimited(a app) {
	m.t.Helper()
	limits := []string{"--memory", "64Mi", "--cpu", "500m", "--max-processes", "40"}
	m.deploy("process", a.asSource(), limits...)
	m.deploy("container", a.asImage(m.registry, m.registryAddress()), limits...)
}

// checkLimits makes a process and a container exceed each of their limits.
func (m *packageTest) checkLimits() {
	for _, service := range []string{"process", "container"} {
		m.step("limits of the " + service)
		before, _ := m.serves(service)

		// A kernel that does not throttle the loop never ends it.
		got := m.inside(service, `cd /sys/fs/cgroup$(cut -d: -f3 /proc/self/cgroup)
			throttled() { while read key n && [ $key != nr_throttled ]; do :; done <cpu.stat; }
			throttled; enough=$((n + 5))
			while [ $n -lt $enough ]; do throttled; done
			echo $(cat cpu.max memory.max)`)
		if got != "50000 100000 67108864" {
			m.t.Errorf("%s reads the wrong CPU and memory limits: %s", service, got)
		}

		got = m.inside(service, `exec 2>/dev/null; n=0; trap 'kill $pids; wait; echo $n' EXIT
			while [ $n -lt 60 ]; do sleep 600 & pids="$pids $!"; n=$((n + 1)); done`)
		if n, _ := strconv.Atoi(got); n < 20 || n >= 40 {
			m.t.Errorf("%s started %q more processes under a limit of 40", service, got)
		}

		// Only a child process exceeds the limit, but the whole instance is restarted.
		const allocate = "dd if=/dev/zero of=/dev/null count=1 bs=%dM 2>/dev/null && echo allocated"
		if got = m.inside(service, fmt.Sprintf(allocate, 16)); got != "allocated" {
			m.t.Errorf("%s cannot use 16 of its 64 MiB: %s", service, got)
		}
		if got, _ = m.tryInside(service, fmt.Sprintf(allocate, 128)); got == "allocated" {
			m.t.Fatalf("%s used 128 MiB under a limit of 64", service)
		}
		eventually(m.t, service+" is restarted for lack of memory", func() bool {
			after, _ := m.serves(service)
			return after != "" && after != before && strings.Contains(m.must("status", service, "-o", "json").stdout, `"OOMKilled"`)
		})
	}
}

// checkNothingIsLeft looks for the processes, cgroups, mounts and files of instances.
func (m *packageTest) checkNothingIsLeft() {
	m.t.Helper()
	left := m.shell(`pgrep -af '^(\S*/)?(fairlead|runc|busybox httpd)|^\S+ fairlead-' || true
		find /sys/fs/cgroup -type d -path '*fairlead*' ! -name '*.slice'
		grep fairlead /proc/mounts || true
		find /var/lib -maxdepth 2 -path '*/fairlead-instances/*'`)
	if left != "" {
		m.t.Errorf("left behind:\n%s", left)
	}
}

// TestMachine_QuickStartOnArm64 runs the README's commands with the release's arm64 binary.
func TestMachine_QuickStartOnArm64(t *testing.T) {
	const inside = "FAIRLEAD_TEST_EMULATOR"
	binary := filepath.Join(releaseDir("0.1.0", "arm64"), "bin/release/linux_arm64/fairlead")
	if os.Getenv(inside) == "" {
		t.Parallel()
		buildRelease(t, "0.1.0", "arm64")
		// Fairlead starts itself, so the kernel must know the emulator. In a user namespace, it can be
		// registered without changing this machine.
		cmd := netns.Command("-test.run=^"+t.Name()+"$", "-test.v")
		cmd.Env = append(cmd.Env, inside+"="+needProgram(t, "qemu-execve-aarch64"))
		root := []syscall.SysProcIDMap{{Size: 1}}
		cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS
		cmd.SysProcAttr.UidMappings, cmd.SysProcAttr.GidMappings = root, root
		cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
		if err := cmd.Run(); err != nil {
			t.Fatalf("the test failed in its namespaces: %v", err)
		}
		return
	}
	if err := netns.Configure(); err != nil {
		t.Fatal(err)
	}
	const formats = "/proc/sys/fs/binfmt_misc"
	if err := syscall.Mount("none", formats, "binfmt_misc", 0, ""); err != nil {
		t.Fatalf("cannot mount binfmt_misc in a user namespace, which needs Linux 6.7: %v", err)
	}
	// Offset 16 of an ELF file has its type and architecture. P keeps the program's name.
	if err := os.WriteFile(formats+"/register", []byte(`:arm64:M:16:\x02\x00\xb7\x00::`+os.Getenv(inside)+":PF"), 0); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command(binary, "--version").CombinedOutput(); err != nil {
		t.Fatalf("the emulator does not work: %v\n%s", err, out)
	}
	fairlead = binary // this process runs no other test
	steps := slices.DeleteFunc(readTutorial(t, "README.md"), func(s tutorialStep) bool {
		return strings.HasPrefix(s.command, "make ") || strings.Contains(s.command, "front") // calls by name need an instance's own network
	})
	for i, s := range steps {
		if s.command == "fairlead up" {
			steps[i].command += " --no-isolate --shared-network" // the emulator lacks IP_TRANSPARENT
		}
	}
	runTutorial(t, steps, t.TempDir())
}
