//go:build integration && slow && privileged

package e2e

import (
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

// These guides continue from "fairlead up" in a clone of the repository.
func TestGuide_Workstation(t *testing.T) {
	for _, guide := range []string{
		"docs/guides/releases.md",
		"docs/guides/background-work.md",
		"docs/guides/scaling.md",
		"docs/guides/troubleshooting.md",
	} {
		t.Run(filepath.Base(guide), func(t *testing.T) {
			if !netns.Enter(t) {
				return
			}
			steps, program := []tutorialStep{{command: "fairlead up"}}, filepath.Join(t.TempDir(), "faulty")
			for _, step := range readTutorial(t, guide) { // two guides build this program, and they run in parallel
				step.command = strings.NewReplacer("./bin/faulty", program, "bin/faulty", program).Replace(step.command)
				steps = append(steps, step)
			}
			runTutorial(t, steps, "..")
		})
	}
}

// Each row is a path through the guides for a production server. TestMachine_Package covers the package and its units;
// here, testdata/guides/systemctl.sh takes their place.
func TestGuide_Server(t *testing.T) {
	// What the reader does between the commands, by the command that follows it.
	between := []struct{ guide, before, command string }{
		{
			"docs/guides/backup.md", `fairlead cluster restore "$BACKUP/nightly" --passphrase-file "$KEY" --confirm`,
			`systemctl stop fairlead@up; rm -r "${FAIRLEAD_DATA:?}"/*/ "$FAIRLEAD_DATA"/*.*`, // the server is lost
		},
		{"docs/guides/upgrade.md", "fairlead cluster doctor", "systemctl restart fairlead@up"},
	}
	for name, guides := range map[string][]string{
		"domains": {"docs/guides/install.md", "docs/guides/domains.md"},
		"shop": {
			"docs/guides/install.md", "docs/guides/compose.md", "docs/guides/backup.md",
			"docs/guides/upgrade.md", "docs/guides/second-server.md",
		},
	} {
		t.Run(name, func(t *testing.T) {
			if !netns.Enter(t) {
				return
			}
			second := newNamespace(t)
			mustRun(t, "sh", "-ec", "ip link add first type veth peer name second netns "+second+
				"; ip address add 192.168.0.5/24 dev first; ip link set first up")
			mustRun(t, "nsenter", "-t", second, "-n", "sh", "-ec",
				"ip link set lo up; ip address add 192.168.0.7/24 dev second; ip link set second up")
			dir, builder := stageApps(t, "../examples/shop")
			compose, err := os.ReadFile(filepath.Join(dir, "shop", "compose.yaml"))
			if err != nil {
				t.Fatal(err)
			}
			shareLoopbackPort(t, second, string(regexp.MustCompile(`127\.0\.0\.1:\d+`).Find(compose))) // the registry
			etc := filepath.Join(dir, "etc")
			if err := os.CopyFS(etc, os.DirFS("../deploy/packages/etc")); err != nil {
				t.Fatal(err)
			}
			steps := []tutorialStep{{command: `. "$SYSTEMCTL"; echo "acme-ca: $ACME_CA" >> "$ETC/up.yaml"`}}
			for _, guide := range guides {
				for _, step := range readTutorial(t, guide) {
					for _, b := range between {
						if b.guide == guide && b.before == step.command {
							steps = append(steps, tutorialStep{command: b.command})
						}
					}
					step.command = strings.ReplaceAll(step.command, "/etc/fairlead", etc)
					steps = append(steps, step)
				}
			}
			steps = append(steps, tutorialStep{command: "systemctl stop fairlead@up; systemctl stop fairlead@host"})
			systemctl, _ := filepath.Abs("testdata/guides/systemctl.sh")
			runTutorial(t, steps, filepath.Join(dir, "shop"), slices.Concat(startTutorialCA(t), []string{
				"SYSTEMCTL=" + systemctl, "ETC=" + etc, "SECOND_SERVER=" + second, "FAIRLEAD_BUILDER=" + builder, "XDG_CACHE_HOME=" + dir,
				"DB_PASSWORD=marker", "BACKUP=" + filepath.Join(dir, "backups"), "KEY=" + filepath.Join(dir, "passphrase"),
			})...)
		})
	}
}

// shareLoopbackPort makes a server of this network namespace reachable at the same address in that of a process.
func shareLoopbackPort(t *testing.T, pid, address string) {
	t.Helper()
	namespace, err := os.Open("/proc/" + pid + "/ns/net")
	if err != nil {
		t.Fatal(err)
	}
	defer namespace.Close()
	own, err := os.Open("/proc/self/ns/net")
	if err != nil {
		t.Fatal(err)
	}
	defer own.Close()
	// The thread must return to its namespace rather than exit, which would kill the servers that it has started.
	runtime.LockOSThread()
	if err := unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", address)
	if err := errors.Join(err, unix.Setns(int(own.Fd()), unix.CLONE_NEWNET)); err != nil {
		t.Fatal(err)
	}
	runtime.UnlockOSThread()
	t.Cleanup(func() { l.Close() })
	pipe := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		to.Close()
	}
	go func() {
		for {
			client, err := l.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("tcp", address)
			if err != nil {
				client.Close()
				continue
			}
			go pipe(client, server)
			go pipe(server, client)
		}
	}()
}
