//go:build integration && privileged

package container

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/cgroup"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func TestDriver_PrivateNetwork(t *testing.T) {
	page := strings.Repeat(rand.Text(), 40_000)
	d, tmpl := newDriver(t, imagetest.Nginx(t, imagetest.File("www/index.html", page)))

	t.Run("TwoInstancesOnOnePort", func(t *testing.T) {
		for _, c := range []*testContainer{newContainer(t, d, tmpl).start(), newContainer(t, d, tmpl).start()} {
			c.await(c.listening)
			var wg sync.WaitGroup
			for range 50 {
				wg.Go(func() {
					if body, err := download("http://" + c.spec.Addr.String()); body != page {
						t.Errorf("received %d of %d bytes: %v", len(body), len(page), err)
					}
				})
			}
			wg.Wait()
			must(t, c.Terminate())
			c.wantExit(0, 0)
		}
	})
	t.Run("ReachesHost", func(t *testing.T) {
		server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
		defer server.Close()
		c := newContainer(t, d, tmpl, "sleep", "700")
		c.spec.Env["FAIRLEAD_URL"] = server.URL
		c.spec.Network.Access.Ports = []uint16{netip.MustParseAddrPort(server.Listener.Addr().String()).Port()}
		if c.start().listening() {
			t.Error("the relay's socket counts as the container's")
		}
		c.check("test $PORT = 80", "wget -O- $FAIRLEAD_URL")
	})
	t.Run("UnprivilegedUserAndDeadHelper", func(t *testing.T) {
		c := newContainer(t, d, tmpl, httpd...)
		c.spec.Template.User = "app"
		c.start().await(c.listening)
		main, err := process.Stat(c.PID())
		must(t, err)
		helpers := slices.DeleteFunc(shim.Children(main.Parent), func(pid int) bool { return pid == c.PID() })
		must(t, syscall.Kill(helpers[0], syscall.SIGKILL))
		c.wantExit(0, syscall.SIGKILL)
	})
}

func TestDriver_WrongPortAdvice(t *testing.T) {
	d, tmpl := newDriver(t, imagetest.Image(t, imagetest.Config{}, imagetest.Busybox(t)))
	for name, declared := range map[string]int{"declared port": 81, "assigned port": 0} {
		t.Run(name, func(t *testing.T) {
			actual := netip.MustParseAddrPort(porttest.Free(t)).Port()
			tmpl.Container.Port = declared
			c := newContainer(t, d, tmpl, "httpd", "-f", "-p", fmt.Sprint(actual)).start()
			advice := fmt.Sprint("--port ", actual)
			c.await(func() bool { return strings.Contains(c.CheckListening(true).Detail, fmt.Sprint(":", actual)) })
			for _, diagnose := range []bool{true, false} {
				if got := c.CheckListening(diagnose).Detail; !strings.HasSuffix(got, advice) && (diagnose || got != "") {
					t.Errorf("CheckListening(%t) = %q, want the advice %q", diagnose, got, advice)
				}
			}
		})
	}
}

func download(url string) (string, error) {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	res, err := client.Get(url)
	if err != nil {
		return "", err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	return string(body), err
}

// ramfs stands for storage without ID-mapped mounts, such as NFS.
func TestVolume_StaysWritableAcrossDeploys(t *testing.T) {
	if !inPrivateMounts(t) {
		return
	}
	d, tmpl := newDriver(t, imagetest.Image(t, imagetest.Config{}, imagetest.Busybox(t)))
	for storage, workloads := range map[string][]uint32{"disk": {1, 1, 2}, "ramfs": {1, 1}} {
		for _, uid := range []int{0, 101} {
			dir := t.TempDir()
			if storage == "ramfs" {
				must(t, syscall.Mount("ramfs", dir, "ramfs", 0, ""))
				t.Cleanup(func() { must(t, syscall.Unmount(dir, syscall.MNT_DETACH)) })
			}
			must(t, errors.Join(os.Chown(dir, uid, uid), os.Chmod(dir, 0o700)))
			d.Volumes, tmpl.User = map[string]string{"data": dir}, fmt.Sprint(uid)
			tmpl.Volumes = []workload.VolumeMount{{Name: "data", Path: "/data"}}
			for _, workload := range workloads {
				c := newContainer(t, d, tmpl, "sh", "-ec", "echo >>/data/file; test -O /data/file")
				c.spec.UserNumber.Index = workload
				c.start().wantExit(0, 0)
			}
			var file syscall.Stat_t
			must(t, syscall.Stat(dir+"/file", &file))
			if int(file.Size) != len(workloads) || storage == "disk" && int(file.Uid) != uid {
				t.Errorf("%s, user %d: the file has %d bytes and the owner %d", storage, uid, file.Size, file.Uid)
			}
		}
	}
}

// inPrivateMounts reports whether the test has its own mount namespace. If not, it runs it in one.
func inPrivateMounts(t *testing.T) bool {
	if os.Getenv("FAIRLEAD_PRIVATE_MOUNTS") != "" {
		return true
	}
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), "FAIRLEAD_PRIVATE_MOUNTS=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return false
}

// systemd makes all mounts shared, so that changes propagate between their copies in other namespaces.
func TestStart_KeepsSharedMounts(t *testing.T) {
	if !inPrivateMounts(t) {
		return
	}
	d, tmpl := newDriver(t, imagetest.Image(t, imagetest.Config{}, imagetest.Busybox(t)))
	must(t, syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_SHARED, ""))
	before, err := os.ReadFile("/proc/self/mounts")
	must(t, err)
	newContainer(t, d, tmpl, "sleep", "700").start()
	if after, err := os.ReadFile("/proc/self/mounts"); string(after) != string(before) {
		t.Errorf("the mounts changed from:\n%s\nto:\n%s(error: %v)", before, after, err)
	}
}

func TestMemoryLimit(t *testing.T) {
	d, tmpl := newDriver(t, imagetest.Image(t, imagetest.Config{}, imagetest.Busybox(t)))
	hierarchy, err := cgroup.Detect()
	must(t, err)
	var group cgroup.Group
	t.Cleanup(func() { must(t, group.Remove()) })
	c := newContainer(t, d, tmpl, "sh", "-c",
		"cd /sys/fs/cgroup; cat memory.max memory/memory.limit_in_bytes; exec tail /dev/zero")
	group = hierarchy.Group(c.spec.ID)
	must(t, hierarchy.Create(group, workload.Resources{MemoryBytes: 32 << 20}))
	c.spec.Cgroups = group
	c.start().wantExit(0, syscall.SIGKILL)
	if !group.OOMKilled() || !strings.Contains(c.log(), fmt.Sprint(32<<20)) {
		t.Errorf("OOMKilled = %t, log = %q; want a kill, and the limit in the log", group.OOMKilled(), c.log())
	}
}

// The start is repeated with more and more free space, so that each of its writes fails in turn.
func TestStart_ReportsFullDisk(t *testing.T) {
	if !inPrivateMounts(t) {
		return
	}
	d, tmpl := newDriver(t, imagetest.Nginx(t))
	for pages, started := 1, false; !started && !t.Failed(); pages++ {
		t.Run(fmt.Sprint(pages, " pages"), func(t *testing.T) {
			disk := t.TempDir()
			must(t, syscall.Mount("tmpfs", disk, "tmpfs", 0, fmt.Sprint("nr_blocks=", pages)))
			t.Cleanup(func() { must(t, syscall.Unmount(disk, syscall.MNT_DETACH)) })
			c := newContainerIn(t, disk, d, tmpl, "sleep", "700")
			_, err := d.Start(t.Context(), c.spec)
			if started = err == nil; started && pages > 1 {
				return
			}
			// runc omits the error number from some of its messages.
			hasCause := strings.Contains(fmt.Sprint(err), syscall.ENOSPC.Error()) || strings.Contains(fmt.Sprint(err), "runc create")
			if !errors.Is(err, statedir.ErrDiskFull) || errors.Is(err, errcode.Invalid) || !hasCause {
				t.Errorf("Start = %v, want a full disk and the write that failed", err)
			}
		})
	}
}

// TestRootless repeats the driver's tests as the user nobody, in a mount namespace that gives that
// user a TUN device and, optionally, subordinate IDs.
func TestRootless(t *testing.T) {
	const script = `mount -t tmpfs tmpfs /dev/net && cd /dev/net && mknod -m 666 tun c 10 200 &&
		echo "$1" >ids && mount --bind ids /etc/subuid && mount --bind ids /etc/subgid &&
		touch test && mount --bind "$0" test &&
		exec setpriv --reuid 65534 --regid 65534 --clear-groups ./test -test.run '^Test(Driver|ManagedVolumes)_'`
	self, err := os.Executable()
	must(t, err)
	for name, ids := range map[string]string{"SubordinateIDs": "nobody:900000:65536", "SingleID": ""} {
		t.Run(name, func(t *testing.T) {
			cmd := exec.Command("unshare", "--mount", "sh", "-c", script, self, ids)
			cmd.Env = []string{"PATH=" + os.Getenv("PATH")}
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Errorf("%v\n%s", err, out)
			}
		})
	}
}
