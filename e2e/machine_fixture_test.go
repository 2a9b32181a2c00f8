//go:build slow && privileged

package e2e

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

// releaseDir returns the directory in which buildRelease puts a version's dist/ and bin/.
func releaseDir(version, arch string) string {
	return filepath.Join(filepath.Dir(fairlead), "release-"+version+"-"+arch)
}

// buildRelease builds a deb with the release script, unless an earlier test has, and returns its path.
// The first call may download modules, so make it before entering a network namespace.
func buildRelease(t *testing.T, version, arch string) string {
	t.Helper()
	deb := filepath.Join(releaseDir(version, arch), "dist", "fairlead_"+version+"_linux_"+arch+".deb")
	if _, err := os.Stat(filepath.Join(filepath.Dir(deb), "SHA256SUMS")); err == nil {
		return deb
	}
	cmd := exec.Command("../scripts/release.sh", "deb")
	cmd.Env = append(os.Environ(), "OUT="+releaseDir(version, arch), "VERSION=v"+version, "PLATFORMS=linux/"+arch,
		fmt.Sprint("SOURCE_DATE_EPOCH=", time.Now().Unix()))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("cannot build the release: %v\n%s", err, out)
	}
	return deb
}

func needProgram(t *testing.T, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		t.Fatalf("%v; run scripts/deps.sh all", err)
	}
	return path
}

// machine is a virtual machine with Debian, systemd and cgroup v2. The embedded fixture reaches its
// gateway on port 80 and, after login, its API. It needs a network namespace of its own, because it
// forwards fixed ports, one of which gives a root shell to anyone.
type machine struct {
	*fixture
	image, disk string
	qemu        *process
	started     time.Time
}

// fromMachine returns the address at which the machine reaches a loopback address of the test.
func fromMachine(address string) string { return strings.Replace(address, "127.0.0.1", "10.0.2.2", 1) }

// newMachine creates a machine that is switched off. Its disk is an overlay of the shared image.
func newMachine(t *testing.T) *machine {
	t.Helper()
	cache, err := os.UserCacheDir()
	if err != nil {
		t.Fatal(err)
	}
	m := &machine{fixture: newFixture(t), image: filepath.Join(cache, "fairlead-dev", "machine"), started: time.Now()}
	m.gateway, m.disk = "127.0.0.1:80", filepath.Join(m.data, "disk.qcow2")
	script, err := os.ReadFile("../scripts/machine-image.sh")
	if builtBy, _ := os.ReadFile(filepath.Join(m.image, "built-by")); err != nil || !bytes.Equal(builtBy, script) {
		t.Fatalf("the machine in %s is missing or out of date; run scripts/deps.sh all", m.image)
	}
	create := exec.Command(needProgram(t, "qemu-img"), "create", "-f", "qcow2", "-F", "raw", "-b", filepath.Join(m.image, "disk"), m.disk)
	if out, err := create.CombinedOutput(); err != nil {
		t.Fatalf("cannot create the disk: %v\n%s", err, out)
	}
	return m
}

// step logs the start of a part of a long test.
func (m *machine) step(description string) {
	m.t.Helper()
	m.t.Logf("%s: %s", time.Since(m.started).Round(time.Second), description)
}

// accelerator returns QEMU's flags for KVM if it is usable, and otherwise for emulation.
func accelerator() []string {
	// Without the processor's support, /dev/kvm may exist but be unable to run an ordinary kernel.
	cpu, _ := os.ReadFile("/proc/cpuinfo")
	if regexp.MustCompile(`\b(vmx|svm)\b`).Match(cpu) && unix.Access("/dev/kvm", unix.R_OK|unix.W_OK) == nil {
		return []string{"-accel", "kvm"}
	}
	// A busy guest's clock advances by 2 ns for each instruction, so its timeouts do not depend on this
	// machine's speed or load.
	return []string{"-accel", "tcg", "-icount", "shift=1"}
}

// boot starts the machine with its clock at the given time, and waits for its shell.
func (m *machine) boot(clock time.Time) {
	m.t.Helper()
	m.step("boot")
	// The guest writes data back only when it is asked to, so a power cut loses all that was not synced.
	// The io controller would give each cgroup a threshold of its own for that, which can be zero.
	const kernelFlags = "console=ttyS0 quiet mitigations=off cryptomgr.notests no_timer_check " +
		"cgroup_disable=io sysctl.vm.dirty_writeback_centisecs=360000 sysctl.vm.dirty_background_ratio=60 sysctl.vm.dirty_ratio=70"
	cmd := exec.Command(needProgram(m.t, "qemu-system-x86_64"), append(accelerator(),
		"-cpu", "Nehalem", "-smp", "1", "-m", "2048", "-nodefaults", "-display", "none", "-serial", "stdio",
		"-rtc", "base="+clock.UTC().Format("2006-01-02T15:04:05"), "-device", "virtio-rng-pci",
		"-kernel", filepath.Join(m.image, "kernel"), "-initrd", filepath.Join(m.image, "initrd"), "-append", kernelFlags,
		// A flush by the guest still reaches this machine's page cache, which survives QEMU.
		"-drive", "if=virtio,format=qcow2,cache=unsafe,file="+m.disk,
		"-netdev", "user,id=net,hostfwd=tcp:127.0.0.1:23-:23,hostfwd=tcp:127.0.0.1:80-:80,hostfwd=tcp:127.0.0.1:7700-:7700,"+
			"hostfwd=tcp:127.0.0.1:22-:22,hostfwd=tcp:127.0.0.1:443-:443",
		"-device", "virtio-net-pci,netdev=net,romfile=")...)
	// One thread emulates the whole machine, and must not get the same share of the CPU as each thread of
	// the other tests. With autogroup scheduling, that takes a session instead of a priority.
	cmd = exec.Command("nice", append([]string{"-n", "-10"}, cmd.Args...)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setsid: true}
	qemu := m.startCommand(cmd)
	m.qemu = qemu
	m.t.Cleanup(func() {
		if m.t.Failed() && m.qemu == qemu {
			log, _ := m.tryShell(time.Minute, `journalctl -b -o cat -n 60 -u 'fairlead@*' || true
				ps -eo pid,uid,cgroup:60,args | grep -v '\[.*\]$'`)
			m.t.Logf("the machine's log and processes:\n%s", log)
		}
	})
	eventually(m.t, "the machine has booted", func() bool {
		select {
		case <-qemu.done:
			m.t.Fatalf("QEMU exited: %v", qemu.err)
		default:
		}
		_, err := m.tryShell(5*time.Second, "true")
		return err == nil
	})
}

// cutPower loses the guest's memory, and the writes to new parts of its disk that it has not flushed.
func (m *machine) cutPower() {
	m.qemu.kill()
	m.qemu = nil
}

func (m *machine) tryShell(timeout time.Duration, script string) (string, error) {
	conn, err := net.DialTCP("tcp", nil, &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 23})
	if err != nil {
		return "", err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(timeout))
	io.WriteString(conn, `trap 'echo "failed: $BASH_COMMAND"' ERR`+"\n"+script) // a failure shows in the reply
	conn.CloseWrite()
	reply, err := io.ReadAll(conn)
	out, ok := strings.CutSuffix(string(reply), "\nexit status 0")
	if err == nil && !ok {
		err = errors.New("the script failed")
	}
	return strings.TrimSpace(out), err
}

// shell runs a Bash script as root, and returns its output. The test fails if any of its commands does.
func (m *machine) shell(script string) string {
	m.t.Helper()
	out, err := m.tryShell(2*hangTimeout, script)
	if err != nil {
		m.t.Fatalf("%v:\n%s\noutput:\n%s", err, script, out)
	}
	return out
}

// await runs a script until it succeeds.
func (m *machine) await(script string) {
	m.t.Helper()
	m.shell(fmt.Sprintf("until %s; do ((SECONDS < %d)); sleep 0.5; done", script, int(hangTimeout.Seconds())))
}

// install installs or upgrades the package.
func (m *machine) install(deb string) {
	m.t.Helper()
	files := httptest.NewServer(http.FileServer(http.Dir(filepath.Dir(deb))))
	defer files.Close()
	out := m.shell("curl -fsS -o /run/fairlead.deb " + fromMachine(files.URL) + "/" + filepath.Base(deb) + "; dpkg -i /run/fairlead.deb")
	if strings.Contains(out, "did not start") {
		m.t.Fatal(out)
	}
}

// configure appends settings to a role's configuration file.
func (m *machine) configure(role string, settings ...string) {
	m.t.Helper()
	m.shell("cat >>/etc/fairlead/" + role + ".yaml <<'END'\n" + strings.Join(settings, "\n") + "\nEND")
}

// login adds a user with the machine's CLI, which cli starts. The fixture's commands then run as that user.
// They run outside the machine, where they are fast and their results survive a power cut.
func (m *machine) login(cli string) {
	m.t.Helper()
	token := m.shell(cli + " auth add-user tester --role admin --quiet")
	m.enter = []string{"env", "FAIRLEAD_API=https://127.0.0.1:7700", "FAIRLEAD_TOKEN=" + token}
}

// serves returns the instance that responds for a service and the digest of its app, or empty strings.
func (m *machine) serves(service string) (instance, digest string) {
	out, _ := m.request(hangTimeout/6, service, http.MethodGet, "/", "")
	if fields := strings.Fields(out); len(fields) > 2 {
		return fields[1], fields[2]
	}
	return "", ""
}

// inside runs a script in an instance of an app.
func (m *machine) inside(service, script string) string {
	m.t.Helper()
	out, err := m.tryInside(service, script)
	if err != nil {
		m.t.Fatalf("cannot run a script in %s: %v\n%s", service, err, script)
	}
	return out
}

func (m *machine) tryInside(service, script string) (string, error) {
	return m.request(hangTimeout, service, http.MethodPost, "/cgi-bin/shell", script)
}

func (m *machine) request(timeout time.Duration, service, method, path, body string) (string, error) {
	ctx, cancel := context.WithTimeout(m.t.Context(), timeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, "http://"+m.gateway+path, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	req.Host, req.Close = service+".localhost", true
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	out, err := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		return "", fmt.Errorf("status %d: %s", resp.StatusCode, out)
	}
	return strings.TrimSpace(string(out)), err
}

// app is a release of a web server that starts quickly under emulation, as a process or in a container.
// It serves the digest of its own file, and runs the scripts that it is sent.
type app struct {
	t            *testing.T
	text, digest string
}

const appScript = `#!/bin/busybox sh
while [ "$(cat /proc/sys/kernel/random/boot_id)" = "$HANG_DURING_BOOT" ]; do sleep 1; done
digest=$(sha256sum <"$0")
cd "$(mktemp -d)" && mkdir cgi-bin || exit
echo "$FAIRLEAD_REVISION $FAIRLEAD_INSTANCE $digest" >index.html
cat >cgi-bin/shell <<'END'
#!/bin/busybox sh
out=$(sh -c "$(head -c "$CONTENT_LENGTH")" 2>&1)
printf 'Content-Type: text/plain\r\n\r\n%s' "$out"
END
cat >cgi-bin/slow <<'END'
#!/bin/busybox sh
sleep 0.3
printf 'Content-Type: text/plain\r\n\r\n%s' "$FAIRLEAD_REVISION"
END
chmod +x cgi-bin/*
exec busybox httpd -f -p "$PORT"
`

// newApp returns a release that differs from all others, and fills several blocks of a disk.
func newApp(t *testing.T) app {
	padding := make([]byte, 64<<10)
	rand.Read(padding)
	text := fmt.Sprintf("%s# %x\n", appScript, padding)
	return app{t, text, fmt.Sprintf("%x", sha256.Sum256([]byte(text)))}
}

// asProgram, asSource and asImage return the last arguments of a deploy of the app.
func (a app) asProgram() []string { return []string{"--", writeProgram(a.t, "app", a.text)} }

func (a app) asSource() []string {
	return []string{"--source", filepath.Dir(writeProgram(a.t, "app", a.text)), "--", "./app"}
}

// asImage pushes to a registry that the machine reaches at address.
func (a app) asImage(registry *imagetest.Registry, address string) []string {
	name := "app:" + a.digest
	registry.Push(a.t, name, imagetest.Image(a.t, imagetest.Config{Cmd: []string{"/app"}},
		imagetest.Busybox(a.t), imagetest.Layer{imagetest.File("app", a.text)}))
	return []string{"--image", address + "/" + name}
}

// deploy waits for a deploy, however slow the machine is.
func (m *machine) deploy(service string, app []string, flags ...string) {
	m.t.Helper()
	m.must(deployArgs(service, app, flags...)...)
}

func deployArgs(service string, app []string, flags ...string) []string {
	return append(append([]string{"deploy", service, "--ready-timeout", "3m", "--request-timeout", "3m"}, flags...), app...)
}
