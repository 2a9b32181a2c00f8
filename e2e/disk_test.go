//go:build privileged

package e2e

import (
	"os/exec"
	"strings"
	"testing"
)

// shell runs a command where the installation is.
func (w *world) shell(command string) {
	w.t.Helper()
	line := w.line("sh", "-ec", command)
	if out, err := exec.Command(line[0], line[1:]...).CombinedOutput(); err != nil {
		w.t.Fatalf("%s: %v\n%s", command, err, out)
	}
}

func TestOnAFullDiskWhatIsServedGoesOnAndADeletionIsStillRecorded(t *testing.T) {
	t.Parallel()
	p := newPlant(t, plantOptions{disk: "120m"})
	p.deploy("hello")
	p.deploy("other")
	c := p.call("hello", 4, "hello-00001")
	c.more(50)
	p.shell("dd if=/dev/zero of=" + p.data + "/filler bs=64k 2>/dev/null || true; sync")

	r := p.run("deploy", "hello", "--env", "A=b", "--wait", "20s")
	if r.code == 0 || !strings.Contains(r.all(), "full") {
		t.Errorf("a deploy on a full disk: exit %d, expected a refusal that says that the disk is full:\n%s", r.code, r.all())
	}
	eventually(t, "the hosts are said to take nothing", func() bool {
		return strings.Count(p.run("hosts").stdout, "takes no more instances: ") == len(p.hosts)
	})

	c.more(200)
	if r := p.run("delete", "other"); r.code != 0 {
		t.Errorf("a deletion on a full disk: exit %d\n%s", r.code, r.all())
	}
	for _, way := range p.ways() {
		if _, code := p.ask(way.address, "other"); code != 404 {
			t.Errorf("the deleted service answers %d by %s", code, way.gateway)
		}
	}
	c.more(200)
	c.expect() // whichever of them serves then
	p.shell("rm " + p.data + "/filler")
	eventually(t, "deploys go on once there is room", func() bool {
		return p.run("deploy", "hello", "--env", "C=d").code == 0
	})

	c.more(50)
	c.end()
}
