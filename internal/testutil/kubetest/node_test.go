//go:build cloud

package kubetest

import (
	"bufio"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

func TestNode_LeavesNothingWhenKilled(t *testing.T) {
	if netns.Inside() {
		runPodUntilKilled(t)
		return
	}
	t.Setenv("TMPDIR", t.TempDir()) // for the child's files
	child := netns.Command("-test.run=^" + t.Name() + "$")
	stdout, err := child.StdoutPipe()
	if err == nil {
		err = child.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	var cgroup, network string
	for lines := bufio.NewScanner(stdout); network == "" && lines.Scan(); {
		t.Log(lines.Text())
		_, _ = fmt.Sscanf(lines.Text(), "running in %s %s", &cgroup, &network)
	}
	before := remains(cgroup, network)
	_, _ = child.Process.Kill(), child.Wait()
	if network == "" {
		t.Fatal("the pod did not run")
	}
	if !strings.Contains(before, "/kubepods") || !strings.Contains(before, "httpd") {
		t.Fatalf("cannot find the pod's cgroup and process:\n%s", before)
	}
	for deadline := time.Now().Add(startTimeout); remains(cgroup, network) != ""; time.Sleep(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("left behind:\n%s", remains(cgroup, network))
		}
	}
}

// runPodUntilKilled checks that a pod can call a Service by name, and then prints the node's cgroup and
// network namespace.
func runPodUntilKilled(t *testing.T) {
	netns.Enter(t)
	n := StartNode(t)
	n.AddService("default", "web", 8080)
	n.Kubectl("run", "web-1", "--labels=app=web", "--image="+BusyboxImage, "--",
		"sh", "-c", "echo hello >/tmp/index.html; exec httpd -f -p 8080 -h /tmp")
	n.Kubectl("wait", "--for=condition=Ready", "--timeout="+startTimeout.String(), "pod/web-1")
	const call = "for _ in $(busybox seq 100); do busybox timeout 2 wget -qO- http://web && exit; sleep 1; done"
	if got := n.Kubectl("exec", "web-1", "--", "sh", "-c", call); got != "hello\n" {
		t.Fatalf("the Service responded with %q", got)
	}
	cgroups, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", n.Processes("default", "web-1")[0]))
	n.check(err)
	network, err := os.Readlink("/proc/self/ns/net")
	n.check(err)
	fmt.Printf("running in %s %s\n", regexp.MustCompile(`fairlead-test-\d+`).Find(cgroups), network)
	time.Sleep(startTimeout)
}

// remains lists the cgroups whose paths contain a name, and the processes in them or in a network
// namespace. The node's mounts exist only as long as its processes.
func remains(cgroup, network string) string {
	var found strings.Builder
	_ = filepath.WalkDir("/sys/fs/cgroup", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && strings.Contains(path, cgroup) {
			fmt.Fprintln(&found, path)
		}
		return nil
	})
	processes, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range processes {
		cgroups, _ := os.ReadFile(dir + "/cgroup")
		if link, _ := os.Readlink(dir + "/ns/net"); link == network || strings.Contains(string(cgroups), cgroup) {
			name, _ := os.ReadFile(dir + "/comm")
			fmt.Fprintf(&found, "%s %s", dir, name)
		}
	}
	return found.String()
}
