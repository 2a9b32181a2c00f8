//go:build slow

package e2e

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

type volumeStatus struct{ Name, Host, Problem string }

func (w *fixture) volumes() []volumeStatus {
	var list struct{ Volumes []volumeStatus }
	if err := json.Unmarshal([]byte(w.must("volume", "list", "-o", "json").stdout), &list); err != nil {
		w.t.Fatal(err)
	}
	return list.Volumes
}

// runScript runs a shell script as a new job with the given flags, and fails the test unless it succeeds.
func (w *fixture) runScript(job, script string, flags ...string) {
	w.t.Helper()
	args := append([]string{"job", "deploy", job, "--wait", "--max-retries", "0"}, flags...)
	if r := w.run(append(args, "--", "sh", "-exc", script)...); r.code != 0 {
		w.t.Fatalf("%s: exit %d\n%s\n%s", job, r.code, r.all(), w.run("logs", job).all())
	}
}

func TestVolume_MovesBetweenHosts(t *testing.T) {
	t.Parallel()
	c, dir := newCluster(t, clusterOptions{}), t.TempDir()
	archive := filepath.Join(dir, "data.tgz")
	refuse := func(args ...string) {
		t.Helper()
		r := c.run(args...)
		if t.Log(r.stderr); r.code == 0 {
			t.Fatalf("%v succeeded", args)
		}
	}
	expect := func(want volumeStatus) {
		t.Helper()
		eventually(t, "the volume's state", func() bool { got := c.volumes(); return len(got) == 1 && got[0] == want })
	}
	check := func(job string) { c.runScript(job, "test $(wc -c <data/big) = 3000000", "--volume", "v:data:ro") }

	c.runScript("fill", `head -c 3000000 /dev/urandom >"$FAIRLEAD_VOLUME_VAR_DATA/big"; test -s var/data/big`, "--volume", "v:var/data")
	c.must("delete", "fill")
	first := c.volumes()[0].Host
	second := map[string]string{"h1": "h2", "h2": "h1"}[first]
	c.deploy("web", "--instances", "2", "--volume", "v:data:shared")
	refuse("volume", "export", "v", archive)
	if entries, _ := os.ReadDir(dir); len(entries) > 0 {
		t.Errorf("a failed export left %v", entries)
	}
	c.must("volume", "export", "v", archive, "--force")
	refuse("volume", "delete", "v", "--force")
	refuse("volume", "import", "v", archive, "--force")
	refuse("volume", "import", "v", archive, "--force", "--host", second)
	if note := c.must("delete", "web").stderr; !strings.Contains(note, "volume list") {
		t.Errorf("the deletion does not mention the volume: %q", note)
	}
	refuse("volume", "import", "v", archive)
	refuse("volume", "import", "v", archive, "--host", second)
	c.must("volume", "import", "v", archive, "--force", "--host", second)
	expect(volumeStatus{"v", second, ""})
	c.deploy("web", "--volume", "v:data:shared")
	check("moved")

	c.stopHost(second)
	c.must("cluster", "hosts", "retire", second)
	expect(volumeStatus{"v", second, "HostRetired"})
	c.must("volume", "import", "v", archive, "--force")
	expect(volumeStatus{"v", first, ""})
	check("restored")
	eventually(t, "the service to follow its volume", func() bool { _, code := c.getVia(c.gateway, "web"); return code == 200 })
	if records := c.must("cluster", "audit", "list").stdout; !strings.Contains(records, "ExportVolume") || !strings.Contains(records, "ImportVolume") {
		t.Errorf("the audit log lacks the copies:\n%s", records)
	}

	c.must("delete", "web")
	c.must("delete", "moved")
	c.must("delete", "restored")
	c.must("delete", "volume/v")
	c.must("volume", "import", "other", dir)
	expect(volumeStatus{"other", first, ""})
	c.runScript("directory", "test -s data/data.tgz", "--volume", "other:data")
}

func TestVolume_StaysIfTheOtherHostCannotRunItsWorkload(t *testing.T) {
	t.Parallel()
	c, program := newCluster(t, clusterOptions{}), filepath.Join(t.TempDir(), "db")
	if err := os.WriteFile(program, []byte("#!/bin/sh\nexec busybox httpd -f -p $PORT\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	c.must("volume", "import", "v", filepath.Dir(program), "--host", "h1")
	c.must("deploy", "db", "--volume", "v:data", "--env", "PATH="+filepath.Dir(program)+":/bin:/usr/bin", "--", "db")
	c.must("scale", "db", "0")
	if err := os.Remove(program); err != nil {
		t.Fatal(err)
	}
	c.refused("host h2 cannot run db-00001", "volume", "import", "v", t.TempDir(), "--force", "--host", "h2")
	if got := c.volumes()[0].Host; got != "h1" {
		t.Errorf("the volume is on %s", got)
	}
}

// A script does not pause between commands, so an import must not return before the leader knows of it.
func TestVolume_IsAvailableAsSoonAsItIsImported(t *testing.T) {
	t.Parallel()
	w, archive := newFixture(t), filepath.Join(t.TempDir(), "data.tar")
	w.up()
	w.runScript("fill", "echo one >data/f", "--volume", "v:data")
	w.must("volume", "export", "v", archive)
	eventually(t, "the volume's record", func() bool { return strings.Contains(w.must("volume", "list", "-o", "json").stdout, `"createdAt": "`) })
	for range 3 {
		homes, _ := filepath.Glob(w.data + "/host/*/volumes/v")
		if len(homes) != 1 || os.RemoveAll(homes[0]) != nil {
			t.Fatalf("cannot remove the volume's data in %v", homes)
		}
		eventually(t, "the loss to be noticed", func() bool { return w.volumes()[0].Problem == "DataMissing" })
		w.must("volume", "import", "v", archive, "--force")
		if got := w.volumes()[0]; got.Problem != "" {
			t.Fatalf("after the import, the volume is %+v", got)
		}
	}
	w.runScript("check", "grep one data/f", "--volume", "v:data:ro")
}

func (p *cluster) stopHost(name string) {
	for _, m := range p.hosts {
		if m.name == name {
			m.signal(os.Interrupt)
			if err := m.wait(); err != nil {
				p.t.Fatal(err)
			}
		}
	}
}
